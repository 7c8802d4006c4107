//! The requests that `thalweg cluster` sends to a running node.

use std::time::Duration;

use anyhow::Context;
use thalweg_broker::client::Cluster;
use thalweg_broker::cluster::{ClusterOperation, RESOURCE_TYPE};
use thalweg_cluster::node::ClusterStatus;

use crate::broker::Resource;
use crate::terminal::output::remark;

/// The keys and values of the resource `status` or `metadata`.
pub(crate) async fn describe(
    cluster: &mut Cluster,
    name: &'static str,
) -> anyhow::Result<Vec<(String, String)>> {
    Resource { kind: RESOURCE_TYPE, name, context: &format!("the cluster's {name}") }.describe(cluster).await
}

pub(crate) async fn status(cluster: &mut Cluster) -> anyhow::Result<ClusterStatus> {
    let (_, json) =
        describe(cluster, "status").await?.pop().context("the broker's response has no status")?;
    Ok(serde_json::from_str(&json)?)
}

pub(super) async fn operate(cluster: &mut Cluster, operation: ClusterOperation) -> anyhow::Result<()> {
    let resource = Resource { kind: RESOURCE_TYPE, name: "", context: "cannot change the cluster" };
    resource.operate(cluster, &serde_json::to_string(&operation)?).await
}

/// Polls the status until `pending` says nothing, and shows what it says. It fails if that stays the same for
/// `patience`.
pub(super) async fn wait(
    cluster: &mut Cluster,
    patience: Duration,
    pending: impl Fn(&ClusterStatus) -> Option<String>,
) -> anyhow::Result<ClusterStatus> {
    let (mut shown, mut since) = (String::new(), std::time::Instant::now());
    loop {
        let status = status(cluster).await?;
        let Some(progress) = pending(&status) else { return Ok(status) };
        if progress != shown {
            remark(format_args!("{progress}"));
            (shown, since) = (progress, std::time::Instant::now());
        }
        anyhow::ensure!(
            since.elapsed() < patience,
            "no progress for {patience:?}: {shown}; repeat the command to wait on"
        );
        tokio::time::sleep(Duration::from_millis(300)).await;
    }
}
