//! What reaches a shard, and how it answers.

use std::sync::Arc;

use smallvec::SmallVec;
use thalweg_io::Nanos;

use crate::ids::{Offset, PartitionId};
use crate::mailbox::append::{Ack, AppendError, Appended};
use crate::mailbox::atomic::AtomicPart;
use crate::mailbox::directory::Naming;
use crate::mailbox::fetch::FetchRequest;
use crate::mailbox::loss::{Losses, Refusal, RefusedBy};
use crate::mailbox::slot::Slot;
use crate::mailbox::write::WriteRequest;
use crate::record::Batch;
use crate::wal::control::Control;

/// One batch for one partition.
#[derive(Debug)]
pub(crate) struct Part {
    pub partition: PartitionId,
    pub batch: Batch,
    /// `append_if`: the offset it must get.
    pub expected: Option<Offset>,
    /// The most bytes it can take in a group.
    pub bytes_max: u64,
}

/// Where the answer to an append goes.
pub(crate) type AppendSlot = Arc<Slot<Result<Appended, AppendError>>>;

/// Who hears of an append's end.
pub(crate) enum AppendReply {
    /// A single append.
    One(AppendSlot),
    /// A part of a joint append.
    Joint(AtomicPart),
}

/// Batches that are stored together or not at all.
pub(crate) struct AppendRequest {
    pub parts: SmallVec<[Part; 1]>,
    pub ack: Ack,
    pub reply: AppendReply,
    /// Bytes taken from the mailbox's budget, given back with the answer.
    pub budget: u64,
    /// [`Losses::epoch`] when the caller made it.
    pub loss_epoch: u64,
}

impl AppendRequest {
    /// Refuses it if it was queued after a lost append to one of its partitions.
    pub(crate) fn check_losses(&self, losses: &Arc<Losses>) -> Result<(), Refusal> {
        let check = |part: &Part| losses.check_queued(part.partition, self.loss_epoch);
        let all = self.parts.iter().map(|part| (losses, part.partition));
        self.parts.iter().try_for_each(check).map_err(|refusal| refusal.also_for(RefusedBy::Shard, all))
    }

    /// A refusal by a shard that goes on taking appends.
    pub(crate) fn refusal(&self, error: AppendError, losses: &Arc<Losses>) -> Refusal {
        Refusal::new(error, RefusedBy::Shard, self.parts.iter().map(|part| (losses, part.partition)))
    }

    /// Ends the append with a refusal.
    pub(crate) fn refuse_with(self, refusal: Refusal) {
        match &self.reply {
            AppendReply::One(slot) => slot.attach(refusal.receipts),
            AppendReply::Joint(part) => part.attach(refusal.receipts),
        }
        self.refuse(refusal.error);
    }

    /// Ends the append with an error.
    pub(crate) fn refuse(self, error: AppendError) {
        match self.reply {
            AppendReply::One(slot) => slot.fill(Err(error)),
            AppendReply::Joint(part) => part.fail(error),
        }
    }
}

/// Where the answer to a change of the catalog goes.
pub(crate) type ControlSlot = Arc<Slot<Result<PartitionId, ControlError>>>;

/// Who hears that a change of the catalog is durable, or why it was not made. The name that it is about is
/// settled first, whether anybody still waits or not.
pub(crate) struct ControlReply {
    pub slot: ControlSlot,
    pub naming: Option<Naming>,
}

impl From<ControlSlot> for ControlReply {
    fn from(slot: ControlSlot) -> ControlReply {
        ControlReply { slot, naming: None }
    }
}

impl ControlReply {
    pub(crate) fn answer(self, answer: Result<PartitionId, ControlError>) {
        if let (Some(naming), Ok(partition)) = (self.naming, &answer) {
            naming.done(*partition);
        }
        self.slot.fill(answer);
    }

    /// The shard stopped while the change was on its way to the disk, where it may be or not.
    pub(crate) fn respond_unknown(mut self, error: AppendError) {
        if let Some(naming) = self.naming.take() {
            naming.leave_open();
        }
        self.answer(Err(error.into()));
    }
}

/// A change of the catalog, asked for.
pub(crate) struct ControlRequest {
    pub control: Control,
    /// A trim that lets a partition begin beyond its end: nothing was ever appended to it.
    pub begins: bool,
    pub reply: Option<ControlReply>,
}

/// Why a change of the catalog was not made.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[non_exhaustive]
pub enum ControlError {
    /// There is a partition of that name, or a shard stopped while it was made: then the next opening
    /// shows whether there is.
    #[error("a partition named {0:?} already exists")]
    NameTaken(String),
    /// The partition's derived state has no snapshot that covers the records.
    #[error("partition {0}: the state derived from these records is not stored yet; retry later")]
    StateNotSaved(PartitionId),
    /// The name is empty, too long, or has characters that no name may have.
    #[error("{name:?} is not a valid partition name: {rule}")]
    BadName {
        /// The name.
        name: String,
        /// What it breaks.
        rule: String,
    },
    /// There is no such partition.
    #[error("there is no partition {0}")]
    NoSuchPartition(String),
    /// The start offset is too high to leave enough offsets for appends.
    #[error("partition {partition}: can't begin at {wanted}, the highest start offset is {limit}")]
    BeginsTooLate {
        /// The partition.
        partition: PartitionId,
        /// What was asked for.
        wanted: Offset,
        /// The last offset that a log may begin at.
        limit: Offset,
    },
    /// A trim beyond the end of the log, or beyond a replica's high watermark.
    #[error("partition {partition}: can't trim to {wanted}, the log ends at {end}")]
    BeyondEnd {
        /// The partition.
        partition: PartitionId,
        /// What was asked for.
        wanted: Offset,
        /// Where the log ends.
        end: Offset,
    },
    /// A trim of a partition that is `tiered` and compacted, before the program has set its remote range: the
    /// disk may lack tombstones for remote records.
    #[error(
        "partition {0} can't be trimmed yet: deleted keys could come back from tiered storage. \
         Call Partition::set_remote_range first, or start the broker with its store.url"
    )]
    HistoryUnknown(PartitionId),
    /// A partition that compacts would no longer be `tiered`: it would lose tombstones for remote records.
    #[error(
        "partition {0} is compacted, so it stays `tiered`: deleted keys could come back from \
         tiered storage. Copy it to a new partition, or keep its tombstones forever \
         (tombstone_age_ms: u64::MAX)"
    )]
    StaysTiered(PartitionId),
    /// The shard has as many partitions as `limits.partitions_max` allows.
    #[error("the shard already has {0} partitions; delete some or raise limits.partitions_max")]
    TooMany(u32),
    /// Every id of the shard has been given out: ids are never used twice.
    #[error("the shard has run out of partition ids, which are never reused; use a new data directory")]
    NoIdsLeft,
    /// The thread that turns the shard can't sleep until the shard has responded.
    #[error(
        "this thread drives the shard, so waiting would deadlock: pass start_create or \
         start_delete to OwnedShard::block_on"
    )]
    WouldWaitForItself,
    /// As for an append.
    #[error(transparent)]
    Append(#[from] AppendError),
}

/// What waits in a shard to go into a group.
pub(crate) enum Arrival {
    Append(AppendRequest),
    Control(ControlRequest),
    Write(WriteRequest),
    /// A reader from [`ReadFrom::Latest`](crate::ReadFrom::Latest) that asks where it starts. It keeps its
    /// place among the appends, and writes nothing.
    Latest(FetchRequest),
}

/// What such a reader counts for against the bound on waiting arrivals, bytes.
const LATEST_BYTES: u64 = 128;
/// What a shard may write for an atomic append besides its batches, bytes.
pub(crate) const ATOMIC_OVERHEAD: u64 = 4096;

/// An arrival and when it was taken from the mailbox.
pub(crate) struct Queued {
    pub arrival: Arrival,
    pub since: Nanos,
}

impl Arrival {
    /// The most bytes it can take in a group.
    pub(crate) fn bytes_max(&self) -> u64 {
        match self {
            Arrival::Append(request) => {
                let joint = matches!(request.reply, AppendReply::Joint(_));
                request.parts.iter().map(|part| part.bytes_max).sum::<u64>()
                    + u64::from(joint) * ATOMIC_OVERHEAD
            }
            Arrival::Control(request) => request.control.encoded_len_max() as u64,
            Arrival::Write(request) => request.budget,
            Arrival::Latest(_) => LATEST_BYTES,
        }
    }

    /// Ends it with an error; returns the budget it held.
    pub(crate) fn refuse(self, error: AppendError) -> u64 {
        match self {
            Arrival::Append(request) => {
                let budget = request.budget;
                request.refuse(error);
                budget
            }
            Arrival::Control(request) => {
                if let Some(reply) = request.reply {
                    reply.answer(Err(error.into()));
                }
                0
            }
            Arrival::Write(request) => {
                request.slot.fill(Err(error.into()));
                request.budget
            }
            Arrival::Latest(request) => {
                request.refuse(&error);
                0
            }
        }
    }

    /// As [`refuse`](Self::refuse), by a shard that goes on: an append is lost if its ticket was dropped.
    pub(crate) fn reject(self, error: AppendError, losses: &Arc<Losses>) -> u64 {
        let Arrival::Append(request) = self else { return self.refuse(error) };
        let (budget, refusal) = (request.budget, request.refusal(error, losses));
        request.refuse_with(refusal);
        budget
    }
}

impl Arrival {
    /// Whether it may use what appends leave at the end of a WAL file: a change of the catalog or a
    /// truncation can make room, and a part of a joint append may be stored on another shard already.
    /// A reader needs no room.
    pub(crate) fn has_reserve(&self) -> bool {
        match self {
            Arrival::Control(_) | Arrival::Latest(_) => true,
            Arrival::Write(request) => request.replicas.iter().all(|ops| ops.batches.is_empty()),
            Arrival::Append(_) => self.is_atomic(),
        }
    }

    /// Whether it is an append with a batch for `partition`.
    pub(crate) fn appends_to(&self, partition: PartitionId) -> bool {
        matches!(self, Arrival::Append(request) if request.parts.iter().any(|it| it.partition == partition))
    }

    /// Whether it is an append that waits only for its offset.
    pub(crate) fn is_accepted_append(&self) -> bool {
        matches!(self, Arrival::Append(AppendRequest { ack: Ack::Accepted, .. }))
    }

    /// Whether it is a part of an append over several shards.
    pub(crate) fn is_atomic(&self) -> bool {
        let Arrival::Append(AppendRequest { reply: AppendReply::Joint(part), .. }) = self else {
            return false;
        };
        part.joint.spans_shards()
    }
}
