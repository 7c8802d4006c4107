//! Starts a broker as a node of a cluster.

use std::sync::Arc;

use bytes::Bytes;
use futures_util::future::BoxFuture;
use thalweg::internal::{LogExt, with_format_version};
use thalweg::{Engine, Log};
use thalweg_cluster::node::{Admission, NodeError, RunningNode, Startup};

use crate::admin::Reporter;
use crate::backups;
use crate::catalog::TopicPolicy;
use crate::catalog::modes::Modes;
use crate::config::{BrokerConfig, ConfigError};
use crate::metadata::{Found, Journal};
use crate::node::admission::{AdmissionTask, Applicant, StoreCheck, open_store};
use crate::node::defaults::recall_on_node;
use crate::node::founding::found_cluster;
use crate::node::health::priority_on_node;
use crate::node::host::BrokerHost;
use crate::node::restoring::check_rebuilt_quorum;
use crate::node::roles::{Led, commit_forwarded};
use crate::node::{
    BrokerError, Deployment, Parts, Ports, Running, blocking, fitted, handover, open_engine, trimming,
};
use crate::partition::ProducerStates;
use crate::recovery::{RestoreError, StatedDefaults};
use crate::security::SecurityError;
use crate::services::Broker;
use crate::settings::Settings;
use crate::tiering::{MetadataUploads, check_start};
use crate::topology::{GROUP_PARTITIONS, NamedListener, PeerRequest, security_protocol};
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
    /// The restore of a cluster from its backups.
    #[error(transparent)]
    Restore(#[from] RestoreError),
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

pub(super) fn start(config: BrokerConfig) -> BoxFuture<'static, Result<Running, ClusterError>> {
    Box::pin(start_node(config))
}

async fn start_node(mut config: BrokerConfig) -> Result<Running, ClusterError> {
    if let Some(member) = config.store.etcd.first() {
        let rule = "is for a single broker: the nodes of a cluster share the store without a lease";
        return Err(BrokerError::from(ConfigError::new("store.etcd", member, rule)).into());
    }
    // An orchestrator gives an empty value if it does not know the zone.
    config.cluster.rack.take_if(|rack| rack.is_empty());
    let config = fitted(config, Deployment::Cluster).map_err(BrokerError::from)?;
    Applicant::check(&config).map_err(BrokerError::from)?;
    let ports = Ports::bind(&config).await?;
    let joining = Box::pin(join(config, &ports));
    let (engine, node, host) = ports.refusing_clients(joining).await?;
    // The status now shows this node as up, so new connections wait in the listeners' backlogs.
    host.broker.security.initialize(|error| ClusterError::Unconfirmed(error.to_string())).await?;
    Ok(Running::new(host.broker.clone(), engine, ports, Some((node, host))))
}

/// Opens the log and joins the cluster, which may take indefinitely.
async fn join(
    mut config: BrokerConfig,
    ports: &Ports,
) -> Result<(Engine, RunningNode, BrokerHost), ClusterError> {
    // The cluster's feature level raises the format, so that a node can be rolled back until then.
    config.engine = with_format_version(config.engine, thalweg::internal::wire::REPLICA_VERSION);
    let opening = move || open_engine(&config).map(|engine| (config, engine));
    let (mut config, engine) = blocking(opening).await?;
    engine.reserve_space(priority_on_node);
    check_start(&config, None).await.map_err(BrokerError::from)?;
    check_rebuilt_quorum(&config).await?;
    Box::pin(recall_on_node(&mut config, &engine)).await?;
    let applicant = Applicant::new(&config);
    let advertised = ports.listeners.iter().map(|it| (*it.advertised).clone()).collect();
    let startup = startup(Log::clone(&engine), config.clone(), config.stated_defaults());
    if let Some(admin) = &ports.admin {
        admin.joining(startup.waiting());
    }
    let (id, cluster, data_dir) = (config.node_id, config.cluster.clone(), &config.engine.data_dir);
    let mut node = RunningNode::open(id, cluster, &engine, data_dir, advertised, startup).await?;
    let (admission, listeners) = (Admission::require(node.node()), named_listeners(&config, ports));
    let (host, store) = open(config, &engine, &admission).await?;
    let broker = host.broker.clone();
    let task = AdmissionTask { admission, broker: broker.clone(), applicant, listeners, store };
    node.spawn(async move { match task.run().await {} });
    node.join(Arc::new(host.clone())).await?;
    Ok((engine, node, host))
}

fn named_listeners(config: &BrokerConfig, ports: &Ports) -> Vec<NamedListener> {
    Vec::from_iter(config.listeners.iter().zip(&ports.listeners).map(|(config, bound)| {
        NamedListener::new(config.name.clone(), security_protocol(config), (*bound.advertised).clone())
    }))
}

fn startup(log: Log, config: BrokerConfig, defaults: StatedDefaults) -> Startup {
    Startup::new(move |seeds| {
        let member = seeds[&config.node_id].clone();
        found_cluster(&log, &config, &defaults, member, seeds).map(drop).map_err(|error| error.to_string())
    })
}

/// A broker without metadata, which it gets from its node.
async fn open(
    config: BrokerConfig,
    log: &Log,
    admission: &Admission,
) -> Result<(BrokerHost, Option<Arc<StoreCheck>>), BrokerError> {
    let (node, led) = (admission.node(), Arc::new(Led::default()));
    let producers = ProducerStates::open(log).await;
    let (store, tiering) = open_store(admission, log, &config, led.clone()).await?;
    let modes = tiering.as_ref().map(|tiering| {
        Modes::new(tiering.storage(&config, log, Some(led.clone())), Some(MetadataUploads::new(log, tiering)))
    });
    let policy = TopicPolicy {
        replication_factor: node.config().replication_factor.into(),
        names_by_id: true,
        ..TopicPolicy::of(&config, with_cluster_defaults(config.topic_defaults.clone()))
    };
    let parts = Parts {
        config,
        policy,
        log: log.clone(),
        metadata: Journal::of_cluster(node.clone()),
        producers,
        tiering,
        modes,
    };
    let (id, topology) = (node.cluster_id().to_owned(), Arc::new(node.clone()));
    let broker = parts.assemble(id, topology, GROUP_PARTITIONS, &mut Found::default())?;
    broker.topics.add_replicated_offsets_topic(GROUP_PARTITIONS);
    led.broker.get_or_init(|| Arc::downgrade(&broker));
    let transactions = Arc::downgrade(&broker.transactions);
    let producers = Arc::downgrade(&broker.topics.producers);
    let (reporter, weak_broker) = (Reporter::new(&broker), Arc::downgrade(&broker));
    let store_check = store.as_ref().map(Arc::downgrade).unwrap_or_default();
    let host = BrokerHost::new(broker, node.clone(), led);
    let replicas = Arc::downgrade(&host.replicas);
    node.serve(move |request| {
        let replicas = replicas.upgrade();
        let store_check = store_check.upgrade();
        let (transactions, producers) = (transactions.upgrade(), producers.upgrade());
        let (reporter, weak_broker) = (reporter.clone(), weak_broker.clone());
        Box::pin(async move {
            match PeerRequest::of(&request) {
                Some(PeerRequest::ProducerSnapshot) => producers?.respond(request).await,
                Some(PeerRequest::Report) => reporter.respond(&request).await,
                Some(PeerRequest::ManifestCommit) => commit_forwarded(&weak_broker, request).await,
                Some(PeerRequest::StoreCheck) => store_check?.respond(&request).await,
                Some(PeerRequest::LogStarts) => trimming::respond(&*replicas?, &request).await,
                Some(PeerRequest::DiscardSetAside) if request.len() > 1 => None,
                Some(PeerRequest::DiscardSetAside) => {
                    weak_broker.upgrade()?.topics.set_aside.discard();
                    Some(request)
                }
                Some(PeerRequest::Handover) => handover::respond(&*weak_broker.upgrade()?, &request).await,
                Some(PeerRequest::BackupStep) => back_up(&*weak_broker.upgrade()?, &request).await,
                None => respond_to_peer(&transactions?, &request).await,
            }
        })
    });
    Ok((host, store))
}

async fn back_up(broker: &Broker, request: &[u8]) -> Option<Bytes> {
    let Broker { log, transactions, history: tiering, .. } = broker;
    let store_url = tiering.as_ref().map(|it| it.raw_store().url().to_owned());
    let host = backups::Host { node: broker.topology.node().ok()?, log, transactions, store_url };
    broker.backups.respond(host, request).await
}
