//! Reads a partition in order from any starting point, and follows new appends.

mod backward;
mod fetcher;
pub(super) mod records;
pub(super) mod scan;
pub(crate) mod tombstones;

use std::future::poll_fn;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::task::{Context, Poll, Waker, ready};
use std::time::Duration;

pub use backward::Backward;
pub use records::{Records, Streaming};

use self::scan::Scan;
use self::tombstones::Tombstones;
use crate::api::partition::{Partition, ShardLink};
use crate::ids::{Offset, PartitionId};
use crate::mailbox::fetch::{FetchError, ReadFrom, ReadLevel};
use crate::mailbox::slot::{block_on, poll_for};
use crate::record::BatchView;

/// A read starts small, because its caller may want only one record. Each step is this many times larger.
const GROWTH: u32 = 8;

/// Reads a partition batch by batch, in offset order, without a gap or a duplicate, and waits at
/// the end. An [`Iterator`] for blocking programs; [`stream`](Reader::stream) for async ones. A
/// [`SharedReader`](crate::SharedReader) and a [`NamedReader`](crate::NamedReader) are this reader with
/// another source.
///
/// The batch is the unit of storage and checksums, so a reader returns batches, without copying them. The
/// first may begin before the requested start: [`BatchView::records`] skips those records, but the batch's
/// own offsets include them.
///
/// The first fetch is small. Later, one fetch is in flight while the caller processes the previous one. A
/// reader that catches up from disk has several larger ones (`read.ahead_bytes_max`).
///
/// # Errors
/// A read fails when the log no longer continues from its position: with [`FetchError::BelowLogStart`] if
/// records were trimmed before it read them, with [`FetchError::MissedTombstones`] if compaction has dropped
/// a tombstone ahead of it, and with [`FetchError::NotOnDisk`] if it may need tiered storage that is not
/// running. A new position is not told of tombstones that were dropped before its first read, nor is a
/// replay from the start told of those that the partition had then.
///
/// An error does not move the reader. [`try_next`](Self::try_next), [`next_timeout`](Self::next_timeout) and
/// [`poll_next`](Self::poll_next) try again at each call. The other ways to read end after an error, until
/// the next [`seek`](Self::seek).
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
pub struct Reader<S = Direct> {
    pub(super) scan: Scan,
    pub(super) source: S,
    has_failed: bool,
}

// `docs/internals/memory.md` states this size.
const _: () = assert!(size_of::<Reader>() <= 344);

/// Where a [`Reader`] gets its records. Name it to write a function for all readers. Only this crate can
/// implement it, or call its methods.
pub trait Source: Send + Unpin {
    /// Why the reader fails.
    type Error: std::error::Error + Send + Sync + 'static;

    /// Serves [`Reader::try_next`].
    ///
    /// # Errors
    /// Those of the reader.
    fn try_batch(&mut self, scan: &mut Scan) -> Result<Option<BatchView>, Self::Error>;

    /// Serves [`Reader::poll_next`].
    fn poll_batch(
        &mut self,
        scan: &mut Scan,
        context: &mut Context<'_>,
    ) -> Poll<Result<Option<BatchView>, Self::Error>>;

    /// One attempt of [`Reader::spin_next`]. None if there is no batch yet.
    ///
    /// # Errors
    /// Those of the reader.
    fn spin_once(&mut self, scan: &mut Scan) -> Result<Option<BatchView>, Self::Error> {
        self.try_batch(scan)
    }

    /// Makes the next [`poll_batch`](Self::poll_batch) read on without a pause.
    fn skip_pause(&mut self) {}

    /// Whether spinning gets the next batch sooner than sleeping.
    fn can_spin(&self, scan: &Scan) -> bool;

    /// Serves [`Reader::seek`].
    ///
    /// # Errors
    /// Those of the reader.
    fn seek(&mut self, scan: &mut Scan, from: ReadFrom) -> Result<(), Self::Error>;

    /// Serves [`Reader::durable_end`].
    ///
    /// # Errors
    /// Those of the reader.
    fn durable_end(&mut self, scan: &Scan) -> Result<Offset, Self::Error>;

    /// Turns the error of a fetch into the reader's.
    fn explain(&self, error: FetchError) -> Self::Error;
}

/// The [`Source`] of a [`Partition`]'s reader: the partition's shard.
#[derive(Debug)]
#[non_exhaustive]
pub struct Direct;

impl Source for Direct {
    type Error = FetchError;

    fn try_batch(&mut self, scan: &mut Scan) -> Result<Option<BatchView>, FetchError> {
        scan.try_batch()
    }

    fn poll_batch(
        &mut self,
        scan: &mut Scan,
        context: &mut Context<'_>,
    ) -> Poll<Result<Option<BatchView>, FetchError>> {
        scan.poll_batch(context, true)
    }

    fn spin_once(&mut self, scan: &mut Scan) -> Result<Option<BatchView>, FetchError> {
        let Poll::Ready(next) = scan.poll_batch(&mut Context::from_waker(Waker::noop()), true) else {
            if self.can_spin(scan) {
                scan.fetcher.spin();
            }
            return Ok(None);
        };
        next
    }

    fn can_spin(&self, scan: &Scan) -> bool {
        !scan.fetcher.link.mailbox.is_driven_here()
    }

    fn seek(&mut self, scan: &mut Scan, from: ReadFrom) -> Result<(), FetchError> {
        scan.seek(from);
        Ok(())
    }

    fn durable_end(&mut self, scan: &Scan) -> Result<Offset, FetchError> {
        let partition = Partition::new(scan.fetcher.partition, "".into(), scan.fetcher.link.clone());
        let end = match partition.describe().wait() {
            Some(info) => info.flushed,
            None => block_on(partition.latest())?.start,
        };
        // The next owner of a shared log may have other records at the offsets that were read.
        scan.fetcher.check_owner().map(|()| end)
    }

    fn explain(&self, error: FetchError) -> FetchError {
        error
    }
}

impl Reader {
    pub(crate) fn new(partition: PartitionId, link: ShardLink, from: ReadFrom, level: ReadLevel) -> Reader {
        let mut scan = Scan::new(partition, link, level);
        scan.seek(from);
        Reader::of(scan, Direct)
    }
}

/// Sets the level of a reader that has returned nothing yet.
#[must_use]
pub fn with_level(mut reader: Reader, level: ReadLevel) -> Reader {
    reader.scan.fetcher.level = level;
    reader
}

/// Makes the next [`Reader::poll_next`] read on without a pause, for a caller that holds no unused records.
pub fn skip_pause<S: Source>(reader: &mut Reader<S>) {
    reader.source.skip_pause();
}

/// Makes `reader` that of a position which its caller stores, and which has met `tombstones` so far.
pub(super) fn storing_position<S>(mut reader: Reader<S>, tombstones: Tombstones) -> Reader<S> {
    reader.scan.options.stores_position = true;
    reader.scan.tombstones = tombstones;
    reader
}

/// Makes `reader` that of a subscription, whose checkpoints store `since` as their [`Tombstones::since`].
/// The reader lowers it before it returns a value that a tombstone before that offset may delete.
#[must_use]
pub fn subscribed<S>(mut reader: Reader<S>, since: Arc<AtomicU64>) -> Reader<S> {
    let tombstones = Tombstones::resumed(Offset(since.load(Ordering::SeqCst)));
    reader.scan.shared_since = Some(since);
    storing_position(reader, tombstones)
}

impl<S: Source> Reader<S> {
    pub(super) fn of(scan: Scan, source: S) -> Reader<S> {
        Reader { scan, source, has_failed: false }
    }

    /// Ends where the partition ended when the read began, instead of waiting. That is at the first read, or
    /// for a shared or named reader at its opening. If compaction replaces records meanwhile, the reader goes
    /// on to their successors, so that it misses no key.
    #[must_use]
    pub fn to_end(mut self) -> Self {
        self.scan.options.to_end = true;
        self
    }

    /// Ends the read before an offset or a time. `Latest` means [`to_end`](Self::to_end).
    ///
    /// With an offset, the reader waits for the log to get there, unless it also stops at the end. The last
    /// batch may extend further, but its [`records`](BatchView::records) do not. In a compacted partition,
    /// the reader may miss a key whose newer record lies past that end.
    ///
    /// With a time, the reader returns exactly the records that are earlier than that time, and not earlier
    /// than its start if that is a time too. They come in offset order, and it never waits for more. The
    /// reads of a named reader or a subscription then fail with [`FetchError::EndsAtTime`].
    ///
    /// ```
    /// # use thalweg::*;
    /// # let engine = Engine::open_in_memory(Config::small("unused"))?;
    /// # let orders = engine.create("orders", Default::default())?;
    /// orders.append_blocking([10, 99, 20, 5].map(|ms| Record::new("tick").at_ms(ms)))?;
    /// assert_eq!(orders.read(ReadFrom::Earliest).until(ReadFrom::Offset(Offset(1))).records().count(), 1);
    /// assert_eq!(orders.read(ReadFrom::Timestamp(10)).until(ReadFrom::Timestamp(30)).records().count(), 2);
    /// # Ok::<(), Box<dyn std::error::Error>>(())
    /// ```
    #[must_use]
    pub fn until(mut self, end: ReadFrom) -> Self {
        self.scan.options.until = end;
        self.scan.options.to_end |= end == ReadFrom::Latest;
        self
    }

    /// Goes on if records were trimmed or tombstones were dropped before it could read them. It counts the
    /// trimmed records in [`skipped`](Self::skipped).
    #[must_use]
    pub fn skip_trimmed(mut self) -> Self {
        self.scan.options.skips_trimmed = true;
        self
    }

    /// The number of offsets that were trimmed before this reader reached them.
    #[must_use]
    pub fn skipped(&self) -> u64 {
        self.scan.skipped
    }

    /// The offset from which the reader goes on, or at which it has ended. A partition's reader that does not
    /// start at an offset learns that with its first read.
    #[must_use]
    pub fn position(&self) -> Offset {
        self.scan.position()
    }

    /// The offset up to which the records that it has returned are durable. It is below the
    /// [`position`](Self::position) only at [`ReadLevel::Accepted`], and it does not wait for a commit.
    ///
    /// # Errors
    /// See [`Reader`].
    pub fn durable_end(&mut self) -> Result<Offset, S::Error> {
        Ok(self.source.durable_end(&self.scan)?.min(self.scan.position()))
    }

    /// Whether the reader has reached the end that [`to_end`](Self::to_end) or [`until`](Self::until) has
    /// set.
    #[must_use]
    pub fn is_at_end(&self) -> bool {
        self.scan.is_at_end()
    }

    /// Moves the reader to a new position, and keeps its end.
    ///
    /// # Errors
    /// A shared or named reader looks the position up, and fails for an offset beyond the end. A partition's
    /// reader does not block, so it fails only at its next read.
    pub fn seek(&mut self, from: ReadFrom) -> Result<(), S::Error> {
        self.source.seek(&mut self.scan, from)?;
        self.has_failed = false;
        Ok(())
    }

    /// Records one by one, copied out of their batches.
    #[must_use]
    pub fn records(self) -> Records<S> {
        Records::new(self)
    }

    /// The batches as a [`Stream`](futures_core::Stream).
    #[must_use]
    pub fn stream(self) -> Streaming<Self> {
        Streaming(self)
    }

    /// The next batch, or none if there is none yet. It may wait for the disk or the store, but not for an
    /// append.
    ///
    /// # Errors
    /// See [`Reader`].
    pub fn try_next(&mut self) -> Result<Option<BatchView>, S::Error> {
        self.check_options()?;
        self.source.try_batch(&mut self.scan)
    }

    /// The next batch. None after `timeout`, and at the reader's end.
    ///
    /// # Errors
    /// See [`Reader`].
    pub fn next_timeout(&mut self, timeout: Duration) -> Result<Option<BatchView>, S::Error> {
        self.source.skip_pause();
        match poll_for(timeout, |context| self.poll_next(context)) {
            Poll::Ready(next) => next.transpose(),
            Poll::Pending => Ok(None),
        }
    }

    /// The next batch, for an event loop: if there is none yet, the context's waker is called when there may
    /// be one. None at the reader's end. A shared or named reader may wait for the disk, but not for the
    /// store. After the batches that its view had at hand, it is pending once and calls the waker at once, so
    /// that a caller that gathers batches can use them before the view reads on.
    pub fn poll_next(&mut self, context: &mut Context<'_>) -> Poll<Option<Result<BatchView, S::Error>>> {
        self.check_options()?;
        self.source.poll_batch(&mut self.scan, context).map(Result::transpose)
    }

    /// As [`poll_next`](Self::poll_next), for async programs. None at the reader's end, and after an error.
    pub async fn next_batch(&mut self) -> Option<Result<BatchView, S::Error>> {
        poll_fn(|context| self.poll_until_error(context)).await
    }

    /// Busy-waits for the next batch, which uses a core and saves a wake-up. A shared or named reader does so
    /// only while the writer shares its tail. None at the reader's end, and after an error.
    pub fn spin_next(&mut self) -> Option<Result<BatchView, S::Error>> {
        while !self.has_failed && !self.is_at_end() && self.scan.check_options().is_ok() {
            if let Some(next) = self.source.spin_once(&mut self.scan).transpose() {
                self.has_failed = next.is_err();
                return Some(next);
            } else if !self.source.can_spin(&self.scan) {
                break;
            }
            std::hint::spin_loop();
        }
        self.next()
    }

    fn check_options(&self) -> Result<(), S::Error> {
        self.scan.check_options().map_err(|error| self.source.explain(error))
    }

    fn poll_until_error(&mut self, context: &mut Context<'_>) -> Poll<Option<Result<BatchView, S::Error>>> {
        let next = if self.has_failed { None } else { ready!(self.poll_next(context)) };
        self.has_failed |= matches!(next, Some(Err(_)));
        Poll::Ready(next)
    }
}

impl<S> std::fmt::Debug for Reader<S> {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        write!(f, "Reader({}, at {})", self.scan.fetcher.partition, self.scan.position())
    }
}

impl<S: Source> Iterator for Reader<S> {
    type Item = Result<BatchView, S::Error>;

    fn next(&mut self) -> Option<Self::Item> {
        block_on(poll_fn(|context| self.poll_until_error(context)))
    }
}
