//! The source of a reader in another process: the view of the files, and at their end the writer's ring.

use std::collections::VecDeque;
use std::ops::Range;
use std::path::Path;
use std::task::{Context, Poll, Waker};
use std::time::Duration;

use super::attachment::Attachment;
use super::ring_tail::{NeedsFiles, RingTail};
use super::view::ViewExt;
use super::{AttachError, LogView};
use crate::api::partition_ext::PartitionExt;
use crate::api::reader::scan::Scan;
use crate::api::reader::{Reader, Source};
use crate::ids::Offset;
use crate::mailbox::fetch::{FetchError, ReadFrom, ReadLevel};
use crate::mailbox::query::PartitionInfo;
use crate::manifest::HistoryPoint;
use crate::record::BatchView;

/// How often a waiting reader polls a ring whose writer's progress page it cannot see.
const UNWOKEN_PAUSE: Duration = Duration::from_millis(1);

/// A [`Reader`] for any process, whether the log's writer runs, has stopped or restarts. By default it gives
/// only the records that recovery keeps. It takes no lock and writes nothing, so a writer never waits for it.
///
/// It starts in the process's [`LogView`] of the log. After that it follows the shared memory of a writer
/// that has called [`share_tail`](crate::Log::share_tail), without a system call per record, and otherwise
/// the view. The writer wakes it after each commit. It reads tiered storage if that view does, and
/// otherwise fails with [`FetchError::NotOnDisk`] where it may need the store. A forked child may go on
/// with it.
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
pub type SharedReader = Reader<Shared>;

/// The [`Source`] of a [`SharedReader`].
pub struct Shared {
    pub(super) attachment: Attachment,
    info: PartitionInfo,
    /// The highest offset up to which the partition has been seen to be durable.
    durable_end: Offset,
    level: ReadLevel,
    /// The batches that were returned before they were durable: where each ends in the ring, and its offsets.
    unconfirmed: VecDeque<(u64, Range<Offset>)>,
    /// Whether the view lacks records that the reader cannot get from the ring.
    needs_refresh: bool,
    tail: Option<RingTail>,
    /// What [`history_point`](Self::history_point) was when the reader left the ring, which the view may not
    /// have reached.
    left_ring_at: Option<(HistoryPoint, Offset)>,
    /// The view's end at the first batch since a poll was last pending. The reader pauses there, because a
    /// view that is slower than its writer always finds more, however slowly. A caller that gathers batches
    /// until a poll is pending would otherwise never use them.
    pause_at: Option<Offset>,
}

impl Reader<Shared> {
    /// Opens the partition `name` of the log in `data_dir`, at `from`. A timestamp that the log has not
    /// reached means its end. The reader outlives any number of writers.
    ///
    /// # Errors
    /// [`AttachError`].
    pub fn open(data_dir: impl AsRef<Path>, name: &str, from: ReadFrom) -> Result<Self, AttachError> {
        Self::at(Attachment::open(data_dir.as_ref(), name, false)?, from)
    }

    /// As `open`, for one running writer that shares its tail: the reader ends with
    /// [`AttachError::WriterStopped`] after that writer's last record, and any that a later writer had added
    /// when the reader noticed.
    ///
    /// # Errors
    /// [`AttachError`]; [`AttachError::NotShared`] if there is no such writer.
    pub fn attach(data_dir: impl AsRef<Path>, name: &str, from: ReadFrom) -> Result<Self, AttachError> {
        Self::at(Attachment::open(data_dir.as_ref(), name, true)?, from)
    }

    pub(super) fn at(attachment: Attachment, from: ReadFrom) -> Result<Self, AttachError> {
        let info = attachment.found.info.clone();
        let mut scan = Scan::new(info.id, attachment.found.partition.link.clone(), ReadLevel::Flushed);
        let (durable_end, level) = (info.flushed, ReadLevel::Flushed);
        let mut shared = Shared {
            attachment,
            info,
            durable_end,
            level,
            unconfirmed: VecDeque::new(),
            needs_refresh: false,
            tail: None,
            left_ring_at: None,
            pause_at: None,
        };
        shared.fix_goal(&mut scan);
        shared.seek_in_view(&mut scan, from)?;
        Ok(Reader::of(scan, shared))
    }

    /// The view that this reader uses, shared with the process's other readers of the log.
    #[must_use]
    pub fn view(&self) -> &LogView {
        &self.source.attachment.view
    }

    /// Sets which records are visible. By default, and without a ring, only durable ones are. If a writer
    /// stops before a returned record is durable, the reader fails permanently, and must be opened again.
    /// At `Accepted`, it also gets the records that are appended during a commit, from about 10 ms after it
    /// has reached the ring. The writer wakes readers only after a commit, so use
    /// [`spin_next`](Reader::spin_next) to be earlier.
    #[must_use]
    pub fn with_level(mut self, level: ReadLevel) -> SharedReader {
        self.source.level = level;
        self
    }

    /// The partition's state when the reader attached, including all records acknowledged by then. Its
    /// `log_start` covers tiered storage only if the reader has started at `Earliest`, or at a time in the
    /// store.
    #[must_use]
    pub fn info(&self) -> &PartitionInfo {
        &self.source.info
    }
}

impl Shared {
    /// Gives the read its goal, unless it has one, or a shard that cannot be read hides the partition's end.
    fn fix_goal(&self, scan: &mut Scan) {
        let found = &self.attachment.found;
        scan.goal = scan.goal.or(found.shortfall.is_none().then_some(found.info.flushed));
    }

    /// The first offset, as far as a reader at `offset` needs to know it.
    fn start_for(&mut self, offset: Offset) -> Result<Offset, FetchError> {
        let found = &self.attachment.found;
        if offset >= found.info.local_start {
            return Ok(found.info.log_start);
        }
        let first = found.partition.first_offset(&found.info)?;
        self.info.log_start = first.min(self.info.local_start);
        Ok(first)
    }

    fn offset_of(&mut self, from: ReadFrom, goal: Option<Offset>) -> Result<Offset, FetchError> {
        let found = &self.attachment.found;
        let (local_start, end) = (found.info.local_start, goal.unwrap_or(found.info.flushed));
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

    fn seek_in_view(&mut self, scan: &mut Scan, from: ReadFrom) -> Result<(), AttachError> {
        let offset = self.offset_of(from, scan.goal.filter(|_| !scan.follows()));
        scan.place(from, offset.map_err(|error| self.explain(error))?);
        self.tail = None;
        // The position is chosen now, and not by the first fetch.
        let info = &self.attachment.found.info;
        let checked = scan.check_tombstones(info.tombstones_end, info.clean_end, self.info.log_start);
        checked.map_err(|error| self.explain(error))
    }

    /// Looks up the partition again if the view has changed, or has to.
    fn update(&mut self, scan: &mut Scan) -> Result<(), AttachError> {
        if self.needs_refresh || self.attachment.view.running.is_inherited() {
            self.attachment.refresh(self.durable_end)?;
            self.needs_refresh = false;
            scan.restart(&self.attachment.found.partition.link);
        } else {
            self.attachment.revise()?;
        }
        self.fix_goal(scan);
        Ok(())
    }

    /// At the end of the view, switches to the ring, or else lets the view read new records.
    fn follow(&mut self, scan: &mut Scan) -> Result<(), AttachError> {
        if let Some(tail) = self.attachment.ring_tail.take() {
            self.tail = Some(tail);
            scan.restart(&self.attachment.found.partition.link);
        } else if self.attachment.is_for_one_writer {
            return Err(self.attachment.stopped());
        } else if self.attachment.finds_ring() {
            self.needs_refresh = true;
        } else {
            self.attachment.poll()?;
        }
        Ok(())
    }

    /// A point in the log's history at which it had all records that were read, up to `position`, and the
    /// offset up to which that point holds.
    pub(super) fn history_point(&self, position: Offset) -> Result<(HistoryPoint, Offset), AttachError> {
        let end = self.attachment.end().max(position);
        match self.ring_point(position).or(self.left_ring_at.filter(|(_, end)| position <= *end)) {
            Some(known) => Ok(known),
            None => Ok((self.attachment.view.history_point(self.info.id, end)?, end)),
        }
    }

    fn ring_point(&self, position: Offset) -> Option<(HistoryPoint, Offset)> {
        // The reader has refreshed the view since the ring's writer opened the log.
        Some((self.attachment.found.history.point_at(self.tail.as_ref()?.group()), position))
    }

    /// Forgets the batches that have become durable. The view has those of an earlier ring.
    fn confirm(&mut self) {
        let (committed, view_end) = (self.attachment.committed(), self.attachment.end());
        // While the reader is ahead of a writer that has stopped, the view may have a later writer's records.
        let is_ahead = self.attachment.returned_to > committed;
        let is_durable = |(position, offsets): &mut (u64, Range<Offset>)| {
            *position <= committed || !is_ahead && offsets.end <= view_end
        };
        while self.unconfirmed.pop_front_if(is_durable).is_some() {}
    }

    fn leave_ring(&mut self, position: Offset) {
        self.left_ring_at = self.ring_point(position).or(self.left_ring_at);
        self.tail = None;
        self.needs_refresh = true;
    }

    /// Makes sure that a reader that waits is polled again within the slow poll's interval.
    pub(super) fn wake_soon(&self, waker: &Waker) {
        if self.tail.is_none() {
            self.attachment.watch(None, None, waker);
        }
    }

    /// The next batch that the ring or the view has. Unless it `waits_for_store`, it leaves a fetch from
    /// there to its caller.
    fn next_at_hand(
        &mut self,
        scan: &mut Scan,
        waits_for_store: bool,
    ) -> Result<Option<BatchView>, AttachError> {
        self.advance(scan, waits_for_store).map_err(|error| self.attachment.classify(error))
    }

    fn advance(&mut self, scan: &mut Scan, waits_for_store: bool) -> Result<Option<BatchView>, AttachError> {
        // One poll for each call, so that other partitions' records cannot keep the caller here.
        let mut has_polled = false;
        // A forked child needs a view of its own.
        if self.attachment.view.running.is_inherited() {
            self.leave_ring(scan.position());
            self.update(scan)?;
        }
        while !scan.is_at_end() {
            if let Some(tail) = &mut self.tail {
                match tail.poll(self.info.id, scan.position(), self.level) {
                    Ok(Some(batch)) => {
                        match self.level {
                            ReadLevel::Accepted => {
                                self.attachment.returned_to = tail.position();
                                self.unconfirmed
                                    .push_back((tail.position(), batch.base_offset()..batch.end_offset()));
                                self.confirm();
                            }
                            ReadLevel::Flushed => self.durable_end = self.durable_end.max(batch.end_offset()),
                        }
                        let Some(batch) = scan.pass(batch) else { continue };
                        return Ok(Some(batch));
                    }
                    Ok(None) => break,
                    Err(NeedsFiles) => self.leave_ring(scan.position()),
                }
            } else if let Some(batch) = scan.take_fetched() {
                return Ok(Some(batch));
            }
            has_polled &= !self.needs_refresh;
            self.update(scan)?;
            if scan.is_at_end() || !waits_for_store && self.attachment.needs_store(scan.position()) {
                break;
            }
            let end = self.attachment.end();
            if scan.position() < end {
                self.durable_end = self.durable_end.max(end);
                let batch = scan.try_batch().map_err(|error| self.explain(error))?;
                if batch.is_some() || scan.is_at_end() {
                    return Ok(batch);
                }
            }
            scan.awaits_earliest = false;
            if let Some(error) = self.attachment.found.shortfall.clone() {
                self.needs_refresh = true;
                return Err(self.explain(error));
            } else if std::mem::replace(&mut has_polled, true) {
                break;
            }
            self.follow(scan)?;
        }
        Ok(None)
    }

    fn poll_without_pause(
        &mut self,
        scan: &mut Scan,
        context: &mut Context<'_>,
    ) -> Poll<Result<Option<BatchView>, AttachError>> {
        loop {
            let batch = self.next_at_hand(scan, false)?;
            if batch.is_some() || scan.is_at_end() {
                return Poll::Ready(Ok(batch));
            }
            let Some(tail) = &self.tail else {
                let next = scan.poll_batch(context, true).map_err(|error| self.explain(error));
                self.durable_end = self.durable_end.max(scan.position().min(self.attachment.end()));
                return next;
            };
            // In this order, because the writer commits to the ring before it marks the page as changed.
            let seen = self.attachment.view.running.directory.page();
            if !tail.has_news() {
                let timeout = seen.is_none().then_some(UNWOKEN_PAUSE);
                self.attachment.watch(seen, timeout, context.waker());
                return Poll::Pending;
            }
        }
    }
}

impl Source for Shared {
    type Error = AttachError;

    fn try_batch(&mut self, scan: &mut Scan) -> Result<Option<BatchView>, AttachError> {
        self.next_at_hand(scan, true)
    }

    fn poll_batch(
        &mut self,
        scan: &mut Scan,
        context: &mut Context<'_>,
    ) -> Poll<Result<Option<BatchView>, AttachError>> {
        let has_reached_pause = self.pause_at.is_some_and(|end| scan.position() >= end);
        let next = if has_reached_pause && self.tail.is_none() && !scan.is_at_end() {
            context.waker().wake_by_ref();
            Poll::Pending
        } else {
            self.poll_without_pause(scan, context)
        };
        if next.is_pending() {
            self.pause_at = None;
        } else {
            self.pause_at.get_or_insert_with(|| self.attachment.end());
        }
        next
    }

    fn skip_pause(&mut self) {
        self.pause_at = None;
    }

    fn durable_end(&mut self, scan: &Scan) -> Result<Offset, AttachError> {
        self.confirm();
        Ok(self.unconfirmed.front().map_or(scan.position(), |(_, offsets)| offsets.start))
    }

    fn can_spin(&self, _: &Scan) -> bool {
        self.tail.is_some()
    }

    fn seek(&mut self, scan: &mut Scan, from: ReadFrom) -> Result<(), AttachError> {
        self.needs_refresh |= scan.follows();
        self.update(scan).map_err(|error| self.attachment.classify(error))?;
        self.seek_in_view(scan, from)
    }

    fn explain(&self, error: FetchError) -> AttachError {
        self.attachment.fetch_error(error)
    }
}

impl std::fmt::Debug for Shared {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        write!(f, "Shared({:?})", self.info.name)
    }
}
