//! Which offsets of a shard's partitions are in tiered storage, and which still await upload.

use std::collections::BTreeMap;

use crate::ids::{Offset, PartitionId};
use crate::mailbox::remote::{RemoteRange, UploadBacklog};
use crate::manifest::{Change, SegmentKind, TieredPrefix};
use crate::planted::{Planted, planted};
use crate::record::Size;
use crate::state::State;
use crate::state::partitions::Partition;
use crate::state::runs::RunRef;

impl State {
    /// The offset up to which retention and compaction may drop records of a partition.
    pub(crate) fn retention_limit(&self, id: PartitionId, partition: &Partition) -> Offset {
        let is_bounded = partition.replica.is_some() && !planted(Planted::RetentionPastWatermark);
        let committed = if is_bounded { partition.high_watermark() } else { Offset(u64::MAX) };
        if !partition.config.tiered {
            return committed;
        }
        self.remote_ranges.get(&id).map_or(Offset(0), |kept| kept.range.end.min(committed))
    }

    pub(crate) fn prefix(&self, id: PartitionId) -> TieredPrefix {
        self.prefixes.get(&id).copied().unwrap_or_default()
    }

    /// Readers get no record before this offset, whatever the store has.
    pub(crate) fn trimmed_to(&self, id: PartitionId, partition: &Partition) -> Offset {
        self.prefix(id).start.min(partition.log_start)
    }

    /// The prefix after a trim of the disk to `end`, which removes the records before `start` everywhere.
    pub(crate) fn prefix_after(
        &self,
        id: PartitionId,
        partition: &Partition,
        start: Offset,
        end: Offset,
    ) -> TieredPrefix {
        let end = end.max(partition.log_start);
        let runs = partition.runs.iter().take_while(|it| it.base_offset < end).map(|it| it.max_timestamp_ms);
        let tail = partition.tail.iter().take_while(|it| it.base_offset < end).map(|it| it.max_timestamp_ms);
        // The store dates a batch without a timestamp by its upload.
        let leaving = runs
            .chain(tail)
            .filter(|_| end > partition.log_start)
            .map(|ms| if ms < 0 { i64::MAX } else { ms });
        let newest_ms = leaving.fold(self.prefix(id).newest_ms_before(partition.log_start), i64::max);
        // Prefer the store's bound if it is lower: the local one may be unknown, or from an expired record.
        let stored = self.remote_ranges.get(&id).filter(|it| it.range.end >= end);
        TieredPrefix { start, end, newest_ms: stored.map_or(newest_ms, |it| it.newest_ms.min(newest_ms)) }
    }

    /// Applies a durable trim of a tiered partition. The caller trims the disk.
    pub(crate) fn add_prefix(&mut self, id: PartitionId, new: TieredPrefix) {
        let merged = self.prefix(id).merged(new);
        if self.partitions.get(id).is_some() && self.prefixes.insert(id, merged) != Some(merged) {
            self.catalog.push(Change::TieredPrefix(id, merged));
        }
    }

    /// The trims that have yet to reach the store.
    pub(crate) fn pending_trims(&self) -> BTreeMap<PartitionId, Offset> {
        let pending = |id: &PartitionId| {
            let partition = self.partitions.get(*id)?;
            let start = self.trimmed_to(*id, partition);
            self.may_be_stored_before(*id, partition, start).then_some((*id, start))
        };
        self.prefixes.keys().filter_map(pending).collect()
    }

    /// Whether the store may have records before `offset`, or get them from an upload that is in flight.
    pub(crate) fn may_be_stored_before(
        &self,
        id: PartitionId,
        partition: &Partition,
        offset: Offset,
    ) -> bool {
        let stored = self.remote_ranges.get(&id).map_or(Offset(0)..Offset(0), |it| it.range.clone());
        (partition.config.tiered || !stored.is_empty()) && stored.start < offset
    }

    /// The first offset that readers get.
    pub(crate) fn first_offset(&self, id: PartitionId, partition: &Partition) -> Offset {
        let first = |kept: &RemoteRange| kept.first(partition.log_start).max(self.trimmed_to(id, partition));
        self.remote_ranges.get(&id).map_or(partition.log_start, first)
    }

    /// Whether tiered storage may have records before those on disk, and has not said which.
    pub(crate) fn is_start_unknown(&self, id: PartitionId, partition: &Partition) -> bool {
        self.may_be_stored(id, partition)
            && partition.log_start > self.prefix(id).start
            && self.remote_log.is_none()
            && !self.remote_ranges.contains_key(&id)
    }

    /// Whether the partition is tiered, or a read-only log knows that it has left records in the store.
    pub(crate) fn may_be_stored(&self, id: PartitionId, partition: &Partition) -> bool {
        let archive = self.archive.as_ref().filter(|_| partition.log_start > Offset(0));
        partition.config.tiered || archive.is_some_and(|it| it.has_records_before(id, partition.log_start))
    }

    /// Whether readers get the partition's oldest records from tiered storage.
    pub(crate) fn has_remote_prefix(&self, id: PartitionId, partition: &Partition) -> bool {
        self.first_offset(id, partition) < partition.log_start
    }

    /// The local log start after a trim to `wanted`. If a compacted partition is still wholly local, the trim
    /// extends over the uploaded runs that compaction has rewritten or is rewriting. None if it may have to
    /// extend, but the partition's remote range is not registered yet.
    pub(crate) fn trimmed_start(&self, id: PartitionId, wanted: Offset) -> Option<Offset> {
        let Some(partition) = self.partitions.get(id) else { return Some(wanted) };
        let kept = self.remote_ranges.get(&id).map(|kept| &kept.range);
        let first = kept.map_or(partition.log_start, |kept| kept.start.max(self.prefix(id).start));
        if !partition.is_compacted() || wanted <= first || self.has_remote_prefix(id, partition) {
            return Some(wanted);
        }
        // Suppose `k=1` and its tombstone are uploaded, and compaction removes both locally. If the local log
        // started between them, readers would get `k=1` from tiered storage and never see the tombstone.
        let rewritten = |run: &&RunRef| {
            let segment = self.segments.get(run.file);
            segment.is_none_or(|segment| segment.taken || segment.meta.kind == SegmentKind::Merged)
        };
        let end = partition.runs.iter().rfind(rewritten).map_or(wanted, |run| run.end_offset);
        match kept {
            Some(kept) => Some(wanted.max(end.min(kept.end))),
            None => (wanted >= end || !partition.config.tiered).then_some(wanted),
        }
    }

    /// Publishes a partition's first offset, including remote data, to its watermarks.
    pub(crate) fn publish_first_offset(&mut self, id: PartitionId) {
        let Some(partition) = self.partitions.get(id) else { return };
        partition.show_first(self.first_offset(id, partition));
    }

    pub(crate) fn untiered(&self, id: PartitionId, partition: &Partition) -> Option<UploadBacklog> {
        let kept_to = self.remote_ranges.get(&id).map_or(Offset(0), |kept| kept.range.end);
        let (from, to) = (kept_to.max(partition.log_start), partition.high_watermark());
        let Size { bytes, unpacked_bytes } = (from < to).then(|| partition.size_from(from))?;
        Some(UploadBacklog { partition: id, name: partition.name.clone(), from, to, bytes, unpacked_bytes })
    }
}
