//! Which offsets of a shard's partitions are in tiered storage, and which still await upload.

use crate::ids::{Offset, PartitionId};
use crate::mailbox::remote::UploadBacklog;
use crate::manifest::SegmentKind;
use crate::planted::{Planted, planted};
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

    /// The first offset that readers get.
    pub(crate) fn first_offset(&self, id: PartitionId, partition: &Partition) -> Offset {
        self.remote_ranges.get(&id).map_or(partition.log_start, |kept| kept.first(partition.log_start))
    }

    /// Whether tiered storage may have records before those on disk, and has not said which.
    pub(crate) fn is_start_unknown(&self, id: PartitionId, partition: &Partition) -> bool {
        self.may_be_stored(id, partition)
            && partition.log_start > Offset(0)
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
        let first = kept.map_or(partition.log_start, |kept| kept.start);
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
        let (name, bytes) = (&partition.name, || partition.bytes_from(from));
        (from < to).then(|| UploadBacklog { partition: id, name: name.clone(), from, to, bytes: bytes() })
    }
}
