//! The settings of a deployment.

use std::net::{IpAddr, SocketAddr};

use thalweg_broker::broker::{Deployment, Running};
use thalweg_broker::config::{BrokerConfig, ListenerConfig};
use thalweg_broker::topics::Settings;
use thalweg_cluster::config::ClusterConfig;
use thalweg_cluster::node::Member;

use crate::client::{LOGIN_PORT, PORT};

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Kind {
    Single,
    Stateless,
    Cluster,
}

/// The product's defaults, but with small files and caches, and with ACLs that spare anonymous clients.
#[derive(Clone)]
pub(crate) struct Setup {
    pub kind: Kind,
    /// Their ids start at 1.
    pub nodes: i32,
    /// The shards of each node in turn. If it is empty, `broker` says.
    pub shards: Vec<u16>,
    /// So many of the first nodes are seeds. With none, the cluster is set up by commands.
    pub seeds: i32,
    /// Whether nodes announce their names instead of their IP addresses.
    pub has_names: bool,
    pub broker: BrokerConfig,
    pub topic_defaults: Settings,
    pub cluster: ClusterConfig,
}

impl Setup {
    pub(crate) fn single() -> Setup {
        let mut broker = BrokerConfig::default();
        (broker.admin.enabled, broker.topics.auto_create) = (false, false);
        (broker.security.authorization, broker.security.super_users) = (true, vec!["User:ANONYMOUS".into()]);
        let engine = &mut broker.engine;
        engine.data_dir = "simulated".into();
        (engine.wal.file_bytes, engine.group.bytes_max) = (2 << 20, 256 << 10);
        (engine.limits.batch_bytes_max, engine.limits.queue_requests_max) = (1100 << 10, 1024);
        engine.cache.bytes = 6 << 20;
        let (topic_defaults, cluster) = Default::default();
        Setup {
            kind: Kind::Single,
            nodes: 1,
            shards: Vec::new(),
            seeds: 0,
            has_names: false,
            broker,
            topic_defaults,
            cluster,
        }
    }

    pub(crate) fn stateless() -> Setup {
        Setup { kind: Kind::Stateless, ..Setup::single().with_store() }
    }

    pub(crate) fn cluster(nodes: i32) -> Setup {
        Setup { kind: Kind::Cluster, nodes, ..Setup::single() }.with(|it| it.cluster.enabled = true)
    }

    pub(crate) fn with_store(self) -> Setup {
        self.with(|it| it.broker.store.url = Some(super::store::URL.to_owned()))
    }

    pub(crate) fn with(mut self, change: impl FnOnce(&mut Setup)) -> Setup {
        change(&mut self);
        self
    }

    pub(super) fn of_node(mut self, node: i32, machine: IpAddr) -> Setup {
        let listener = |port| ListenerConfig {
            address: SocketAddr::new(machine, port),
            authentication: port == LOGIN_PORT,
            ..ListenerConfig::default()
        };
        (self.broker.node_id, self.broker.listeners) = (node, vec![listener(PORT), listener(LOGIN_PORT)]);
        self.cluster.rack.get_or_insert_with(|| format!("rack-{node}"));
        let shards = self.shards.iter().cycle().nth(node as usize - 1);
        self.broker.engine.shards = shards.copied().or(self.broker.engine.shards);
        self.cluster.wal_address.set_ip(machine);
        self.cluster.raft_address.set_ip(machine);
        self
    }

    pub(crate) fn member(&self) -> Member {
        let (kafka, cluster) = (self.broker.listeners[0].address, &self.cluster);
        Member::new(kafka.to_string(), cluster.wal_address.to_string(), cluster.raft_address.to_string())
    }

    /// All settings in one.
    pub(crate) fn config(&self) -> BrokerConfig {
        let mut config = self.broker.clone();
        (config.topic_defaults, config.cluster) = (self.topic_defaults.clone(), self.cluster.clone());
        config.backup_dir = Some("backups".into());
        config
    }

    pub(crate) async fn start(self) -> Result<Running, String> {
        let deployment = match self.kind {
            Kind::Single => Deployment::Single,
            Kind::Stateless => Deployment::Stateless,
            Kind::Cluster => Deployment::Cluster,
        };
        Running::launch(self.config(), deployment).await.map_err(explain)
    }
}

/// An error with its causes.
pub(super) fn explain(error: impl std::error::Error) -> String {
    let causes = std::iter::successors(error.source(), |cause| cause.source());
    causes.fold(error.to_string(), |text, cause| format!("{text}: {cause}"))
}
