//! The resource through which `thalweg cluster` reads and changes a cluster.

use kafka_protocol::ResponseError;
use kafka_protocol::messages::describe_configs_response::DescribeConfigsResourceResult;
use thalweg_cluster::node::Node;

use crate::refusal::Refusal;
use crate::requests::{Call, cluster_changes};
use crate::security::{Operation, Resource};
use crate::topology::shown;

fn authorized(call: &Call, operation: Operation) -> Result<&Node, Refusal> {
    if !call.access.allows(operation, Resource::Cluster) {
        return Err(Refusal::of(ResponseError::ClusterAuthorizationFailed));
    }
    call.broker.topology.node()
}

pub(super) async fn operate(call: &Call, operation: &str) -> Result<(), Refusal> {
    call.broker.metadata.sync().await?;
    let node = authorized(call, Operation::Alter)?;
    let operation = serde_json::from_str(operation)
        .map_err(|error| Refusal::invalid(format!("the operation is invalid: {error}")))?;
    cluster_changes::operate(node, &call.broker.topics, operation).await
}

pub(super) async fn describe(call: &Call, name: &str) -> Result<Vec<DescribeConfigsResourceResult>, Refusal> {
    let entries = match name {
        "status" => {
            let status = authorized(call, Operation::Describe)?.status().await;
            vec![(name.to_owned(), serde_json::to_string(&status).expect("the status serializes to JSON"))]
        }
        // It names every topic, user and ACL.
        "metadata" => shown(&authorized(call, Operation::Alter)?.metadata()),
        _ => {
            return Err(Refusal::new(
                ResponseError::InvalidRequest,
                "the resource must be status or metadata",
            ));
        }
    };
    if call.version < 4 {
        return Err(Refusal::new(
            ResponseError::UnsupportedVersion,
            "this resource needs DescribeConfigs version 4",
        ));
    }
    let entry = |(key, value): (String, String)| {
        DescribeConfigsResourceResult::default()
            .with_name(key.into())
            .with_value(Some(value.into()))
            .with_read_only(true)
    };
    Ok(entries.into_iter().map(entry).collect())
}
