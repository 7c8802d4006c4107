//! Questions about a shard that change nothing.

use std::rc::Rc;
use std::sync::Arc;

use serde::Serialize;
use thalweg_io::Backend;

use crate::config::PartitionConfig;
use crate::config::trigger::CompactionTrigger;
use crate::ids::{FileNumber, Offset, PartitionId};
use crate::mailbox::remote::{Kept, Untiered};
use crate::mailbox::slot::Slot;
use crate::mailbox::watermarks::Extent;
use crate::maintain::scrub::CheckedSegment;
use crate::manifest::SegmentKind;
use crate::metrics::ShardStats;
use crate::state::Core;
use crate::state::partitions::Partition;

/// A question, and where the answer goes. No answer comes from a shard that has ended.
pub(crate) enum QueryRequest {
    Describe(PartitionId, Arc<Slot<Option<PartitionInfo>>>),
    Extent(PartitionId, Arc<Slot<Option<Extent>>>),
    Stats(Arc<Slot<Option<ShardStats>>>),
    /// Not quite a question: what is kept elsewhere. The answer is the first offset on disk.
    Kept(PartitionId, Kept, Arc<Slot<Option<Offset>>>),
    Trigger(PartitionId, CompactionTrigger, Arc<Slot<Option<()>>>),
    Untiered(Arc<Slot<Option<Vec<Untiered>>>>),
    /// Whether the first segment from a file on is whole.
    Check(FileNumber, Arc<Slot<Option<CheckedSegment>>>),
}

/// Answers with nothing if finding the answer is cut short, as it is when the engine closes.
pub(crate) struct Asked<T>(pub Arc<Slot<Option<T>>>);

impl<T> Drop for Asked<T> {
    fn drop(&mut self) {
        if !self.0.is_ready() {
            self.0.fill(None);
        }
    }
}

impl QueryRequest {
    pub(crate) fn refuse(self) {
        match self {
            QueryRequest::Describe(_, slot) => slot.fill(None),
            QueryRequest::Extent(_, slot) => slot.fill(None),
            QueryRequest::Stats(slot) => slot.fill(None),
            QueryRequest::Kept(_, _, slot) => slot.fill(None),
            QueryRequest::Trigger(_, _, slot) => slot.fill(None),
            QueryRequest::Untiered(slot) => slot.fill(None),
            QueryRequest::Check(_, slot) => slot.fill(None),
        }
    }
}

/// A partition as it is at the moment.
#[derive(Clone, Debug, PartialEq, Eq, Serialize)]
pub struct PartitionInfo {
    /// Its id.
    pub id: PartitionId,
    /// Its name.
    pub name: String,
    /// Its settings.
    pub config: PartitionConfig,
    /// First offset kept.
    pub log_start: Offset,
    /// First offset kept on disk: a tiered partition has older records elsewhere.
    pub local_start: Offset,
    /// Offset after the last record that survives a power cut.
    pub flushed: Offset,
    /// The next offset to be given out.
    pub log_end: Offset,
    /// Bytes of its batches, in the WAL and in segments.
    pub bytes: u64,
    /// Segments that hold a part of it.
    pub segments: u64,
    /// The newest of them that was merged from others. It is another one whenever compaction has left
    /// something out.
    pub merged: Option<FileNumber>,
}

impl<B: Backend> Core<B> {
    /// Answers a question.
    pub(crate) fn answer(self: &Rc<Self>, request: QueryRequest) {
        match request {
            QueryRequest::Describe(id, slot) => slot.fill(self.describe(id)),
            QueryRequest::Extent(id, slot) => slot.fill(self.extent(id)),
            QueryRequest::Stats(slot) => slot.fill(Some(self.stats())),
            QueryRequest::Kept(id, kept, slot) => slot.fill(self.keep_elsewhere(id, kept)),
            QueryRequest::Trigger(id, trigger, slot) => slot.fill(self.set_trigger(id, trigger)),
            QueryRequest::Untiered(slot) => self.list_untiered(slot),
            QueryRequest::Check(from, slot) => self.check_next(from, slot),
        }
    }

    fn set_trigger(&self, id: PartitionId, trigger: CompactionTrigger) -> Option<()> {
        let mut state = self.state_mut();
        state.partitions.get(id)?;
        state.triggers.insert(id, trigger);
        Some(())
    }

    fn extent(&self, id: PartitionId) -> Option<Extent> {
        let mut state = self.state_mut();
        let extent = state.partitions.get_mut(id).map(Partition::extent);
        state.show_history(id);
        extent
    }

    fn describe(&self, id: PartitionId) -> Option<PartitionInfo> {
        let state = self.state();
        let partition = state.partitions.get(id)?;
        let is_merged = |file: &FileNumber| {
            state.segments.get(file).is_some_and(|segment| segment.meta.kind == SegmentKind::Merged)
        };
        Some(PartitionInfo {
            id,
            name: partition.name.to_string(),
            config: *partition.config,
            log_start: state.first_offset(id, partition),
            local_start: partition.log_start,
            flushed: partition.flushed,
            log_end: partition.log_end,
            bytes: partition.bytes(),
            segments: partition.runs.len() as u64,
            merged: partition.runs.iter().map(|run| run.file).filter(is_merged).max(),
        })
    }

    pub(crate) fn stats(&self) -> ShardStats {
        let state = self.state();
        ShardStats {
            shard: self.shard.0,
            partitions: state.partitions.len() as u64,
            segments: state.segments.len() as u64,
            open_segment_files: self.files.len() as u64,
            wal_files: state.wal.files() as u64,
            unsealed_bytes: state.wal.unsealed_bytes(),
            waiting_fetches: state.waiting_count as u64,
            background_bytes: self.governor.bytes(),
            ..self.metrics.borrow().snapshot()
        }
    }
}
