//! The factory that opens partitions in their mode. It starts what a mode needs when that is first used.

mod start;

use std::path::PathBuf;
use std::sync::atomic::Ordering;
use std::sync::{Arc, OnceLock};

use thalweg::config::PartitionSettings;
use thalweg::internal::memory::{MIB, Memory, resolved};
use thalweg::internal::wire::NEWEST_VERSION;
use thalweg::internal::{LogExt, clock_of, with_clock};
use thalweg::{Config, Engine, LeaderEpoch, Log, Offset, PartitionConfig};
use tokio::runtime::{Builder, Handle};
use tokio::sync::{OnceCell, Semaphore};
use tokio::task::JoinSet;

use super::components::{ComponentFactory, Components};
use super::positions::{FOLDERS, PositionWriter};
use super::registry::Registry;
use super::{PartitionCopy, PartitionOptions, StorageMode};
use crate::reservation::Reservation;
use crate::store::{ObjectStore, RetryConfig, RetryingStore, StoreStats};
use crate::threads::Threads;
use crate::tier::{ManifestStatus, Roles, Tier, TierConfig, TierExt, TierStatus, numbers_after};
use crate::wal::{CLAIMS, Wal, WalError, WalLimits, WalPartition, WalStats};
use crate::wal::{RING_BYTES_DEFAULT, ring_bytes_within};

/// Threads for the WALs' uploads. Unlike those of tiered storage they keep their priority, because producers
/// wait for them.
const THREADS: usize = 2;
/// Partitions whose last records are read into the cache at once. They share their requests only if four of
/// them are in one object, so leave room for some that are in another.
const WARMING_MAX: usize = 8;

/// What a [`Storage`] works with.
#[derive(Clone)]
#[non_exhaustive]
pub struct StorageConfig {
    /// The object store, without retries.
    pub store: Arc<dyn ObjectStore>,
    /// Each WAL and each tier that the storage starts has its own request slots.
    pub requests: RetryConfig,
    /// For the tiers that it starts.
    pub tier: TierConfig,
    /// For each WAL.
    pub limits: WalLimits,
    /// The folders of the store for hybrid and for diskless partitions. Default: its root, and `diskless`.
    pub folders: [String; 2],
    /// The log of local and hybrid partitions, if there is a disk.
    pub disk: Option<Log>,
    /// That log's tiered storage in the first folder, if the caller runs it.
    pub disk_tier: Option<Arc<Tier>>,
    /// Where each mode's last commit is recorded, for a caller that checks the store against it.
    pub data_dir: Option<PathBuf>,
    /// The engine in memory takes its limits, maintenance and batch format from here.
    pub engine: Config,
    /// The log of diskless partitions, if the caller has [opened it](Storage::open_memory_engine).
    pub memory: Option<Log>,
    /// For a node of a cluster. Otherwise this process takes the store over, and is its only writer.
    pub roles: Option<Arc<dyn Roles>>,
    /// Replaces components of the partitions that [`Storage::open`] opens.
    pub components: Option<Arc<dyn ComponentFactory>>,
}

impl StorageConfig {
    /// The defaults, without a disk.
    #[must_use]
    pub fn new(store: Arc<dyn ObjectStore>) -> StorageConfig {
        let (requests, tier, limits, engine) = Default::default();
        let (folders, disk, disk_tier) = (FOLDERS.map(str::to_owned), None, None);
        StorageConfig {
            store,
            requests,
            tier,
            limits,
            folders,
            disk,
            disk_tier,
            engine,
            data_dir: None,
            memory: None,
            roles: None,
            components: None,
        }
    }
}

/// The counters of one mode.
#[derive(Clone, Debug)]
#[non_exhaustive]
pub struct ModeStats {
    /// Hybrid or diskless.
    pub mode: StorageMode,
    /// Its object WAL.
    pub wal: WalStats,
    /// The WAL's requests.
    pub wal_requests: StoreStats,
    /// The bytes that the WAL has sent and received.
    pub wal_bytes: [u64; 2],
    /// The tier that merges its WAL objects.
    pub tier: TierStatus,
    /// That tier's manifest.
    pub manifest: ManifestStatus,
    /// That tier's requests and bytes, unless the caller runs it.
    pub tier_requests: Option<(StoreStats, [u64; 2])>,
}

/// The WAL of one mode, and the log that it commits.
struct Started {
    wal: Arc<Wal>,
    log: Log,
    wal_requests: Arc<RetryingStore>,
    tier_requests: Option<Arc<RetryingStore>>,
    position: Option<Arc<PositionWriter>>,
    _tasks: JoinSet<()>,
    _reservation: Reservation,
}

#[derive(Default)]
struct Mode {
    registry: Arc<Registry>,
    started: OnceCell<Started>,
}

struct Inner {
    config: StorageConfig,
    /// Hybrid, then diskless.
    modes: [Mode; 2],
    warming: Arc<Semaphore>,
    memory: OnceCell<Engine>,
}

/// Opens partitions in any storage mode. Its futures need a tokio runtime. Dropping it stops the WALs as a
/// crash would.
pub struct Storage {
    inner: Arc<Inner>,
    threads: OnceLock<Result<(Handle, Threads), WalError>>,
}

fn invalid(error: impl ToString) -> WalError {
    WalError::Invalid(error.to_string())
}

/// The settings of the engine for diskless partitions.
fn memory_config(like: &Config, limit: Memory) -> Config {
    let mut config = with_clock(Config::default(), clock_of(like));
    (config.limits, config.opaque) = (like.limits.clone(), like.opaque.clone());
    (config.maintenance, config.prefault_cache) = (like.maintenance, like.prefault_cache);
    (config.maintenance.disk_iops, config.maintenance.disk_bytes_per_s) = (0, 0);
    // Its files are as fast as its cache, and the ring drops its segments in order.
    (config.group.in_flight_max, config.segment.seal_files_max) = (1, 1);
    (config.segment.run_bytes_min, config.segment.live_percent_min) = (0, 0);
    config.cache.bytes = config.cache_bytes_min().max(limit.share(64, 0, 16 * MIB));
    // Memory is freed a file at a time, so files stay short. A larger batch extends its file.
    let usual = u64::from(like.limits.batch_bytes_max).min(12 * MIB) + 4 * MIB;
    config.wal.file_bytes = limit.share(128, 2 * MIB, usual).next_multiple_of(MIB);
    config
}

fn index(mode: StorageMode) -> usize {
    usize::from(mode == StorageMode::Diskless)
}

impl Storage {
    /// Starts nothing yet, and sends no request.
    #[must_use]
    pub fn new(mut config: StorageConfig) -> Storage {
        config.engine = resolved(&config.engine);
        let (modes, warming) = (Default::default(), Arc::new(Semaphore::new(WARMING_MAX)));
        let inner = Arc::new(Inner { config, modes, warming, memory: OnceCell::new() });
        Storage { inner, threads: OnceLock::new() }
    }

    /// Opens an engine for diskless partitions, with the limits, maintenance and batch format of `like`.
    ///
    /// # Errors
    /// [`thalweg::OpenError`].
    pub fn open_memory_engine(like: &Config) -> Result<Engine, thalweg::OpenError> {
        Engine::open_in_memory(memory_config(like, Memory::limit()))
    }

    /// The sum of the default bounds of both object WALs and of the engine in memory, under a memory limit.
    #[must_use]
    pub fn memory_bytes(limit: Memory) -> u64 {
        let (wal, mut like) = (WalLimits::default().within(limit), Config::default());
        like.limits.batch_bytes_max = u32::MAX;
        let engine = memory_config(&like, limit);
        // Each mode uploads a copy of its buffer, and the diskless one keeps the original in memory too.
        let records = 3 * wal.buffer_bytes_max + wal.unmerged_bytes_max;
        records
            + ring_bytes_within(RING_BYTES_DEFAULT, limit)
            + engine.cache.bytes
            + 3 * engine.wal.file_bytes
    }

    pub(super) fn batch_bytes_max(&self) -> u32 {
        self.inner.config.engine.limits.batch_bytes_max
    }

    pub(super) fn runtime(&self) -> Result<&Handle, WalError> {
        let start = || {
            Threads::start(Builder::new_multi_thread().worker_threads(THREADS).thread_name("thalweg-wal"))
                .map_err(|error| invalid(format!("cannot start the WAL's threads: {error}")))
        };
        self.threads.get_or_init(start).as_ref().map(|(handle, _)| handle).map_err(WalError::clone)
    }

    /// Starts the WAL of a mode, unless it runs or the mode is local.
    ///
    /// # Errors
    /// [`WalError`]. A later call tries again.
    pub async fn start(&self, mode: StorageMode) -> Result<(), WalError> {
        if mode == StorageMode::Local { Ok(()) } else { self.started(mode).await.map(drop) }
    }

    /// Whether any process has claimed the object WAL of a mode. It writes nothing.
    ///
    /// # Errors
    /// [`WalError`].
    pub async fn has_writers(&self, mode: StorageMode) -> Result<bool, WalError> {
        Ok(mode != StorageMode::Local && !self.inner.store(mode)?.1.list(CLAIMS, "", 1).await?.is_empty())
    }

    /// Whether the store may still have objects of a mode that only that mode's start deletes.
    ///
    /// # Errors
    /// [`WalError`].
    pub async fn was_used(&self, mode: StorageMode) -> Result<bool, WalError> {
        // A cluster deletes the claims of a deleted partition before its segments.
        let has_own_tier = mode == StorageMode::Diskless || self.inner.config.disk_tier.is_none();
        Ok(self.has_writers(mode).await?
            || (mode != StorageMode::Local
                && has_own_tier
                && !numbers_after(&*self.inner.store(mode)?.1, 0, 1).await?.is_empty()))
    }

    async fn started(&self, mode: StorageMode) -> Result<&Started, WalError> {
        let (cell, inner) = (&self.inner.modes[index(mode)].started, self.inner.clone());
        if !cell.initialized() {
            // The WAL's tasks and connections belong to the runtime that starts it.
            let starting = self.runtime()?.spawn(async move {
                inner.modes[index(mode)].started.get_or_try_init(|| inner.start(mode)).await.map(drop)
            });
            starting.await.map_err(|_| WalError::Closed)??;
        }
        cell.get().ok_or(WalError::Closed)
    }

    /// Says that a partition exists. An exclusive owner does so for each before it opens it, and then calls
    /// [`set_complete`](Self::set_complete).
    pub fn register(&self, name: &str, options: &PartitionOptions) {
        if options.mode != StorageMode::Local && self.inner.config.roles.is_none() {
            self.inner.modes[index(options.mode)]
                .registry
                .partitions()
                .insert(name.into(), options.retention());
        }
    }

    /// From now on, the records of partitions that are not registered are deleted from the store.
    pub fn set_complete(&self) {
        self.inner.modes.iter().for_each(|mode| mode.registry.is_complete.store(true, Ordering::Release));
    }

    /// Opens or creates a partition, with the components of its mode. A deleted partition's name must not be
    /// used again.
    ///
    /// # Errors
    /// [`WalError`].
    pub async fn open(&self, name: &str, options: &PartitionOptions) -> Result<Components, WalError> {
        let built_in = match options.mode {
            StorageMode::Local => open_or_create(self.inner.disk()?, name, options).await?.into(),
            _ => Components::from(self.attach(name, options, None).await?),
        };
        let Some(factory) = &self.inner.config.components else { return Ok(built_in) };
        let (object_wal, buffer) = (built_in.object_wal.clone(), built_in.buffer.clone());
        let own = factory.open(name, built_in).await?;
        let own = Components { object_wal, has_own_buffer: !Arc::ptr_eq(&buffer, &own.buffer), ..own };
        own.apply_own_buffer();
        Ok(own)
    }

    /// Opens or creates a hybrid or diskless partition, and takes it over from its earlier writers. In a
    /// cluster, `epoch` must be its leader epoch. Without one, each start of the process is a new epoch.
    ///
    /// # Errors
    /// [`WalError::Fenced`] if another process has a later epoch, and others.
    pub async fn attach(
        &self,
        name: &str,
        options: &PartitionOptions,
        epoch: Option<LeaderEpoch>,
    ) -> Result<WalPartition, WalError> {
        let Started { wal, log, .. } = self.started(options.mode).await?;
        if log.format_version() < NEWEST_VERSION
            && self.inner.format_version() == NEWEST_VERSION
            && options.mode == StorageMode::Diskless
        {
            // The cluster's feature level has risen since the engine in memory was opened.
            log.upgrade_format().await.map_err(invalid)?;
        }
        let replica = open_or_create(log, name, options).await?.to_replica().await?;
        wal.tier().retain(replica.partition().id(), options.retention());
        wal.tier().set_compaction(replica.partition().id(), options.compaction());
        let is_on_disk = options.mode == StorageMode::Hybrid;
        let epoch = match epoch {
            Some(epoch) => epoch,
            // An older copy of the store has counted fewer starts than the disk has seen.
            None => wal.generation().max(replica.describe().await.ok_or(WalError::Closed)?.epoch),
        };
        let partition = wal.attach(replica, epoch, options.buffer(), is_on_disk).await?;
        self.warm(&partition);
        Ok(partition)
    }

    /// Creates an empty partition, to be filled with a copy of another and then opened in `mode`. Its records
    /// go to the store's segments, so in local mode it is a tiered one. [`delete`](Self::delete) discards it.
    ///
    /// # Errors
    /// [`WalError`].
    pub async fn start_copy(&self, name: &str, mode: StorageMode) -> Result<PartitionCopy, WalError> {
        self.register(name, &PartitionOptions::new(mode));
        let (log, tier) = match self.inner.config.disk_tier.clone().filter(|_| mode != StorageMode::Diskless)
        {
            Some(tier) => (self.inner.disk()?, tier),
            None if mode == StorageMode::Local => {
                return Err(invalid("a copy in local mode needs tiered storage"));
            }
            None => self.started(mode).await.map(|started| (&started.log, started.wal.tier().clone()))?,
        };
        let config = PartitionConfig::default().with_tiered(true);
        Ok(PartitionCopy::new(log.create_replica(name, config, None).await?, tier).await)
    }

    /// Reads the last merged records into the cache, unless the engine has them: consumers resume there.
    fn warm(&self, partition: &WalPartition) {
        let (marks, log) = (partition.watermarks(), partition.partition().clone());
        if let Ok(runtime) = self.runtime()
            && marks.log_start() < marks.local_start()
            && partition.merged_end() == Some(marks.local_start())
        {
            let (warming, last) = (self.inner.warming.clone(), Offset(marks.local_start().0 - 1));
            runtime.spawn(async move {
                let _permit = warming.acquire().await;
                drop(log.fetch(last, thalweg::FetchOptions::default()).await);
            });
        }
    }

    /// Changes the options of an open partition, other than its mode.
    ///
    /// # Errors
    /// [`WalError::Engine`].
    pub async fn configure(
        &self,
        partition: &WalPartition,
        options: &PartitionOptions,
    ) -> Result<(), WalError> {
        partition.set_buffer(options.buffer());
        partition.tier().retain(partition.partition().id(), options.retention());
        partition.tier().set_compaction(partition.partition().id(), options.compaction());
        Ok(options.apply(partition.partition()).await?)
    }

    /// Deletes a partition. Its records leave the store in the background.
    ///
    /// # Errors
    /// [`WalError::Engine`].
    pub async fn delete(
        &self,
        name: &str,
        mode: StorageMode,
        open: Option<&WalPartition>,
    ) -> Result<(), WalError> {
        open.into_iter().for_each(Wal::discard);
        self.inner.modes[index(mode)].registry.partitions().remove(name);
        self.drop_local_copy(name, mode).await
    }

    /// Removes a partition from the engine, because another node has taken it over.
    ///
    /// # Errors
    /// [`WalError::Engine`].
    pub async fn drop_local_copy(&self, name: &str, mode: StorageMode) -> Result<(), WalError> {
        let log = match mode {
            StorageMode::Diskless => self.inner.modes[index(mode)].started.get().map(|it| &it.log),
            _ => self.inner.config.disk.as_ref(),
        };
        if let Some(Ok(deleting)) = log.map(|log| log.start_delete(name)) {
            deleting.await?;
        }
        Ok(())
    }

    /// Merges all committed records into segments, so that the next start has less to read.
    ///
    /// # Errors
    /// [`WalError`]. Nothing is lost.
    pub async fn merge(&self) -> Result<(), WalError> {
        for started in self.inner.modes.iter().filter_map(|mode| mode.started.get()) {
            started.wal.tier().flush().await?;
            if let Some(position) = &started.position {
                position.update().await;
            }
        }
        Ok(())
    }

    /// Resolves when another process has taken over the WAL of a mode that has started.
    pub async fn fenced(&self, mode: StorageMode) {
        match self.inner.modes[index(mode)].started.get() {
            Some(started) => started.wal.fenced().await,
            None => std::future::pending().await,
        }
    }

    /// The tiered storage of a mode that has started.
    #[must_use]
    pub fn tier(&self, mode: StorageMode) -> Option<&Arc<Tier>> {
        Some(self.inner.modes[index(mode)].started.get()?.wal.tier())
    }

    /// The log of diskless partitions, if this storage has opened one.
    pub(super) fn memory_log(&self) -> Option<&Log> {
        self.inner.memory.get().map(Engine::log)
    }

    /// The counters of the modes that have started.
    #[must_use]
    pub fn stats(&self) -> Vec<ModeStats> {
        let stats = |mode: StorageMode| {
            let Started { wal, wal_requests, tier_requests, .. } =
                self.inner.modes[index(mode)].started.get()?;
            Some(ModeStats {
                mode,
                wal: wal.stats(),
                wal_requests: wal_requests.stats(),
                wal_bytes: wal_requests.bytes(),
                tier: wal.tier().status(),
                manifest: wal.tier().manifest_status(),
                tier_requests: tier_requests.as_ref().map(|store| (store.stats(), store.bytes())),
            })
        };
        [StorageMode::Hybrid, StorageMode::Diskless].into_iter().filter_map(stats).collect()
    }
}

async fn open_or_create(
    log: &Log,
    name: &str,
    options: &PartitionOptions,
) -> Result<thalweg::Partition, WalError> {
    let Ok(partition) = log.partition(name) else {
        let config = options.in_engine();
        return Ok(log
            .start_create(name, config.with_tiered(PartitionSettings::from(config).tiered))
            .await?);
    };
    options.apply(&partition).await?;
    Ok(partition)
}
