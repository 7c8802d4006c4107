//! The resource through which `thalweg backup` starts, follows and cancels a backup.

use kafka_protocol::ResponseError;
use kafka_protocol::messages::describe_configs_response::DescribeConfigsResourceResult;

use crate::backups::Backups;
use crate::refusal::Refusal;
use crate::requests::Call;
use crate::security::{Operation, Resource};

/// Alter on the cluster is the right to manage users and ACLs, so it already gives access to all data.
fn authorized(call: &Call) -> Result<&Backups, Refusal> {
    if !call.access.allows(Operation::Alter, Resource::Cluster) {
        return Err(Refusal::of(ResponseError::ClusterAuthorizationFailed));
    }
    if call.broker.is_stateless() {
        return Err(Refusal::invalid(
            "a stateless broker has no data directory; all its data is in the object store",
        ));
    }
    Ok(&call.broker.backups)
}

pub(super) fn operate(call: &Call, name: &str, operation: &str) -> Result<(), Refusal> {
    let backups = authorized(call)?;
    match operation {
        "start" => match call.broker.topology.node() {
            Ok(node) => backups.start_on_cluster(node, name),
            Err(_) => backups.start(&call.broker.log, name),
        },
        "cancel" => backups.cancel(name),
        _ => Err(Refusal::invalid("the operation must be start or cancel")),
    }
}

pub(super) fn describe(call: &Call, name: &str) -> Result<Vec<DescribeConfigsResourceResult>, Refusal> {
    let status =
        serde_json::to_string(&authorized(call)?.status(name)?).expect("the status serializes to JSON");
    let entry = DescribeConfigsResourceResult::default().with_name("status".into()).with_read_only(true);
    Ok(vec![entry.with_value(Some(status.into()))])
}
