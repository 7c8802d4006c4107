//! The requests that `thalweg cluster` sends to a running node.

use std::time::Duration;

use anyhow::Context;
use kafka_protocol::messages::describe_configs_request::DescribeConfigsResource;
use kafka_protocol::messages::incremental_alter_configs_request::{AlterConfigsResource, AlterableConfig};
use kafka_protocol::messages::{DescribeConfigsRequest, IncrementalAlterConfigsRequest};
use thalweg_broker::client::{Cluster, To};
use thalweg_broker::cluster::{ClusterOperation, OPERATION_KEY, RESOURCE_TYPE};
use thalweg_cluster::node::ClusterStatus;

use crate::broker::Checked;
use crate::output::remark;

/// The keys and values of the resource `status` or `metadata`.
pub(crate) async fn describe(
    cluster: &mut Cluster,
    name: &'static str,
) -> anyhow::Result<Vec<(String, String)>> {
    let resource =
        DescribeConfigsResource::default().with_resource_type(RESOURCE_TYPE).with_resource_name(name.into());
    let request = DescribeConfigsRequest::default().with_resources(vec![resource]);
    let result =
        cluster.call(To::Any, &request).await?.results.pop().context("the broker's response is empty")?;
    Checked(result.error_code, result.error_message.as_ref()).or_say(|| format!("the cluster's {name}"))?;
    Ok(result
        .configs
        .into_iter()
        .map(|it| (it.name.to_string(), it.value.unwrap_or_default().to_string()))
        .collect())
}

pub(crate) async fn status(cluster: &mut Cluster) -> anyhow::Result<ClusterStatus> {
    let (_, json) =
        describe(cluster, "status").await?.pop().context("the broker's response has no status")?;
    Ok(serde_json::from_str(&json)?)
}

pub(super) async fn operate(cluster: &mut Cluster, operation: ClusterOperation) -> anyhow::Result<()> {
    let value = Some(serde_json::to_string(&operation)?.into());
    let config = AlterableConfig::default().with_name(OPERATION_KEY.into()).with_value(value);
    let resource =
        AlterConfigsResource::default().with_resource_type(RESOURCE_TYPE).with_configs(vec![config]);
    let request = IncrementalAlterConfigsRequest::default().with_resources(vec![resource]);
    let result =
        cluster.call(To::Any, &request).await?.responses.pop().context("the broker's response is empty")?;
    Ok(Checked(result.error_code, result.error_message.as_ref())
        .or_say(|| "cannot change the cluster".into())?)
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
