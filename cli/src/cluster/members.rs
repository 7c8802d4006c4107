//! The commands that change a running cluster. The cluster goes on with a move if the command is interrupted.

use std::time::Duration;

use kafka_protocol::messages::ElectLeadersRequest;
use thalweg_broker::client::{Cluster, To};
use thalweg_broker::cluster::ClusterOperation;
use thalweg_cluster::node::{ClusterStatus, Member, NodeState};

use crate::Global;
use crate::ask::Consent;
use crate::broker::{BrokerArgs, CHANGE_MS, Checked};
use crate::cluster::remote::{self, operate, wait};
use crate::cluster::status::show;
use crate::output::remark;
use crate::values::size;

/// A command gives up waiting when nothing has changed for this long.
const PATIENCE: Duration = Duration::from_secs(120);

#[derive(Debug, clap::Args)]
struct Moving {
    /// From now on, limit each node's reassignment traffic to this many bytes per second
    #[arg(long, value_name = "SIZE", value_parser = size::bytes)]
    throttle: Option<u64>,
    #[command(flatten)]
    broker: BrokerArgs,
}

#[derive(Debug, clap::Args)]
pub(crate) struct AddArgs {
    /// The node's `node_id`
    id: i32,
    /// Its listener for clients
    #[arg(long, value_name = "HOST:PORT")]
    kafka: String,
    /// Its replication listener, `cluster.wal_address`
    #[arg(long, value_name = "HOST:PORT")]
    wal: String,
    /// Its Raft listener, `cluster.raft_address`
    #[arg(long, value_name = "HOST:PORT")]
    raft: String,
    /// Do not reassign partitions to the new node
    #[arg(long)]
    no_rebalance: bool,
    #[command(flatten)]
    moving: Moving,
}

#[derive(Debug, clap::Args)]
pub(crate) struct RemoveArgs {
    /// The node's id; --broker must be another node
    id: i32,
    #[command(flatten)]
    moving: Moving,
}

#[derive(Debug, clap::Args)]
pub(crate) struct RebalanceArgs {
    /// Give each partition this many replicas [default: unchanged]
    #[arg(long, value_name = "N")]
    replication_factor: Option<u16>,
    /// Only this topic
    #[arg(long, value_name = "NAME")]
    topic: Option<String>,
    #[command(flatten)]
    moving: Moving,
}

#[derive(Debug, clap::Args)]
pub(crate) struct ElectArgs {
    /// Give each offline partition any live replica as its leader; acknowledged records may be lost
    #[arg(long)]
    unclean: bool,
    #[command(flatten)]
    broker: BrokerArgs,
}

fn moves(status: &ClusterStatus) -> Option<String> {
    let lag: u64 = status.nodes.iter().map(|node| node.lag_records).sum();
    (status.moving > 0).then(|| format!("{} partitions are moving; {lag} records to copy", status.moving))
}

impl Moving {
    /// Starts moves, and waits until they are complete.
    async fn run(&self, cluster: &mut Cluster, operation: ClusterOperation) -> anyhow::Result<ClusterStatus> {
        if self.throttle.is_some() {
            operate(cluster, ClusterOperation::Throttle(self.throttle)).await?;
        }
        operate(cluster, operation).await?;
        wait(cluster, PATIENCE, moves).await
    }
}

/// Adds a member, and waits until it is up and has the broker's own partitions that it should.
pub(super) async fn join(cluster: &mut Cluster, id: i32, member: Member) -> anyhow::Result<ClusterStatus> {
    operate(cluster, ClusterOperation::AddNode(id, member)).await?;
    let pending = |status: &ClusterStatus| {
        let Some(node) = status.nodes.iter().find(|node| node.id == id) else {
            return Some(format!("waiting for node {id}"));
        };
        let reason = node.error.as_ref().map(|error| format!(": {error}")).unwrap_or_default();
        let is_early = status.nodes.len() <= 3 && !(node.is_voter && node.internal_replicas > 0);
        // A broker of 0.1.1 shows a joining node as up, but without a digest.
        (node.state != NodeState::Up || node.metadata_digest.is_none() || is_early)
            .then(|| format!("waiting for node {id}{reason}"))
            .or(moves(status))
    };
    wait(cluster, PATIENCE, pending).await
}

pub(super) fn add(global: &Global, args: &AddArgs) -> anyhow::Result<()> {
    let status = args.moving.broker.run(async |cluster| {
        let status = join(cluster, args.id, Member::new(&args.kafka, &args.wal, &args.raft)).await?;
        let rebalance = ClusterOperation::Rebalance { replication_factor: None, topic: None };
        if args.no_rebalance { Ok(status) } else { args.moving.run(cluster, rebalance).await }
    })?;
    show(global, &status)
}

pub(super) fn remove(global: &Global, args: &RemoveArgs) -> anyhow::Result<()> {
    let id = args.id;
    let status = args.moving.broker.run(async |cluster| {
        args.moving.run(cluster, ClusterOperation::Drain(id)).await?;
        let replicas = |status: &ClusterStatus| {
            let left =
                status.nodes.iter().find(|it| it.id == id).map(|it| it.replicas + it.internal_replicas);
            left.filter(|left| *left > 0).map(|left| format!("node {id} still has {left} replicas"))
        };
        wait(cluster, PATIENCE, replicas).await?;
        operate(cluster, ClusterOperation::RemoveNode(id)).await?;
        let is_known =
            |it: &ClusterStatus| it.leaving.contains(&id) || it.nodes.iter().any(|node| node.id == id);
        wait(cluster, PATIENCE, |it| is_known(it).then(|| format!("removing node {id} from the quorum")))
            .await
    })?;
    show(global, &status)
}

pub(super) fn rebalance(global: &Global, args: &RebalanceArgs) -> anyhow::Result<()> {
    let operation = ClusterOperation::Rebalance {
        replication_factor: args.replication_factor,
        topic: args.topic.clone(),
    };
    show(global, &args.moving.broker.run(async |cluster| args.moving.run(cluster, operation).await)?)
}

pub(super) fn elect(global: &Global, args: &ElectArgs) -> anyhow::Result<()> {
    let status = args.broker.run(async |cluster| {
        let request = ElectLeadersRequest::default()
            .with_election_type(args.unclean.into())
            .with_topic_partitions(None);
        let response = cluster.call(To::Any, &request.with_timeout_ms(CHANGE_MS)).await?;
        Checked(response.error_code, None).or_say(|| "cannot elect leaders".into())?;
        let results = || response.replica_election_results.iter().flat_map(|topic| &topic.partition_result);
        let elected = results().filter(|result| result.error_code == 0).count();
        remark(format_args!("elected {elected} leaders; {} elections failed", results().count() - elected));
        remote::status(cluster).await
    })?;
    show(global, &status)
}

pub(super) fn discard_set_aside(broker: &BrokerArgs, consent: &Consent) -> anyhow::Result<()> {
    consent.require("Permanently delete all that the nodes have set aside?", "nothing was deleted")?;
    broker.run(async |cluster| operate(cluster, ClusterOperation::DiscardSetAside).await)?;
    remark(format_args!("all nodes are deleting what they had set aside"));
    Ok(())
}
