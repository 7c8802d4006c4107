//! The log: partitions by name, over all shards. What an [`Engine`](crate::Engine) and an
//! [`OwnedShard`](crate::OwnedShard) have in common.

use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, Mutex, OnceLock, PoisonError};
use std::thread::ThreadId;

use smallvec::SmallVec;
use thalweg_io::{pin, priority};

use crate::api::feed::Feed;
use crate::api::partition::{Partition, ShardLink};
use crate::api::replica::OpeningReplica;
use crate::api::ticket::Ticket;
use crate::append::admit::check_batch_shape;
use crate::config::{LimitsConfig, PartitionConfig};
use crate::ids::{FileNumber, PartitionId, ShardId};
use crate::mailbox::Request;
use crate::mailbox::append::{Ack, AppendError, Appended};
use crate::mailbox::atomic::{AtomicPart, Joint};
use crate::mailbox::directory::{Directory, Naming, check_name};
use crate::mailbox::loss::{Refusal, RefusedBy};
use crate::mailbox::query::{CheckedSegment, QueryRequest};
use crate::mailbox::remote::UploadBacklog;
use crate::mailbox::request::{AppendReply, AppendRequest, ControlError, Part};
use crate::mailbox::slot::{Slot, this_thread};
use crate::mailbox::write::ReplicaError;
use crate::metrics::ShardStats;
use crate::record::Batch;
use crate::scheduler::IoPolicy;
use crate::wal::control::Control;

/// Partitions by name. Cheap to clone, shared freely between threads and tasks.
#[derive(Clone)]
pub struct Log {
    inner: Arc<Inner>,
}

struct Inner {
    links: Vec<ShardLink>,
    /// Identity of the data directory.
    identity: u128,
    directory: Arc<Directory>,
    limits: Arc<LimitsConfig>,
    /// Joint appends reach every mailbox in one order, which recovery relies on.
    joint: Mutex<()>,
    next_joint: AtomicU64,
    /// The thread that turns an owned shard: it must not wait for itself.
    turned_by: OnceLock<ThreadId>,
    /// The cores that shards are pinned to.
    cores: OnceLock<Vec<usize>>,
}

/// One shard's batches of an atomic append.
struct ShardParts {
    shard: ShardId,
    /// For each batch, its index in the append as the caller gave it.
    indexes: Vec<usize>,
    parts: SmallVec<[Part; 1]>,
    loss_epoch: u64,
}

/// The result of an atomic append: where each batch went, in the order given.
pub type AtomicAppendResult = Result<Vec<Appended>, AppendError>;

impl Log {
    pub(crate) fn new(
        links: Vec<ShardLink>,
        identity: u128,
        limits: Arc<LimitsConfig>,
        next_joint: u64,
    ) -> Log {
        let directory = Arc::new(Directory::new(links.len()));
        let inner = Inner {
            links,
            identity,
            directory,
            limits,
            joint: Mutex::new(()),
            next_joint: AtomicU64::new(next_joint),
            turned_by: OnceLock::new(),
            cores: OnceLock::new(),
        };
        Log { inner: Arc::new(inner) }
    }

    /// This thread turns the log's one shard.
    pub(crate) fn turned_here(&self) {
        self.inner.turned_by.get_or_init(this_thread);
    }

    /// Its shards are pinned to these cores.
    pub(crate) fn runs_on(&self, cores: Vec<usize>) {
        self.inner.cores.get_or_init(|| cores);
    }

    /// Lowers the [priority](thalweg_io::priority::give_way) of the calling thread and of the threads it
    /// starts later. It also moves them off the shards' cores if there are others, because a shard that
    /// shares its core sleeps between commits.
    ///
    /// This is for the tiering crate, `thalweg-remote`. Most programs do not need it.
    pub fn deprioritize_current_thread(&self) {
        // Best effort: the thread still works at its old priority.
        if let Err(error) = priority::give_way() {
            tracing::debug!(%error, "could not lower the priority of a background thread");
        }
        let Some(pinned) = self.inner.cores.get().filter(|cores| !cores.is_empty()) else { return };
        let mut others = pin::allowed_cores().unwrap_or_default();
        others.retain(|core| !pinned.contains(core));
        if !others.is_empty()
            && let Err(error) = pin::pin_to_any(&others)
        {
            tracing::debug!(%error, "could not move a background thread off the shards' cores");
        }
    }

    /// The former name of [`deprioritize_current_thread`](Self::deprioritize_current_thread).
    #[deprecated(note = "use `deprioritize_current_thread`")]
    pub fn step_back(&self) {
        self.deprioritize_current_thread();
    }

    /// How many of the calling thread's cores are left when each shard has one; at least 1.
    ///
    /// This is for the tiering crate, `thalweg-remote`. Most programs do not need it.
    #[must_use]
    pub fn spare_cores(&self) -> usize {
        let pinned = self.inner.cores.get().map_or(&[][..], Vec::as_slice);
        let allowed = pin::allowed_cores().unwrap_or_default();
        let others = allowed.iter().filter(|core| !pinned.contains(core)).count();
        others.saturating_sub(self.shards().saturating_sub(pinned.len())).max(1)
    }

    /// Chooses how the log trades commit latency against reads from disk, maintenance and uploads. It applies
    /// at once and is not stored.
    pub fn set_io_policy(&self, policy: IoPolicy) {
        self.inner.links.iter().for_each(|link| link.mailbox.io_policy.set(policy));
    }

    fn check_may_wait(&self) -> Result<(), ControlError> {
        let here = self.inner.turned_by.get().is_some_and(|thread| *thread == this_thread());
        if here { Err(ControlError::WouldWaitForItself) } else { Ok(()) }
    }

    pub(crate) fn add_found(&self, name: Arc<str>, id: PartitionId) -> bool {
        self.inner.directory.add(name, id)
    }

    /// Takes nothing new on any shard; a joint append has all its parts before, or none.
    pub(crate) fn stop_taking(&self) {
        let _between_joints = self.inner.joint.lock().unwrap_or_else(PoisonError::into_inner);
        self.inner.links.iter().for_each(|link| link.mailbox.close());
    }

    pub(crate) fn links(&self) -> &[ShardLink] {
        &self.inner.links
    }

    fn link(&self, id: PartitionId) -> &ShardLink {
        &self.inner.links[id.0 as usize % self.inner.links.len()]
    }

    fn handle(&self, name: Arc<str>, id: PartitionId) -> Partition {
        Partition { id, name, link: self.link(id).clone() }
    }

    /// What tells this data directory from all others: random, drawn when it was made.
    #[must_use]
    pub fn identity(&self) -> u128 {
        self.inner.identity
    }

    /// Shards of this log.
    #[must_use]
    pub fn shards(&self) -> usize {
        self.inner.links.len()
    }

    /// Makes a partition, and waits until it is durable.
    ///
    /// # Errors
    /// [`ControlError::NameTaken`], [`ControlError::BadName`], and those of an append;
    /// [`ControlError::WouldWaitForItself`] on the thread of an [`OwnedShard`](crate::OwnedShard).
    pub fn create(&self, name: &str, config: PartitionConfig) -> Result<Partition, ControlError> {
        self.check_may_wait()?;
        self.start_create(name, config).wait()
    }

    /// Starts to make a partition: many can be under way at once.
    pub fn start_create(&self, name: &str, config: PartitionConfig) -> Creating {
        self.start_create_on(name, config, |shard| self.inner.links[shard].mailbox.refusal().is_none())
    }

    /// Creates a partition on `shard`, or else on the one with the fewest, and turns it into a
    /// [`Replica`](crate::Replica). A crash in between leaves an empty partition, which
    /// [`Partition::to_replica`] completes.
    pub fn create_replica(
        &self,
        name: &str,
        config: PartitionConfig,
        shard: Option<usize>,
    ) -> OpeningReplica {
        let creating = match shard {
            None => Ok(self.start_create(name, config)),
            Some(wanted) if wanted < self.shards() => {
                Ok(self.start_create_on(name, config, |shard| shard == wanted))
            }
            Some(wanted) => Err(format!("there is no shard {wanted}; the log has {}", self.shards())),
        };
        OpeningReplica::new(async { Ok(creating.map_err(ReplicaError::Invalid)?.await?) })
    }

    /// Follows the writes to a shard's replicas, with a queue of at most `bytes_max`. None if there is no
    /// such shard.
    #[must_use]
    pub fn feed(&self, shard: usize, bytes_max: u64) -> Option<Feed> {
        self.inner.links.get(shard).map(|link| Feed::new(link, bytes_max))
    }

    /// The log's limits on batches, names and queues.
    #[must_use]
    pub fn limits(&self) -> &LimitsConfig {
        &self.inner.limits
    }

    fn start_create_on(
        &self,
        name: &str,
        config: PartitionConfig,
        serves: impl Fn(usize) -> bool,
    ) -> Creating {
        let reserved = check_name(name, self.inner.limits.name_bytes_max)
            .and_then(|()| self.inner.directory.reserve(name, serves));
        let started = reserved.map(|(naming, shard)| {
            // Ids say where partitions are from then on.
            let (link, name) = (&self.inner.links[shard], naming.name().clone());
            let control = Control::Create { partition: PartitionId(0), config, name: name.to_string() };
            (name, link.name(control, naming))
        });
        Creating { log: self.clone(), started: Some(started) }
    }

    /// The partition of that name.
    ///
    /// # Errors
    /// [`ControlError::NoSuchPartition`].
    pub fn partition(&self, name: &str) -> Result<Partition, ControlError> {
        let found = self.inner.directory.find(name);
        let (name, id) = found.ok_or_else(|| ControlError::NoSuchPartition(format!("{name:?}")))?;
        Ok(self.handle(name, id))
    }

    /// All partitions, by name.
    #[must_use]
    pub fn partitions(&self) -> Vec<Partition> {
        self.inner.directory.list().into_iter().map(|(name, id)| self.handle(name, id)).collect()
    }

    /// Deletes a partition with its records, and waits until that is durable. Then its name is free.
    ///
    /// # Errors
    /// [`ControlError::NoSuchPartition`], and those of an append;
    /// [`ControlError::WouldWaitForItself`] on the thread of an [`OwnedShard`](crate::OwnedShard).
    pub fn delete(&self, name: &str) -> Result<(), ControlError> {
        self.check_may_wait()?;
        self.start_delete(name)?.wait().map(drop)
    }

    /// Starts to delete a partition.
    ///
    /// # Errors
    /// [`ControlError::NoSuchPartition`].
    pub fn start_delete(
        &self,
        name: &str,
    ) -> Result<Ticket<Result<PartitionId, ControlError>>, ControlError> {
        let partition = self.partition(name)?;
        let naming = Naming::taken(&self.inner.directory, partition.name);
        Ok(partition.link.name(Control::Delete { partition: partition.id }, naming))
    }

    /// Appends to several partitions: all of it is stored, or nothing, also after a crash.
    ///
    /// Over several shards this costs each shard a group, and holds up what comes behind it there
    /// until the slowest shard has it on disk. If one of them has stopped already, or has no room, it is
    /// refused at once and takes no offset; the other shards go on.
    pub fn append_atomic(&self, batches: Vec<(Partition, Batch)>) -> Ticket<AtomicAppendResult> {
        let (partitions, batches): (Vec<_>, Vec<_>) = batches.into_iter().unzip();
        // Ids begin at 0 in each log, so a partition of another log must not count as one of this.
        let ours = || partitions.iter().filter(|partition| self.owns(partition));
        let all = || ours().map(|partition| (partition.link.mailbox.losses(), partition.id));
        let refuse = |error| Ticket::refused(Refusal::new(error, RefusedBy::Caller, all()));
        let by_shard = match self.split_by_shard(&partitions, batches) {
            Ok(by_shard) if by_shard.is_empty() => return Ticket::ready(Ok(Vec::new())),
            Ok(by_shard) => by_shard,
            Err(error) => return refuse(error),
        };
        if let Err(refusal) = all().try_for_each(|(losses, id)| losses.check_new(id)) {
            return Ticket::refused(refusal.also_for(RefusedBy::Caller, all()));
        }
        self.send_joint(partitions.len(), by_shard).unwrap_or_else(refuse)
    }

    fn owns(&self, partition: &Partition) -> bool {
        let ours = self.inner.links.get(usize::from(partition.link.mailbox.shard().0));
        ours.is_some_and(|link| Arc::ptr_eq(&link.mailbox, &partition.link.mailbox))
    }

    /// Checks the batches of an atomic append, and sorts them by shard.
    fn split_by_shard(
        &self,
        partitions: &[Partition],
        batches: Vec<Batch>,
    ) -> Result<Vec<ShardParts>, AppendError> {
        if let Some(gone) = self.find_deleted(partitions) {
            return Err(AppendError::NoSuchPartition(gone));
        }
        let (mut total, limit) = (0, self.inner.limits.batch_bytes_max);
        let mut by_shard: Vec<ShardParts> = Vec::new();
        for (index, (partition, batch)) in partitions.iter().zip(batches).enumerate() {
            let bytes_max = check_batch_shape(&self.inner.limits, partition.id, &batch)?;
            total += bytes_max;
            if total > u64::from(limit) {
                return Err(AppendError::BatchTooLarge { partition: partition.id, size: total, limit });
            }
            if !self.owns(partition) {
                return Err(AppendError::NoSuchPartition(partition.id));
            }
            let mailbox = &partition.link.mailbox;
            let part = Part { partition: partition.id, batch, expected: None, bytes_max };
            match by_shard.iter_mut().find(|known| known.shard == mailbox.shard()) {
                Some(known) => {
                    known.indexes.push(index);
                    known.parts.push(part);
                }
                None => by_shard.push(ShardParts {
                    shard: mailbox.shard(),
                    indexes: vec![index],
                    parts: smallvec::smallvec![part],
                    loss_epoch: mailbox.losses().epoch(),
                }),
            }
        }
        Ok(by_shard)
    }

    /// A partition of a joint append that was deleted. Over several shards nobody can refuse any
    /// more once the first part is sent.
    fn find_deleted(&self, partitions: &[Partition]) -> Option<PartitionId> {
        let known = |partition: &Partition| {
            let found = self.inner.directory.find(&partition.name);
            found.is_some_and(|(_, id)| id == partition.id)
        };
        let spans =
            partitions.windows(2).any(|pair| pair[0].link.mailbox.shard() != pair[1].link.mailbox.shard());
        partitions.iter().find(|partition| spans && !known(partition)).map(|partition| partition.id)
    }

    fn send_joint(
        &self,
        count: usize,
        by_shard: Vec<ShardParts>,
    ) -> Result<Ticket<AtomicAppendResult>, AppendError> {
        let slot = Arc::new(Slot::new());
        let link = |shard: ShardId| &self.inner.links[shard.0 as usize];
        let mailboxes: Vec<_> = by_shard.iter().map(|each| link(each.shard).mailbox.clone()).collect();
        let _one_order = self.inner.joint.lock().unwrap_or_else(PoisonError::into_inner);
        // Once a part is sent all of them must be.
        if let Some(error) = mailboxes.iter().find_map(|mailbox| mailbox.refusal()) {
            return Err(error);
        }
        mailboxes.iter().try_for_each(|mailbox| mailbox.check_backlog())?;
        let spans = by_shard.len() > 1;
        // What is stored on one shard would hold up everything behind it until another has room.
        if let Some(error) = mailboxes.iter().filter(|_| spans).find_map(|mailbox| mailbox.full()) {
            return Err(error);
        }
        let transaction = if spans { self.inner.next_joint.fetch_add(1, Ordering::Relaxed) } else { 0 };
        let joint = Joint::new(transaction, mailboxes, count, slot.clone());
        let mut waiting = Vec::new();
        for ShardParts { shard, indexes, parts, loss_epoch } in by_shard {
            let budget = parts.iter().map(|part| part.bytes_max).sum();
            let reply = AppendReply::Joint(AtomicPart { joint: joint.clone(), indexes: indexes.into() });
            let request = AppendRequest { parts, ack: Ack::Flushed, reply, budget, loss_epoch };
            match link(shard).mailbox.send(Request::Append(request)) {
                Ok(in_line) => waiting.extend(in_line),
                Err((request, error)) => request.refuse(error),
            }
        }
        Ok(Ticket::sent_in_parts(slot, waiting))
    }

    /// A snapshot of a shard's counters and latencies; none if it has ended.
    pub fn stats(&self, shard: usize) -> Ticket<Option<ShardStats>> {
        let Some(link) = self.inner.links.get(shard) else { return Ticket::ready(None) };
        let slot = Arc::new(Slot::new());
        let request = Request::Query(QueryRequest::Stats(slot.clone()));
        Ticket::send(&link.mailbox, slot, None, request)
    }

    /// The records of a shard's tiered partitions that are not uploaded yet; none if the shard has ended.
    ///
    /// This is for the tiering crate, `thalweg-remote`. Most programs do not need it.
    pub fn untiered(&self, shard: usize) -> Ticket<Option<Vec<UploadBacklog>>> {
        let Some(link) = self.inner.links.get(shard) else { return Ticket::ready(None) };
        let slot = Arc::new(Slot::new());
        let request = Request::Query(QueryRequest::UploadBacklog(slot.clone()));
        Ticket::send(&link.mailbox, slot, None, request)
    }

    /// Scrubs the shard's first sealed segment whose file is `from` or later: reads all of it at background
    /// priority and changes nothing. None if there is no such segment, or the shard has ended.
    ///
    /// This is for the tiering crate, `thalweg-remote`. Most programs do not need it.
    pub fn check_segment(&self, shard: usize, from: FileNumber) -> Ticket<Option<CheckedSegment>> {
        let Some(link) = self.inner.links.get(shard) else { return Ticket::ready(None) };
        let slot = Arc::new(Slot::new());
        let request = Request::Query(QueryRequest::Check(from, slot.clone()));
        Ticket::send(&link.mailbox, slot, None, request)
    }

    /// What `close` returns: a halted shard first, then a lost append or a failing background job.
    pub(crate) fn how_it_ended(&self) -> Result<(), AppendError> {
        let mailboxes = || self.inner.links.iter().map(|link| &link.mailbox);
        let halted =
            mailboxes().filter_map(|mailbox| mailbox.ended()).find(|end| **end != AppendError::Closed);
        halted.cloned().or_else(|| mailboxes().find_map(|mailbox| mailbox.close_error())).map_or(Ok(()), Err)
    }

    /// Why a shard has ended, if any has.
    #[must_use]
    pub fn ended(&self) -> Option<AppendError> {
        self.inner.links.iter().find_map(|link| link.mailbox.ended().cloned())
    }
}

/// A partition in the making: a future, or something to wait for. Dropping it forgets the answer: the
/// partition is made all the same.
#[must_use = "the partition exists when this resolves"]
pub struct Creating {
    log: Log,
    #[allow(clippy::type_complexity)]
    started: Option<Result<(Arc<str>, Ticket<Result<PartitionId, ControlError>>), ControlError>>,
}

impl Creating {
    /// Sleeps until the partition is durable.
    ///
    /// # Errors
    /// [`ControlError`].
    pub fn wait(self) -> Result<Partition, ControlError> {
        crate::mailbox::slot::block_on(self)
    }
}

impl Future for Creating {
    type Output = Result<Partition, ControlError>;

    fn poll(
        mut self: std::pin::Pin<&mut Self>,
        context: &mut std::task::Context<'_>,
    ) -> std::task::Poll<Self::Output> {
        use std::task::Poll;
        let (name, mut ticket) = match self.started.take().expect("polled until it resolves, and not after") {
            Ok(started) => started,
            Err(error) => return Poll::Ready(Err(error)),
        };
        let Poll::Ready(made) = std::pin::Pin::new(&mut ticket).poll(context) else {
            self.started = Some(Ok((name, ticket)));
            return Poll::Pending;
        };
        Poll::Ready(made.map(|id| self.log.handle(name, id)))
    }
}
