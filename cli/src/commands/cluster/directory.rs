//! The commands for a node's data directory that is not in use.

use std::io::Write;
use std::net::SocketAddr;

use anyhow::ensure;
use thalweg::internal::memory::Memory;
use thalweg_broker::broker::{Deployment, MemoryPlan};
use thalweg_broker::config::BrokerConfig;
use thalweg_cluster::node::Member;

use crate::config::{ConfigArgs, load};
use crate::global::Global;
use crate::terminal::ask::Consent;
use crate::terminal::output::{Out, remark, warn};

#[derive(Debug, clap::Args)]
pub(crate) struct InitArgs {
    /// Where other nodes reach its replication listener [default: as announced, or `cluster.wal_address`]
    #[arg(long, value_name = "HOST:PORT")]
    wal: Option<String>,
    /// Where other nodes reach its Raft listener [default: as announced, or `cluster.raft_address`]
    #[arg(long, value_name = "HOST:PORT")]
    raft: Option<String>,
    #[command(flatten)]
    config: ConfigArgs,
}

fn reachable(given: Option<&String>, default: String, flag: &str) -> anyhow::Result<String> {
    ensure!(
        given.is_some() || !default.parse().is_ok_and(|it: SocketAddr| it.ip().is_unspecified()),
        "other nodes cannot connect to {default}: give {flag}, or set cluster.advertised_host"
    );
    let address = given.cloned().unwrap_or(default);
    let port = address.rsplit_once(':').and_then(|(_, port)| port.parse::<u16>().ok());
    ensure!(port.is_some_and(|port| port > 0), "{flag}={address}: must be HOST:PORT");
    Ok(address)
}

impl InitArgs {
    /// The settings with which to create the node's directory.
    pub(super) fn load(&self, global: &Global) -> anyhow::Result<BrokerConfig> {
        let mut config = load(global, &self.config)?.config;
        if let Some(limit) = Memory::adopt_limit(&config.engine) {
            // A new directory keeps the size of its WAL files, so choose the one that suits a running node.
            let running = MemoryPlan::new(&config, Deployment::Cluster, limit).config;
            config.engine.wal.file_bytes = running.engine.wal.file_bytes;
        }
        Ok(config)
    }

    /// Where others reach the node.
    pub(super) fn member(&self, config: &BrokerConfig) -> anyhow::Result<Member> {
        let (listener, cluster) = (&config.listeners[0], &config.cluster);
        let kafka = listener.advertised.clone().unwrap_or_else(|| listener.address.to_string());
        let host = kafka.rsplit_once(':').map_or("", |(host, _)| host).to_owned();
        let (wal, raft) = match cluster.member(&(host, listener.address.port())) {
            announced if cluster.announces() => (announced.wal, announced.raft),
            _ => (cluster.wal_address.to_string(), cluster.raft_address.to_string()),
        };
        let wal = reachable(self.wal.as_ref(), wal, "--wal")?;
        Ok(Member::new(kafka, wal, reachable(self.raft.as_ref(), raft, "--raft")?))
    }
}

pub(super) fn init(global: &Global, args: &InitArgs) -> anyhow::Result<()> {
    let config = args.load(global)?;
    let (id, node) = (thalweg_broker::cluster::init(&config, args.member(&config)?)?, config.node_id);
    let mut out = Out::new()?;
    if global.json {
        out.json(&serde_json::json!({ "cluster_id": id, "node_id": node }))?;
    } else {
        let dir = config.engine.data_dir.display();
        out.line(format_args!("{dir} is now node {node} of cluster {id}; start it with `thalweg serve`"))?;
    }
    Ok(out.flush()?)
}

pub(super) fn recover_quorum(
    global: &Global,
    args: &ConfigArgs,
    topics: &[String],
    consent: &Consent,
) -> anyhow::Result<()> {
    let config = load(global, args)?.config;
    let dir = config.engine.data_dir.display();
    ensure!(thalweg_cluster::node::is_node(&config.engine.data_dir), "{dir} is not a node of a cluster");
    if config.store.url.is_some() {
        warn(format_args!(
            "the rebuilt quorum takes over store.url, and deletes the topics there that {dir} does not know \
             after cluster.set_aside_ms. To test a backup, use `thalweg cluster restore --new-cluster`"
        ));
    }
    let question = format!("Make {dir} the only voter? Metadata that it lacks is set aside on all nodes.");
    consent.require(&question, "the quorum was not rebuilt")?;
    let members = thalweg_broker::cluster::recover_quorum_with_topics(&config, topics)?;
    remark(format_args!("the quorum is rebuilt: {}", next_steps(config.node_id, members.into_keys())));
    Ok(())
}

fn next_steps(rebuilt: i32, members: impl Iterator<Item = i32>) -> String {
    let others = members.filter(|id| *id != rebuilt).map(|id| format!("node {id}"));
    match Vec::from_iter(others).join(", ") {
        others if others.is_empty() => "start this node".to_owned(),
        others => format!("start this node, and once it serves, start or remove {others}"),
    }
}

#[test]
fn the_steps_after_a_rebuild_name_only_the_other_nodes() {
    assert_eq!(next_steps(2, 1..=3), "start this node, and once it serves, start or remove node 1, node 3");
    assert_eq!(next_steps(2, 2..=2), "start this node");
}
