//! The handle of a partition: append to it, read from it.

use std::sync::Arc;

use crate::api::fetching::{FetchKind, FetchOptions, Fetching};
use crate::api::reader::Reader;
use crate::api::ticket::Ticket;
use crate::append::admit::check_batch_shape;
use crate::config::stated::SettingsChange;
use crate::config::trigger::CompactionTrigger;
use crate::config::{LimitsConfig, PartitionConfig};
use crate::ids::{Offset, PartitionId};
use crate::mailbox::ahead::AheadBudget;
use crate::mailbox::append::{Ack, AppendError, Appended};
use crate::mailbox::burst::{burst_blocking, burst_here};
use crate::mailbox::chain::Guard;
use crate::mailbox::content::Content;
use crate::mailbox::directory::Naming;
use crate::mailbox::fetch::{ReadFrom, ReadLevel};
use crate::mailbox::query::{PartitionInfo, QueryRequest};
use crate::mailbox::refusal::{Destination, Refusal};
use crate::mailbox::relay::Route;
use crate::mailbox::request::{
    AppendReply, AppendRequest, AppendSlot, ControlError, ControlReply, ControlRequest, Part, Requester,
    TrimKind,
};
use crate::mailbox::slot::{Receipt, Slot, SlotPool};
use crate::mailbox::watermarks::Watermarks;
use crate::mailbox::write::WriteResult;
use crate::mailbox::{Refused, Request};
use crate::record::Batch;
use crate::wal::control::Control;

/// The result of an append.
///
/// ```
/// # use thalweg::*;
/// # let engine = Engine::open_in_memory(Config::small("unused"))?;
/// # let orders = engine.create("orders", Default::default())?;
/// let results: Vec<AppendResult> = ["a", "b"].map(|value| orders.append(value)).map(Ticket::wait).into();
/// assert!(results.iter().all(Result::is_ok));
/// # Ok::<(), Box<dyn std::error::Error>>(())
/// ```
pub type AppendResult = Result<Appended, AppendError>;

/// Slots that a shard's callers share.
pub(crate) type AppendPool = Arc<SlotPool<AppendResult>>;

/// A handle's connection to its shard.
#[derive(Clone)]
pub(crate) struct ShardLink {
    pub mailbox: Route,
    pub pool: AppendPool,
    pub write_pool: Arc<SlotPool<WriteResult>>,
    pub limits: Arc<LimitsConfig>,
    pub fetch_bytes_max: u32,
    pub ahead: Arc<AheadBudget>,
}

/// Why [`try_submit`](crate::PreparedAppend::try_submit) did not take a batch.
///
/// ```
/// # use thalweg::*;
/// # let engine = Engine::open_in_memory(Config::small("unused"))?;
/// # let orders = engine.create("orders", Default::default())?;
/// match orders.prepare("buy 5").try_submit() {
///     Ok(ticket) => println!("durable at {}", ticket.wait()?.base_offset),
///     Err(TryAppendError::WouldBlock(batch)) => println!("retry {batch:?} later"),
///     Err(TryAppendError::Append(error)) => return Err(error.into()),
/// }
/// # Ok::<(), Box<dyn std::error::Error>>(())
/// ```
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum TryAppendError {
    /// The shard's queue is full, or a tiered partition's upload backlog is. The batch is given back.
    #[error("the shard's queue or the upload backlog is full")]
    WouldBlock(Box<Batch>),
    /// The append would be refused even if the queue had space.
    #[error(transparent)]
    Append(#[from] AppendError),
}

/// How to append.
///
/// ```
/// # use thalweg::*;
/// # let engine = Engine::open_in_memory(Config::small("unused"))?;
/// # let orders = engine.create("orders", Default::default())?;
/// let options = AppendOptions { expected_offset: Some(Offset(0)), ..AppendOptions::default() };
/// orders.prepare("buy 5").with_options(options).wait()?;
/// # Ok::<(), Box<dyn std::error::Error>>(())
/// ```
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct AppendOptions {
    /// When to acknowledge.
    pub ack: Ack,
    /// Append only if the batch gets this offset.
    pub expected_offset: Option<Offset>,
}

/// A partition of an open engine. Cheap to clone, and threads and tasks may share it.
///
/// ```
/// # use thalweg::*;
/// # let engine = Engine::open_in_memory(Config::small("unused"))?;
/// let orders = engine.open_or_create("orders", PartitionConfig::default())?;
/// let offset = orders.append("buy 5").wait()?.base_offset;
/// assert!(orders.get(offset).wait()?.is_some());
/// orders.trim(offset.plus(1)).wait()?;
/// # Ok::<(), Box<dyn std::error::Error>>(())
/// ```
#[derive(Clone)]
pub struct Partition {
    pub(crate) id: PartitionId,
    pub(crate) name: Arc<str>,
    pub(crate) link: ShardLink,
}

impl Partition {
    pub(crate) fn new(id: PartitionId, name: Arc<str>, link: ShardLink) -> Partition {
        Partition { id, name, link }
    }

    /// The partition's id.
    #[must_use]
    pub fn id(&self) -> PartitionId {
        self.id
    }

    /// The partition's name.
    #[must_use]
    pub fn name(&self) -> &str {
        &self.name
    }

    /// The shard that holds the partition.
    #[must_use]
    pub fn shard(&self) -> usize {
        self.link.mailbox.shard().0.into()
    }

    /// Appends a record or a batch. The ticket resolves when it is on the disk.
    ///
    /// Appends of one thread keep their order. One that finds the queue full waits for space; see [`Ticket`].
    /// A refused append takes no offset, and later appends may still be stored. To prevent that, use
    /// [`at`](crate::PreparedAppend::at). If the refused append's ticket was dropped, later ones are refused
    /// too: see [`AppendError::EarlierAppendLost`].
    ///
    /// # Errors
    /// The ticket may resolve to an [`AppendError`].
    pub fn append(&self, batch: impl Into<Batch>) -> Ticket<AppendResult> {
        self.append_with(batch, AppendOptions::default())
    }

    /// As [`append`](Self::append), and waits for the result. This is the fastest way to append one batch at
    /// a time: if the shard is idle, the calling thread makes the write itself, which saves two wake-ups.
    /// Concurrent callers share the shard's commit groups as usual. A thread with a lower scheduling priority
    /// than the shard's leaves the write to the shard.
    ///
    /// A hung device stops the shard after `commit.io_timeout_ms` and fails all other callers. The thread
    /// that is in the write returns that error only when the kernel ends the write.
    ///
    /// # Errors
    /// [`AppendError`].
    pub fn append_blocking(&self, batch: impl Into<Batch>) -> AppendResult {
        let batch = batch.into();
        burst_blocking(|| self.append(batch)).wait()
    }

    pub(crate) fn append_with(
        &self,
        batch: impl Into<Batch>,
        options: AppendOptions,
    ) -> Ticket<AppendResult> {
        let mailbox: &Arc<_> = &self.link.mailbox;
        let made =
            self.request(batch.into(), options, |batch, bytes_max| Content::new(batch, bytes_max, mailbox));
        match made.and_then(|made| mailbox.check_backlog().and(mailbox.check_held([self.id])).map(|()| made))
        {
            Ok((request, slot)) => {
                let pool = Some(self.link.pool.clone());
                let send = || Ticket::send(mailbox, slot, pool, Request::Append(request));
                if options.ack == Ack::Accepted { burst_here(false, send) } else { send() }
            }
            Err(error) => Ticket::refused(self.refusal(&error), error),
        }
    }

    /// As [`append_with`](Self::append_with), or gives the batch back at once if the queue is full.
    pub(crate) fn try_append(
        &self,
        batch: impl Into<Batch>,
        options: AppendOptions,
    ) -> Result<Ticket<AppendResult>, TryAppendError> {
        // The batch is not encoded, so that it can be given back.
        let made = self.request(batch.into(), options, |batch, _| Content::Batch(batch));
        let (request, slot) = made.inspect_err(|error| self.refusal(error).received())?;
        let sent = slot.clone();
        let queued = match self.waits_for_uploads() {
            true => Err(Refused::Full(Request::Append(request))),
            false => self.link.mailbox.try_send(Request::Append(request)),
        };
        match queued {
            Ok(()) => Ok(Ticket::sent(&self.link.mailbox, sent, self.link.pool.clone())),
            Err(Refused::Ended(_, error)) => Err(error.into()),
            Err(Refused::Full(Request::Append(mut request))) => {
                let Some(Part { batch: Content::Batch(batch), .. }) = request.parts.pop() else {
                    unreachable!("a request has its batch")
                };
                Err(TryAppendError::WouldBlock(Box::new(batch)))
            }
            Err(Refused::Full(_)) => unreachable!("an append was sent"),
        }
    }

    /// Whether an append would wait, because the upload backlog is at its limit.
    pub(super) fn waits_for_uploads(&self) -> bool {
        self.link.mailbox.active_gate().is_some_and(|gate| gate.holds(self.id))
    }

    fn request(
        &self,
        batch: Batch,
        options: AppendOptions,
        content: impl FnOnce(Batch, u64) -> Content,
    ) -> Result<(AppendRequest, AppendSlot), AppendError> {
        self.link.mailbox.check_process()?;
        let losses = self.link.mailbox.losses();
        let loss_epoch = losses.epoch();
        losses.check_new(&self.id)?;
        let bytes_max = check_batch_shape(&self.link.limits, self.id, &batch)?;
        let slot = self.link.pool.take();
        let part = Part {
            partition: self.id,
            batch: content(batch, bytes_max),
            expected: options.expected_offset,
            bytes_max,
        };
        let request = AppendRequest {
            parts: [part].into(),
            ack: options.ack,
            reply: AppendReply::One(slot.clone()),
            budget: bytes_max,
            guard: Guard::Epoch(loss_epoch),
        };
        Ok((request, slot))
    }

    pub(super) fn refusal(&self, error: &AppendError) -> Refusal {
        let has_records = *error != AppendError::EmptyBatch(self.id);
        Refusal::by_caller(error, has_records.then(|| self.destination()).as_slice())
    }

    /// This partition, as the destination of an append that is made now.
    pub(super) fn destination(&self) -> Destination {
        let (losses, shard) = (self.link.mailbox.losses().clone(), self.link.mailbox.shard());
        Destination { epoch: losses.epoch(), losses, shard, partition: self.id }
    }

    /// Reads durable records starting at `from`, and waits at the end for more.
    #[must_use]
    pub fn read(&self, from: ReadFrom) -> Reader {
        self.read_with(from, ReadLevel::default())
    }

    /// Reads the records that are visible at `level`, starting at `from`.
    #[must_use]
    pub fn read_with(&self, from: ReadFrom, level: ReadLevel) -> Reader {
        Reader::new(self.id, self.link.clone(), from, level)
    }

    /// Fetches once, starting at the batch that holds `from`. For a server whose clients track their offsets.
    ///
    /// # Errors
    /// The future may resolve to a [`FetchError`](crate::FetchError).
    pub fn fetch(&self, from: Offset, options: FetchOptions) -> Fetching {
        Fetching::new(self.id, self.link.clone(), from, options, FetchKind::Plain)
    }

    /// Advances the log start offset, which permanently removes the records below it. The ticket resolves
    /// once that is durable, to the partition's id. An offset at or below the log start changes nothing, and
    /// [`info`](Self::info) tells where the log starts.
    ///
    /// The trim of a `tiered` partition does not wait for the object store. Readers of the data directory see
    /// it at once, and the next upload carries it to the store.
    ///
    /// # Errors
    /// [`ControlError::BeyondEnd`] if it is beyond the flushed end; [`ControlError::NoTieredStorage`] and
    /// [`ControlError::RemoteTrim`] for a `tiered` partition of a broker.
    pub fn trim(&self, log_start: Offset) -> Ticket<Result<PartitionId, ControlError>> {
        self.link.send_control(
            Control::Trim { partition: self.id, log_start },
            TrimKind::Everywhere,
            Requester::Program,
            None,
        )
    }

    /// As [`trim`](Self::trim), but it only frees the disk. Readers go on getting
    /// the records from tiered storage. If some are not uploaded yet, **those and all before them are lost**.
    ///
    /// # Errors
    /// [`ControlError::BeyondEnd`]; [`ControlError::HistoryUnknown`] for a tiered, compacted partition before
    /// tiered storage has started.
    pub fn trim_local(&self, local_start: Offset) -> Ticket<Result<PartitionId, ControlError>> {
        let control = Control::Trim { partition: self.id, log_start: local_start };
        self.link.send_control(control, TrimKind::Local, Requester::Program, None)
    }

    /// Lets a partition that was never written to begin at `offset`, because a snapshot or remote storage has
    /// what came before. On any other partition, it **acts as [`trim`](Self::trim)**.
    ///
    /// # Errors
    /// As `trim`; [`ControlError::BeginsTooLate`] above [`Offset::BEGIN_MAX`].
    pub fn begin_at(&self, offset: Offset) -> Ticket<Result<PartitionId, ControlError>> {
        if offset > Offset::BEGIN_MAX {
            let (partition, wanted, limit) = (self.id, offset, Offset::BEGIN_MAX);
            return Ticket::ready(Err(ControlError::BeginsTooLate { partition, wanted, limit }));
        }
        let control = Control::Trim { partition: self.id, log_start: offset };
        self.link.send_control(control, TrimKind::Begin, Requester::Program, None)
    }

    /// Applies the settings that `config` [states](PartitionConfig), and keeps the others.
    ///
    /// # Errors
    /// [`ControlError::UnclearTiering`] for a first `retention` in a log with a store, unless `tiered` is or
    /// was stated; and other [`ControlError`]s.
    pub fn configure(&self, config: PartitionConfig) -> Ticket<Result<PartitionId, ControlError>> {
        if let Err(error) = self.check_shard(&config) {
            return Ticket::ready(Err(error));
        }
        self.link.configure(self.id, SettingsChange::Configure(config))
    }

    pub(super) fn check_shard(&self, config: &PartitionConfig) -> Result<(), ControlError> {
        let (partition, found) = (self.id, self.shard());
        let other = config.shard().filter(|wanted| *wanted != found);
        other.map_or(Ok(()), |wanted| Err(ControlError::OtherShard { partition, wanted, found }))
    }

    /// Sets when the partition is compacted, until the engine closes. Resolves to none if the partition was
    /// deleted or the engine is closed.
    pub fn set_compaction_trigger(&self, trigger: CompactionTrigger) -> Ticket<Option<()>> {
        Ticket::query(&self.link.mailbox, |slot| QueryRequest::Trigger(self.id, trigger, slot))
    }

    /// A snapshot of the partition's state; none if it was deleted or the engine is closed.
    /// [`info`](Self::info) returns an error that says which. In a view or a read-only engine, only `info`
    /// knows of the records in tiered storage.
    pub fn describe(&self) -> Ticket<Option<PartitionInfo>> {
        Ticket::query(&self.link.mailbox, |slot| QueryRequest::Describe(self.id, slot))
    }

    /// A live view of the partition's start and end offsets, which is read without a request to the shard;
    /// none if the partition was deleted or the engine is closed, and in a guest of a shared log.
    pub fn watermarks(&self) -> Ticket<Option<Watermarks>> {
        Ticket::query(&self.link.mailbox, |slot| QueryRequest::Watermarks(self.id, slot))
    }
}

impl std::fmt::Debug for Partition {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        write!(f, "Partition({}, {:?})", self.id, self.name)
    }
}

impl ShardLink {
    /// Requests a change to a partition's settings.
    pub(super) fn configure(
        &self,
        id: PartitionId,
        change: SettingsChange,
    ) -> Ticket<Result<PartitionId, ControlError>> {
        let slot = Arc::new(Slot::new());
        let request = ControlRequest::configure(id, change, Some(slot.clone().into()));
        Ticket::send(&self.mailbox, slot, None, Request::Control(request))
    }

    pub(super) fn send_control(
        &self,
        control: Control,
        trim: TrimKind,
        requester: Requester,
        naming: Option<Naming>,
    ) -> Ticket<Result<PartitionId, ControlError>> {
        let slot = Arc::new(Slot::new());
        let reply = Some(ControlReply { slot: slot.clone(), naming });
        let request = ControlRequest { control: control.into(), trim, change: None, requester, reply };
        Ticket::send(&self.mailbox, slot, None, Request::Control(request))
    }

    /// Requests a change to the partition table that also adds or removes a name.
    pub(crate) fn name(
        &self,
        control: Control,
        requester: Requester,
        naming: Naming,
    ) -> Ticket<Result<PartitionId, ControlError>> {
        self.send_control(control, TrimKind::Local, requester, Some(naming))
    }
}
