//! Starts a broker as a node of a cluster.

use std::sync::Arc;

use thalweg::{Engine, Log};
use thalweg_cluster::config::ClusterConfig;
use thalweg_cluster::node::{Node, NodeError, RunningNode, Startup};

use crate::admin::Reporter;
use crate::catalog::TopicPolicy;
use crate::catalog::modes::Modes;
use crate::config::{BrokerConfig, ConfigError, fit_batch_limit};
use crate::metadata::{Found, Journal};
use crate::node::founding::found_cluster;
use crate::node::health::priority_on_node;
use crate::node::host::BrokerHost;
use crate::node::replicas::OpenReplicas;
use crate::node::roles::{Led, commit_forwarded, is_commit};
use crate::node::{BrokerError, BrokerOptions, Parts, Ports, Running, blocking, open_engine};
use crate::partition::ProducerStates;
use crate::security::SecurityError;
use crate::services::Broker;
use crate::settings::Settings;
use crate::tiering::{History, MetadataUploads, check_start};
use crate::topology::GROUP_PARTITIONS;
use crate::transactions::respond_to_peer;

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
    /// The cluster did not confirm a change that the start needs. Another start may succeed.
    #[error("cannot store the cluster's first metadata: {0}")]
    Unconfirmed(String),
}

impl From<SecurityError> for ClusterError {
    fn from(error: SecurityError) -> ClusterError {
        ClusterError::Broker(error.into())
    }
}

/// In a cluster, `min.insync.replicas` is 2 unless it is set. A topic with one replica needs only that.
pub(super) fn with_cluster_defaults(mut defaults: Settings) -> Settings {
    if !defaults.is_given("min.insync.replicas") {
        defaults.set("min.insync.replicas", "2").expect("2 is a valid minimum");
    }
    defaults
}

pub(super) async fn start(
    options: BrokerOptions,
    mut cluster: ClusterConfig,
) -> Result<Running, ClusterError> {
    let config = options.config.clone();
    cluster.validate()?;
    if let Some(member) = config.store.etcd.first() {
        let rule = "is for a single broker: the nodes of a cluster share the store without a lease";
        return Err(BrokerError::from(ConfigError::new("store.etcd", member, rule)).into());
    }
    cluster.level_1_batch_bytes_max = Some(fit_batch_limit(config.engine.clone()).limits.batch_bytes_max);
    // An orchestrator gives an empty value if it does not know the zone.
    cluster.rack.take_if(|rack| rack.is_empty());
    let ports = Ports::bind(&options).await?;
    let joining = Box::pin(join(options, cluster, &ports));
    let (broker, engine, node, replicas) = ports.refusing_clients(joining).await?;
    Ok(Running::new(broker, engine, ports, Some(node)).with_replicas(replicas))
}

/// Opens the log and joins the cluster, which may take indefinitely.
async fn join(
    options: BrokerOptions,
    cluster: ClusterConfig,
    ports: &Ports,
) -> Result<(Arc<Broker>, Engine, RunningNode, Arc<OpenReplicas>), ClusterError> {
    let config = options.config.clone();
    let (config, engine) = blocking(move || open_engine(&config).map(|engine| (config, engine))).await?;
    engine.reserve_space(priority_on_node);
    options.configure_log(&engine).await?;
    check_start(&config, None).await.map_err(BrokerError::from)?;
    let advertised = ports.listeners.iter().map(|it| (*it.advertised).clone()).collect();
    let startup = startup(Log::clone(&engine), config.clone(), options.topic_defaults.clone());
    if let Some(admin) = &ports.admin {
        admin.joining(startup.waiting());
    }
    let (id, data_dir) = (config.node_id, &config.engine.data_dir);
    let mut node = RunningNode::open_with(id, cluster, &engine, data_dir, advertised, startup).await?;
    let host = open(options, &engine, node.node()).await?;
    let (broker, replicas) = (host.broker.clone(), host.replicas.clone());
    node.join(Arc::new(host)).await?;
    broker.topics.check_store().map_err(BrokerError::from)?;
    broker.security.initialize(|error| ClusterError::Unconfirmed(error.to_string())).await?;
    Ok((broker, engine, node, replicas))
}

fn startup(log: Log, config: BrokerConfig, defaults: Settings) -> Startup {
    Startup::new(move |seeds| {
        let member = seeds[&config.node_id].clone();
        found_cluster(&log, &config, defaults, member, seeds).map(drop).map_err(|error| error.to_string())
    })
}

/// A broker without metadata, which it gets from its node.
async fn open(options: BrokerOptions, log: &Log, node: &Node) -> Result<BrokerHost, BrokerError> {
    let (config, led) = (&options.config, Arc::new(Led::default()));
    let producers = ProducerStates::open(log).await;
    let history = History::start_shared(log, config, node.founder(), led.clone()).await?;
    let modes = history.as_ref().map(|history| {
        Modes::new(history.storage(config, log, Some(led.clone())), Some(MetadataUploads::new(log, history)))
    });
    let policy = TopicPolicy {
        replication_factor: node.config().replication_factor.into(),
        names_by_id: true,
        ..TopicPolicy::of(config, with_cluster_defaults(options.topic_defaults.clone()))
    };
    let parts = Parts {
        options,
        policy,
        log: log.clone(),
        metadata: Journal::of_cluster(node.clone()),
        producers,
        history,
        modes,
    };
    let (id, topology) = (node.cluster_id().to_owned(), Arc::new(node.clone()));
    let broker = parts.assemble(id, topology, GROUP_PARTITIONS, &mut Found::default())?;
    broker.topics.add_replicated_offsets_topic(GROUP_PARTITIONS);
    led.broker.get_or_init(|| Arc::downgrade(&broker));
    let transactions = Arc::downgrade(&broker.transactions);
    let producers = Arc::downgrade(&broker.topics.producers);
    let (reporter, committer) = (Reporter::new(&broker), Arc::downgrade(&broker));
    node.serve(move |request| {
        let (transactions, producers) = (transactions.upgrade(), producers.upgrade());
        let (reporter, committer) = (reporter.clone(), committer.clone());
        Box::pin(async move {
            match ProducerStates::takes(&request) {
                true => producers?.respond(request).await,
                false if Reporter::takes(&request) => reporter.respond(&request).await,
                false if is_commit(&request) => commit_forwarded(&committer, request).await,
                false => respond_to_peer(&transactions?, &request).await,
            }
        })
    });
    Ok(BrokerHost::new(broker, node.clone(), led))
}
