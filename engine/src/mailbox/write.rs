//! Writes to replicas: the request, its errors, and a replica's description.

use std::ops::Range;
use std::sync::Arc;

use smallvec::SmallVec;

use crate::ids::{LeaderEpoch, Offset, PartitionId};
use crate::mailbox::append::AppendError;
use crate::mailbox::fetch::FetchError;
use crate::mailbox::priority::Priority;
use crate::mailbox::request::{ControlError, Part};
use crate::mailbox::slot::Slot;
use crate::record::BatchHeader;
use crate::wal::replica::REPLICA_CONTROL_BYTES;

/// The result of a write: for each replica, in the order given, the offsets that its batches took.
pub type WriteResult = Result<Vec<Range<Offset>>, ReplicaError>;

/// Why an operation on a [`Replica`](crate::Replica) failed. A refused write changes nothing.
///
/// ```
/// # use thalweg::*;
/// # let engine = Engine::open_in_memory(Config::small("unused"))?;
/// let replica = engine.create_replica("orders", PartitionConfig::default(), None).wait()?;
/// replica.write(LeaderEpoch(2)).append("from the new leader").submit().wait()?;
/// let stale = replica.write(LeaderEpoch(1)).append("from the old one").submit().wait();
/// assert!(matches!(stale, Err(ReplicaError::Fenced { .. })));
/// # Ok::<(), Box<dyn std::error::Error>>(())
/// ```
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[non_exhaustive]
pub enum ReplicaError {
    /// The replica has accepted a write from a later epoch.
    #[error("partition {partition}: a write from epoch {epoch} is fenced by epoch {current}")]
    Fenced {
        /// The partition.
        partition: PartitionId,
        /// The epoch of the refused write.
        epoch: LeaderEpoch,
        /// The replica's epoch.
        current: LeaderEpoch,
    },
    /// A batch's epoch is below that of the batch before it, or above that of its write.
    #[error("partition {partition}: a batch of epoch {epoch} must be of an epoch from {lowest} to {highest}")]
    BatchEpoch {
        /// The partition.
        partition: PartitionId,
        /// The batch's epoch.
        epoch: LeaderEpoch,
        /// The epoch of the batch before it.
        lowest: LeaderEpoch,
        /// The epoch of the write.
        highest: LeaderEpoch,
    },
    /// A truncation or reset would remove records that ordinary readers may have seen.
    #[error("partition {partition}: can't truncate to {wanted}, below the high watermark {high_watermark}")]
    BelowHighWatermark {
        /// The partition.
        partition: PartitionId,
        /// The requested end.
        wanted: Offset,
        /// The lowest possible end.
        high_watermark: Offset,
    },
    /// The replica is tiered, and its owner has not said since opening which of its records are uploaded.
    #[error("partition {0} is tiered: call Partition::set_remote_range before truncating it")]
    UploadsUnknown(PartitionId),
    /// A truncation would split a batch.
    #[error("partition {partition}: can't truncate to {wanted}, inside the batch that starts at {batch}")]
    InsideBatch {
        /// The partition.
        partition: PartitionId,
        /// The requested end.
        wanted: Offset,
        /// The first offset of the batch.
        batch: Offset,
    },
    /// An earlier write was refused, or another writer came between.
    #[error("partition {partition}: the write expected version {expected}, but the replica is at {actual}")]
    UnexpectedVersion {
        /// The partition.
        partition: PartitionId,
        /// The version that the write expected.
        expected: u64,
        /// The replica's version.
        actual: u64,
    },
    /// The request can never succeed.
    #[error("invalid request: {0}")]
    Invalid(String),
    /// The directory could not be raised to format version 2. A retry may succeed.
    #[error("could not upgrade the data directory for replicas: {0}")]
    Upgrade(String),
    /// The batch at the point of truncation could not be read.
    #[error(transparent)]
    Read(#[from] FetchError),
    /// The partition could not be created.
    #[error(transparent)]
    Control(#[from] ControlError),
    /// As for an append.
    #[error(transparent)]
    Append(#[from] AppendError),
}

/// A snapshot of a replica's offsets and epochs.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct ReplicaInfo {
    /// The first offset on disk.
    pub log_start: Offset,
    /// The end of the records that ordinary readers see.
    pub high_watermark: Offset,
    /// The offset after the last record that survives a power cut.
    pub flushed: Offset,
    /// The next offset to be appended.
    pub log_end: Offset,
    /// Writes from earlier epochs are refused. After opening, it is the epoch of the last batch.
    pub epoch: LeaderEpoch,
    /// The writes accepted since the log was opened.
    pub version: u64,
    /// Each epoch above 0 that has batches, with its first offset, ascending. Trimmed epochs may be missing.
    pub epochs: Vec<(LeaderEpoch, Offset)>,
}

impl ReplicaInfo {
    /// The latest epoch in the log that is not after `epoch`, and the offset at which it ends. A follower
    /// whose last batch is of `epoch` truncates there.
    #[must_use]
    pub fn end_of_epoch(&self, epoch: LeaderEpoch) -> (LeaderEpoch, Offset) {
        let (known, later) = self.epochs.split_at(self.epochs.partition_point(|(known, _)| *known <= epoch));
        let found = known.last().map_or(LeaderEpoch(0), |(found, _)| *found);
        (found, later.first().map_or(self.log_end, |(_, start)| *start))
    }
}

/// How an append becomes a batch.
#[derive(Debug)]
pub(crate) enum Framing {
    /// It may share a batch with its neighbours in the commit group.
    Shared,
    /// It is a batch of its own, of this epoch.
    Own(LeaderEpoch),
    /// The same, after readers have been shown it with this time of arrival.
    Shown(LeaderEpoch, i64),
    /// It is the body of another replica's batch, with this header.
    Copied(Box<BatchHeader>),
}

impl Framing {
    pub(crate) fn epoch(&self) -> LeaderEpoch {
        match self {
            Framing::Shared => LeaderEpoch(0),
            Framing::Own(epoch) | Framing::Shown(epoch, _) => *epoch,
            Framing::Copied(header) => header.leader_epoch,
        }
    }
}

/// What a write removes before it appends.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Removal {
    /// The records from this offset on, which may lie inside a batch.
    Truncate(Offset),
    /// The same, known to lie between batches.
    TruncateChecked(Offset),
    /// All records; the log continues at this offset.
    Reset(Offset),
}

impl Removal {
    /// The offset to truncate to. A reset first drops all uncommitted records, so that no reader sees them
    /// and their epochs are forgotten.
    pub(crate) fn end(self, high_watermark: Offset) -> Offset {
        if matches!(self, Removal::Reset(_)) { high_watermark } else { self.offset() }
    }

    pub(crate) fn offset(self) -> Offset {
        let (Removal::Truncate(offset) | Removal::TruncateChecked(offset) | Removal::Reset(offset)) = self;
        offset
    }
}

/// One replica's part of a write.
#[derive(Debug)]
pub(crate) struct ReplicaOps {
    pub partition: PartitionId,
    pub epoch: LeaderEpoch,
    pub version: Option<u64>,
    pub removal: Option<Removal>,
    pub batches: SmallVec<(Part, Framing), 1>,
    pub high_watermark: Offset,
    /// Set if the caller has chosen it.
    pub priority: Option<Priority>,
}

impl ReplicaOps {
    /// The most bytes it can take in a group. A reset is a truncation and a trim.
    pub(crate) fn bytes_max(&self) -> u64 {
        let controls = if self.removal.is_some() { 2 * REPLICA_CONTROL_BYTES } else { 0 };
        controls + self.batches.iter().map(|(part, _)| part.bytes_max).sum::<u64>()
    }
}

pub(crate) type WriteSlot = Arc<Slot<WriteResult>>;

/// Operations on replicas of one shard that are stored together or not at all.
pub(crate) struct WriteRequest {
    /// A partition to turn into a replica.
    pub replicate: Option<PartitionId>,
    /// At most one for each partition.
    pub replicas: Vec<ReplicaOps>,
    /// The most bytes it can take in a group; taken from the mailbox's budget.
    pub budget: u64,
    pub slot: WriteSlot,
}

impl WriteRequest {
    /// Whether it neither removes records nor makes a replica, which may have to wait for I/O.
    pub(crate) fn only_appends(&self) -> bool {
        self.replicate.is_none() && self.replicas.iter().all(|ops| ops.removal.is_none())
    }
}
