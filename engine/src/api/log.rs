//! The log: partitions by name, across all shards. This is the interface that an [`Engine`](crate::Engine)
//! and an [`OwnedShard`](crate::OwnedShard) have in common.

use std::any::Any;
use std::sync::atomic::AtomicU64;
use std::sync::{Arc, Mutex, OnceLock};
use std::time::Duration;

use thalweg_io::fork::ProcessLocal;
use thalweg_io::mutex::lock;
use thalweg_io::{Clock, monotonic, small_file};

use crate::api::backup::BackupSource;
use crate::api::creating::Creating;
use crate::api::guests::guest::{Guest, changed, reply};
use crate::api::guests::protocol::{Call, Reply};
use crate::api::log_ext::LogExt;
use crate::api::partition::{Partition, ShardLink};
use crate::api::partition_ext::PartitionExt;
use crate::api::replica::OpeningReplica;
use crate::api::shared::Sharing;
use crate::api::ticket::Ticket;
use crate::clock::ClockGuard;
use crate::config::StoredSettings;
use crate::config::{AUTO, Config, ConfigError, LimitsConfig, MaintenanceConfig, PartitionConfig};
use crate::files::store_record::STORE_NAME;
use crate::ids::PartitionId;
use crate::mailbox::append::{AppendError, Appended};
use crate::mailbox::closing::Phase;
use crate::mailbox::directory::{Directory, Naming, check_name};
use crate::mailbox::progress::ShardProgress;
use crate::mailbox::query::QueryRequest;
use crate::mailbox::request::{ControlError, Requester};
use crate::mailbox::slot::{Driver, sleep};
use crate::metrics::ShardStats;
use crate::record::OpaqueFormat;
use crate::scheduler::IoPolicy;
use crate::wal::control::Control;

/// How long `open_or_create` waits for another process that is creating the same partition.
const CREATION_WAIT_NS: u64 = 30_000_000_000;

/// Partitions by name. Cheap to clone, shared freely between threads and tasks.
///
/// ```
/// # use thalweg::*;
/// # let engine = Engine::open_in_memory(Config::small("unused"))?;
/// let log = engine.log().clone();
/// let orders = log.open_or_create("orders", PartitionConfig::default())?;
/// assert_eq!(log.partition("orders")?.id(), orders.id());
/// log.delete("orders")?;
/// # Ok::<(), Box<dyn std::error::Error>>(())
/// ```
#[derive(Clone)]
pub struct Log {
    pub(super) inner: Handle,
}

/// Dereferences to the log's state. After a guest's takeover, that is the state of its own engine.
#[derive(Clone)]
pub(super) struct Handle(pub Arc<ProcessLocal<Inner>>);

impl std::ops::Deref for Handle {
    type Target = ProcessLocal<Inner>;

    fn deref(&self) -> &ProcessLocal<Inner> {
        self.0.guest.get().and_then(|guest| guest.owner.get()).map_or(&self.0, |owner| &owner.inner.0)
    }
}

pub(super) struct Inner {
    pub links: Vec<ShardLink>,
    /// Identity of the data directory.
    identity: u128,
    pub wal_file_bytes: u64,
    pub directory: Arc<Directory>,
    pub limits: Arc<LimitsConfig>,
    format: Option<OpaqueFormat>,
    /// Ensures that atomic appends reach every mailbox in the same order, which recovery relies on.
    pub atomic_order: Arc<Mutex<()>>,
    pub next_atomic: AtomicU64,
    pub backups: OnceLock<Arc<BackupSource>>,
    /// Held by [`Log::open_or_create`] while it creates.
    creating: Mutex<()>,
    pub extensions: Mutex<Vec<Arc<dyn Any + Send + Sync>>>,
    sharing: OnceLock<Sharing>,
    /// The cores that shards are pinned to.
    pub cores: OnceLock<Vec<usize>>,
    /// Set if its files are in memory.
    pub in_memory: OnceLock<()>,
    /// Set if new partitions are local by default, even if the data directory has a store.
    pub skips_default_tiering: OnceLock<()>,
    /// Set if other processes can write to it.
    pub is_shared: OnceLock<()>,
    guest: OnceLock<Arc<Guest>>,
}

/// The result of an atomic append: the offsets of each batch, in the order given.
pub type AtomicAppendResult = Result<Vec<Appended>, AppendError>;

impl Log {
    pub(crate) fn new(
        links: Vec<ShardLink>,
        identity: u128,
        wal_file_bytes: u64,
        limits: Arc<LimitsConfig>,
        next_atomic: u64,
        format: Option<OpaqueFormat>,
    ) -> Log {
        let directory = Arc::new(Directory::new(links.len()));
        let atomic_order = Arc::new(Mutex::new(()));
        links.iter().for_each(|link| _ = link.mailbox.appenders.atomic_order.set(atomic_order.clone()));
        let inner = Inner {
            links,
            identity,
            directory,
            wal_file_bytes,
            limits,
            format,
            atomic_order,
            next_atomic: AtomicU64::new(next_atomic),
            backups: OnceLock::new(),
            creating: Mutex::new(()),
            extensions: Mutex::default(),
            sharing: OnceLock::new(),
            cores: OnceLock::new(),
            in_memory: OnceLock::new(),
            skips_default_tiering: OnceLock::new(),
            is_shared: OnceLock::new(),
            guest: OnceLock::new(),
        };
        Log { inner: Handle(Arc::new(ProcessLocal::new(inner))) }
    }

    pub(super) fn become_guest(&self, guest: Arc<Guest>, config: &Config) {
        self.inner.backups.get_or_init(|| BackupSource::new(config));
        self.inner.is_shared.get_or_init(|| ());
        self.inner.guest.get_or_init(|| guest);
        super::tiering::apply_record(self, &config.data_dir);
    }

    /// The way to the owner, while this process is a guest.
    pub(super) fn guest(&self) -> Option<&Guest> {
        self.inner.guest.get().map(|guest| &**guest)
    }

    /// Whether another process owns this [shared log](crate::config::Access). Once it is false, it stays so.
    #[must_use]
    pub fn is_guest(&self) -> bool {
        self.guest().is_some()
    }

    /// Asks the owner for names. None in the owner.
    fn ask_names(&self, call: impl FnOnce() -> Call) -> Option<Result<Vec<Partition>, AppendError>> {
        let names = self.guest()?.ask(self, call(), reply!(Reply::Names(names) => Ok(names))).wait();
        Some(names.map(|names| names.into_iter().map(|(name, id)| self.handle(name, id)).collect()))
    }

    /// Records that the calling thread drives the log's shards.
    pub(crate) fn turned_here(&self) {
        self.inner.links.iter().for_each(|link| _ = link.mailbox.driver.set(Driver::here()));
    }

    /// Enables tail sharing, backups and the rules of a recorded store, once the log has locked its data
    /// directory for writing.
    pub(crate) fn owns_directory(&self, config: &Arc<Config>) {
        self.inner.sharing.get_or_init(|| Sharing::new(config));
        self.inner.backups.get_or_init(|| BackupSource::new(config)).load_last_backup(self);
        super::tiering::apply_record(self, &config.data_dir);
    }

    pub(super) fn sharing(&self) -> Option<&Sharing> {
        self.inner.sharing.get()
    }

    /// Changes [`Config::io_policy`] at once, until the log is closed.
    pub fn set_io_policy(&self, policy: IoPolicy) {
        self.inner.links.iter().for_each(|link| link.mailbox.io_policy.set(policy));
    }

    /// The maintenance settings in effect.
    #[must_use]
    pub fn maintenance(&self) -> MaintenanceConfig {
        self.inner.links[0].mailbox.maintenance()
    }

    /// Changes [`Config::maintenance`] within `segment.check_interval_ms`, until the log is closed. An `auto`
    /// size keeps its present value.
    ///
    /// # Errors
    /// [`ConfigError`] naming the invalid setting.
    pub fn configure_maintenance(&self, mut config: MaintenanceConfig) -> Result<(), ConfigError> {
        config.validate()?;
        if config.index_bytes_max == AUTO {
            config.index_bytes_max = self.maintenance().index_bytes_max;
        }
        self.inner.links.iter().for_each(|link| link.mailbox.set_maintenance(config));
        Ok(())
    }

    /// How each shard's writes are doing. It does not wait for the shards, so it works on a hung disk.
    #[must_use]
    pub fn progress(&self) -> Vec<ShardProgress> {
        let mailboxes = self.inner.links.iter().map(|link| &link.mailbox);
        mailboxes.map(|it| it.progress.snapshot(it.forecast.is_busy() || it.has_arrivals())).collect()
    }

    /// Faults in all of each shard's tail cache, and registers it with io_uring. Otherwise the cache grows
    /// with the log, and a commit now and then waits for the kernel to clear a page. Call it before the first
    /// append, because it blocks each shard for a while. Each ticket resolves to none if its shard has ended.
    /// [`prepare`](Self::prepare) does this too, and writes the WAL files.
    pub fn prefault_cache(&self) -> Vec<Ticket<Option<()>>> {
        let prefault = |link: &ShardLink| Ticket::query(&link.mailbox, QueryRequest::Prefault);
        self.inner.links.iter().map(prefault).collect()
    }

    /// Fails in a forked child. Call it before taking any lock.
    pub(super) fn check_process(&self) -> Result<(), AppendError> {
        if self.inner.is_inherited() { Err(AppendError::Forked) } else { Ok(()) }
    }

    fn check_may_wait(&self) -> Result<(), ControlError> {
        self.check_process()?;
        let here = self.inner.links.iter().any(|link| link.mailbox.is_driven_here());
        if here { Err(ControlError::WouldWaitForItself) } else { Ok(()) }
    }

    pub(crate) fn add_found(&self, name: Arc<str>, id: PartitionId) -> bool {
        self.inner.directory.add(name, id)
    }

    /// Lets the appends go on that wait for uploads, now and later, so that they are stored.
    pub(super) fn release_held_appends(&self) {
        if let Some(gate) = self.links()[0].mailbox.gate.get() {
            gate.end(self.links().iter().map(|link| &*link.mailbox));
        }
    }

    /// Takes all shards to a later phase of closing. An atomic append has all its parts queued, or none.
    pub(super) fn advance_to(&self, phase: Phase) {
        let _between_atomics = lock(&self.inner.atomic_order);
        self.inner.links.iter().for_each(|link| link.mailbox.advance_to(phase));
    }

    pub(crate) fn links(&self) -> &[ShardLink] {
        &self.inner.links
    }

    pub(super) fn link(&self, id: PartitionId) -> &ShardLink {
        &self.inner.links[id.0 as usize % self.inner.links.len()]
    }

    pub(super) fn handle(&self, name: Arc<str>, id: PartitionId) -> Partition {
        Partition::new(id, name, self.link(id).clone())
    }

    /// The data directory's unique identity, chosen at random when it was created.
    #[must_use]
    pub fn identity(&self) -> u128 {
        self.inner.identity
    }

    /// The clock by which records expire. It follows the host's clock, except that it doubts a jump for a
    /// while. Records' timestamps always have the host's time.
    #[must_use]
    pub fn clock(&self) -> Clock {
        self.clock_guard().map(|guard| guard.clock().clone()).unwrap_or_default()
    }

    /// That of the first shard. A read-only log has none.
    pub(super) fn clock_guard(&self) -> Option<&ClockGuard> {
        self.links().first()?.mailbox.clock_guard.get()
    }

    pub(super) fn format(&self) -> Option<&OpaqueFormat> {
        self.inner.format.as_ref()
    }

    /// The number of shards.
    #[must_use]
    pub fn shards(&self) -> usize {
        self.inner.links.len()
    }

    /// Creates a partition, and waits until the creation is durable. [`PartitionConfig::with_shard`] chooses
    /// its shard. If the data directory has an object store, it is
    /// [`tiered`](crate::config::PartitionSettings::tiered) unless it opts out.
    ///
    /// # Errors
    /// [`ControlError::NameTaken`], [`ControlError::BadName`], [`ControlError::UnclearTiering`], and those of
    /// an append; [`ControlError::WouldWaitForItself`] on the thread of an [`OwnedShard`](crate::OwnedShard).
    pub fn create(&self, name: &str, config: PartitionConfig) -> Result<Partition, ControlError> {
        self.check_may_wait()?;
        self.start_create(name, config).wait()
    }

    /// The partition of that name, which is created with `config` if it does not exist.
    ///
    /// An existing partition takes each [stated](PartitionConfig) value that differs from the one that the
    /// program last stated, so a restart does not undo an operator's [`configure`](Partition::configure).
    /// In a partition from a release before 0.3.0, or from a recovery, the first statement of each setting is
    /// not applied if it keeps less, and logs a warning instead.
    ///
    /// # Errors
    /// As [`create`](Self::create) and `configure`. On the thread of an [`OwnedShard`](crate::OwnedShard),
    /// the settings change in the next turns, and a failure of that is not reported.
    pub fn open_or_create(&self, name: &str, config: PartitionConfig) -> Result<Partition, ControlError> {
        let partition = self.partition(name).or_else(|_| {
            self.check_may_wait()?;
            let _one_at_a_time = lock(&self.inner.creating);
            self.create_or_find(name, config)
        })?;
        let restating = partition.restate(config);
        if self.check_may_wait().is_ok() || restating.is_ready() {
            restating.wait()?;
        }
        Ok(partition)
    }

    fn create_or_find(&self, name: &str, config: PartitionConfig) -> Result<Partition, ControlError> {
        let start = monotonic();
        loop {
            let found = self.create(name, config).or_else(|error| self.partition(name).map_err(|_| error));
            // Another process may be creating it.
            let is_pending = matches!(found, Err(ControlError::NameTaken(_))) && self.ended().is_none();
            if !(is_pending && self.is_shared()) || monotonic().since(start) > CREATION_WAIT_NS {
                return found;
            }
            sleep(Duration::from_millis(1));
        }
    }

    /// Starts to create a partition. Many creations can be in flight at once.
    pub fn start_create(&self, name: &str, config: PartitionConfig) -> Creating {
        let has_store = self.inner.skips_default_tiering.get().is_none()
            && self.inner.backups.get().is_some_and(|it| small_file::exists(&it.root, STORE_NAME));
        let settings = if has_store {
            StoredSettings::created_with_store(config)
        } else {
            Some(StoredSettings::created(config))
        };
        match settings {
            Some(settings) => self.start_create_as(name, settings, config.shard(), Requester::Program),
            None => {
                let refusal = ControlError::UnclearTiering { name: name.to_owned() };
                Creating { log: self.clone(), started: Some(Err(refusal)) }
            }
        }
    }

    /// Creates a partition on `shard`, or else on the shard with the fewest partitions, and turns it into a
    /// [`Replica`](crate::Replica). A crash in between leaves an empty partition, which
    /// [`Partition::to_replica`] completes.
    pub fn create_replica(
        &self,
        name: &str,
        config: PartitionConfig,
        shard: Option<usize>,
    ) -> OpeningReplica {
        if self.is_guest() {
            return OpeningReplica::new(async { Err(AppendError::OwnerOnly("replicas".into()).into()) });
        }
        let creating = self.start_create_as(
            name,
            StoredSettings::created(config),
            shard.or(config.shard()),
            Requester::Program,
        );
        OpeningReplica::new(async { Ok(creating.await?) })
    }

    /// The log's limits on batches, names and queues.
    #[must_use]
    pub fn limits(&self) -> &LimitsConfig {
        &self.inner.limits
    }

    fn check_settings(&self, config: &StoredSettings, shard: Option<usize>) -> Result<(), ControlError> {
        match shard {
            Some(wanted) if wanted >= self.shards() => {
                Err(ControlError::NoSuchShard { wanted, shards: self.shards() })
            }
            _ => (!config.lacks_tiered()).ok_or(ControlError::NotTiered),
        }
    }

    /// Starts to create a partition that stores `config` as it is, with or without a statement.
    pub(super) fn start_create_as(
        &self,
        name: &str,
        config: StoredSettings,
        shard: Option<usize>,
        requester: Requester,
    ) -> Creating {
        let serves = |at: usize| match shard {
            Some(wanted) => at == wanted,
            None => self.inner.links[at].mailbox.refusal().is_none(),
        };
        let checked = check_name(name, self.inner.limits.name_bytes_max)
            .and_then(|()| self.check_settings(&config, shard))
            .and_then(|()| Ok(self.check_process()?));
        if let Some(guest) = self.guest() {
            let ask = |()| {
                (name.into(), guest.ask(self, Call::Create(name.into(), Box::new(config), shard), changed))
            };
            return Creating { log: self.clone(), started: Some(checked.map(ask)) };
        }
        let reserved = checked.and_then(|()| self.inner.directory.reserve(name, serves));
        let started = reserved.map(|(naming, shard)| {
            // The shard assigns the real id, which from then on identifies the partition's shard.
            let (link, name) = (&self.inner.links[shard], naming.name().clone());
            let control = Control::Create { partition: PartitionId(0), config, name: name.to_string() };
            (name, link.name(control, requester, naming))
        });
        Creating { log: self.clone(), started: Some(started) }
    }

    /// The partition of that name. A guest of a shared log blocks while it asks the owner.
    ///
    /// # Errors
    /// [`ControlError::NoSuchPartition`].
    pub fn partition(&self, name: &str) -> Result<Partition, ControlError> {
        self.check_process()?;
        let found = match self.ask_names(|| Call::Find(name.to_owned())) {
            Some(found) => found?.pop(),
            None => self.inner.directory.find(name).map(|(name, id)| self.handle(name, id)),
        };
        found.ok_or_else(|| ControlError::NoSuchPartition(format!("{name:?}")))
    }

    /// All partitions, by name; none where [`try_partitions`](Self::try_partitions) fails.
    #[must_use]
    pub fn partitions(&self) -> Vec<Partition> {
        self.try_partitions().unwrap_or_default()
    }

    /// All partitions, by name.
    ///
    /// # Errors
    /// [`AppendError::Forked`] in a forked child, and in a guest that is closed or has lost its owner.
    pub fn try_partitions(&self) -> Result<Vec<Partition>, AppendError> {
        self.check_process()?;
        self.ask_names(|| Call::List).unwrap_or_else(|| {
            Ok(self.inner.directory.list().into_iter().map(|(name, id)| self.handle(name, id)).collect())
        })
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
        Ok(self.delete_found(self.partition(name)?, Requester::Program))
    }

    pub(super) fn delete_found(
        &self,
        partition: Partition,
        requester: Requester,
    ) -> Ticket<Result<PartitionId, ControlError>> {
        if let Some(guest) = self.guest() {
            return guest.ask(self, Call::Delete(partition.name.to_string(), partition.id), changed);
        }
        let naming = Naming::taken(&self.inner.directory, partition.name);
        partition.link.name(Control::Delete { partition: partition.id }, requester, naming)
    }

    /// A snapshot of a shard's counters and latencies; none if it has ended.
    pub fn stats(&self, shard: usize) -> Ticket<Option<ShardStats>> {
        let Some(link) = self.inner.links.get(shard) else { return Ticket::ready(None) };
        Ticket::query(&link.mailbox, QueryRequest::Stats)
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
