//! A reader that catches up from the view of the files, and then follows the ring or the view.

use std::collections::VecDeque;
use std::path::Path;
use std::task::{Context, Poll, Waker, ready};
use std::time::Duration;

use super::attachment::Attachment;
use super::ring_tail::{NeedsFiles, RingTail};
use super::view::ViewExt;
use super::{AttachError, LogView};
use crate::api::fetching::Fetched;
use crate::api::partition_ext::PartitionExt;
use crate::api::reader::until::Until;
use crate::ids::Offset;
use crate::mailbox::fetch::{FetchError, ReadFrom, ReadLevel};
use crate::mailbox::query::PartitionInfo;
use crate::mailbox::slot::block_on;
use crate::manifest::HistoryPoint;
use crate::metrics::ShardStats;
use crate::record::BatchView;

/// How often a waiting reader polls a ring whose writer's progress page it cannot see.
const UNWOKEN_PAUSE: Duration = Duration::from_millis(1);
/// The pause for a caller that polls a ring itself.
const RING_INTERVAL: Duration = Duration::from_micros(200);

/// Reads a partition from any process, whether the log's writer runs, has stopped or restarts. It gives
/// checked batches in offset order, as a [`Reader`](crate::Reader) does, and by default only those that
/// recovery keeps. It takes no lock and writes nothing, so a writer never waits for it.
///
/// It starts in the process's [`LogView`] of the log. After that it follows the shared memory of a writer
/// that has called [`share_tail`](crate::Log::share_tail), without a system call per record, and otherwise
/// the view. The writer wakes it after each commit. It reads tiered storage if that view does, and
/// otherwise fails with [`FetchError::NotOnDisk`] where it may need the store.
///
/// For single records and lookups, use [`LogView::partition`].
///
/// ```
/// # use thalweg::*;
/// # let dir = tempfile::tempdir()?;
/// # let data = dir.path().join("data");
/// # let engine = Engine::open(Config::small(&data))?;
/// # let orders = engine.create("orders", Default::default())?;
/// engine.share_tail(8 << 20)?; // optional, in the writer
/// orders.append_blocking("buy 5")?;
///
/// for batch in SharedReader::open(&data, "orders", ReadFrom::Earliest)?.to_end() {
///     assert_eq!(batch?.base_offset(), Offset(0));
/// }
/// # Ok::<(), Box<dyn std::error::Error>>(())
/// ```
pub struct SharedReader {
    attachment: Attachment,
    info: PartitionInfo,
    next: Offset,
    /// Whether it starts at `Earliest` and has not read yet, so that a trim makes it miss nothing.
    awaits_earliest: bool,
    /// Whether it has returned no batch since the log chose its position, which may be inside a batch.
    is_placed_by_log: bool,
    /// The highest offset up to which the partition has been seen to be durable.
    durable_end: Offset,
    level: ReadLevel,
    /// Where a reader [`to_end`](Self::to_end) ends.
    end: Offset,
    /// Whether a shard that cannot be read hides the records after `end`.
    is_end_hidden: bool,
    to_end: bool,
    until: Until,
    /// What `until` was before a time in it became an offset. A seek restores it.
    until_asked: Until,
    is_strict: bool,
    skipped: u64,
    /// Whether the view lacks records that the reader cannot get from the ring.
    needs_refresh: bool,
    fetched: VecDeque<BatchView>,
    tail: Option<RingTail>,
    has_failed: bool,
}

impl SharedReader {
    /// Opens the partition `name` of the log in `data_dir`, at `from`. A timestamp that the log has not
    /// reached means its end. The reader is [`strict`](Self::strict), and outlives any number of writers.
    ///
    /// # Errors
    /// [`AttachError`].
    pub fn open(data_dir: impl AsRef<Path>, name: &str, from: ReadFrom) -> Result<Self, AttachError> {
        Self::find(data_dir.as_ref(), name, from, false)
    }

    /// As [`open`](Self::open), for one running writer that shares its tail: the reader ends with
    /// [`AttachError::WriterStopped`] after that writer's last record, and any that a later writer had added
    /// when the reader noticed.
    ///
    /// # Errors
    /// [`AttachError`]; [`AttachError::NotShared`] if there is no such writer.
    pub fn attach(data_dir: impl AsRef<Path>, name: &str, from: ReadFrom) -> Result<Self, AttachError> {
        Self::find(data_dir.as_ref(), name, from, true)
    }

    /// Opens a [`LogView`] for its [`partitions`](LogView::partitions).
    ///
    /// # Errors
    /// [`AttachError`].
    pub fn partitions(data_dir: impl AsRef<Path>) -> Result<Vec<PartitionInfo>, AttachError> {
        LogView::open(data_dir)?.partitions()
    }

    /// Opens a [`LogView`] for its [`stats`](LogView::stats).
    ///
    /// # Errors
    /// [`AttachError`].
    pub fn stats(data_dir: impl AsRef<Path>, shard: usize) -> Result<Option<ShardStats>, AttachError> {
        LogView::open(data_dir)?.ask(move |server| server.stats(shard))
    }

    fn find(root: &Path, name: &str, from: ReadFrom, is_for_one_writer: bool) -> Result<Self, AttachError> {
        let attachment = Attachment::open(root, name, is_for_one_writer)?;
        let info = attachment.found.info.clone();
        let mut reader = SharedReader {
            next: Offset(0),
            awaits_earliest: false,
            is_placed_by_log: false,
            durable_end: info.flushed,
            level: ReadLevel::Flushed,
            end: info.flushed,
            is_end_hidden: attachment.found.shortfall.is_some(),
            info,
            to_end: false,
            until: Until::Never,
            until_asked: Until::Never,
            is_strict: true,
            skipped: 0,
            needs_refresh: false,
            fetched: VecDeque::new(),
            tail: None,
            has_failed: false,
            attachment,
        };
        reader.seek_in_view(from).map(|()| reader)
    }

    /// The view that this reader uses, shared with the process's other readers of the log.
    #[must_use]
    pub fn view(&self) -> &LogView {
        &self.attachment.view
    }

    /// Sets which records are visible. By default, and without a ring, only durable ones are. If a writer
    /// stops before a returned record is durable, the reader fails permanently, and must be opened again.
    /// The writer wakes readers only after a commit, so use [`spin_next`](Self::spin_next) to be earlier.
    #[must_use]
    pub fn with_level(mut self, level: ReadLevel) -> SharedReader {
        self.level = level;
        self
    }

    /// Ends where the partition ended when the reader attached, instead of waiting. If compaction replaces
    /// records meanwhile, the reader goes on to their successors, so that it misses no key.
    #[must_use]
    pub fn to_end(mut self) -> SharedReader {
        self.to_end = true;
        self
    }

    /// As [`Reader::until`](crate::Reader::until).
    #[must_use]
    pub fn until(mut self, end: ReadFrom) -> SharedReader {
        (self.until, self.until_asked) = (Until::new(end), Until::new(end));
        self.attachment.until = self.until.place();
        self.to_end |= end == ReadFrom::Latest;
        self
    }

    /// Fails with [`FetchError::BelowLogStart`] if records were trimmed before it could read them. This is
    /// the default.
    #[must_use]
    pub fn strict(mut self) -> SharedReader {
        self.is_strict = true;
        self
    }

    /// The opposite of [`strict`](Self::strict): counts such records in [`skipped`](Self::skipped).
    #[must_use]
    pub fn skip_trimmed(mut self) -> SharedReader {
        self.is_strict = false;
        self
    }

    /// How long to sleep after [`try_next`](Self::try_next) has returned none. The iterator and
    /// [`poll_next`](Self::poll_next) need no such pause.
    #[must_use]
    pub fn poll_interval(&self) -> Duration {
        if self.tail.is_some() { RING_INTERVAL } else { self.attachment.until_next_poll() }
    }

    /// The partition's state when the reader attached, including all records acknowledged by then. Its
    /// `log_start` covers tiered storage only if the reader has started at `Earliest`, or at a time in the
    /// store.
    #[must_use]
    pub fn info(&self) -> &PartitionInfo {
        &self.info
    }

    /// The offset after the last batch that the reader has returned, or where it has [ended](Self::until).
    #[must_use]
    pub fn position(&self) -> Offset {
        self.next
    }

    /// The number of offsets that were trimmed before the reader reached them.
    #[must_use]
    pub fn skipped(&self) -> u64 {
        self.skipped
    }

    /// Moves the reader.
    ///
    /// # Errors
    /// [`AttachError`], also for an offset beyond the end.
    pub fn seek(&mut self, from: ReadFrom) -> Result<(), AttachError> {
        self.needs_refresh |= !self.to_end;
        self.refresh_if_needed().map_err(|error| self.attachment.classify(error))?;
        self.seek_in_view(from)
    }

    /// The first offset, as far as a reader at `offset` needs to know it.
    pub(super) fn start_for(&mut self, offset: Offset) -> Result<Offset, FetchError> {
        let found = &self.attachment.found;
        if offset >= found.info.local_start {
            return Ok(found.info.log_start);
        }
        let first = found.partition.first_offset(&found.info)?;
        self.info.log_start = first.min(self.info.local_start);
        Ok(first)
    }

    fn offset_of(&mut self, from: ReadFrom) -> Result<Offset, FetchError> {
        let found = &self.attachment.found;
        let (local_start, end) =
            (found.info.local_start, if self.to_end { self.end } else { found.info.flushed });
        let (wanted, without_store) = match from {
            // Without the store, the first read fails.
            ReadFrom::Earliest => (Offset(0), Offset(0)),
            ReadFrom::Latest => return Ok(end),
            ReadFrom::Offset(wanted) if wanted > end => {
                let beyond = FetchError::BeyondEnd { partition: found.info.id, wanted, end };
                return Err(found.shortfall.clone().unwrap_or(beyond));
            }
            ReadFrom::Offset(wanted) => return Ok(wanted),
            ReadFrom::Timestamp(_) => {
                let first = found.partition.read(from).to_end().records().next().transpose()?;
                // An opaque batch may begin before the first offset.
                (first.map_or(end, |(offset, _)| offset), local_start)
            }
        };
        match self.start_for(wanted) {
            Err(FetchError::NotOnDisk { .. }) => Ok(without_store.min(end)),
            start => Ok(wanted.max(start?).min(end)),
        }
    }

    fn seek_in_view(&mut self, from: ReadFrom) -> Result<(), AttachError> {
        self.next = self.offset_of(from).map_err(|error| self.attachment.fetch_error(error))?;
        self.until = self.until_asked;
        self.awaits_earliest = from == ReadFrom::Earliest;
        self.is_placed_by_log = matches!(from, ReadFrom::Earliest | ReadFrom::Timestamp(_));
        (self.fetched, self.tail, self.has_failed) = (VecDeque::new(), None, false);
        Ok(())
    }

    fn refresh_if_needed(&mut self) -> Result<(), AttachError> {
        if self.needs_refresh || self.attachment.view.running.is_inherited() {
            self.attachment.refresh(self.durable_end)?;
            self.needs_refresh = false;
            self.move_end();
        }
        Ok(())
    }

    /// Compaction may have removed values whose successors are past the reader's end. A hidden end may be
    /// known by now.
    fn move_end(&mut self) {
        let found = &self.attachment.found;
        if found.is_compacted || self.is_end_hidden {
            (self.end, self.is_end_hidden) = (self.end.max(found.info.flushed), found.shortfall.is_some());
        }
    }

    /// Fetches the next batches from the view.
    fn fetch(&mut self) -> Result<(), AttachError> {
        let fetched = self.attachment.fetch(self.next);
        self.accept(fetched)
    }

    fn accept(&mut self, fetched: Result<Fetched, FetchError>) -> Result<(), AttachError> {
        if self.attachment.revise()? {
            self.move_end();
        }
        let found = &self.attachment.found;
        // Compaction in the store does not show in the view's revision.
        if found.is_compacted && self.next < found.watermarks.local_start() {
            self.end = self.end.max(fetched.as_ref().map_or(self.end, |fetched| fetched.end));
        }
        match fetched {
            Ok(fetched) if fetched.batches.is_empty() => self.next = fetched.next,
            Ok(fetched) => self.fetched = fetched.batches.into(),
            Err(FetchError::BelowLogStart { log_start, .. }) if self.awaits_earliest => self.next = log_start,
            Err(FetchError::BelowLogStart { log_start, .. }) if !self.is_strict => {
                self.skipped += log_start.min(self.until.offset()).0 - self.next.0;
                (self.next, self.is_placed_by_log) = (log_start, true);
            }
            Err(error) => return Err(self.attachment.fetch_error(error)),
        }
        Ok(())
    }

    /// At the end of the view, switches to the ring, or else lets the view read new records.
    fn follow(&mut self) -> Result<(), AttachError> {
        if let Some(tail) = self.attachment.ring_tail.take() {
            self.tail = Some(tail);
        } else if self.attachment.is_for_one_writer {
            return Err(self.attachment.stopped());
        } else if self.attachment.finds_ring() {
            self.needs_refresh = true;
        } else {
            self.attachment.poll()?;
            if self.attachment.revise()? {
                self.move_end();
            }
        }
        Ok(())
    }

    /// A point in the log's history at which it had all records that the reader has returned, and the offset
    /// up to which that point holds.
    pub(super) fn history_point(&self) -> Result<(HistoryPoint, Offset), AttachError> {
        let (attachment, end) = (&self.attachment, self.attachment.end());
        match &self.tail {
            // The reader has refreshed the view since the ring's writer opened the log.
            Some(tail) => Ok((attachment.found.history.point_at(tail.group()), self.next)),
            None => Ok((attachment.view.history_point(self.info.id, end)?, end)),
        }
    }

    /// See [`PartitionInfo::tombstones_end`]. It is no older than the last batch that was returned.
    pub(super) fn tombstones_end(&self) -> Offset {
        self.attachment.found.info.tombstones_end
    }

    pub(super) fn is_at_end(&self) -> bool {
        self.next >= self.until.offset() || (self.to_end && self.next >= self.end && !self.is_end_hidden)
    }

    /// The next batch, or none if there is none yet. It may wait for the disk or the store, but not for an
    /// append.
    ///
    /// # Errors
    /// [`AttachError`].
    pub fn try_next(&mut self) -> Result<Option<BatchView>, AttachError> {
        self.next_at_hand(true)
    }

    /// Unless it `waits_for_store`, it leaves a fetch from there to [`poll_writer`](Self::poll_writer).
    pub(super) fn next_at_hand(&mut self, waits_for_store: bool) -> Result<Option<BatchView>, AttachError> {
        let next = self.advance(waits_for_store).map_err(|error| self.attachment.classify(error))?;
        self.awaits_earliest &= next.is_none() && self.attachment.needs_store(self.next);
        Ok(next)
    }

    /// As [`try_next`](Self::try_next), for an event loop: if there is no batch yet, the context's waker is
    /// called when there may be one. None at the reader's end. It may wait for the disk, but not for the
    /// store.
    pub fn poll_next(&mut self, context: &mut Context<'_>) -> Poll<Option<Result<BatchView, AttachError>>> {
        loop {
            let next = self.next_at_hand(false).transpose();
            if next.is_some() || self.is_at_end() {
                return Poll::Ready(next);
            }
            if let Err(error) = ready!(self.poll_writer(context)) {
                return Poll::Ready(Some(Err(error)));
            }
        }
    }

    /// After [`try_next`](Self::try_next) has returned none, waits until another call may return a batch.
    pub(super) fn poll_writer(&mut self, context: &mut Context<'_>) -> Poll<Result<(), AttachError>> {
        let Some(tail) = &self.tail else {
            let waits = !self.attachment.needs_store(self.next);
            let fetched = ready!(self.attachment.poll_fetch(self.next, waits, context));
            return Poll::Ready(self.accept(fetched).map_err(|error| self.attachment.classify(error)));
        };
        // In this order, because the writer commits to the ring before it marks the page as changed.
        let seen = self.attachment.view.running.directory.page();
        if tail.has_news() {
            return Poll::Ready(Ok(()));
        }
        let timeout = seen.is_none().then_some(UNWOKEN_PAUSE);
        self.attachment.watch(seen, timeout, context.waker());
        Poll::Pending
    }

    /// Makes sure that a reader that waits is polled again within the slow poll's interval.
    pub(super) fn wake_soon(&self, waker: &Waker) {
        if self.tail.is_none() {
            self.attachment.watch(None, None, waker);
        }
    }

    fn advance(&mut self, waits_for_store: bool) -> Result<Option<BatchView>, AttachError> {
        // One poll for each call, so that other partitions' records cannot keep the caller here.
        let mut has_polled = false;
        // A forked child needs a view of its own to be woken.
        self.tail.take_if(|_| self.attachment.view.running.is_inherited());
        let batch = loop {
            if self.is_at_end() {
                return Ok(None);
            }
            if let Some(batch) = self.fetched.pop_front() {
                break batch;
            }
            if let Some(tail) = &mut self.tail {
                match tail.poll(self.info.id, self.next, self.level) {
                    Ok(Some(batch)) => break batch,
                    Ok(None) => return Ok(None),
                    Err(NeedsFiles) => (self.tail, self.needs_refresh) = (None, true),
                }
            }
            has_polled &= !self.needs_refresh;
            self.refresh_if_needed()?;
            if !waits_for_store && self.attachment.needs_store(self.next) {
                return Ok(None);
            } else if self.next < self.attachment.end() {
                self.fetch()?;
            } else if let Some(error) = self.attachment.found.shortfall.clone() {
                self.needs_refresh = true;
                return Err(self.attachment.fetch_error(error));
            } else if std::mem::replace(&mut has_polled, true) {
                return Ok(None);
            } else {
                self.follow()?;
            }
        };
        match &self.tail {
            Some(tail) if self.level == ReadLevel::Accepted => self.attachment.returned_to = tail.position(),
            _ => self.durable_end = self.durable_end.max(batch.end_offset()),
        }
        let start = std::mem::replace(&mut self.next, batch.end_offset());
        let batch = self.until.clip(batch, start);
        self.next = self.next.min(self.until.offset());
        Ok(batch.map(|batch| batch.for_reader(start, std::mem::take(&mut self.is_placed_by_log))))
    }

    /// Waits for the next batch, and uses a whole core for it while there is a ring. None at the end, and
    /// after an error.
    pub fn spin_next(&mut self) -> Option<Result<BatchView, AttachError>> {
        while !self.has_failed && !self.is_at_end() {
            match self.try_next().transpose() {
                Some(result) => {
                    self.has_failed = result.is_err();
                    return Some(result);
                }
                None if self.tail.is_some() => std::hint::spin_loop(),
                None => return self.next(),
            }
        }
        None
    }
}

/// Sleeps until the writer wakes it. It ends after an error.
impl Iterator for SharedReader {
    type Item = Result<BatchView, AttachError>;

    fn next(&mut self) -> Option<Self::Item> {
        if self.has_failed {
            return None;
        }
        let next = block_on(std::future::poll_fn(|context| self.poll_next(context)));
        self.has_failed = matches!(next, Some(Err(_)));
        next
    }
}

impl std::fmt::Debug for SharedReader {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        write!(f, "SharedReader({:?}, at {})", self.info.name, self.next)
    }
}
