//! The truncations in a WAL, collected before its batches are replayed.
//!
//! The manifest may already have the runs that a truncation shortened. The batches that it removed would then
//! not follow those runs, and the WAL would look corrupt. So recovery skips them.

use rustc_hash::FxHashMap;

use crate::ids::{GroupNumber, Offset, PartitionId};
use crate::planted::{Planted, planted};
use crate::wal::group::Placed;
use crate::wal::replica::ReplicaControl;
use crate::wal::scan::FoundGroup;

/// For each partition, the truncations that no later one undercuts, so groups and end offsets both ascend.
pub(super) struct Truncations(FxHashMap<PartitionId, Vec<(GroupNumber, Offset)>>);

impl Truncations {
    pub(super) fn collect(groups: &[FoundGroup]) -> Truncations {
        let mut all = FxHashMap::<_, Vec<(GroupNumber, Offset)>>::default();
        for group in groups {
            for control in &group.replica_controls {
                let ReplicaControl::Truncate { partition, end } = *control else { continue };
                let earlier = all.entry(partition).or_default();
                earlier.truncate(earlier.partition_point(|(_, known)| *known < end));
                earlier.push((group.header.number, end));
            }
        }
        Truncations(all)
    }

    /// Whether any truncation cuts `partition` to an offset below `end`.
    pub(super) fn reach_below(&self, partition: PartitionId, end: Offset) -> bool {
        self.0.get(&partition).and_then(|all| all.first()).is_some_and(|(_, lowest)| *lowest < end)
    }

    /// What later groups leave of this batch of `group`. They may remove only the end of a unit.
    pub(super) fn remainder(&self, group: GroupNumber, placed: &Placed) -> Option<Placed> {
        let all = self.0.get(&placed.partition).map_or(&[][..], Vec::as_slice);
        let lowest_later = all.get(all.partition_point(|(number, _)| *number <= group));
        let left = lowest_later.map_or(u64::MAX, |(_, end)| end.0.saturating_sub(placed.base_offset.0));
        if left >= placed.span.into() || planted(Planted::TruncatedBatchesReplayed) {
            return Some(*placed);
        }
        (left > 0 && placed.is_unit()).then_some(Placed { span: left as u32, ..*placed })
    }
}
