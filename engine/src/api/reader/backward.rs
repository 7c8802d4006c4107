//! Reads a partition newest first.
//!
//! The disk and tiered storage are read only forward, so the reader fetches a window of offsets at a time,
//! each below the previous one. It sizes a window by the density of the previous one.

use std::future::poll_fn;
use std::ops::Range;
use std::pin::Pin;
use std::task::{Context, Poll, ready};

use futures_core::Stream;

use super::records::copy_records;
use super::{GROWTH, Streaming};
use crate::api::fetching::{FetchKind, FetchOptions, Fetching, send};
use crate::api::partition::Partition;
use crate::ids::Offset;
use crate::mailbox::fetch::{FetchError, ReadFrom};
use crate::mailbox::slot::block_on;
use crate::record::{BatchView, Record, TimeRange};

impl Partition {
    /// Reads durable records newest first, starting below `before`. A timestamp stands for the first record
    /// with that time or a later one, unless the read also [ends](Backward::until) at a time. A place beyond
    /// the end stands for the end.
    ///
    /// ```
    /// # use thalweg::*;
    /// # let engine = Engine::open_in_memory(Config::small("unused"))?;
    /// # let orders = engine.create("orders", Default::default())?;
    /// orders.append_blocking([Record::new("buy 5"), Record::new("sell 2")])?;
    /// let (offset, record) = orders.read_backward(ReadFrom::Latest).next().unwrap()?;
    /// assert_eq!((offset, record.value), (Offset(1), Some("sell 2".into())));
    /// # Ok::<(), Box<dyn std::error::Error>>(())
    /// ```
    #[must_use]
    pub fn read_backward(&self, before: ReadFrom) -> Backward {
        let windows = Windows {
            partition: self.clone(),
            before,
            until: ReadFrom::Earliest,
            skips_trimmed: false,
            left: None,
            oldest: Offset(0),
            missing: None,
            span: 1,
            crowded: None,
        };
        Backward {
            step: Step::Idle(Box::new(windows)),
            batches: Vec::new(),
            copied: Vec::new(),
            portion: 1,
            times: TimeRange::default(),
        }
    }
}

/// Records newest first, from [`Partition::read_backward`]. An [`Iterator`] for blocking programs;
/// [`stream`](Backward::stream) for async ones.
///
/// It fixes its start at its first read, and never waits for an append. It ends with the oldest record that
/// is kept when it gets there, or after an error. If older records may be in tiered storage that is not
/// running, that error is [`FetchError::NotOnDisk`].
pub struct Backward {
    step: Step,
    /// What is left of the last window, oldest first.
    batches: Vec<BatchView>,
    /// The next records, oldest first.
    copied: Vec<(Offset, Record)>,
    /// The number of offsets to copy next.
    portion: u64,
    times: TimeRange,
}

type Batches = Result<Vec<BatchView>, FetchError>;

enum Step {
    Idle(Box<Windows>),
    Fetching(Pin<Box<dyn Future<Output = (Box<Windows>, Batches)> + Send + Sync>>),
    Ended,
}

impl Backward {
    /// Ends the read with the record at which a read from `oldest` would start. Call it before the first
    /// read. If an offset was trimmed, the reader fails with [`FetchError::BelowLogStart`] after the records
    /// that are kept.
    ///
    /// A read that ends at a time returns exactly the records of that time or a later one, wherever they are.
    /// If it also starts at a time, it returns only the records that are older than that.
    #[must_use]
    pub fn until(mut self, oldest: ReadFrom) -> Backward {
        if let Step::Idle(windows) = &mut self.step {
            windows.until = oldest;
            self.times = windows.times();
        }
        self
    }

    /// Ends without an error if the offset given to [`until`](Self::until) was trimmed.
    #[must_use]
    pub fn skip_trimmed(self) -> Backward {
        self.with(|windows| windows.skips_trimmed = true)
    }

    /// Sizes the first window for `count` records.
    pub(in crate::api) fn expecting(mut self, count: usize) -> Backward {
        let count = count.max(1) as u64;
        self.portion = count;
        self.with(|windows| windows.span = count)
    }

    fn with(mut self, change: impl FnOnce(&mut Windows)) -> Backward {
        if let Step::Idle(windows) = &mut self.step {
            change(windows);
        }
        self
    }

    /// The records as a [`Stream`].
    #[must_use]
    pub fn stream(self) -> Streaming<Backward> {
        Streaming(self)
    }

    /// The next record, for async programs. Dropping the future loses none.
    ///
    /// # Errors
    /// [`FetchError`]; after it the reader ends.
    pub async fn next_record(&mut self) -> Option<Result<(Offset, Record), FetchError>> {
        poll_fn(|context| self.poll_record(context)).await
    }

    fn poll_record(
        &mut self,
        context: &mut Context<'_>,
    ) -> Poll<Option<Result<(Offset, Record), FetchError>>> {
        loop {
            if let Some(record) = self.copied.pop() {
                return Poll::Ready(Some(Ok(record)));
            }
            let result = match self.batches.pop() {
                Some(batch) => self.copy_portion(batch),
                None if matches!(self.step, Step::Ended) => return Poll::Ready(None),
                None => ready!(self.poll_window(context)),
            };
            if let Err(error) = result {
                (self.step, self.batches, self.copied) = (Step::Ended, Vec::new(), Vec::new());
                return Poll::Ready(Some(Err(error)));
            }
        }
    }

    fn copy_portion(&mut self, mut batch: BatchView) -> Result<(), FetchError> {
        let shown = batch.shown();
        let split = shown.end - self.portion;
        if split > shown.start && !batch.is_opaque() {
            self.batches.push(batch.clone().ending_before(split));
            batch = batch.starting_at(split);
        }
        self.portion = self.portion.saturating_mul(GROWTH.into());
        for record in copy_records(&batch) {
            let (offset, record) = record?;
            if record.timestamp_ms.is_none_or(|it| self.times.contains(it)) {
                self.copied.push((offset, record));
            }
        }
        Ok(())
    }

    fn poll_window(&mut self, context: &mut Context<'_>) -> Poll<Result<(), FetchError>> {
        let mut fetching = match std::mem::replace(&mut self.step, Step::Ended) {
            Step::Idle(mut windows) => Box::pin(async move {
                let batches = windows.next().await;
                (windows, batches)
            }),
            Step::Fetching(fetching) => fetching,
            Step::Ended => return Poll::Ready(Ok(())),
        };
        let Poll::Ready((windows, batches)) = fetching.as_mut().poll(context) else {
            self.step = Step::Fetching(fetching);
            return Poll::Pending;
        };
        self.batches = batches?;
        if !self.batches.is_empty() {
            self.step = Step::Idle(windows);
        }
        Poll::Ready(Ok(()))
    }
}

impl Iterator for Backward {
    type Item = Result<(Offset, Record), FetchError>;

    fn next(&mut self) -> Option<Self::Item> {
        self.copied.pop().map(Ok).or_else(|| block_on(self.next_record()))
    }
}

impl Stream for Streaming<Backward> {
    type Item = Result<(Offset, Record), FetchError>;

    fn poll_next(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<Option<Self::Item>> {
        self.0.poll_record(context)
    }
}

impl std::fmt::Debug for Backward {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Backward").finish_non_exhaustive()
    }
}

/// Fetches the windows of a backward read.
struct Windows {
    partition: Partition,
    before: ReadFrom,
    until: ReadFrom,
    skips_trimmed: bool,
    /// The offsets that are left to fetch. None before the first read.
    left: Option<Range<Offset>>,
    /// The offset that `until` stands for. `left` starts later if records are missing.
    oldest: Offset,
    /// The error that the missing records cause, once the others have been returned.
    missing: Option<FetchError>,
    /// The number of offsets in the next window.
    span: u64,
    /// The start of the last window that had too many bytes, until some of its batches have been returned.
    crowded: Option<Offset>,
}

impl Windows {
    /// The times of the records to return.
    fn times(&self) -> TimeRange {
        match (self.until, self.before) {
            (ReadFrom::Timestamp(start_ms), ReadFrom::Timestamp(end_ms)) => (start_ms..end_ms).into(),
            (ReadFrom::Timestamp(start_ms), _) => (start_ms..i64::MAX).into(),
            _ => TimeRange::default(),
        }
    }

    /// The batches of the next window that has any, oldest first. Empty at the end of the read.
    async fn next(&mut self) -> Batches {
        let mut left = match self.left.take() {
            Some(left) => left,
            None => self.resolve().await?,
        };
        while !left.is_empty() {
            let from = (left.end - self.span).max(left.start);
            match self.fetch(from..left.end).await {
                Ok(Some((start, batches))) => {
                    let bytes = batches.iter().map(|batch| batch.bytes().len()).sum::<usize>();
                    let growth = (f64::from(self.bytes_wanted()) / bytes as f64).min(GROWTH.into());
                    let end = batches.last().map_or(left.end, |last| last.end_offset().min(left.end));
                    self.span = (((end.0 - start.0) as f64 * growth) as u64).max(1);
                    left.end = start;
                    if !batches.is_empty() {
                        self.left = Some(left);
                        self.crowded = None;
                        return Ok(batches);
                    }
                    // Bisect the empty offsets above a range of times, or each wider window would overflow.
                    if let Some(crowded) = self.crowded.filter(|it| *it < left.end) {
                        self.span = self.span.min((left.end.0 - crowded.0).div_ceil(2));
                    }
                }
                Ok(None) => {
                    self.span = (left.end.0 - from.0).div_ceil(2);
                    self.crowded = Some(from);
                }
                Err(FetchError::BelowLogStart { partition, log_start, .. }) => {
                    let is_error = matches!(self.until, ReadFrom::Offset(_)) && !self.skips_trimmed;
                    let error = FetchError::BelowLogStart { partition, wanted: self.oldest, log_start };
                    (left.start, self.missing) = (log_start, is_error.then_some(error));
                }
                Err(error @ FetchError::NotOnDisk { local_start, .. }) => {
                    left.start = local_start;
                    self.missing = match self.until {
                        // A forward read knows whether the disk's first record rules the store out.
                        ReadFrom::Timestamp(_) => self.offset_of(self.until, Offset(u64::MAX)).await.err(),
                        _ => Some(error),
                    };
                }
                Err(error) => return Err(error),
            }
        }
        self.missing.take().filter(|_| left.end > self.oldest).map_or(Ok(Vec::new()), Err)
    }

    /// The offsets to read.
    async fn resolve(&mut self) -> Result<Range<Offset>, FetchError> {
        // A fetch beyond the end is refused with the end. One from `Latest` would queue behind appends.
        let (Partition { id, link, .. }, beyond) = (&self.partition, Offset(u64::MAX));
        let kind = FetchKind::Lookup { until: beyond };
        let end = match send(*id, link, ReadFrom::Offset(beyond), FetchOptions::default(), kind, false).await
        {
            Err(FetchError::BeyondEnd { end, .. }) => end,
            found => found?.end,
        };
        let end = match (self.until, self.before) {
            (ReadFrom::Timestamp(_), ReadFrom::Timestamp(_)) => end,
            _ => self.offset_of(self.before, end).await?,
        };
        if !matches!(self.until, ReadFrom::Timestamp(_)) {
            self.oldest = self.offset_of(self.until, end).await?;
        }
        Ok(self.oldest..end)
    }

    /// The offset of `place`, but at most `end`.
    async fn offset_of(&self, place: ReadFrom, end: Offset) -> Result<Offset, FetchError> {
        Ok(match place {
            ReadFrom::Earliest => Offset(0),
            ReadFrom::Latest => end,
            ReadFrom::Offset(offset) => offset.min(end),
            ReadFrom::Timestamp(_) => {
                let mut reader =
                    self.partition.read(place).until(ReadFrom::Offset(end)).to_end().skip_trimmed();
                reader.next_batch().await.transpose()?.map_or(end, |batch| batch.shown().start)
            }
        })
    }

    /// The size at which windows stop growing.
    fn bytes_wanted(&self) -> u32 {
        self.partition.link.fetch_bytes_max.saturating_mul(2)
    }

    /// The batches of `window`, and the offset from which they are complete. None if they take much more than
    /// the wanted size.
    async fn fetch(&self, window: Range<Offset>) -> Result<Option<(Offset, Vec<BatchView>)>, FetchError> {
        let options = FetchOptions { bytes_max: self.bytes_wanted(), ..FetchOptions::default() };
        let kind = FetchKind::Window { until: window.end, times: self.times() };
        let (mut batches, mut bytes, mut start, mut next) = (Vec::new(), 0, window.start, window.start);
        while next < window.end {
            if bytes >= 2 * u64::from(options.bytes_max) {
                return Ok(None);
            }
            let link = self.partition.link.clone();
            let mut fetched = Fetching::new(self.partition.id, link, next, options, kind).spinning().await?;
            // Tiered storage also returns batches beyond the window.
            fetched.batches.retain(|batch| batch.base_offset() < window.end);
            if let Some(first) = fetched.batches.first_mut().filter(|_| batches.is_empty()) {
                // Take the whole first batch, so that the next window need not read it again. An opaque batch
                // counts as long as a part of it is kept.
                let kept_from = if first.is_opaque() { Offset(0) } else { fetched.log_start };
                start = first.base_offset().max(kept_from).max(self.oldest).min(window.start);
                *first = first.clone().starting_at(start);
            }
            bytes += fetched.batches.iter().map(|batch| batch.bytes().len() as u64).sum::<u64>();
            batches.extend(fetched.batches.into_iter().map(|batch| batch.ending_before(window.end)));
            next = if fetched.next < fetched.end { fetched.next } else { window.end };
        }
        Ok(Some((start, batches)))
    }
}
