//! Requests that inspect a shard without writing to its log, and their responses.

use std::sync::Arc;

use serde::Serialize;

use crate::config::PartitionConfig;
use crate::config::trigger::CompactionTrigger;
use crate::ids::{FileNumber, Offset, PartitionId, ShardId};
use crate::mailbox::remote::{RemoteRange, Untiered};
use crate::mailbox::slot::Slot;
use crate::mailbox::watermarks::Extent;
use crate::metrics::ShardStats;
use crate::segment::ReadError;

/// A question, and where the answer goes. No answer comes from a shard that has ended.
pub(crate) enum QueryRequest {
    Describe(PartitionId, Arc<Slot<Option<PartitionInfo>>>),
    Extent(PartitionId, Arc<Slot<Option<Extent>>>),
    Stats(Arc<Slot<Option<ShardStats>>>),
    /// Not quite a question: what is kept elsewhere. The answer is the first offset on disk.
    RemoteRange(PartitionId, RemoteRange, Arc<Slot<Option<Offset>>>),
    Trigger(PartitionId, CompactionTrigger, Arc<Slot<Option<()>>>),
    Untiered(Arc<Slot<Option<Vec<Untiered>>>>),
    /// Whether the first segment from a file on is whole.
    Check(FileNumber, Arc<Slot<Option<CheckedSegment>>>),
}

/// Answers with nothing if finding the answer is cut short, as it is when the engine closes.
pub(crate) struct ReplyGuard<T>(pub Arc<Slot<Option<T>>>);

impl<T> Drop for ReplyGuard<T> {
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
            QueryRequest::RemoteRange(_, _, slot) => slot.fill(None),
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

/// A sealed segment that can't be read, or is not what was written.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("shard-{shard}/{0:016x}.log, {flaw}; `thalweg verify` shows what else is damaged", .file.0)]
pub struct DamagedSegment {
    /// Its shard.
    pub shard: ShardId,
    /// Its file.
    pub file: FileNumber,
    /// The first thing that is wrong, and where.
    pub flaw: ReadError,
}

/// A segment that was read again: which one, and whether it is whole.
pub type CheckedSegment = Result<FileNumber, DamagedSegment>;
