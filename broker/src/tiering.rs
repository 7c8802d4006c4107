//! Tiered storage in the broker. The old records of topics with `remote.storage.enable` move to an object
//! store. The broker uploads its own metadata too, so that the store alone is enough for a recovery.

mod freshness;
mod gate;
mod last_store;
mod metadata;
mod ownership;
pub(crate) mod roll_call;
mod standing;

use std::collections::BTreeMap;
use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

use thalweg::internal::{AgeExt, replacing};
use thalweg::{ControlError, Log, Offset, Partition, PartitionConfig, PartitionId, Retention};
#[cfg(feature = "etcd")]
use thalweg_remote::internal::leases::{Etcd, EtcdOptions};
use thalweg_remote::internal::modes::{Storage, StorageConfig};
use thalweg_remote::internal::store::open_configured;
use thalweg_remote::internal::tier::{Ownership, Roles, TierExt, open_tier};
use thalweg_remote::internal::tiered::MANIFEST_COPY;
use thalweg_remote::store::{Folder, ObjectStore, OperationStats, RetryingStore, StoreStats};
use thalweg_remote::tier::{StartError, Tier, TierError, TierStatus};

pub(crate) use self::freshness::{Freshness, forget_run};
pub(crate) use self::gate::{GatedStore, Verdict};
pub(crate) use self::last_store::{BEGUN, LastStore, clear_copy, copied_store};
pub(crate) use self::metadata::MetadataUploads;
pub(crate) use self::ownership::{
    STATELESS, UNFINISHED_ACCEPTANCE, UNFINISHED_RECOVERY, check_start, has_manifest,
};
pub use self::ownership::{check_closed, has_stateless_broker};
use crate::config::{BrokerConfig, ConfigError};
use crate::log_format::engine_config;
use crate::metadata::{JournalError, PARTITION};

/// The metadata log and a cluster's group partitions have names that begin so.
const INTERNAL_PREFIX: &str = "broker/";
/// How much of the backlog that is allowed makes producers wait, and how much is worth a warning.
const SLOW_FROM: f64 = 0.95;
const WARN_FROM: f64 = 0.8;
/// The wait of each produce request, from the first of these up to the second when the backlog is full.
const WAIT: (Duration, Duration) = (Duration::from_millis(50), Duration::from_secs(1));

/// Why tiered storage did not start.
#[derive(Debug, thiserror::Error)]
pub enum HistoryError {
    /// The store cannot be opened, or a setting is invalid.
    #[error(transparent)]
    Config(#[from] ConfigError),
    /// The folder for the local copy of the remote manifest cannot be used.
    #[error("cannot use {path} for the local copy of the remote manifest: {source}")]
    Copy {
        /// The folder.
        path: String,
        /// What the file system said.
        source: std::io::Error,
    },
    /// The tier did not start.
    #[error(transparent)]
    Start(#[from] StartError),
    /// An operation of the tier failed.
    #[error(transparent)]
    Tier(#[from] TierError),
    /// The metadata partition could not be changed.
    #[error("cannot configure the metadata log: {0}")]
    Metadata(#[from] ControlError),
    /// The metadata log can't be read or written.
    #[error(transparent)]
    Journal(#[from] JournalError),
}

/// The object store that the settings name, and the local copy of its manifest.
pub struct Places {
    /// The store, with retries.
    pub store: Arc<dyn ObjectStore>,
    /// The copy.
    pub copy: Arc<dyn ObjectStore>,
}

impl Places {
    /// What `store.url` names; none if it is not set.
    ///
    /// # Errors
    /// [`HistoryError`]. This call sends no request to the store.
    pub fn open(config: &BrokerConfig) -> Result<Option<Places>, HistoryError> {
        let Some(store) = open_store(config)? else { return Ok(None) };
        Ok(Some(Places { store, copy: copy(&config.engine.data_dir)? }))
    }
}

/// The store that `store.url` names; none if it is not set.
pub(crate) fn open_raw_store(config: &BrokerConfig) -> Result<Option<Arc<dyn ObjectStore>>, ConfigError> {
    let Some(url) = &config.store.url else { return Ok(None) };
    let opened = open_configured(url);
    opened.map(Some).map_err(|error| ConfigError::new("store.url", url, error.to_string()))
}

/// What hybrid and diskless topics take from the broker's settings. They share the clock of `log`.
pub(crate) fn storage_config(config: &BrokerConfig, store: Arc<dyn ObjectStore>, log: &Log) -> StorageConfig {
    let mut storage = StorageConfig::new(store);
    (storage.requests, storage.tier) = (config.store.requests.clone(), config.tier.clone());
    storage.engine = engine_config(config, log.shared_clock().cloned());
    storage
}

/// The same store with retries.
pub(crate) fn open_store(config: &BrokerConfig) -> Result<Option<Arc<RetryingStore>>, ConfigError> {
    open_raw_store(config)?.map(|store| with_retries(config, store)).transpose()
}

fn with_retries(
    config: &BrokerConfig,
    store: Arc<dyn ObjectStore>,
) -> Result<Arc<RetryingStore>, ConfigError> {
    let retrying = RetryingStore::new(store, config.store.requests.clone());
    let retrying = retrying.map_err(|error| {
        ConfigError::new(format!("store.requests.{}", error.key), error.value, error.rule)
    })?;
    Ok(Arc::new(retrying))
}

/// Opens a data directory's local copy of the remote manifest.
///
/// # Errors
/// [`HistoryError::Copy`].
pub fn copy(data_dir: &Path) -> Result<Arc<dyn ObjectStore>, HistoryError> {
    #[cfg(feature = "planted")]
    if let Some(stores) =
        thalweg_io::sim::Process::service::<thalweg_remote::internal::store::SimulatedStores>()
    {
        return Ok(stores.local.clone());
    }
    let path = data_dir.join(MANIFEST_COPY);
    let opened = Folder::open_journaled(&path);
    let opened = opened.map_err(|source| HistoryError::Copy { path: path.display().to_string(), source });
    Ok(Arc::new(opened?))
}

/// The tiered storage of an open log.
pub struct History {
    tier: Arc<Tier>,
    store: Arc<RetryingStore>,
    #[cfg(feature = "etcd")]
    etcd: Option<Etcd>,
    pub(crate) freshness: Option<Arc<Freshness>>,
    standing: tokio::sync::watch::Sender<standing::Standing>,
    warned: std::sync::atomic::AtomicBool,
}

/// The requests to the object store and to etcd so far.
#[derive(Debug)]
pub(crate) struct RemoteStats {
    pub(crate) store: StoreStats,
    /// By operation; none without `store.etcd`.
    pub(crate) etcd: Option<BTreeMap<&'static str, OperationStats>>,
}

impl History {
    fn new(tier: Tier, store: Arc<RetryingStore>) -> History {
        tier.set_metadata_prefix(INTERNAL_PREFIX);
        History {
            tier: Arc::new(tier),
            store,
            #[cfg(feature = "etcd")]
            etcd: None,
            freshness: None,
            standing: Default::default(),
            warned: false.into(),
        }
    }

    /// Starts tiered storage, if there is a store. Call it before any read.
    pub(crate) async fn start_on(
        log: &Log,
        config: &BrokerConfig,
        store: Option<Arc<dyn ObjectStore>>,
    ) -> Result<Option<Arc<History>>, HistoryError> {
        let Some(store) = store.map(|store| with_retries(config, store)).transpose()? else {
            leave_metadata(log).await?;
            return Ok(None);
        };
        let (copy, settings) = (copy(&config.engine.data_dir)?, config.tier.clone());
        let freshness = Freshness::new(log, config, copy.clone());
        let check = Some(freshness.clone().start_check());
        let open = |ownership| open_tier(log, store.clone(), Some(copy), settings, ownership, check);
        let mut tiering = match &config.store.etcd[..] {
            #[cfg(feature = "etcd")]
            members @ [_, ..] => {
                let (etcd, terms) = in_etcd(members).await?;
                let tier = open(Ownership::Leased(terms)).await?;
                History { etcd: Some(etcd), ..History::new(tier, store) }
            }
            _ => History::new(open(Ownership::Exclusive { takes_over: false }).await?, store),
        };
        tiering.freshness = Some(freshness);
        // Nothing expires until the topics are loaded.
        tiering.tier.set_retention_source(|_| None);
        keep_metadata(log).await?;
        tiering.tier.set_metadata(log.partition(PARTITION)?.id());
        Ok(Some(Arc::new(tiering)))
    }

    /// Starts tiered storage for a node of a cluster, whose nodes share the store as `owner`.
    pub(crate) async fn start_shared(
        log: &Log,
        config: &BrokerConfig,
        store: Arc<dyn ObjectStore>,
        (owner, roles): (u128, Arc<dyn Roles>),
        freshness: Arc<Freshness>,
    ) -> Result<Arc<History>, HistoryError> {
        let store = with_retries(config, store)?;
        let (copy, settings) = (copy(&config.engine.data_dir)?, config.tier.clone());
        let tier = open_tier(log, store.clone(), Some(copy), settings, Ownership::Shared(owner, roles), None)
            .await?;
        Ok(Arc::new(History { freshness: Some(freshness), ..History::new(tier, store) }))
    }

    /// Hybrid and diskless topics in the same store. `roles` are those of a cluster's node.
    pub(crate) fn storage(&self, config: &BrokerConfig, log: &Log, roles: Option<Arc<dyn Roles>>) -> Storage {
        let mut storage = storage_config(config, self.store.inner(), log);
        (storage.disk, storage.disk_tier, storage.roles) =
            (Some(log.clone()), Some(self.tier.clone()), roles);
        storage.data_dir = Some(config.engine.data_dir.clone());
        Storage::new(storage)
    }

    /// See [`Tier::flush`].
    pub(crate) async fn flush(&self) -> Result<(), TierError> {
        self.tier.flush().await
    }

    /// The store, without retries or a limit on requests.
    pub(crate) fn raw_store(&self) -> Arc<dyn ObjectStore> {
        self.store.inner()
    }

    pub(crate) fn tier(&self) -> &Arc<Tier> {
        &self.tier
    }

    /// See [`Tier::attach`].
    pub(crate) async fn attach(&self, replica: &Partition) -> Offset {
        self.tier.attach(replica).await
    }

    pub(crate) fn remote_stats(&self) -> RemoteStats {
        #[cfg(feature = "etcd")]
        let etcd = self.etcd.as_ref().map(Etcd::stats);
        #[cfg(not(feature = "etcd"))]
        let etcd = None;
        RemoteStats { store: self.store.stats(), etcd }
    }

    /// See [`Tier::status`].
    #[must_use]
    pub(crate) fn status(&self) -> TierStatus {
        self.tier.status()
    }

    /// See [`TierExt::manifest_status`].
    #[must_use]
    pub fn manifest_status(&self) -> thalweg_remote::tier::ManifestStatus {
        self.tier.manifest_status()
    }

    /// Sets a partition's total retention, on disk and in the store.
    pub(crate) fn retain(&self, partition: PartitionId, retention: Retention) {
        self.tier.retain(partition, retention);
    }

    /// As [`Tier::refreshes`].
    pub(crate) fn refreshes(&self) -> u64 {
        self.tier.refreshes()
    }

    /// How long a produce request waits, for the store to catch up: a full disk would refuse it.
    pub(crate) fn wait(&self) -> Option<Duration> {
        wait_of(self.tier.pressure())
    }

    /// Warns once when the upload backlog approaches its limit.
    pub(crate) fn watch(&self) {
        use std::sync::atomic::Ordering::Relaxed;
        let pressure = self.tier.pressure();
        if pressure < WARN_FROM / 2.0 {
            self.warned.store(false, Relaxed);
        } else if pressure >= WARN_FROM && !self.warned.swap(true, Relaxed) {
            let status = self.status();
            tracing::warn!(
                backlog_bytes = status.backlog_bytes,
                backlog_age_ms = status.backlog_age_ms,
                last_failure = status.last_failure,
                "uploads to the object store are falling behind; producers are throttled once the backlog \
                 reaches 95% of tier.backlog_bytes_max"
            );
        }
    }
}

/// The terms of an upload lease in this etcd. The call sends no request, but needs a tokio runtime.
#[cfg(feature = "etcd")]
async fn in_etcd(
    members: &[String],
) -> Result<(Etcd, thalweg_remote::internal::tier::LeaseTerms), ConfigError> {
    /// Outlasts an election in etcd, and after a restart records wait no longer than they do anyway.
    const TTL: Duration = Duration::from_secs(10);
    let shown =
        Vec::from_iter(members.iter().map(|it| thalweg_remote::internal::redact::setting("store.etcd", it)));
    let refused = |rule| ConfigError { key: "store.etcd".into(), value: shown.join(", "), rule };
    tokio::runtime::Handle::try_current().map_err(|error| refused(error.to_string()))?;
    let etcd = Etcd::connect_with(members, &EtcdOptions::from_env()).await;
    let etcd = etcd.map_err(|error| refused(error.to_string()))?;
    Ok((etcd.clone(), thalweg_remote::internal::tier::LeaseTerms { metadata: Arc::new(etcd), ttl: TTL }))
}

/// The wait of a produce request: none below `SLOW_FROM`, and then longer as the backlog grows.
fn wait_of(pressure: f64) -> Option<Duration> {
    let part = ((pressure - SLOW_FROM) / (1.0 - SLOW_FROM)).min(1.0);
    (part >= 0.0).then(|| WAIT.0 + (WAIT.1 - WAIT.0).mul_f64(part))
}

/// The metadata log was kept in a store that is no longer set: without this nothing of it would be compacted.
async fn leave_metadata(log: &Log) -> Result<(), ControlError> {
    if let Ok(partition) = log.partition(PARTITION)
        && partition.describe().await.is_some_and(|info| info.config.tiered)
    {
        // The store may be set again, and has what they delete.
        let config = PartitionConfig::default().with_compact(true).with_tombstone_age_ms(u64::MAX);
        partition.configure(replacing(config)).await?;
    }
    Ok(())
}

/// Makes the metadata log a tiered partition.
async fn keep_metadata(log: &Log) -> Result<(), ControlError> {
    let config = PartitionConfig::default().with_compact(true).with_tiered(true);
    match log.partition(PARTITION) {
        Ok(partition) => drop(partition.configure(replacing(config)).await?),
        Err(_) => drop(log.start_create(PARTITION, config).await?),
    }
    Ok(())
}

#[cfg(test)]
mod tests;
