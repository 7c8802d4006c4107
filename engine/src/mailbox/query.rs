//! Requests that inspect a shard without writing to its log, and their responses.

use std::collections::BTreeMap;
use std::sync::Arc;

use serde::Serialize;

use crate::config::trigger::CompactionTrigger;
use crate::config::{PartitionConfig, PartitionSettings};
use crate::ids::{FileNumber, GroupNumber, Offset, PartitionId, ShardId};
use crate::mailbox::append::AppendError;
use crate::mailbox::backup::{Pins, ShardImage};
use crate::mailbox::erase::{EraseCall, EraseError, ErasedPart};
use crate::mailbox::feed::FeedSender;
use crate::mailbox::fetch::{FetchError, Found};
use crate::mailbox::prepare::PrepareReply;
use crate::mailbox::remote::{RemoteLog, RemoteRange, StoreListing, UploadBacklog};
use crate::mailbox::request::ControlSlot;
use crate::mailbox::slot::Slot;
use crate::mailbox::watermarks::Watermarks;
use crate::mailbox::write::ReplicaInfo;
use crate::metrics::ShardStats;
use crate::record::DerivedState;
use crate::segment::ReadError;

/// A request and the slot for its response. A shard that has ended responds with `None`.
pub(crate) enum QueryRequest {
    Describe(PartitionId, Arc<Slot<Option<PartitionInfo>>>),
    Watermarks(PartitionId, Arc<Slot<Option<Watermarks>>>),
    Stats(Arc<Slot<Option<ShardStats>>>),
    /// Registers the offsets in tiered storage. The response is the first offset on disk.
    RemoteRange(PartitionId, RemoteRange, Arc<Slot<Option<Offset>>>),
    /// Registers the tiered storage of the partitions that have no remote range.
    RemoteLog(Arc<dyn RemoteLog>, Arc<Slot<Option<()>>>),
    /// Gives a read-only shard its archive.
    Archive(Arc<dyn RemoteLog>, Arc<Slot<Option<()>>>),
    /// Replaces the partitions of a shard that has no files.
    Listing(Box<StoreListing>, Arc<Slot<Option<()>>>),
    /// Stores that tiered storage is about to drop tombstones before this offset.
    TombstonesDropped(PartitionId, Offset, Arc<Slot<Option<Result<(), String>>>>),
    /// Passes on a response of an archive, once the view has been refreshed.
    Answer(PartitionId, Box<Found>, Arc<Slot<Result<Found, FetchError>>>),
    Trigger(PartitionId, CompactionTrigger, Arc<Slot<Option<()>>>),
    /// Queues the change of settings that a program's statement calls for, if there is one.
    Restate(PartitionId, Box<PartitionConfig>, ControlSlot),
    /// Sets a partition's derived state, if one is given. The response is its current derived state.
    Derived(PartitionId, Option<Arc<dyn DerivedState>>, Arc<Slot<Option<Arc<dyn DerivedState>>>>),
    UploadBacklog(Arc<Slot<Option<Vec<UploadBacklog>>>>),
    /// The response is each partition's new start.
    PendingTrims(Arc<Slot<Option<BTreeMap<PartitionId, Offset>>>>),
    DescribeBacklog(Arc<str>),
    /// The response is the names of the undecided partitions.
    Undecided(Arc<Slot<Option<Vec<Arc<str>>>>>),
    /// Verifies the first segment whose file number is at least the given one.
    Check(FileNumber, Arc<Slot<Option<CheckedSegment>>>),
    /// The response is `None` for a partition that is not a replica.
    DescribeReplica(PartitionId, Arc<Slot<Option<ReplicaInfo>>>),
    /// Raises a replica's high watermark. The response is the new high watermark.
    HighWatermark(PartitionId, Offset, Arc<Slot<Option<Offset>>>),
    /// The two steps of a backup.
    Pin(Arc<Pins>, Arc<Slot<Option<GroupNumber>>>),
    Image(Arc<Pins>, Arc<Slot<Option<ShardImage>>>),
    Feed(FeedSender, Arc<Slot<Option<()>>>),
    /// Raises the directory to the newest format version.
    Upgrade(Arc<Slot<Option<std::io::Result<()>>>>),
    /// Faults the tail cache in.
    Prefault(Arc<Slot<Option<()>>>),
    Prepare(Arc<PrepareReply>),
    Erase(Arc<EraseCall>, Arc<Slot<Option<Result<ErasedPart, EraseError>>>>),
    Share(Box<thalweg_io::shared::RingWriter>),
}

/// Responds with `None` if it is dropped without a response, as happens when the engine closes.
pub(crate) struct ReplyGuard<T>(pub Arc<Slot<Option<T>>>);

impl<T> Drop for ReplyGuard<T> {
    fn drop(&mut self) {
        if !self.0.is_ready() {
            self.0.fill(None);
        }
    }
}

impl QueryRequest {
    /// Whether the request matters even if nobody waits for its response.
    pub(super) fn has_effect(&self) -> bool {
        matches!(
            self,
            QueryRequest::RemoteRange(..)
                | QueryRequest::RemoteLog(..)
                | QueryRequest::DescribeBacklog(_)
                | QueryRequest::Archive(..)
                | QueryRequest::Listing(..)
                | QueryRequest::Trigger(..)
                | QueryRequest::Restate(..)
                | QueryRequest::Derived(_, Some(_), _)
                | QueryRequest::Check(..)
                | QueryRequest::HighWatermark(..)
                | QueryRequest::Prefault(_)
                | QueryRequest::Prepare(_)
        )
    }

    pub(crate) fn refuse(self, error: AppendError) {
        match self {
            QueryRequest::Describe(_, slot) => slot.fill(None),
            QueryRequest::Watermarks(_, slot) => slot.fill(None),
            QueryRequest::Stats(slot) => slot.fill(None),
            QueryRequest::RemoteRange(_, _, slot) => slot.fill(None),
            QueryRequest::RemoteLog(_, slot) | QueryRequest::Trigger(_, _, slot) => slot.fill(None),
            QueryRequest::Archive(_, slot) | QueryRequest::Listing(_, slot) => slot.fill(None),
            QueryRequest::TombstonesDropped(_, _, slot) => slot.fill(None),
            QueryRequest::Answer(_, _, slot) => slot.fill(Err(FetchError::Ended(error))),
            QueryRequest::Restate(_, _, slot) => slot.fill(Err(error.into())),
            QueryRequest::Derived(_, _, slot) => slot.fill(None),
            QueryRequest::UploadBacklog(slot) => slot.fill(None),
            QueryRequest::Undecided(slot) => slot.fill(None),
            QueryRequest::Check(_, slot) => slot.fill(None),
            QueryRequest::DescribeReplica(_, slot) => slot.fill(None),
            QueryRequest::Pin(_, slot) => slot.fill(None),
            QueryRequest::Image(_, slot) => slot.fill(None),
            QueryRequest::HighWatermark(_, _, slot) => slot.fill(None),
            QueryRequest::Feed(_, slot) | QueryRequest::Prefault(slot) => slot.fill(None),
            QueryRequest::Prepare(reply) => reply.respond(Err(error.into())),
            QueryRequest::Erase(_, slot) => slot.fill(Some(Err(error.into()))),
            QueryRequest::Upgrade(slot) => slot.fill(None),
            QueryRequest::PendingTrims(slot) => slot.fill(None),
            QueryRequest::Share(_) | QueryRequest::DescribeBacklog(_) => {}
        }
    }
}

/// A snapshot of a partition's settings, offsets and size.
///
/// ```
/// # use thalweg::*;
/// # let engine = Engine::open_in_memory(Config::small("unused"))?;
/// # let orders = engine.create("orders", Default::default())?;
/// orders.append_blocking("buy 5")?;
/// let info = orders.info().wait()?;
/// assert_eq!(info.log_start..info.flushed, Offset(0)..Offset(1));
/// # Ok::<(), Box<dyn std::error::Error>>(())
/// ```
#[derive(Clone, Debug, PartialEq, Eq, Serialize, serde::Deserialize)]
pub struct PartitionInfo {
    /// Its id.
    pub id: PartitionId,
    /// Its name.
    pub name: String,
    /// The values of its settings.
    pub config: PartitionSettings,
    /// First offset kept, on disk or in tiered storage. In a log that was opened without its store, this is
    /// `local_start`, and the store may have earlier records.
    pub log_start: Offset,
    /// First offset kept on disk: a tiered partition has older records in remote storage.
    pub local_start: Offset,
    /// Offset after the last record that survives a power cut.
    pub flushed: Offset,
    /// The next offset to be assigned.
    pub log_end: Offset,
    /// Bytes of its batches on disk, in the WAL and in segments, after compression. Retention counts these.
    pub bytes: u64,
    /// Bytes of the same batches before compression, within 0.2%.
    pub unpacked_bytes: u64,
    /// Offset after the last uploaded record. None if nothing is uploaded, or the log has no store here.
    pub store_end: Option<Offset>,
    /// Bytes of its batches in the object store. Some of those may also be on disk.
    pub store_bytes: u64,
    /// Bytes of the same batches before compression, within 0.2%.
    pub store_unpacked_bytes: u64,
    /// Segments that hold a part of it.
    pub segments: u64,
    /// The newest segment that a merge produced, not counting segments in index files. It changes whenever
    /// compaction has removed records.
    pub merged: Option<FileNumber>,
    /// The offset after the last tombstone that compaction has dropped, on disk or in the store, or 0. A
    /// reader that was before it at that time may have missed a deletion.
    pub tombstones_end: Offset,
    /// The tombstones before this offset have no value left on disk, so a replay of the disk may miss them.
    pub clean_end: Offset,
}

/// A sealed segment that is unreadable or corrupt.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("shard-{shard}/{0:016x}.log, {flaw}; run `thalweg verify` to check for more corruption", .file.0)]
pub struct DamagedSegment {
    /// Its shard.
    pub shard: ShardId,
    /// Its file.
    pub file: FileNumber,
    /// The first error found, and its position.
    pub flaw: ReadError,
}

/// The result of verifying a segment: its file number if it is intact, or else the corruption.
pub type CheckedSegment = Result<FileNumber, DamagedSegment>;
