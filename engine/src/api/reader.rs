//! Reads a partition in order from any starting point, and follows new appends.

mod backward;
pub(super) mod records;
pub(super) mod until;

use std::collections::VecDeque;
use std::future::poll_fn;
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll, Waker};

pub use backward::Backward;
pub use records::{Records, Streaming};

use crate::api::partition::ShardLink;
use crate::api::reader::until::Until;
use crate::api::ticket::Ticket;
use crate::ids::{Offset, PartitionId};
use crate::mailbox::Request;
use crate::mailbox::ahead::{AHEAD_FETCH_BYTES, AHEAD_FETCHES_MAX, Ahead, Promise};
use crate::mailbox::appender::AppenderStatus;
use crate::mailbox::fetch::{FetchError, FetchRequest, Found, ReadFrom, ReadLevel, Unchecked};
use crate::mailbox::remote::RemoteHints;
use crate::mailbox::slot::{Slot, block_on};
use crate::record::BatchView;
use crate::segment::Attempts;

/// Reads a partition batch by batch, in offset order, without a gap or a duplicate, and waits at
/// the end. An [`Iterator`] for blocking programs; [`stream`](Reader::stream) for async ones.
///
/// The batch is the unit of storage and checksums, so a reader returns batches, without copying them. The
/// first may begin before the requested start: [`BatchView::records`] skips those records, but the batch's
/// own offsets include them.
///
/// The first fetch is small. Later, one fetch is in flight while the caller processes the previous one. A
/// reader that catches up from disk has several larger ones (`read.ahead_bytes_max`).
///
/// A reader omits no record. It fails with [`FetchError::BelowLogStart`] if records were trimmed before it
/// read them, unless it is told to [`skip_trimmed`](Reader::skip_trimmed) ones, and with
/// [`FetchError::NotOnDisk`] if it may need tiered storage that is not running.
///
/// ```
/// # use thalweg::*;
/// # let engine = Engine::open_in_memory(Config::small("unused"))?;
/// # let orders = engine.create("orders", Default::default())?;
/// orders.append_blocking([Record::new("buy 5"), Record::new("sell 2")])?;
/// for batch in orders.read(ReadFrom::Earliest).to_end() {
///     assert_eq!(batch?.end_offset(), Offset(2));
/// }
/// # Ok::<(), Box<dyn std::error::Error>>(())
/// ```
pub struct Reader {
    partition: PartitionId,
    link: ShardLink,
    from: ReadFrom,
    until: Until,
    level: ReadLevel,
    /// Stop at the end instead of waiting.
    to_end: bool,
    skips_trimmed: bool,
    /// Whether it has returned no batch since the log chose its position, which may be inside a batch.
    is_placed_by_log: bool,
    /// Whether it is reading the first record on disk, to learn if `seeking` needs tiered storage.
    is_probing: bool,
    /// The number of fetches that it has sent, up to 255.
    fetches: u8,
    /// The timestamp that the reader is still searching for. Earlier batches are skipped.
    seeking: Option<i64>,
    /// The first offset to return. The first batch may begin earlier.
    start: Offset,
    /// The appender that gave `start` to a reader from `Latest`, and may yet stop before it.
    appender: Option<Arc<AppenderStatus>>,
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
    /// Whether it has failed, or has passed `until`.
    has_ended: bool,
}

// `docs/internals/memory.md` states this size.
const _: () = assert!(size_of::<Reader>() <= 248);

/// A fetch in flight.
struct Sent {
    from: ReadFrom,
    promise: Option<Arc<Promise>>,
    ticket: Ticket<Result<Found, FetchError>>,
}

/// The number of consecutive disk fetches after which a reader starts to read ahead.
const STREAK_MIN: u8 = 2;
/// The most bytes of a reader's first fetch. A smaller read from disk would hardly be faster.
const FIRST_FETCH_BYTES: u32 = 64 << 10;
/// A read starts small, because its caller may want only one record. Each step is this many times larger.
const GROWTH: u32 = 8;

impl Reader {
    pub(crate) fn new(partition: PartitionId, link: ShardLink, from: ReadFrom, level: ReadLevel) -> Reader {
        let start = if let ReadFrom::Offset(offset) = from { offset } else { Offset(0) };
        let seeking = if let ReadFrom::Timestamp(wanted) = from { Some(wanted) } else { None };
        let mut reader = Reader {
            partition,
            link,
            from,
            until: Until::Never,
            level,
            to_end: false,
            skips_trimmed: false,
            is_placed_by_log: matches!(from, ReadFrom::Earliest | ReadFrom::Timestamp(_)),
            is_probing: false,
            fetches: 0,
            seeking,
            start,
            appender: None,
            buffered: VecDeque::new(),
            unchecked: VecDeque::new(),
            checked_to: start,
            careful: false,
            pending: VecDeque::new(),
            streak: 0,
            ahead: None,
            skipped: 0,
            at_end: false,
            has_ended: false,
        };
        if from == ReadFrom::Latest {
            reader.start_at_latest();
        }
        reader
    }

    /// Fixes the start now, not at the first poll, so that the reader sees records appended in between.
    fn start_at_latest(&mut self) {
        let mailbox = &self.link.mailbox;
        let appender = mailbox.check_process().ok().and_then(|()| mailbox.appenders.writing(self.partition));
        let Some(appender) = appender.filter(|appender| !appender.is_stopped()) else {
            return self.send(ReadFrom::Latest);
        };
        // An appender's records do not pass through the mailbox, so a request has no place among them.
        (self.from, self.start) = (ReadFrom::Offset(appender.durable_end()), appender.end());
        self.appender = Some(appender);
    }

    /// Moves the start back if the records before it were refused, because others then take their offsets.
    fn follow_appender(&mut self) {
        if let Some(end) = self.appender.as_ref().and_then(|appender| appender.missing_from()) {
            self.start = self.start.min(end);
        }
    }

    /// Makes the reader stop when it reaches the end of the log, instead of waiting.
    #[must_use]
    pub fn to_end(mut self) -> Reader {
        self.to_end = true;
        self
    }

    /// Ends the read before an offset, or before the first record from the reader's start on that has that
    /// timestamp or a later one. The reader waits for the log to get there, unless it also stops
    /// [at the end](Self::to_end), which is what `Latest` means here. The last batch may extend further, but
    /// its [`records`](BatchView::records) do not. In a compacted partition, the reader may miss a key whose
    /// newer record lies past that end.
    ///
    /// ```
    /// # use thalweg::*;
    /// # let engine = Engine::open_in_memory(Config::small("unused"))?;
    /// # let orders = engine.create("orders", Default::default())?;
    /// orders.append_blocking([Record::new("buy 5"), Record::new("sell 2")])?;
    /// assert_eq!(orders.read(ReadFrom::Earliest).until(ReadFrom::Offset(Offset(1))).records().count(), 1);
    /// # Ok::<(), Box<dyn std::error::Error>>(())
    /// ```
    #[must_use]
    pub fn until(mut self, end: ReadFrom) -> Reader {
        self.until = Until::new(end);
        self.to_end |= end == ReadFrom::Latest;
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
        Records::new(self)
    }

    /// The batches as a [`Stream`](futures_core::Stream).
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
        let bytes_max = match (self.fetches, &self.ahead) {
            (0, _) => least.min(FIRST_FETCH_BYTES),
            (_, None) => least,
            (_, Some(_)) => least.max(AHEAD_FETCH_BYTES),
        };
        self.fetches = self.fetches.saturating_add(1);
        let wait = !self.to_end && !self.is_probing;
        let promise = (self.streak > 0).then(|| Arc::new(Promise::new()));
        let request = FetchRequest {
            partition: self.partition,
            from,
            until: self.end(),
            bytes_max,
            batches_max: GROWTH.saturating_pow(self.fetches.into()),
            is_lookup: from != ReadFrom::Latest && (!wait || !matches!(from, ReadFrom::Offset(_))),
            is_strict: false,
            level: self.level,
            past_watermark: false,
            wait,
            check: self.careful || self.seeking.is_some() || !matches!(from, ReadFrom::Offset(_)),
            continues: self.fetches > 1,
            searched_to: self.start,
            remote: RemoteHints::ending_at(self.until.place()),
            for_history: false,
            promise: promise.clone(),
            attempts: Attempts::default(),
            slot: slot.clone(),
        };
        let ticket = Ticket::send(&self.link.mailbox, slot, None, Request::Fetch(request));
        self.pending.push_back(Sent { from, promise, ticket });
    }

    /// The offset before which the read ends, as far as that is known. A probe has to look beyond it.
    fn end(&self) -> Offset {
        if self.is_probing { Offset(u64::MAX) } else { self.until.offset() }
    }

    fn needs_fetch(&self) -> bool {
        let position = if let ReadFrom::Offset(from) = self.from { from.max(self.start) } else { self.start };
        position < self.end() || matches!(self.until, Until::Never | Until::Timestamp(_))
    }

    fn stop(&mut self) {
        (self.has_ended, self.ahead) = (true, None);
        self.pending.clear();
        self.unchecked.clear();
        self.buffered.clear();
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
            let next = last.and_then(|promise| promise.get());
            let Some(next) = next.filter(|next| *next < self.end()) else { return };
            self.send(ReadFrom::Offset(next));
        }
    }

    fn poll_batch(&mut self, context: &mut Context<'_>) -> Poll<Option<Result<BatchView, FetchError>>> {
        loop {
            if let Some(batch) = self.buffered.pop_front() {
                self.read_ahead();
                self.follow_appender();
                // Skip appends that preceded a reader from `Latest`, and a replica's gap batches.
                if batch.end_offset() <= self.start || batch.is_gap() {
                    continue;
                }
                self.appender = None;
                // A batch that straddles a high watermark is fetched again when that rises.
                let start = std::mem::replace(&mut self.start, batch.end_offset());
                let batch = self.until.clip(batch, start);
                if self.start >= self.end() {
                    self.stop();
                }
                let Some(batch) = batch else { return Poll::Ready(None) };
                let is_placed_by_log = std::mem::take(&mut self.is_placed_by_log);
                return Poll::Ready(Some(Ok(batch.for_reader(start, is_placed_by_log))));
            }
            if let Some(unchecked) = self.unchecked.pop_front() {
                self.check(&unchecked);
                continue;
            }
            if self.has_ended
                || !self.needs_fetch()
                || (self.at_end && self.to_end && self.pending.is_empty())
            {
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
                self.stop();
                return Poll::Ready(Some(Err(error)));
            }
        }
    }

    fn receive(&mut self, answer: Result<Found, FetchError>) -> Result<(), FetchError> {
        self.follow_appender();
        match answer {
            Ok(found) if self.from == ReadFrom::Latest => {
                (self.from, self.start) = (ReadFrom::Offset(found.next), found.end);
            }
            Ok(found) if self.is_probing => self.probe(&found)?,
            Ok(found) => self.take(found),
            Err(FetchError::BelowLogStart { log_start, wanted, .. })
                if self.skips_trimmed || log_start <= self.start =>
            {
                self.skipped += log_start.min(self.end()).0.saturating_sub(wanted.max(self.start).0);
                self.is_placed_by_log |= log_start > self.start;
                self.appender.take_if(|_| log_start >= self.start);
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
            let first =
                batches.iter().enumerate().find_map(|(at, it)| Some((at, it.first_at(wanted, self.start)?)));
            batches.drain(..first.map_or(batches.len(), |(at, _)| at));
            if let Some((_, offset)) = first {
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
        let has_batches = !(self.buffered.is_empty() && self.unchecked.is_empty());
        if has_batches && self.fetches > 1 && self.pending.is_empty() && self.needs_fetch() {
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
