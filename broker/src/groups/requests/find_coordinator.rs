//! FindCoordinator, versions 0 to 6.

use kafka_protocol::ResponseError;
use kafka_protocol::messages::find_coordinator_response::Coordinator;
use kafka_protocol::messages::{BrokerId, FindCoordinatorRequest, FindCoordinatorResponse};
use kafka_protocol::protocol::StrBytes;

use crate::security::{Access, Operation, Resource};

const GROUP: i8 = 0;
const TRANSACTION: i8 = 1;

/// `locate` gives the id, host and port of a key's coordinator, if it has one.
pub(crate) fn find_coordinator(
    locate: impl Fn(&str) -> Option<(i32, String, u16)>,
    access: &Access,
    version: i16,
    request: FindCoordinatorRequest,
) -> FindCoordinatorResponse {
    let locate = |key: &str| locate(key).ok_or(ResponseError::CoordinatorNotAvailable);
    let judge = |key: &str| match request.key_type {
        GROUP if access.allows(Operation::Describe, Resource::Group(key)) => locate(key),
        GROUP => Err(ResponseError::GroupAuthorizationFailed),
        TRANSACTION if access.allows(Operation::Describe, Resource::TransactionalId(key)) => locate(key),
        TRANSACTION => Err(ResponseError::TransactionalIdAuthorizationFailed),
        // Also the share coordinator of version 6, as on a Kafka broker without share groups.
        _ => Err(ResponseError::InvalidRequest),
    };
    let response = FindCoordinatorResponse::default();
    if version >= 4 {
        let coordinators = request.coordinator_keys.into_iter().map(|key| match judge(&key) {
            Ok((node_id, host, port)) => Coordinator::default()
                .with_key(key)
                .with_node_id(BrokerId(node_id))
                .with_host(host.into())
                .with_port(port.into()),
            Err(error) => Coordinator::default()
                .with_key(key)
                .with_node_id(BrokerId(-1))
                .with_port(-1)
                .with_error_code(error.code())
                .with_error_message(Some(StrBytes::from_string(error.to_string()))),
        });
        return response.with_coordinators(coordinators.collect());
    }
    match judge(&request.key) {
        Ok((node_id, host, port)) => {
            response.with_node_id(BrokerId(node_id)).with_host(host.into()).with_port(port.into())
        }
        Err(error) => response
            .with_node_id(BrokerId(-1))
            .with_port(-1)
            .with_error_code(error.code())
            .with_error_message(Some(StrBytes::from_string(error.to_string()))),
    }
}
