//! The public handle, which starts, controls and stops tiered storage for one log.

mod contents;

use std::ops::Range;
use std::sync::Arc;

use thalweg::{Log, Offset, Partition, PartitionId, Retention};
use thalweg_io::fork::ProcessLocal;
use tokio::runtime::{Builder, Handle};
use tokio::sync::{mpsc, oneshot};
use tokio::task::JoinSet;

use super::commands::{Command, Commands, Job, Maintenance};
use super::config::{KeyCompaction, TierConfig, TierConfigError};
use super::error::TierError;
use super::manifest::lease::{LeaseTerms, UploadLease};
use super::manifest::log::{ManifestLog, SharedCatalog};
use super::owner::Owner;
use super::read::limit::ReadLimit;
use super::read::reader::Reader;
use super::roles::{Roles, publish};
use super::state::Archive;
use super::status::{Shared, TierStatus};
use super::upload::backlog::keep_measuring;
use super::worker::Worker;
use crate::modes::block_on;
use crate::reservation::Reservation;
use crate::store::ObjectStore;
use crate::threads::Threads;

/// Threads for uploads and remote reads. That work never runs on a shard's thread.
const THREADS: usize = 2;

/// Why tiered storage did not start.
#[derive(Debug, thiserror::Error)]
pub enum StartError {
    /// A setting is invalid.
    #[error(transparent)]
    Config(#[from] TierConfigError),
    /// The remote manifest cannot be loaded or owned.
    #[error(transparent)]
    Tier(#[from] TierError),
    /// Its threads cannot be started. The kind is `AlreadyExists` if the log has a [`Tier`] already.
    #[error("cannot start the tiered storage threads: {0}")]
    Threads(std::io::Error),
}

/// On whose behalf a log commits to the remote manifest.
#[non_exhaustive]
pub enum Ownership {
    /// Its own, as with [`Tier::start`].
    Exclusive {
        /// Whether it takes the store from another data directory.
        takes_over: bool,
    },
    /// Its own while it has a lease, as with [`Tier::start_leased`].
    Leased(LeaseTerms),
    /// That of several logs, as with [`Tier::start_shared`].
    Shared(u128, Arc<dyn Roles>),
}

/// Uploads a log's `tiered` partitions to an object store, and serves reads from there.
///
/// It works on its own threads. Dropping it stops uploads and remote reads; drop it before closing the log.
pub struct Tier {
    store: Arc<dyn ObjectStore>,
    catalog: SharedCatalog,
    owner: u128,
    config: TierConfig,
    shared: Arc<Shared>,
    reader: Reader,
    archive: Arc<Archive>,
    commands: ProcessLocal<mpsc::UnboundedSender<Command>>,
    started_offline: bool,
    /// The background tasks, which are aborted on drop.
    _tasks: ProcessLocal<JoinSet<()>>,
    /// Its own runtime, unless it runs in the caller's.
    _threads: Option<Threads>,
    _reservation: Option<Reservation>,
}

async fn reserve(log: &Log) -> Result<Reservation, StartError> {
    Reservation::acquire(log, "tiered storage").await.map_err(StartError::Threads)
}

impl Tier {
    /// Loads the remote manifest, tells the log which offsets are remote, and starts uploading.
    ///
    /// `copy` holds a copy of the manifest, so that the log opens while the store is unreachable: use a
    /// [directory on the log's disk](crate::store::Folder::open_journaled). With `takes_over`, the store is
    /// taken over even if another data directory owns it.
    ///
    /// # Errors
    /// [`StartError`].
    pub fn start(
        log: &Log,
        store: Arc<dyn ObjectStore>,
        copy: Arc<dyn ObjectStore>,
        config: TierConfig,
        takes_over: bool,
    ) -> Result<Tier, StartError> {
        block_on(Tier::open(log, store, copy, config, Ownership::Exclusive { takes_over }))
    }

    /// As [`start`](Self::start), but uploads need a lease. Until it is granted, records wait on disk as
    /// during an outage. Reads need no lease.
    ///
    /// # Errors
    /// [`StartError`].
    pub fn start_leased(
        log: &Log,
        store: Arc<dyn ObjectStore>,
        copy: Arc<dyn ObjectStore>,
        config: TierConfig,
        terms: LeaseTerms,
    ) -> Result<Tier, StartError> {
        block_on(Tier::open(log, store, copy, config, Ownership::Leased(terms)))
    }

    /// As [`start`](Self::start), for one of several logs that replicate partitions and share the store. All
    /// give the same `owner`, and call [`attach`](Self::attach) for each replica that they open.
    ///
    /// # Errors
    /// [`StartError`].
    pub fn start_shared(
        log: &Log,
        store: Arc<dyn ObjectStore>,
        copy: Arc<dyn ObjectStore>,
        config: TierConfig,
        owner: u128,
        roles: Arc<dyn Roles>,
    ) -> Result<Tier, StartError> {
        block_on(Tier::open(log, store, copy, config, Ownership::Shared(owner, roles)))
    }

    /// Connects a replica to what a shared store has under its name. Returns the end of that, as far as this
    /// log knows. It does not wait for the store.
    pub async fn attach(&self, partition: &Partition) -> Offset {
        let is_unbound = {
            let catalog = self.catalog.read();
            catalog.of_id(partition.id()).is_none()
                && catalog.partitions.values().any(|it| it.meta.name == partition.name())
        };
        if is_unbound {
            self.catalog.update(|_| ());
        }
        let (stored, _) = publish(&self.shared, &self.catalog, &self.reader, partition).await;
        self.shared.set_published(partition.id(), None);
        stored.end
    }

    /// Whether the store was down at the start, so that the manifest came from its local copy.
    #[must_use]
    pub fn started_offline(&self) -> bool {
        self.started_offline
    }

    /// How often this log has read a shared store's manifest and told its replicas their ranges. That happens
    /// about once a second while the store responds.
    #[must_use]
    pub fn refreshes(&self) -> u64 {
        self.shared.refreshes.load(std::sync::atomic::Ordering::Acquire)
    }

    /// As [`start_shared`](Self::start_shared), but on the caller's runtime and clock.
    #[cfg(test)]
    pub(crate) async fn start_shared_within(
        log: &Log,
        store: Arc<dyn ObjectStore>,
        config: TierConfig,
        roles: Arc<dyn Roles>,
    ) -> Result<Tier, StartError> {
        let copy = Arc::new(crate::store::Memory::default());
        Tier::begin(log.clone(), store, copy, config, Ownership::Shared(0, roles)).await
    }

    /// Reads the manifest again. It fails if another owner has taken the store.
    pub(crate) async fn refresh(&self) -> Result<(), TierError> {
        self.submit(Job::Refresh).await
    }

    /// The end of what a replica has been told that a shared store has.
    pub(crate) fn published_end(&self, partition: PartitionId) -> Offset {
        self.shared.published_end(partition)
    }

    /// Has this log upload a partition that no node leads yet, or no longer.
    pub(crate) fn set_adopted(&self, partition: &str, is_adopted: bool) {
        self.shared.set_adopted(partition, is_adopted);
    }

    /// Uploads a snapshot of a partition's derived state, unless the store has one that reaches `end`.
    pub(crate) async fn store_state(&self, partition: PartitionId, end: Offset) -> Result<(), TierError> {
        self.submit(Job::StoreState(partition, end)).await
    }

    /// Where the stored snapshot of a partition's derived state ends.
    pub(crate) fn state_end(&self, partition: &Partition) -> Offset {
        self.archive.end(partition.name())
    }

    /// As [`start`](Self::start) and its variants, but without blocking. Any executor can await it.
    ///
    /// # Errors
    /// [`StartError`].
    pub async fn open(
        log: &Log,
        store: Arc<dyn ObjectStore>,
        copy: Arc<dyn ObjectStore>,
        config: TierConfig,
        ownership: Ownership,
    ) -> Result<Tier, StartError> {
        let (log, shards) = (log.clone(), log.clone());
        let (runtime, threads) = Threads::start(
            Builder::new_multi_thread()
                .worker_threads(THREADS)
                .thread_name("thalweg-tier")
                .on_thread_start(move || shards.deprioritize_current_thread()),
        )
        .map_err(StartError::Threads)?;
        let starting = runtime.spawn(async move {
            let reservation = reserve(&log).await?;
            Tier::begin(log, store, copy, config, ownership).await.map(|tier| (tier, reservation))
        });
        let (tier, reservation) = starting.await.map_err(|_| TierError::Stopped)??;
        Ok(Tier { _threads: Some(threads), _reservation: Some(reservation), ..tier })
    }

    /// As [`start`](Self::start), but on the caller's tokio runtime and clock. Remote reads work until that
    /// runtime ends.
    ///
    /// # Errors
    /// [`StartError`].
    pub async fn start_within(
        log: &Log,
        store: Arc<dyn ObjectStore>,
        copy: Arc<dyn ObjectStore>,
        config: TierConfig,
        takes_over: bool,
    ) -> Result<Tier, StartError> {
        let reservation = reserve(log).await?;
        let tier = Tier::begin(log.clone(), store, copy, config, Ownership::Exclusive { takes_over }).await?;
        Ok(Tier { _reservation: Some(reservation), ..tier })
    }

    async fn begin(
        log: Log,
        store: Arc<dyn ObjectStore>,
        copy: Arc<dyn ObjectStore>,
        config: TierConfig,
        ownership: Ownership,
    ) -> Result<Tier, StartError> {
        config.validate()?;
        let (owner, takes_over, terms, roles) = match ownership {
            Ownership::Exclusive { takes_over } => (log.identity(), takes_over, None, None),
            Ownership::Leased(terms) => (log.identity(), false, Some(terms), None),
            Ownership::Shared(owner, roles) => (owner, false, None, Some(roles)),
        };
        let node = roles.is_some().then(|| log.clone());
        let mut manifest = ManifestLog::open_for(store.clone(), copy, owner, takes_over, node).await?;
        manifest.check_store_early().await.map_err(TierError::from)?;
        let started_offline = !manifest.has_met_store();
        manifest.lease =
            terms.map(|terms| UploadLease::new(terms, store.url(), log.identity(), log.shards()));
        let catalog = manifest.catalog().clone();
        let shared = Arc::new(Shared::new(roles));
        let read_bytes_per_s = config.read_bytes_per_core_s.saturating_mul(log.spare_cores() as u64);
        let limit = ReadLimit::new(read_bytes_per_s);
        let reader =
            Reader::new(Handle::current(), store.clone(), catalog.clone(), config.cache_bytes, limit);
        let (commands, taken) = Commands::channel();
        let mut worker = Worker::new(
            log.clone(),
            store.clone(),
            manifest,
            reader.clone(),
            config.clone(),
            shared.clone(),
            taken,
        );
        worker.begin(takes_over).await?;
        let archive = worker.archive.clone();
        let mut tasks = JoinSet::new();
        tasks.spawn(keep_measuring(log.clone(), shared.clone()));
        tasks.spawn(worker.run());
        Ok(Tier {
            store,
            catalog,
            owner,
            config,
            shared,
            reader,
            archive,
            commands: ProcessLocal::new(commands),
            started_offline,
            _tasks: ProcessLocal::new(tasks),
            _threads: None,
            _reservation: None,
        })
    }

    pub(crate) fn owner(&self) -> Owner {
        Owner { store: self.store.clone(), catalog: self.catalog.clone(), identity: self.owner }
    }

    /// Resolves when another owner has taken over the store, or the log turns out to be an old copy. While it
    /// is polled, it sends one small request every [`OWNER_CHECK_INTERVAL`](super::OWNER_CHECK_INTERVAL).
    pub async fn fenced(&self) -> TierError {
        let owner = self.owner();
        let replaced = self.on_own_threads(async move { owner.replaced().await });
        tokio::select! {
            biased;
            error = replaced => error.unwrap_or(TierError::Stopped),
            error = self.shared.outdated.wait() => error.clone(),
        }
    }

    /// Checks that no other owner has taken over the store. It does not wait for uploads.
    ///
    /// # Errors
    /// [`TierError::Fenced`], and others.
    pub async fn check_owner(&self) -> Result<(), TierError> {
        let owner = self.owner();
        self.on_own_threads(async move { owner.check().await }).await.unwrap_or(Err(TierError::Stopped))
    }

    /// Connections stay on the threads that open them, and later carry uploads.
    async fn on_own_threads<T: Send + 'static>(
        &self,
        work: impl Future<Output = T> + Send + 'static,
    ) -> Option<T> {
        self.check_process().ok()?;
        let mut task = JoinSet::new();
        task.spawn_on(work, self.reader.runtime());
        task.join_next().await?.ok()
    }

    /// Names the partition in which the caller records what its other partitions are. That one is then
    /// uploaded before the first records of a new partition, and a deleted partition leaves the manifest with
    /// its next upload. Only the first call counts, and none for a shared store.
    pub fn set_metadata(&self, partition: PartitionId) {
        self.shared.metadata.get_or_init(|| partition);
    }

    /// The current counters and backlog.
    #[must_use]
    pub fn status(&self) -> TierStatus {
        self.shared.status(self.store.url(), &self.catalog, &self.config)
    }

    /// The upload backlog as a fraction of its limit. Apply backpressure to producers from 0.95: records that
    /// are not uploaded are never deleted.
    #[must_use]
    pub fn pressure(&self) -> f64 {
        self.shared.pressure(&self.config)
    }

    /// A copy of the remote manifest's current state.
    #[must_use]
    pub fn catalog(&self) -> super::manifest::catalog::Catalog {
        self.catalog.read().clone()
    }

    /// Permanently drops the records below `to` from the store. The caller must also trim the partition.
    ///
    /// # Errors
    /// [`TierError`]: the records were not dropped.
    pub async fn trim(&self, partition: PartitionId, to: Offset) -> Result<(), TierError> {
        self.submit(Job::Trim(partition, to)).await
    }

    /// Sets a partition's total retention; its own settings control how much stays on disk. It takes effect
    /// within `check_interval_ms`, and is saved in the remote manifest.
    pub fn retain(&self, partition: PartitionId, retention: Retention) {
        self.shared.retain(partition, retention);
    }

    /// Has each maintenance pass ask `source` for the retention of a partition, by its name. The retention
    /// in the remote manifest, which may be outdated, then deletes nothing.
    #[doc(hidden)]
    pub fn set_retention_source(&self, source: impl Fn(&str) -> Option<Retention> + Send + Sync + 'static) {
        self.shared.set_retention_source(Box::new(source));
    }

    /// Has a partition compacted by key in the store, or no longer. It is not saved: set it after each start.
    /// Unless the partition is also compacted on disk, the compacted records are then read from the store.
    pub fn set_compaction(&self, partition: PartitionId, compaction: Option<KeyCompaction>) {
        self.shared.set_compaction(partition, compaction);
    }

    /// Uploads all records that are flushed now, even if they are not due.
    ///
    /// # Errors
    /// [`TierError`]. [`TierError::Unread`] if some of it can't be read: the rest has been uploaded.
    pub async fn flush(&self) -> Result<(), TierError> {
        self.submit(Job::Flush).await
    }

    /// As [`flush`](Self::flush), for one partition. In a shared store, any replica can upload what it knows
    /// to be committed.
    ///
    /// # Errors
    /// [`TierError`].
    pub async fn flush_partition(&self, partition: PartitionId) -> Result<(), TierError> {
        self.submit(Job::FlushPartition(partition)).await
    }

    /// Runs retention, merging, garbage collection and scrubbing now.
    ///
    /// # Errors
    /// [`TierError`].
    pub async fn run_maintenance(&self) -> Result<(), TierError> {
        self.submit(Job::Maintenance(Maintenance::Pass)).await
    }

    /// Merges small objects into as few as the size limit allows, regardless of write amplification, and
    /// rewrites those that hold deleted records.
    ///
    /// # Errors
    /// [`TierError`]. Completed merges remain.
    pub async fn compact_objects(&self) -> Result<(), TierError> {
        self.submit(Job::Maintenance(Maintenance::CompactObjects)).await
    }

    /// Gives each partition one object of its own: one for each 16 GiB, and another for what came after a
    /// recovery. Retention drops such an object as a whole. Uploads wait meanwhile.
    ///
    /// # Errors
    /// [`TierError`]. A later call resumes from the uploaded parts, even after a restart, unless garbage
    /// collection has removed them.
    pub async fn make_single_objects(&self) -> Result<(), TierError> {
        self.submit(Job::Maintenance(Maintenance::SingleObjects)).await
    }

    /// The former name of [`remote_range`](Self::remote_range).
    #[must_use]
    #[deprecated(note = "use `remote_range`")]
    pub fn kept(&self, partition: PartitionId) -> Option<Range<Offset>> {
        self.remote_range(partition)
    }

    /// The former name of [`run_maintenance`](Self::run_maintenance).
    ///
    /// # Errors
    /// [`TierError`].
    #[deprecated(note = "use `run_maintenance`")]
    pub async fn tidy(&self) -> Result<(), TierError> {
        self.run_maintenance().await
    }

    /// The former name of [`compact_objects`](Self::compact_objects).
    ///
    /// # Errors
    /// [`TierError`].
    #[deprecated(note = "use `compact_objects`")]
    pub async fn pack(&self) -> Result<(), TierError> {
        self.compact_objects().await
    }

    /// A forked child lacks the threads.
    fn check_process(&self) -> Result<(), TierError> {
        if self.commands.is_inherited() { Err(TierError::Stopped) } else { Ok(()) }
    }

    async fn submit(&self, job: Job) -> Result<(), TierError> {
        self.check_process()?;
        let (reply, replied) = oneshot::channel();
        let sent = self.commands.send(Command { job, reply });
        match (sent, replied.await) {
            (Ok(()), Ok(done)) => done,
            _ => Err(TierError::Stopped),
        }
    }
}
