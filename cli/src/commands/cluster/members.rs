//! The commands that change a running cluster. The cluster goes on with a move if the command is interrupted.

use std::time::Duration;

use thalweg_broker::client::Cluster;
use thalweg_broker::cluster::ClusterOperation;
use thalweg_cluster::node::{ClusterStatus, Member, NodeState};

use crate::broker::{BrokerArgs, Changes};
use crate::commands::cluster::remote::{operate, wait};
use crate::commands::cluster::status::show;
use crate::global::Global;
use crate::terminal::ask::Consent;
use crate::terminal::output::remark;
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
    #[arg(short, long, value_name = "N")]
    replication_factor: Option<u16>,
    /// Only this topic
    #[arg(short, long, value_name = "NAME")]
    topic: Option<String>,
    #[command(flatten)]
    moving: Moving,
}

fn moves(status: &ClusterStatus) -> Option<String> {
    let lag: u64 = status.nodes.iter().map(|node| node.lag_records).sum();
    (status.moving > 0).then(|| format!("{} partitions are moving; {lag} records to copy", status.moving))
}

impl Moving {
    /// Does the steps of a command, and shows the status. An error names those that were done before it.
    fn run(
        &self,
        global: &Global,
        steps: impl AsyncFnOnce(&mut Cluster, &mut Changes) -> anyhow::Result<ClusterStatus>,
    ) -> anyhow::Result<()> {
        let mut changes = Changes::default();
        let status = self.broker.run(async |cluster| steps(cluster, &mut changes).await);
        show(global, &status.map_err(|error| changes.before(error))?)
    }

    /// Starts moves, and waits until they are complete.
    async fn start(
        &self,
        cluster: &mut Cluster,
        changes: &mut Changes,
        operation: ClusterOperation,
    ) -> anyhow::Result<ClusterStatus> {
        if self.throttle.is_some() {
            operate(cluster, ClusterOperation::Throttle(self.throttle)).await?;
            changes.push("the throttle was set".to_owned());
        }
        operate(cluster, operation.clone()).await?;
        changes.push(match operation {
            ClusterOperation::Drain(id) => format!("node {id} is being drained"),
            _ => "the moves were started".to_owned(),
        });
        wait(cluster, PATIENCE, moves).await
    }
}

/// Adds a member, and waits until it is up and has the broker's own partitions that it should.
pub(super) async fn join(cluster: &mut Cluster, id: i32, member: Member) -> anyhow::Result<ClusterStatus> {
    operate(cluster, ClusterOperation::AddNode(id, member)).await?;
    joined(cluster, id).await
}

async fn joined(cluster: &mut Cluster, id: i32) -> anyhow::Result<ClusterStatus> {
    let pending = |status: &ClusterStatus| {
        let Some(node) = status.nodes.iter().find(|node| node.id == id) else {
            return Some(format!("waiting for node {id}"));
        };
        let reason = node.error.as_ref().map(|error| format!(": {error}")).unwrap_or_default();
        let is_early = status.nodes.len() <= 3 && !(node.is_voter && node.internal_replicas > 0);
        (node.state != NodeState::Up || is_early)
            .then(|| format!("waiting for node {id}{reason}"))
            .or(moves(status))
    };
    wait(cluster, PATIENCE, pending).await
}

pub(super) fn add(global: &Global, args: &AddArgs) -> anyhow::Result<()> {
    let (id, member) = (args.id, Member::new(&args.kafka, &args.wal, &args.raft));
    args.moving.run(global, async |cluster, changes| {
        operate(cluster, ClusterOperation::AddNode(id, member)).await?;
        changes.push(format!("node {id} was added"));
        let status = joined(cluster, id).await?;
        let rebalance = ClusterOperation::Rebalance { replication_factor: None, topic: None };
        if args.no_rebalance { Ok(status) } else { args.moving.start(cluster, changes, rebalance).await }
    })
}

pub(super) fn remove(global: &Global, args: &RemoveArgs) -> anyhow::Result<()> {
    let id = args.id;
    args.moving.run(global, async |cluster, changes| {
        args.moving.start(cluster, changes, ClusterOperation::Drain(id)).await?;
        let replicas = |status: &ClusterStatus| {
            let left =
                status.nodes.iter().find(|it| it.id == id).map(|it| it.replicas + it.internal_replicas);
            left.filter(|left| *left > 0).map(|left| format!("node {id} still has {left} replicas"))
        };
        wait(cluster, PATIENCE, replicas).await?;
        operate(cluster, ClusterOperation::RemoveNode(id)).await?;
        changes.push(format!("node {id} was removed"));
        let is_known =
            |it: &ClusterStatus| it.leaving.contains(&id) || it.nodes.iter().any(|node| node.id == id);
        wait(cluster, PATIENCE, |it| is_known(it).then(|| format!("removing node {id} from the quorum")))
            .await
    })
}

pub(super) fn rebalance(global: &Global, args: &RebalanceArgs) -> anyhow::Result<()> {
    let operation = ClusterOperation::Rebalance {
        replication_factor: args.replication_factor,
        topic: args.topic.clone(),
    };
    args.moving.run(global, async |cluster, changes| args.moving.start(cluster, changes, operation).await)
}

pub(super) fn discard_set_aside(broker: &BrokerArgs, consent: &Consent) -> anyhow::Result<()> {
    consent.require("Permanently delete all that the nodes have set aside?", "nothing was deleted")?;
    broker.run(async |cluster| operate(cluster, ClusterOperation::DiscardSetAside).await)?;
    remark(format_args!("all nodes are deleting what they had set aside"));
    Ok(())
}
