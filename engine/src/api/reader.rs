//! Reads a partition in order from any starting point, and follows new appends.

use std::collections::VecDeque;
use std::future::poll_fn;
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll, Waker};

use futures_core::Stream;

use crate::api::partition::ShardLink;
use crate::api::ticket::Ticket;
use crate::ids::{Offset, PartitionId};
use crate::mailbox::Request;
use crate::mailbox::ahead::{AHEAD_FETCH_BYTES, AHEAD_FETCHES_MAX, Ahead, Promise};
use crate::mailbox::fetch::{FetchError, FetchRequest, Found, ReadFrom, ReadLevel, Unchecked};
use crate::mailbox::slot::{Slot, block_on};
use crate::record::{BatchView, Record};
use crate::segment::Attempts;

/// Reads a partition batch by batch, in offset order, without a gap or a duplicate, and waits at
/// the end. An [`Iterator`] for blocking programs; [`stream`](Reader::stream) for async ones.
///
/// The batch is the unit of storage and checksums, so a reader returns batches, without copying them. The
/// first may begin before the requested start: [`BatchView::records`] skips those records, but the batch's
/// own offsets include them.
///
/// One fetch is in flight while the caller processes the previous one. A reader that catches up from disk has
/// several larger ones (`read.ahead_bytes_max`).
///
/// A reader omits no record. It fails with [`FetchError::BelowLogStart`] if records were trimmed before it
/// read them, unless it is told to [`skip_trimmed`](Reader::skip_trimmed) ones, and with
/// [`FetchError::NotOnDisk`] if it may need tiered storage that is not running.
pub struct Reader {
    partition: PartitionId,
    link: ShardLink,
    from: ReadFrom,
    level: ReadLevel,
    /// Stop at the end instead of waiting.
    to_end: bool,
    skips_trimmed: bool,
    /// Whether it has returned no batch since the log chose its position, which may be inside a batch.
    is_placed_by_log: bool,
    /// Whether it is reading the first record on disk, to learn if `seeking` needs tiered storage.
    is_probing: bool,
    has_sent: bool,
    /// The timestamp that the reader is still searching for. Earlier batches are skipped.
    seeking: Option<i64>,
    /// The first offset to return. The first batch may begin earlier.
    start: Offset,
    buffered: VecDeque<BatchView>,
    /// Pieces read from disk that are not verified yet.
    unchecked: VecDeque<Unchecked>,
    /// The offset up to which the data has been verified.
    checked_to: Offset,
    /// Whether a piece has failed verification, so that the shard must verify the next fetch itself.
    careful: bool,
    /// Fetches in flight, in order.
    pending: VecDeque<Sent>,
    /// The number of consecutive fetches that were served from disk.
    streak: u8,
    /// The reader's share of the read-ahead budget, if it has one.
    ahead: Option<Ahead>,
    skipped: u64,
    at_end: bool,
    failed: bool,
}

// `docs/internals/memory.md` states this size.
const _: () = assert!(size_of::<Reader>() <= 224);

/// A fetch in flight.
struct Sent {
    from: ReadFrom,
    promise: Option<Arc<Promise>>,
    ticket: Ticket<Result<Found, FetchError>>,
}

/// The number of consecutive disk fetches after which a reader starts to read ahead.
const STREAK_MIN: u8 = 2;

impl Reader {
    pub(crate) fn new(partition: PartitionId, link: ShardLink, from: ReadFrom, level: ReadLevel) -> Reader {
        let start = if let ReadFrom::Offset(offset) = from { offset } else { Offset(0) };
        let seeking = if let ReadFrom::Timestamp(wanted) = from { Some(wanted) } else { None };
        let mut reader = Reader {
            partition,
            link,
            from,
            level,
            to_end: false,
            skips_trimmed: false,
            is_placed_by_log: matches!(from, ReadFrom::Earliest | ReadFrom::Timestamp(_)),
            is_probing: false,
            has_sent: false,
            seeking,
            start,
            buffered: VecDeque::new(),
            unchecked: VecDeque::new(),
            checked_to: start,
            careful: false,
            pending: VecDeque::new(),
            streak: 0,
            ahead: None,
            skipped: 0,
            at_end: false,
            failed: false,
        };
        if from == ReadFrom::Latest {
            // Send now, not at the first poll, so that the reader sees records appended in between.
            reader.send(from);
        }
        reader
    }

    /// Makes the reader stop when it reaches the end of the log, instead of waiting.
    #[must_use]
    pub fn to_end(mut self) -> Reader {
        self.to_end = true;
        self
    }

    /// Goes on at the log start offset if records were trimmed before it could read them, and counts them in
    /// [`skipped`](Self::skipped).
    #[must_use]
    pub fn skip_trimmed(mut self) -> Reader {
        self.skips_trimmed = true;
        self
    }

    /// Undoes [`skip_trimmed`](Self::skip_trimmed). A new reader is strict already.
    #[must_use]
    pub fn strict(mut self) -> Reader {
        self.skips_trimmed = false;
        self
    }

    /// The number of offsets that were trimmed before this reader reached them.
    #[must_use]
    pub fn skipped(&self) -> u64 {
        self.skipped
    }

    /// Records one by one, copied out of their batches.
    #[must_use]
    pub fn records(self) -> Records {
        Records { reader: self, batch: VecDeque::new() }
    }

    /// The batches as a [`Stream`].
    #[must_use]
    pub fn stream(self) -> Streaming<Reader> {
        Streaming(self)
    }

    /// The next batch, for async programs. None at the end, if the reader stops there.
    ///
    /// # Errors
    /// [`FetchError`]; after it the reader ends.
    pub async fn next_batch(&mut self) -> Option<Result<BatchView, FetchError>> {
        poll_fn(|context| self.poll_batch(context)).await
    }

    /// Busy-waits for the next batch, yielding to other threads. This uses a core and saves a wake-up. None
    /// at the end, if the reader stops there.
    ///
    /// # Errors
    /// [`FetchError`]; after it the reader ends.
    pub fn spin_next(&mut self) -> Option<Result<BatchView, FetchError>> {
        if self.link.mailbox.is_driven_here() {
            return self.next();
        }
        let mut context = Context::from_waker(Waker::noop());
        loop {
            if let Poll::Ready(next) = self.poll_batch(&mut context) {
                return next;
            }
            while self.pending.front().is_some_and(|sent| !sent.ticket.is_ready()) {
                std::thread::yield_now();
            }
        }
    }

    fn send(&mut self, from: ReadFrom) {
        let slot = Arc::new(Slot::new());
        let least = self.link.fetch_bytes_max;
        let bytes_max = if self.ahead.is_some() { least.max(AHEAD_FETCH_BYTES) } else { least };
        let promise = (self.streak > 0).then(|| Arc::new(Promise::new()));
        let request = FetchRequest {
            partition: self.partition,
            from,
            bytes_max,
            is_strict: false,
            level: self.level,
            past_watermark: false,
            wait: !self.to_end && !self.is_probing,
            check: self.careful || self.seeking.is_some() || !matches!(from, ReadFrom::Offset(_)),
            continues: std::mem::replace(&mut self.has_sent, true),
            searched_to: self.start,
            for_history: false,
            promise: promise.clone(),
            attempts: Attempts::default(),
            slot: slot.clone(),
        };
        let ticket = Ticket::send(&self.link.mailbox, slot, None, Request::Fetch(request));
        self.pending.push_back(Sent { from, promise, ticket });
    }

    /// Sends further fetches after those in flight, as long as their start offsets are predicted.
    fn read_ahead(&mut self) {
        if self.streak < STREAK_MIN {
            return;
        }
        if self.ahead.is_none() {
            self.ahead = self.link.ahead.take();
        }
        while self.ahead.is_some() && self.pending.len() < AHEAD_FETCHES_MAX {
            let last = self.pending.back().and_then(|sent| sent.promise.as_ref());
            let Some(next) = last.and_then(|promise| promise.get()) else { return };
            self.send(ReadFrom::Offset(next));
        }
    }

    fn poll_batch(&mut self, context: &mut Context<'_>) -> Poll<Option<Result<BatchView, FetchError>>> {
        loop {
            if let Some(batch) = self.buffered.pop_front() {
                self.read_ahead();
                // Skip appends that preceded a reader from `Latest`, and a replica's gap batches.
                if batch.end_offset() <= self.start || batch.is_gap() {
                    continue;
                }
                // A batch that straddles a high watermark is fetched again when that rises.
                let start = std::mem::replace(&mut self.start, batch.end_offset());
                let is_placed_by_log = std::mem::take(&mut self.is_placed_by_log);
                return Poll::Ready(Some(Ok(batch.for_reader(start, is_placed_by_log))));
            }
            if let Some(unchecked) = self.unchecked.pop_front() {
                self.check(&unchecked);
                continue;
            }
            if self.failed || (self.at_end && self.to_end && self.pending.is_empty()) {
                return Poll::Ready(None);
            }
            if self.pending.is_empty() {
                self.send(self.from);
            }
            self.read_ahead();
            let Some(first) = self.pending.front_mut() else { continue };
            let Poll::Ready(answer) = Pin::new(&mut first.ticket).poll(context) else { return Poll::Pending };
            self.pending.pop_front();
            if let Err(error) = self.receive(answer) {
                self.failed = true;
                self.pending.clear();
                return Poll::Ready(Some(Err(error)));
            }
        }
    }

    fn receive(&mut self, answer: Result<Found, FetchError>) -> Result<(), FetchError> {
        match answer {
            Ok(found) if self.from == ReadFrom::Latest => {
                (self.from, self.start) = (ReadFrom::Offset(found.next), found.end);
            }
            Ok(found) if self.is_probing => self.probe(&found)?,
            Ok(found) => self.take(found),
            Err(FetchError::BelowLogStart { log_start, wanted, .. })
                if self.skips_trimmed || log_start <= self.start =>
            {
                self.skipped += log_start.0.saturating_sub(wanted.max(self.start).0);
                self.is_placed_by_log |= log_start > self.start;
                (self.from, self.start) = (ReadFrom::Offset(log_start), log_start.max(self.start));
                self.checked_to = log_start;
                self.pending.clear();
            }
            Err(FetchError::NotOnDisk { local_start, .. })
                if self.is_probing || matches!(self.from, ReadFrom::Timestamp(_)) =>
            {
                (self.from, self.start, self.is_probing) = (ReadFrom::Offset(local_start), local_start, true);
            }
            Err(error) => return Err(error),
        }
        Ok(())
    }

    /// Without tiered storage, a search by time is left to the disk only if the disk's first record had
    /// arrived before that time. The store's records arrived earlier, so none matches unless it was dated
    /// ahead.
    fn probe(&mut self, found: &Found) -> Result<(), FetchError> {
        let is_kept = |batch: &BatchView, offset| batch.is_opaque() || offset >= self.start;
        let first_ms = found.batches.iter().find_map(|batch| {
            let first = batch.records().flatten().find(|it| is_kept(batch, it.offset))?;
            Some(first.timestamp_ms.max(batch.header().arrived_by_ms()))
        });
        match (first_ms, self.seeking) {
            (Some(first_ms), Some(wanted)) if first_ms < wanted => {
                (self.from, self.is_probing) = (ReadFrom::Timestamp(wanted), false);
            }
            // Compaction has emptied these offsets.
            (None, _) if found.next < found.end => self.from = ReadFrom::Offset(found.next),
            _ => return Err(FetchError::NotOnDisk { partition: self.partition, local_start: self.start }),
        }
        Ok(())
    }

    fn take(&mut self, fetched: Found) {
        let from_disk = !fetched.unchecked.is_empty();
        self.at_end = fetched.batches.is_empty() && !from_disk && fetched.next >= fetched.end;
        let mut batches = fetched.batches;
        if !matches!(self.from, ReadFrom::Offset(_)) {
            self.start = self.start.max(fetched.log_start);
        }
        if let Some(wanted) = self.seeking {
            // The latest record of a batch may be one that was trimmed.
            let first = batches.iter().position(|batch| first_at(batch, wanted, self.start).is_some());
            batches.drain(..first.unwrap_or(batches.len()));
            if let Some(offset) = batches.first().and_then(|batch| first_at(batch, wanted, self.start)) {
                (self.start, self.seeking) = (offset, None);
            }
        }
        if let ReadFrom::Offset(from) = self.from {
            self.checked_to = from;
        }
        // With `seeking`, the reader keeps looking for a timestamp that the log has not reached.
        self.from = ReadFrom::Offset(fetched.next);
        // Discard the read-ahead if its predicted start was wrong.
        if self.pending.front().is_some_and(|next| next.from != self.from) {
            self.pending.clear();
        }
        self.careful = false;
        if from_disk {
            self.streak = self.streak.saturating_add(1);
        } else {
            (self.streak, self.ahead) = (0, None);
        }
        self.buffered.extend(batches);
        self.unchecked.extend(fetched.unchecked);
        if !self.at_end && self.pending.is_empty() && !(self.buffered.is_empty() && self.unchecked.is_empty())
        {
            self.send(self.from);
        }
    }

    /// Verifies a piece, and buffers its batches. If that fails, the file may have been recycled meanwhile,
    /// so the reader fetches again from `checked_to` and lets the shard verify the data.
    fn check(&mut self, unchecked: &Unchecked) {
        match unchecked.cut() {
            Ok(batches) => {
                self.checked_to = self.checked_to.max(unchecked.expected.end.min(unchecked.bounds.end));
                self.buffered.extend(batches);
            }
            Err(_) => {
                self.unchecked.clear();
                self.pending.clear();
                (self.careful, self.at_end) = (true, false);
                self.from = ReadFrom::Offset(self.checked_to);
            }
        }
    }
}

/// Offset of the first record of `batch`, at or after `start`, with this timestamp or a later one.
fn first_at(batch: &BatchView, wanted: i64, start: Offset) -> Option<Offset> {
    // An opaque batch appears as one record, and `start` may lie inside it.
    let is_behind = |offset| offset >= start || (batch.is_opaque() && batch.end_offset() > start);
    let mut records = batch.records().flatten();
    // Only the caller can tell what times an opaque batch without a timestamp holds.
    let reaches = |timestamp_ms| timestamp_ms >= wanted || (batch.is_opaque() && timestamp_ms < 0);
    let found = records.find(|record| is_behind(record.offset) && reaches(record.timestamp_ms));
    found.map(|record| record.offset.max(start))
}

impl std::fmt::Debug for Reader {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        write!(f, "Reader({}, from {:?})", self.partition, self.from)
    }
}

impl Iterator for Reader {
    type Item = Result<BatchView, FetchError>;

    fn next(&mut self) -> Option<Self::Item> {
        block_on(poll_fn(|context| self.poll_batch(context)))
    }
}

/// Records one by one, copied out of their batches. An [`Iterator`] for blocking programs;
/// [`stream`](Records::stream) for async ones.
#[derive(Debug)]
pub struct Records {
    reader: Reader,
    batch: VecDeque<(Offset, Record)>,
}

impl Records {
    /// The records as a [`Stream`].
    #[must_use]
    pub fn stream(self) -> Streaming<Records> {
        Streaming(self)
    }

    /// The number of offsets that were trimmed before this reader reached them.
    #[must_use]
    pub fn skipped(&self) -> u64 {
        self.reader.skipped()
    }

    fn unpack(&mut self, batch: &BatchView) -> Result<(), FetchError> {
        for record in batch.records() {
            let record = record.map_err(|error| FetchError::Malformed {
                partition: self.reader.partition,
                offset: batch.base_offset(),
                reason: error.to_string(),
            })?;
            self.batch.push_back((record.offset, record.to_owned()));
        }
        Ok(())
    }

    fn poll_record(
        &mut self,
        context: &mut Context<'_>,
    ) -> Poll<Option<Result<(Offset, Record), FetchError>>> {
        loop {
            if let Some(record) = self.batch.pop_front() {
                return Poll::Ready(Some(Ok(record)));
            }
            let Poll::Ready(batch) = self.reader.poll_batch(context) else { return Poll::Pending };
            let Some(batch) = batch else { return Poll::Ready(None) };
            if let Err(error) = batch.and_then(|batch| self.unpack(&batch)) {
                return Poll::Ready(Some(Err(error)));
            }
        }
    }
}

impl Iterator for Records {
    type Item = Result<(Offset, Record), FetchError>;

    fn next(&mut self) -> Option<Self::Item> {
        block_on(poll_fn(|context| self.poll_record(context)))
    }
}

/// A [`Reader`] or its [`Records`] as a [`Stream`]. It is a separate type so that `next` is unambiguous.
#[derive(Debug)]
pub struct Streaming<T>(T);

impl<T> Streaming<T> {
    /// Returns the wrapped reader.
    pub fn into_inner(self) -> T {
        self.0
    }
}

impl Stream for Streaming<Reader> {
    type Item = Result<BatchView, FetchError>;

    fn poll_next(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<Option<Self::Item>> {
        self.0.poll_batch(context)
    }
}

impl Stream for Streaming<Records> {
    type Item = Result<(Offset, Record), FetchError>;

    fn poll_next(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<Option<Self::Item>> {
        self.0.poll_record(context)
    }
}
