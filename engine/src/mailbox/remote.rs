//! The engine's interface to tiered storage.
//!
//! The engine knows no object store. It is told which offsets of a partition are remote. Retention may then
//! drop them from disk, and fetches that begin among them go to the [`RemoteLog`].

use std::ops::Range;
use std::sync::Arc;

use crate::config::PartitionSettings;
use crate::ids::{Offset, PartitionId};
use crate::mailbox::fetch::{Compacted, FetchError, FetchRequest, Found, ReadFrom};
use crate::mailbox::query::QueryRequest;
use crate::mailbox::slot::Slot;
use crate::mailbox::{Mailbox, Request};
use crate::record::{BatchView, Size, TimeRange};
use crate::segment::IndexEntry;

/// Serves the records that partitions no longer have on disk.
pub trait RemoteLog: Send + Sync + 'static {
    /// Starts a fetch, which may be completed at any time and on any thread. This is called on the shard's
    /// thread and must not block.
    fn fetch(&self, fetch: RemoteFetch);

    /// Tells a log that only reads the store to look for changes before its next fetch.
    fn expire(&self) {}

    /// For a log that only reads the store: whether that has the records just before `local_start`, although
    /// the partition is no longer tiered. It must send no request: most partitions were never tiered.
    fn has_records_before(&self, _partition: PartitionId, _local_start: Offset) -> bool {
        false
    }

    /// Whether it carries the log's [pending trims](crate::internal::LogExt::pending_trims) to the store.
    /// Otherwise [`Partition::trim`](crate::Partition::trim) is refused.
    fn follows_trims(&self) -> bool {
        false
    }

    /// The offset before which tombstones may expire on disk, because it has none of their values. A replay
    /// of its records is not told of the tombstones that were dropped before. It must send no request.
    fn clean_end(&self, _partition: PartitionId) -> Offset {
        Offset(u64::MAX)
    }

    /// An upper bound on the timestamps that it has of a partition. It is called with `stored_size`.
    fn newest_ms(&self, _partition: PartitionId) -> i64 {
        i64::MAX
    }

    /// The size of what it has of a partition. The thread that sets the partition's remote range calls it.
    fn stored_size(&self, _partition: PartitionId) -> Size {
        Size::default()
    }
}

/// Where a fetch of older records begins.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum RemoteFrom {
    /// At the batch that holds this offset.
    Offset(Offset),
    /// At the first batch with a record of this time or later, ms since the Unix epoch.
    Timestamp(i64),
}

/// What only tiered storage needs to know of a fetch.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct RemoteHints {
    /// Above 0 if the store has records up to there that the view lacked. The view is then refreshed.
    pub stored_end: Offset,
    /// Whether it asks only where the partition starts, and what the store has of it.
    pub is_probe: bool,
}

/// A fetch of records in tiered storage. Dropping it tells the reader that tiered storage has stopped.
pub struct RemoteFetch {
    request: FetchRequest,
    mailbox: Arc<Mailbox>,
    from: RemoteFrom,
    start: Offset,
    local_start: Offset,
    end: Offset,
    rate_min: Option<u64>,
    /// The partition's name, if the log only reads its store.
    viewed: Option<Arc<str>>,
    is_end_hidden: bool,
    compacted: Compacted,
}

impl RemoteFetch {
    /// The partition.
    #[must_use]
    pub fn partition(&self) -> PartitionId {
        self.request.partition
    }

    /// Where to begin.
    #[must_use]
    pub fn from(&self) -> RemoteFrom {
        self.from
    }

    /// The first offset that the reader may get. The store may not know of the last trim yet.
    #[must_use]
    pub fn start(&self) -> Offset {
        self.start
    }

    /// The times of the records that the reader wants. The response may leave out all others.
    #[must_use]
    pub fn times(&self) -> TimeRange {
        self.request.time_range()
    }

    /// The reader needs no record of tiered storage from this offset on: its read ends, or the disk has them.
    #[must_use]
    pub fn until(&self) -> Offset {
        self.request.until.min(self.local_start)
    }

    /// The approximate size of the response, bytes. It must hold at least one batch, whatever its length.
    #[must_use]
    pub fn bytes_max(&self) -> u32 {
        self.request.bytes_max
    }

    /// Checks the index entry at which the fetch begins, before its batches are read. A log that omits this
    /// does not keep the limit of [`fetch_within`](crate::internal::PartitionExt::fetch_within).
    ///
    /// # Errors
    /// [`FetchError::TooLarge`], for [`fail_with`](Self::fail_with).
    pub fn check_size(&self, first: &IndexEntry) -> Result<(), FetchError> {
        self.request.check_size(first.bytes, first.unpacked_bytes_max(), first.batches.into())
    }

    /// Whether commits were active on the log's device when the fetch arrived. If so, work for the fetch
    /// should yield the CPU to them.
    #[must_use]
    pub fn is_beside_commits(&self) -> bool {
        self.rate_min.is_some()
    }

    /// If commits were active, the rate that the log's [`IoPolicy`](crate::IoPolicy) guarantees to readers,
    /// bytes/s. A rate limit on remote reads should not go below it.
    #[must_use]
    pub fn bytes_per_s_min(&self) -> Option<u64> {
        self.rate_min
    }

    /// Whether the reader still waits for the response.
    #[must_use]
    pub fn is_wanted(&self) -> bool {
        self.request.is_wanted()
    }

    /// Applies a trim to `start` that the log may not have been told of yet. A fetch of an earlier offset is
    /// answered with [`FetchError::BelowLogStart`], and any other is returned.
    #[must_use]
    pub fn trimmed_to(mut self, start: Offset) -> Option<RemoteFetch> {
        self.start = self.start.max(start.min(self.local_start));
        match self.request.from {
            ReadFrom::Offset(wanted) if wanted < self.start => {
                let (partition, log_start) = (self.partition(), self.start);
                self.request.slot.fill(Err(FetchError::BelowLogStart { partition, wanted, log_start }));
                return None;
            }
            ReadFrom::Earliest => self.from = RemoteFrom::Offset(self.start),
            _ => {}
        }
        Some(self)
    }

    /// Responds with whole batches in offset order; `next` is the offset at which to continue.
    pub fn answer(mut self, mut batches: Vec<BatchView>, next: Offset) {
        batches.retain(|batch| !self.is_left_to_disk(batch.base_offset()));
        let next = if self.is_left_to_disk(next) { self.local_start } else { next };
        if batches.is_empty() && self.is_left_to_disk(next) && matches!(self.from, RemoteFrom::Timestamp(_)) {
            return self.pass_on();
        }
        let first = batches.first().map_or(next, BatchView::base_offset);
        let first = if let RemoteFrom::Offset(from) = self.from { first.min(from) } else { first };
        let records: u64 = batches.iter().map(|batch| u64::from(batch.header().record_count)).sum();
        let has_gaps = first.plus(records) < next && self.request.times.is_none();
        let RemoteFetch { start: log_start, end, is_end_hidden, compacted, .. } = self;
        let found = Found { batches, next, log_start, end, is_end_hidden, compacted, ..Found::default() };
        let found = Found { durable_end: next, ..found };
        if !has_gaps {
            return self.request.slot.fill(Ok(found));
        }
        // Compaction may have made the gaps after the fetch had left the shard.
        let slot = std::mem::replace(&mut self.request.slot, Arc::new(Slot::new()));
        let answer = QueryRequest::Answer(self.partition(), Box::new(found), slot);
        if let Err((request, error)) = self.mailbox.send(Request::Query(answer)) {
            request.refuse(error);
        }
    }

    /// Fails the fetch, and tells the reader why.
    pub fn fail(self, reason: impl ToString) {
        let (partition, offset, reason) = (self.partition(), self.offset(), reason.to_string());
        self.request.slot.fill(Err(FetchError::History { partition, offset, reason }));
    }

    /// Fails the fetch with this error.
    pub fn fail_with(self, error: FetchError) {
        self.request.slot.fill(Err(error));
    }

    /// Tells the reader that the stored records are corrupt, so that it does not retry.
    pub fn fail_corrupt(self, reason: impl ToString) {
        let (partition, offset, reason) = (self.partition(), self.offset(), reason.to_string());
        self.request.slot.fill(Err(FetchError::CorruptHistory { partition, offset, reason }));
    }

    /// The offset that an error reports.
    fn offset(&self) -> Offset {
        if let RemoteFrom::Offset(offset) = self.from { offset } else { self.start }
    }

    /// Returns the fetch to the shard to search the disk, because no remote record matches its timestamp.
    pub fn pass_on(mut self) {
        self.request.searched_to = self.local_start;
        self.send_back();
    }

    fn send_back(mut self) {
        let request = FetchRequest {
            promise: self.request.promise.take(),
            times: self.request.times.take(),
            slot: std::mem::replace(&mut self.request.slot, Arc::new(Slot::new())),
            ..self.request
        };
        if let Err((request, error)) = self.mailbox.send(Request::Fetch(request)) {
            request.refuse(error);
        }
    }
}

/// For a log that only reads the store, beside a writer that may be ahead of it.
impl RemoteFetch {
    /// Whether the disk has to serve this offset. The store may have records that a read-only log must not
    /// show: those after the end of its view, and those of the original if it is an older copy.
    #[must_use]
    pub fn is_left_to_disk(&self, offset: Offset) -> bool {
        self.viewed.is_some() && offset >= self.local_start
    }

    /// The partition's name. None unless the log only reads its store.
    #[must_use]
    pub fn name(&self) -> Option<&str> {
        self.viewed.as_deref()
    }

    /// The offsets that the disk has.
    #[must_use]
    pub fn on_disk(&self) -> Range<Offset> {
        self.local_start..self.end
    }

    /// Whether it continues a read that has begun.
    #[must_use]
    pub fn continues(&self) -> bool {
        self.request.continues
    }

    /// Whether it wants no records, and is answered with [`describe`](Self::describe).
    #[must_use]
    pub fn is_probe(&self) -> bool {
        self.request.remote.is_probe
    }

    /// Responds to a probe with the offsets and the size that the store has, if it has the partition.
    pub fn describe(self, stored: Option<(Range<Offset>, Size)>) {
        let log_start =
            stored.as_ref().map_or(self.local_start, |it| it.0.start.clamp(self.start, self.local_start));
        let stored = stored.map(|(range, size)| (range.end, size));
        self.request.slot.fill(Ok(Found { log_start, stored, ..Found::default() }));
    }

    /// Tells the reader that the store has no value of a tombstone before `end`. Call it before the read.
    pub fn note_clean_end(&mut self, end: Offset) {
        self.compacted.clean_end = self.compacted.clean_end.max(end);
    }

    /// Tells the reader that the store has dropped tombstones before `end`.
    pub fn note_dropped_tombstones(&mut self, end: Offset) {
        self.compacted.tombstones_end = self.compacted.tombstones_end.max(end);
    }

    /// Has the log look for the records before `stored_end`, and then repeat the fetch. Returns the fetch if
    /// the log has done that already, and still lacks them.
    #[must_use]
    pub fn repeat_after_refresh(mut self, stored_end: Offset) -> Option<RemoteFetch> {
        if self.request.remote.stored_end > self.end {
            return Some(self);
        }
        self.request.remote.stored_end = stored_end;
        self.send_back();
        None
    }
}

impl Drop for RemoteFetch {
    fn drop(&mut self) {
        if !self.request.slot.is_ready() {
            let (partition, local_start) = (self.partition(), self.local_start);
            let not_on_disk = FetchError::NotOnDisk { partition, local_start };
            self.request.slot.fill(Err(self.mailbox.refusal().map_or(not_on_disk, FetchError::Ended)));
        }
    }
}

/// A partition's offsets in tiered storage, and the log that serves them.
pub(crate) struct RemoteRange {
    pub range: Range<Offset>,
    pub size: Size,
    pub newest_ms: i64,
    pub by: Arc<dyn RemoteLog>,
}

impl RemoteRange {
    /// The first offset that readers can get, if the disk has the offsets from `log_start` on. A remote range
    /// that ends before `log_start` leaves a gap, and is ignored.
    pub(crate) fn first(&self, log_start: Offset) -> Offset {
        if self.range.end < log_start { log_start } else { self.range.start.min(log_start) }
    }
}

impl RemoteFetch {
    /// Turns `request` into a remote fetch if it begins before the disk does. Otherwise returns it. `start`
    /// is the partition's first offset.
    #[allow(clippy::result_large_err, reason = "the request moves either way")]
    pub(crate) fn new(
        request: FetchRequest,
        start: Offset,
        mailbox: &Arc<Mailbox>,
        on_disk: &Found,
        rate_min: Option<u64>,
        viewed: Option<Arc<str>>,
    ) -> Result<RemoteFetch, FetchRequest> {
        let Found { log_start, end, is_end_hidden, compacted, .. } = *on_disk;
        match request
            .in_tiered_range(start, log_start)
            .or(request.remote.is_probe.then_some(RemoteFrom::Offset(start)))
        {
            Some(from) => Ok(RemoteFetch {
                request,
                mailbox: mailbox.clone(),
                from,
                start,
                local_start: log_start,
                end,
                rate_min,
                viewed,
                is_end_hidden,
                // Compaction on disk has not changed the records in the store.
                compacted: Compacted {
                    successors_end: Offset(0),
                    clean_end: compacted.tombstones_end,
                    ..compacted
                },
            }),
            None => Err(request),
        }
    }
}

/// A partition whose records are all in tiered storage.
#[derive(Clone, Debug)]
pub struct StoredPartition {
    /// Its id, which no other partition ever gets.
    pub id: PartitionId,
    /// Its name.
    pub name: Arc<str>,
    /// Its settings.
    pub config: PartitionSettings,
    /// Its offsets.
    pub range: Range<Offset>,
    /// The size of its batches.
    pub size: Size,
}

/// All partitions of a store and the log that serves them, or why they are unknown.
pub(crate) type StoreListing = Result<(Vec<StoredPartition>, Arc<dyn RemoteLog>), String>;

/// Records that a tiered partition has on disk only.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct UploadBacklog {
    /// The partition.
    pub partition: PartitionId,
    /// Its name.
    pub name: Arc<str>,
    /// The first offset that is not uploaded.
    pub from: Offset,
    /// The high watermark: the offset after the last record that can be uploaded.
    pub to: Offset,
    /// The approximate size of these records on disk, bytes.
    pub bytes: u64,
    /// The same once they are unpacked.
    pub unpacked_bytes: u64,
}
