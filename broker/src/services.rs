//! The services that request handlers use.

use std::sync::Arc;

use thalweg::Log;
use thalweg_cluster::node::Monitor;
use tokio::sync::{Mutex, Semaphore, watch};

use crate::backups::Backups;
use crate::catalog::modes::Modes;
use crate::catalog::{Catalog, TopicError};
use crate::config::{BrokerConfig, ConfigError, TopicDefaults};
use crate::fetch_sessions::FetchSessions;
use crate::groups::Groups;
use crate::metadata::{Journal, ProducerIds, terms};
use crate::metrics::Metrics;
use crate::producers::RefusedBatches;
use crate::quotas::Quotas;
use crate::security::{AuthenticationConfig, Security};
use crate::settings::{Settings, SettingsError};
use crate::spreading::Aliases;
use crate::tiering::History;
use crate::topology::Topology;
use crate::transactions::Transactions;
use crate::transport::fetch_memory::FetchPools;
use crate::transport::outgoing::Outgoing;

/// What every connection shares.
pub struct Broker {
    /// Its settings.
    pub config: BrokerConfig,
    /// Given once, when the data directory was made.
    pub cluster_id: String,
    /// The engine's log.
    pub log: Log,
    /// Topics.
    pub topics: Catalog,
    /// Where topics with `remote.storage.enable` go, if anywhere.
    pub history: Option<Arc<History>>,
    /// Consumer groups.
    pub groups: Groups,
    /// Users and access lists.
    pub security: Arc<Security>,
    /// Numbers for idempotent producers.
    pub producer_ids: ProducerIds,
    /// What it counts.
    pub metrics: Arc<Metrics>,
    /// Leave to keep requests in memory, one permit a byte.
    pub(crate) request_memory: Arc<Semaphore>,
    pub(crate) fetch_pools: FetchPools,
    /// Memory for all other answers. These wait for it, and must not wait for consumers that take their time.
    pub(crate) answers: Outgoing,
    /// Permits to validate a batch on a blocking thread, which may take `RECORDS_BYTES_MAX` of memory.
    pub(crate) validators: Arc<Semaphore>,
    /// Held by who asks shards how large partitions are, and keeps what they said until they have said all.
    pub(crate) measuring: Mutex<()>,
    /// Hybrid and diskless topics. None without an object store.
    pub(crate) modes: Option<Arc<Modes>>,
    pub(crate) transactions: Arc<Transactions>,
    pub(crate) fetch_sessions: FetchSessions,
    pub(crate) backups: Backups,
    pub(crate) aliases: Arc<Aliases>,
    pub(crate) refused_batches: RefusedBatches,
    pub(crate) quotas: Arc<Quotas>,
    pub(crate) monitor: Arc<Monitor>,
    pub(crate) metadata: Journal,
    pub(crate) topology: Arc<dyn Topology>,
    /// Whether the shutdown has begun, so that no further request is read.
    pub(crate) is_stopping: watch::Sender<bool>,
}

impl Broker {
    /// The output of `waiting`, or none if the shutdown begins first.
    pub(crate) async fn unless_stopping<T>(&self, waiting: impl Future<Output = T>) -> Option<T> {
        tokio::select! {
            biased;
            done = waiting => Some(done),
            () = async { _ = self.is_stopping.subscribe().wait_for(|it| *it).await } => None,
        }
    }

    /// Whether the engine below can do what a topic's settings ask for.
    ///
    /// # Errors
    /// [`SettingsError`].
    pub fn check_settings(&self, settings: &Settings) -> Result<(), SettingsError> {
        self.topics.current_policy().check_settings(settings)
    }

    /// The table `topics`: that of the cluster, or else this broker's.
    pub(crate) fn topics_config(&self) -> TopicDefaults {
        self.metadata.get(terms::TOPICS).unwrap_or_else(|| self.config.topics.clone())
    }

    /// Deletes a topic, and all that is kept for it.
    ///
    /// # Errors
    /// [`TopicError`].
    pub async fn delete_topic(&self, name: &str) -> Result<(), TopicError> {
        self.topics.delete(name).await
    }

    /// The memory that is reserved for fetched records, which are being read or sent.
    #[must_use]
    pub fn fetch_memory_bytes(&self) -> u64 {
        self.fetch_pools.reserved_bytes() as u64
    }

    /// Whether it was started without a disk.
    #[must_use]
    pub fn is_stateless(&self) -> bool {
        !self.topics.policy.has_disk
    }

    pub(crate) fn configure_authentication(&self, config: &AuthenticationConfig) -> Result<(), ConfigError> {
        self.security.configure(config, (!self.is_stateless()).then(|| self.config.engine.data_dir.clone()))
    }
}
