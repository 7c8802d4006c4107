//! The requests to a shard. Those that go into a commit group are defined here, with their responses.

use std::sync::Arc;

use smallvec::SmallVec;
use thalweg_io::Nanos;

use crate::config::stated::{SettingsChange, StoredSettings};
use crate::ids::{Offset, PartitionId};
use crate::mailbox::Mailbox;
use crate::mailbox::append::{Ack, AppendError, Appended};
use crate::mailbox::appender::{AppenderRequest, AppenderStatus};
use crate::mailbox::atomic::AtomicPart;
use crate::mailbox::chain::Guard;
use crate::mailbox::content::Content;
use crate::mailbox::directory::Naming;
use crate::mailbox::fetch::FetchRequest;
use crate::mailbox::query::QueryRequest;
use crate::mailbox::refusal::{Destination, ErrorReply, Refusal};
use crate::mailbox::slot::Slot;
use crate::mailbox::write::WriteRequest;
use crate::wal::control::Control;

/// A request from a caller to a shard.
pub(crate) enum Request {
    Append(AppendRequest),
    Control(ControlRequest),
    Write(WriteRequest),
    Appender(AppenderRequest),
    Fetch(FetchRequest),
    Query(QueryRequest),
}

impl Request {
    /// Fails the request with `error`.
    pub(crate) fn refuse(self, error: AppendError) {
        match self {
            Request::Append(request) => drop(Arrival::Append(request).refuse(error)),
            Request::Control(request) => drop(Arrival::Control(request).refuse(error)),
            Request::Write(request) => drop(Arrival::Write(request).refuse(error)),
            Request::Appender(request) => request.refuse(error),
            Request::Fetch(request) => request.refuse(&error),
            Request::Query(request) => request.refuse(error),
        }
    }
}

/// One batch for one partition.
#[derive(Debug)]
pub(crate) struct Part {
    pub partition: PartitionId,
    pub batch: Content,
    /// The offset that the batch must get, for a conditional append.
    pub expected: Option<Offset>,
    /// The most bytes it can take in a group.
    pub bytes_max: u64,
}

/// The slot for the result of an append.
pub(crate) type AppendSlot = Arc<Slot<Result<Appended, AppendError>>>;

/// Where the result of an append goes.
pub(crate) enum AppendReply {
    /// A single append.
    One(AppendSlot),
    /// A part of an atomic append.
    Atomic(AtomicPart),
    /// A batch from an appender's buffer.
    Appender(Arc<AppenderStatus>),
}

/// Batches that are stored together or not at all.
pub(crate) struct AppendRequest {
    pub parts: SmallVec<Part, 1>,
    pub ack: Ack,
    pub reply: AppendReply,
    /// Bytes taken from the mailbox's budget, and released with the response.
    pub budget: u64,
    pub guard: Guard,
}

impl AppendRequest {
    /// Refuses the append if it was queued after a lost append to one of its partitions.
    /// A guest's append gets that error after any refusal, and the guest then decides.
    pub(crate) fn check_losses(&self, mailbox: &Mailbox) -> Result<(), AppendError> {
        match &self.guard {
            Guard::Epoch(epoch) => {
                self.parts.iter().try_for_each(|part| mailbox.losses().check_queued(&part.partition, *epoch))
            }
            Guard::Guest(place) if place.follows_refusal(mailbox.shard()) => {
                let (partition, cause) = (self.parts[0].partition, Arc::new(AppendError::Closed));
                Err(AppendError::EarlierAppendLost { partition, cause })
            }
            Guard::Guest(_) => Ok(()),
        }
    }

    /// Whether it is a part of a cross-shard append that all shards have approved, and so none may refuse.
    pub(crate) fn is_approved_part(&self) -> bool {
        let AppendReply::Atomic(part) = &self.reply else { return false };
        part.atomic.spans_shards() && part.atomic.is_approved()
    }

    /// Ends the append with an error on a running shard. It counts as lost if its ticket is dropped unread.
    /// Returns where to send the error, unless another part of an atomic append has failed first.
    pub(crate) fn reject_quietly(self, error: &AppendError, mailbox: &Mailbox) -> Option<ErrorReply> {
        let is_lone_conflict =
            matches!((&self.reply, error), (AppendReply::One(_), AppendError::UnexpectedOffset { .. }));
        if let Guard::Guest(place) = &self.guard
            && !is_lone_conflict
        {
            place.refuse(mailbox.shard());
        }
        match self.reply {
            AppendReply::One(slot) => {
                if let Guard::Epoch(epoch) = self.guard {
                    let (losses, partition) = (mailbox.losses().clone(), self.parts[0].partition);
                    let destination = Destination { losses, shard: mailbox.shard(), partition, epoch };
                    slot.track(Refusal::by_shard(error, &[destination]));
                }
                Some(ErrorReply::to(slot))
            }
            AppendReply::Atomic(part) => part.fail_quietly(error),
            AppendReply::Appender(status) => {
                status.refuse(self.parts[0].expected.expect("an appender gives out its offsets"), error);
                None
            }
        }
    }

    /// Ends the append with an error, because its shard has ended.
    pub(crate) fn refuse(self, error: AppendError) {
        match self.reply {
            AppendReply::One(slot) => slot.fill(Err(error)),
            AppendReply::Atomic(part) => part.fail(error),
            AppendReply::Appender(status) => status.fail(error),
        }
    }
}

/// The slot for the result of a change to the partition table.
pub(crate) type ControlSlot = Arc<Slot<Result<PartitionId, ControlError>>>;

/// Reports the result of a change to the partition table. The name directory is updated first, whether or not
/// the caller still waits.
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

    /// Reports that the shard stopped with the change in flight, so it may or may not be durable.
    pub(crate) fn respond_unknown(mut self, error: AppendError) {
        if let Some(naming) = self.naming.take() {
            naming.leave_open();
        }
        self.answer(Err(error.into()));
    }
}

/// How far a trim reaches.
#[derive(Clone, Copy, Debug, PartialEq, Eq, serde::Serialize, serde::Deserialize)]
pub(crate) enum TrimKind {
    /// It removes only the disk's copy of the records.
    Local,
    /// It also removes them from tiered storage.
    Everywhere,
    /// As `Everywhere`, but it may set the start of a partition beyond its end, if that never had an append.
    Begin,
}

/// Who asks for a change to the partition table.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Requester {
    /// A program, which may change a tiered partition only while its directory owns the store.
    Program,
    /// A change of the store or of its owner, such as a takeover or a recovery.
    Takeover,
}

/// A request to change the partition table.
pub(crate) struct ControlRequest {
    /// Settings are large, and would make every request so.
    pub control: Box<Control>,
    /// Other changes than a trim ignore it.
    pub trim: TrimKind,
    /// What a [`Control::Configure`] asks for. The shard derives that control's settings from it.
    pub change: Option<Box<SettingsChange>>,
    pub requester: Requester,
    pub reply: Option<ControlReply>,
}

impl ControlRequest {
    /// A request to change a partition's settings.
    pub(crate) fn configure(
        partition: PartitionId,
        change: SettingsChange,
        reply: Option<ControlReply>,
    ) -> Self {
        let control = Box::new(Control::Configure { partition, config: StoredSettings::default() });
        let requester = if change.is_programs() { Requester::Program } else { Requester::Takeover };
        ControlRequest { control, trim: TrimKind::Local, change: Some(Box::new(change)), requester, reply }
    }

    /// The partition for which the request states `tiered`, if any.
    pub(crate) fn decided_partition(&self) -> Option<PartitionId> {
        match *self.control {
            Control::Configure { partition, .. } if self.change.as_ref()?.states_tiered() => Some(partition),
            _ => None,
        }
    }
}

/// Why a change to the partition table failed.
///
/// ```
/// # use thalweg::*;
/// # let engine = Engine::open_in_memory(Config::small("unused"))?;
/// # let orders = engine.create("orders", Default::default())?;
/// let again = engine.create("orders", PartitionConfig::default());
/// assert!(matches!(again, Err(ControlError::NameTaken(_))));
/// # Ok::<(), Box<dyn std::error::Error>>(())
/// ```
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error, serde::Serialize, serde::Deserialize)]
#[non_exhaustive]
pub enum ControlError {
    /// A partition of that name exists, or a shard stopped while creating it. In the second case, reopening
    /// the log shows whether it exists.
    #[error("a partition named {0:?} already exists")]
    NameTaken(String),
    /// The partition's derived state has no snapshot that covers the records.
    #[error("partition {0}: the state derived from these records is not stored yet; retry later")]
    StateNotSaved(PartitionId),
    /// The settings need a newer format of the data directory, which could not be stored. If the disk is
    /// full, free some space and retry.
    #[error("could not upgrade the data directory for these settings: {0}")]
    Upgrade(String),
    /// The name is empty, too long, or contains control characters.
    #[error("{name:?} is not a valid partition name: {rule}")]
    BadName {
        /// The name.
        name: String,
        /// The rule that it breaks.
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
        /// The requested start offset.
        wanted: Offset,
        /// The highest offset at which a log may begin.
        limit: Offset,
    },
    /// A trim beyond the end of the log, or beyond a replica's high watermark.
    #[error("partition {partition}: can't trim to {wanted}, the log ends at {end}")]
    BeyondEnd {
        /// The partition.
        partition: PartitionId,
        /// The requested log start offset.
        wanted: Offset,
        /// Where the log ends.
        end: Offset,
    },
    /// A trim of a `tiered` partition in a directory that has recorded no store, such as a broker's, while
    /// tiered storage does not run. Nothing was removed from the disk.
    #[error(
        "partition {0} is tiered, and its records cannot be removed from the store, because tiered storage \
         is not running; open the log with its store, or trim through the broker"
    )]
    NoTieredStorage(PartitionId),
    /// A trim of a partition whose store other logs share. Nothing was removed from the disk.
    #[error("partition {partition}: cannot remove the records from tiered storage: {reason}")]
    #[non_exhaustive]
    RemoteTrim {
        /// The partition.
        partition: PartitionId,
        /// What went wrong.
        reason: String,
    },
    /// A local trim of a partition that is `tiered` and compacted, before the program has set its remote
    /// range: the disk may lack tombstones for remote records.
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
    /// A partition would no longer be `tiered`, although some of its records are only in the store.
    #[error(
        "partition {partition} stays `tiered` while its records before offset {local_start} are only in the \
         store, because readers would miss them. Trim it to that offset first"
    )]
    OnlyInStore {
        /// The partition.
        partition: PartitionId,
        /// Its first offset on disk.
        local_start: Offset,
    },
    /// The settings have a `store_retention`, but are not `tiered`.
    #[error("store_retention needs `tiered`: without it, no record reaches the object store")]
    NotTiered,
    /// A partition of a log with a store would get a `retention`, and nobody has stated `tiered` for it.
    #[error(
        "partition {name:?} gets a retention in a log with an object store, so it must state `tiered`: with \
         tiered=true, records that leave the disk stay in the store; with tiered=false, they are deleted and \
         nothing is uploaded. In Rust, call `with_tiered`"
    )]
    #[non_exhaustive]
    UnclearTiering {
        /// The partition's name.
        name: String,
    },
    /// The chosen shard does not exist.
    #[error("there is no shard {wanted}; the log has {shards}")]
    #[non_exhaustive]
    NoSuchShard {
        /// The chosen shard.
        wanted: usize,
        /// The log's number of shards.
        shards: usize,
    },
    /// The partition exists on another shard than the chosen one.
    #[error("partition {partition} is on shard {found}, and cannot move to shard {wanted}")]
    #[non_exhaustive]
    OtherShard {
        /// The partition.
        partition: PartitionId,
        /// The chosen shard.
        wanted: usize,
        /// The partition's shard.
        found: usize,
    },
    /// The shard has as many partitions as `limits.partitions_max` allows.
    #[error("the shard already has {0} partitions; delete some or raise limits.partitions_max")]
    TooMany(u32),
    /// The shard has used all its partition ids, which are never reused.
    #[error("the shard has run out of partition ids, which are never reused; use a new data directory")]
    NoIdsLeft,
    /// A blocking call was made on the thread that drives the shard, where waiting would deadlock.
    #[error(
        "this thread drives the shard, so waiting would deadlock: pass start_create or \
         start_delete to OwnedShard::block_on"
    )]
    WouldWaitForItself,
    /// As for an append.
    #[error(transparent)]
    Append(#[from] AppendError),
}

/// A request that waits in the shard for the next commit group.
pub(crate) enum Arrival {
    Append(AppendRequest),
    Control(ControlRequest),
    Write(WriteRequest),
    Appender(AppenderRequest),
    /// A reader from [`ReadFrom::Latest`](crate::ReadFrom::Latest) that asks where it starts. It keeps its
    /// place among the appends, and writes nothing.
    Latest(FetchRequest),
}

/// The bytes that an arrival which writes nothing counts against the limit on waiting arrivals.
const UNWRITTEN_BYTES: u64 = 128;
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
                let is_atomic = matches!(request.reply, AppendReply::Atomic(_));
                request.parts.iter().map(|part| part.bytes_max).sum::<u64>()
                    + u64::from(is_atomic) * ATOMIC_OVERHEAD
            }
            Arrival::Control(request) => request.control.encoded_len_max() as u64,
            Arrival::Write(request) => request.budget,
            Arrival::Latest(_) | Arrival::Appender(_) => UNWRITTEN_BYTES,
        }
    }

    /// Fails the request. Returns the mailbox budget that it held.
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
            Arrival::Appender(request) => {
                request.refuse(error);
                0
            }
            Arrival::Latest(request) => {
                request.refuse(&error);
                0
            }
        }
    }

    /// As [`refuse`](Self::refuse), on a running shard: an append counts as lost if its ticket was dropped.
    pub(crate) fn reject(self, error: AppendError, mailbox: &Mailbox) -> u64 {
        let Arrival::Append(request) = self else { return self.refuse(error) };
        let budget = request.budget;
        if let Some(reply) = request.reject_quietly(&error, mailbox) {
            reply.send(error);
        }
        budget
    }
}

impl Arrival {
    /// Whether the request may use the reserve at the end of a WAL file. A change to the partition table or a
    /// truncation can free space, and an approved part of an atomic append has left the reserve free at
    /// its vote. A reader needs no space.
    pub(crate) fn has_reserve(&self) -> bool {
        match self {
            Arrival::Control(_) | Arrival::Latest(_) | Arrival::Appender(_) => true,
            Arrival::Write(request) => request.replicas.iter().all(|ops| ops.batches.is_empty()),
            Arrival::Append(_) => self.is_approved_part(),
        }
    }

    /// The partition whose earlier appends it must not pass, if it writes nothing itself.
    pub(crate) fn follows(&self) -> Option<PartitionId> {
        match self {
            Arrival::Latest(request) => Some(request.partition),
            Arrival::Appender(request) => Some(request.partition()),
            _ => None,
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

    /// See [`AppendRequest::is_approved_part`].
    pub(crate) fn is_approved_part(&self) -> bool {
        matches!(self, Arrival::Append(request) if request.is_approved_part())
    }

    /// Whether it is a part of an append over several shards.
    pub(crate) fn is_atomic(&self) -> bool {
        let Arrival::Append(AppendRequest { reply: AppendReply::Atomic(part), .. }) = self else {
            return false;
        };
        part.atomic.spans_shards()
    }
}
