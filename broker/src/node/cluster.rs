//! Starts a broker as a node of a cluster.

use std::sync::Arc;

use thalweg::Engine;
use thalweg_cluster::config::ClusterConfig;
use thalweg_cluster::node::{Node, NodeError, RunningNode};

use crate::catalog::{Catalog, TopicError};
use crate::config::{BrokerConfig, ConfigError};
use crate::groups::{GROUP_PARTITIONS, Groups};
use crate::metadata::{Found, Journal, ProducerIds};
use crate::node::host::BrokerHost;
use crate::node::roles::Led;
use crate::node::{BrokerError, Ports, Running, blocking};
use crate::quotas::Quotas;
use crate::security::Security;
use crate::services::{Broker, Parts, open_engine};
use crate::settings::Settings;
use crate::tiering::History;
use crate::topology::Cluster;
use crate::transactions::{Transactions, serve_peers};

/// Why a node did not start, or a command on its directory failed.
#[derive(Debug, thiserror::Error)]
#[non_exhaustive]
pub enum ClusterError {
    /// As for a single broker.
    #[error(transparent)]
    Broker(#[from] BrokerError),
    /// The node's own part.
    #[error(transparent)]
    Node(#[from] NodeError),
}

/// In a cluster, `min.insync.replicas` is 2 unless it is set. A topic with one replica needs only that.
pub(super) fn with_cluster_defaults(mut defaults: Settings) -> Settings {
    if !defaults.is_given("min.insync.replicas") {
        defaults.set("min.insync.replicas", "2").expect("2 is a valid minimum");
    }
    defaults
}

impl Running {
    /// As [`start_with`](Self::start_with), for a node of a cluster. The directory must be one of a node, or
    /// be empty. This waits until the node has joined: for an empty directory, until it is added to a
    /// cluster.
    ///
    /// Change its topics with Kafka's requests: the methods of [`Catalog`] that change them fail.
    ///
    /// # Errors
    /// [`ClusterError`].
    pub async fn start_in_cluster(
        mut config: BrokerConfig,
        defaults: Settings,
        cluster: ClusterConfig,
    ) -> Result<Running, ClusterError> {
        cluster.validate()?;
        if let Some(member) = config.store.etcd.first() {
            let rule = "is for a single broker: the nodes of a cluster share the store without a lease";
            return Err(BrokerError::from(ConfigError::new("store.etcd", member, rule)).into());
        }
        let ports = Ports::bind(&mut config, &defaults).await?;
        let (config, engine) = blocking(move || open_engine(&config).map(|engine| (config, engine))).await?;
        let advertised = ports.listeners.iter().map(|it| (*it.advertised).clone()).collect();
        let mut node =
            RunningNode::open(config.node_id, cluster, &engine, &config.engine.data_dir, advertised).await?;
        let handle = node.node().clone();
        let (broker, engine) =
            blocking(move || Ok((open(config, defaults, &engine, handle)?, engine))).await?;
        node.join(Arc::new(BrokerHost(broker.clone()))).await?;
        let tiered = broker.topics.topics().into_iter().find(|topic| topic.settings.is_tiered());
        if let Some(topic) = tiered.filter(|_| broker.history.is_none()) {
            return Err(BrokerError::from(TopicError::NoStore(topic.name.to_string())).into());
        }
        broker.security.create_first_user().await.map_err(BrokerError::from)?;
        Ok(Running::new(broker, engine, ports, Some(node)))
    }
}

fn open(
    config: BrokerConfig,
    defaults: Settings,
    engine: &Engine,
    node: Node,
) -> Result<Arc<Broker>, BrokerError> {
    let (led, journal) = (Arc::new(Led::default()), Journal::of_cluster(node.clone()));
    let history = History::start_shared(engine, &config, node.founder(), led.clone())?;
    let modes = history.as_ref().map(|history| history.modes(&config, engine, Some(led.clone())));
    let parts = Parts {
        cluster_id: node.cluster_id().to_owned(),
        topics: Catalog::of_cluster(engine, config.topics.partitions_max, with_cluster_defaults(defaults))
            .with_offsets_topic(GROUP_PARTITIONS),
        history,
        modes,
        groups: Groups::with_partitions(config.groups, GROUP_PARTITIONS),
        security: Security::of_cluster(&config.security, journal.clone())?,
        transactions: Transactions::new(journal.clone(), GROUP_PARTITIONS),
        quotas: Quotas::open(journal.clone(), &mut Found::default())?,
        producer_ids: ProducerIds::open(journal, &mut Found::default())?,
        cluster: Some(Cluster {
            node: node.clone(),
            replicas: Default::default(),
            led: led.clone(),
            is_registered: false.into(),
        }),
    };
    let broker = Arc::new(Broker::new(config, engine, parts));
    serve_peers(&broker, &node);
    led.broker.get_or_init(|| Arc::downgrade(&broker));
    broker.modes.iter().for_each(|modes| modes.serve(&broker));
    Ok(broker)
}
