//! The services that request handlers use.

use std::sync::Arc;

use thalweg::Log;
use thalweg_cluster::node::Monitor;
use tokio::sync::{Mutex, watch};

use crate::backups::Backups;
use crate::catalog::Catalog;
use crate::catalog::modes::Modes;
use crate::config::{BrokerConfig, ConfigError, TopicDefaults};
use crate::fetch_sessions::FetchSessions;
use crate::groups::Groups;
use crate::metadata::{Journal, ProducerIds, terms};
use crate::metrics::Metrics;
use crate::producers::RefusedBatches;
use crate::quotas::Quotas;
use crate::security::Security;
use crate::spreading::Aliases;
use crate::tiering::History;
use crate::topology::Topology;
use crate::transactions::Transactions;
use crate::transport::client_memory::ClientMemory;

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
    pub(crate) groups: Groups,
    /// Users and access lists.
    pub(crate) security: Arc<Security>,
    /// Numbers for idempotent producers.
    pub(crate) producer_ids: ProducerIds,
    /// What it counts.
    pub metrics: Arc<Metrics>,
    pub(crate) memory: ClientMemory,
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

    /// The table `topics`: that of the cluster, or else this broker's.
    pub(crate) fn topics_config(&self) -> TopicDefaults {
        self.metadata.get(terms::TOPICS).unwrap_or_else(|| self.config.topics.clone())
    }

    /// The memory that is reserved for fetched records, which are being read or sent.
    #[must_use]
    pub fn fetch_memory_bytes(&self) -> u64 {
        self.memory.fetch.reserved_bytes() as u64
    }

    /// Whether it was started without a disk.
    #[must_use]
    pub fn is_stateless(&self) -> bool {
        !self.topics.policy.has_disk
    }

    pub(crate) fn configure_authentication(&self) -> Result<(), ConfigError> {
        let data_dir = (!self.is_stateless()).then(|| self.config.engine.data_dir.clone());
        self.security.configure(&self.config.security, data_dir)
    }
}
