//! Puts a broker together from the parts that depend on its deployment.

use std::sync::Arc;

use serde::{Deserialize, Serialize};
use thalweg::internal::{LogExt, with_format_version};
use thalweg::{Engine, Log};
use thalweg_cluster::node::is_node;
use tokio::sync::{Mutex, watch};
use uuid::Uuid;

use crate::catalog::modes::Modes;
use crate::catalog::{Catalog, TopicPolicy};
use crate::clock;
use crate::config::{BrokerConfig, ConfigError};
use crate::fetch_sessions::FetchSessions;
use crate::groups::Groups;
use crate::log_format::engine_config;
use crate::metadata::{Change, Found, Journal, JournalError, ProducerIds};
use crate::node::BrokerError;
use crate::partition::ProducerStates;
use crate::quotas::Quotas;
use crate::security::Security;
use crate::server::connection_limit;
use crate::services::Broker;
use crate::spreading::Aliases;
use crate::tiering::History;
use crate::topology::Topology;
use crate::transactions::{Services, Transactions};
use crate::transport::client_memory::ClientMemory;

pub(super) struct Parts {
    pub config: BrokerConfig,
    pub policy: TopicPolicy,
    pub log: Log,
    pub metadata: Journal,
    pub producers: Arc<ProducerStates>,
    pub tiering: Option<Arc<History>>,
    pub modes: Option<Arc<Modes>>,
}

impl Parts {
    /// A broker with the metadata in `found`. It leads no partition yet, and has loaded none of the
    /// `group_partitions` that store its groups and transactions.
    pub(super) fn assemble(
        self,
        cluster_id: String,
        topology: Arc<dyn Topology>,
        group_partitions: usize,
        found: &mut Found,
    ) -> Result<Arc<Broker>, BrokerError> {
        let Parts { config, policy, log, metadata, producers, tiering, modes } = self;
        tiering.iter().for_each(|tiering| producers.tier.connect(tiering.tier()));
        producers.room.configure(&config.limits);
        let topics = Catalog::load(metadata.clone(), found, policy, producers)?;
        topics.room.configure(&config, topics.partition_count());
        let groups =
            Groups::with_partitions(config.groups, group_partitions, topology.clone(), Some(log.clock()));
        groups.use_topics(Box::new(topics.registry.clone()));
        let producer_ids = ProducerIds::open(metadata.clone(), found)?;
        let services = Services {
            clock: log.clock(),
            metadata: metadata.clone(),
            topology: topology.clone(),
            topics: topics.clone(),
            groups: groups.clone(),
            producer_ids: producer_ids.clone(),
        };
        let broker = Arc::new(Broker {
            security: Security::load(&config.security, metadata.clone(), found)?,
            quotas: Quotas::open(metadata.clone(), found)?,
            transactions: Transactions::new(services, group_partitions, found),
            metrics: Arc::default(),
            refused_batches: Default::default(),
            aliases: Aliases::new(topology.clone(), connection_limit(&config, &log, &*topology) as usize),
            monitor: topology.node().map(|node| node.monitor().clone()).unwrap_or_default(),
            memory: ClientMemory::new(&config),
            fetch_sessions: FetchSessions::new(config.shares()),
            backups: Default::default(),
            measuring: Mutex::default(),
            is_stopping: watch::Sender::new(false),
            config,
            cluster_id,
            log,
            topics,
            history: tiering,
            groups,
            producer_ids,
            modes,
            metadata,
            topology,
        });
        broker.backups.set_directory(broker.config.backup_dir.clone());
        broker.groups.configure(broker.config.consumer_groups);
        broker.transactions.configure(broker.config.transactions);
        broker.configure_authentication()?;
        Ok(broker)
    }
}

/// The cluster's id in the metadata log.
pub(super) const CLUSTER: &str = "cluster";

#[derive(Serialize, Deserialize)]
struct ClusterRecord {
    id: String,
}

/// The cluster's id, and if that is new the change that stores it.
pub(super) fn cluster_id(found: &mut Found) -> Result<(String, Option<Change>), JournalError> {
    let known: Vec<(String, ClusterRecord)> = found.take(CLUSTER)?;
    if let Some((_, cluster)) = known.into_iter().next() {
        return Ok((cluster.id, None));
    }
    let id = Uuid::new_v4().simple().to_string();
    Ok((id.clone(), Some(Change::put(CLUSTER, &ClusterRecord { id }))))
}

/// The file that says how far `thalweg cluster restore` has come, and what it says until the end.
pub(super) const RESTORE_FILE: &str = "RESTORE";
pub(super) const UNFINISHED: &[u8] = b"unfinished\n";

pub(super) fn open_engine(config: &BrokerConfig) -> Result<Engine, BrokerError> {
    let data_dir = &config.engine.data_dir;
    if thalweg_io::small_file::read(data_dir, RESTORE_FILE).is_ok_and(|state| state == UNFINISHED) {
        let rule = "was left incomplete by `thalweg cluster restore`: empty it, and run that command again";
        return Err(ConfigError::new("engine.data_dir", data_dir.display(), rule).into());
    }
    let mut engine = engine_config(config, Some(clock::load(data_dir)));
    if is_node(data_dir) || config.cluster.feature_level_max == Some(3) {
        // As a node does, so that it can still be rolled back. A cluster that is founded on a directory of
        // the newest version starts at the highest level.
        engine = with_format_version(engine, thalweg::internal::wire::REPLICA_VERSION);
    }
    let engine = Engine::open(engine)?;
    // The directory may have been a program's. A topic is tiered by its own settings alone.
    engine.skip_default_tiering();
    Ok(engine)
}
