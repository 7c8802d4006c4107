//! Prints the state of a cluster.

use std::io::Write;

use serde::Serialize;
use thalweg_broker::client::Cluster;
use thalweg_cluster::node::{ClusterStatus, NodeStatus};

use crate::broker::BrokerArgs;
use crate::commands::cluster::affected::{self, Affected, has_majority};
use crate::commands::cluster::remote;
use crate::global::Global;
use crate::terminal::output::{Out, table};

/// One node that is down can affect thousands of partitions.
const AFFECTED_SHOWN_MAX: usize = 20;

/// The status with the names of the partitions that it counts. Also for `--json`.
#[derive(Serialize)]
pub(super) struct Report {
    #[serde(flatten)]
    pub status: ClusterStatus,
    pub affected_partitions: Vec<Affected>,
}

impl Report {
    pub(super) async fn ask(cluster: &mut Cluster) -> anyhow::Result<Report> {
        let status = remote::status(cluster).await?;
        Ok(Report { affected_partitions: affected::find(cluster, &status).await, status })
    }

    pub(super) fn print(&self, out: &mut Out) -> std::io::Result<()> {
        print(out, &self.status, &self.affected_partitions)
    }
}

pub(super) fn run(global: &Global, broker: &BrokerArgs) -> anyhow::Result<()> {
    let (report, mut out) = (broker.run(Report::ask)?, Out::new()?);
    if global.json { out.json(&report) } else { report.print(&mut out) }?;
    Ok(out.flush()?)
}

pub(super) fn show(global: &Global, status: &ClusterStatus) -> anyhow::Result<()> {
    let mut out = Out::new()?;
    if global.json { out.json(status) } else { print(&mut out, status, &[]) }?;
    Ok(out.flush()?)
}

fn print(out: &mut Out, status: &ClusterStatus, affected: &[Affected]) -> std::io::Result<()> {
    let ClusterStatus { cluster_id, partitions, under_replicated, offline, moving, .. } = status;
    out.line(format_args!("cluster     {cluster_id}"))?;
    out.line(format_args!(
        "partitions  {partitions}; with the internal ones: {under_replicated} under-replicated, \
         {offline} offline, {moving} moving"
    ))?;
    out.line(format_args!("features    level {}", status.feature_level))?;
    out.line("")?;
    let row = |node: &NodeStatus| {
        let role = if node.is_voter { "voter" } else { "learner" };
        [
            node.id.to_string(),
            node.state.name().to_owned(),
            if status.controller == Some(node.id) { "controller" } else { role }.to_owned(),
            node.addresses.kafka.clone(),
            node.rack.clone().unwrap_or_else(|| "-".to_owned()),
            node.leaders.to_string(),
            node.replicas.to_string(),
            node.lag_records.to_string(),
        ]
    };
    let rows: Vec<_> = status.nodes.iter().map(row).collect();
    table(out, ["NODE", "STATE", "ROLE", "ADDRESS", "RACK", "LEADERS", "REPLICAS", "LAG"], &rows)?;
    for (node, error) in status.nodes.iter().filter_map(|node| Some((node.id, node.error.as_ref()?))) {
        out.line(format_args!("cannot connect to node {node}: {error}"))?;
    }
    for node in &status.nodes {
        for problem in &node.problems {
            out.line(format_args!("node {}: {problem}", node.id))?;
        }
    }
    if !affected.is_empty() {
        out.line("")?;
        affected::print(out, affected, AFFECTED_SHOWN_MAX)?;
    }
    // An election needs a majority of the voters.
    if *offline > 0 && has_majority(status) {
        out.line(
            "offline partitions need an in-sync replica to return; only if none can, run `thalweg cluster \
             elect --unclean`, which may lose records",
        )?;
    }
    Ok(())
}
