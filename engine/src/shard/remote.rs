//! What of a shard's partitions is kept elsewhere, and what still has to get there.

use std::rc::Rc;
use std::sync::Arc;

use thalweg_io::Backend;

use crate::ids::{Offset, PartitionId};
use crate::mailbox::fetch::{FetchError, FetchRequest, ReadFrom};
use crate::mailbox::remote::{Kept, Untiered};
use crate::mailbox::slot::Slot;
use crate::manifest::SegmentKind;
use crate::read::locate::visible_end;
use crate::shard::query::Asked;
use crate::state::partitions::{Partition, RunRef};
use crate::state::{Core, State};

impl<B: Backend> Core<B> {
    /// Hands a fetch on if it begins among records that are kept elsewhere. Gives it back if not.
    pub(crate) fn fetch_elsewhere(&self, request: FetchRequest) -> Option<FetchRequest> {
        let state = self.state();
        let (Some(kept), Some(partition)) =
            (state.histories.get(&request.partition), state.partitions.get(request.partition))
        else {
            return Some(request);
        };
        let (log_start, first) = (partition.log_start, kept.first(partition.log_start));
        if let ReadFrom::Offset(wanted) = request.from
            && wanted < first
        {
            let error = FetchError::BelowLogStart { partition: request.partition, wanted, log_start: first };
            request.slot.fill(Err(error));
            return None;
        }
        let end = visible_end(partition, request.level);
        match kept.take(request, &self.mailbox, log_start, end, !self.governor.is_quiet()) {
            Ok(fetch) => {
                let by = kept.by.clone();
                drop(state);
                by.fetch(fetch);
                None
            }
            Err(request) => Some(request),
        }
    }

    /// Takes note of what is kept elsewhere. Returns the first offset on disk; none if the partition is gone.
    pub(crate) fn keep_elsewhere(&self, id: PartitionId, kept: Kept) -> Option<Offset> {
        let mut state = self.state_mut();
        let log_start = state.partitions.get(id)?.log_start;
        state.histories.insert(id, kept);
        state.show_history(id);
        drop(state);
        // Retention may let go of something now.
        self.maintain.notify(usize::MAX);
        Some(log_start)
    }

    /// Answers with what tiered partitions have on disk only, some of them at a time.
    pub(crate) fn list_untiered(self: &Rc<Self>, slot: Arc<Slot<Option<Vec<Untiered>>>>) {
        let (core, slot) = (self.clone(), Asked(slot));
        self.reactor.spawn(async move {
            let mut all = Vec::new();
            core.walk_partitions(|id, partition| {
                if partition.config.tiered {
                    all.extend(core.state().untiered(id, partition));
                }
            })
            .await;
            slot.0.fill(Some(all));
        });
    }
}

impl State {
    /// The offset up to which retention may drop records of a partition.
    pub(crate) fn droppable_to(&self, id: PartitionId, partition: &Partition) -> Offset {
        if !partition.config.tiered {
            return Offset(u64::MAX);
        }
        self.histories.get(&id).map_or(Offset(0), |kept| kept.range.end)
    }

    /// The first offset that readers get.
    pub(crate) fn first_offset(&self, id: PartitionId, partition: &Partition) -> Offset {
        self.histories.get(&id).map_or(partition.log_start, |kept| kept.first(partition.log_start))
    }

    /// Whether readers get older records of a partition from elsewhere.
    pub(crate) fn begins_behind_history(&self, id: PartitionId, partition: &Partition) -> bool {
        self.first_offset(id, partition) < partition.log_start
    }

    /// Where the disk begins if a partition is trimmed to `wanted`. A compacted one that has all of its
    /// history on disk so far loses all of it at once that compaction was, or is, at. None if it may have to,
    /// and nobody has told yet what is kept elsewhere.
    pub(crate) fn trimmed_start(&self, id: PartitionId, wanted: Offset) -> Option<Offset> {
        let Some(partition) = self.partitions.get(id) else { return Some(wanted) };
        let kept = self.histories.get(&id).map(|kept| &kept.range);
        let first = kept.map_or(partition.log_start, |kept| kept.start);
        if !partition.is_compacted() || wanted <= first || self.begins_behind_history(id, partition) {
            return Some(wanted);
        }
        // `k=1` and its tombstone are uploaded, and then both go from the disk. Should that begin between
        // their offsets, readers would get `k=1` from the history, and the tombstone from nowhere.
        let rewritten = |run: &&RunRef| {
            let segment = self.segments.get(&run.file);
            segment.is_none_or(|segment| segment.taken || segment.meta.kind == SegmentKind::Merged)
        };
        let end = partition.runs.iter().rfind(rewritten).map_or(wanted, |run| run.end_offset);
        match kept {
            Some(kept) => Some(wanted.max(end.min(kept.end))),
            None => (wanted >= end || !partition.config.tiered).then_some(wanted),
        }
    }

    /// Shows where a partition's history begins to whoever looks at its offsets.
    pub(crate) fn show_history(&mut self, id: PartitionId) {
        let Some(partition) = self.partitions.get(id) else { return };
        partition.show_first(self.first_offset(id, partition));
    }

    fn untiered(&self, id: PartitionId, partition: &Partition) -> Option<Untiered> {
        let kept_to = self.histories.get(&id).map_or(Offset(0), |kept| kept.range.end);
        let (from, to) = (kept_to.max(partition.log_start), partition.flushed);
        let (name, bytes) = (&partition.name, || partition.bytes_from(from));
        (from < to).then(|| Untiered { partition: id, name: name.clone(), from, to, bytes: bytes() })
    }
}
