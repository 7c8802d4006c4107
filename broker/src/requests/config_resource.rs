//! What the requests about settings are about: a topic, or the broker's defaults for all topics.

use kafka_protocol::ResponseError;

use crate::catalog::Scope;
use crate::refusal::Refusal;
use crate::requests::Call;
use crate::security::{Operation, Resource};

/// Resource types of Kafka's protocol.
pub(super) const TOPIC: i8 = 2;
pub(super) const BROKER: i8 = 4;

#[derive(Clone, Copy)]
pub(super) enum ConfigResource<'a> {
    Topic(&'a str),
    Broker(Scope),
}

impl<'a> ConfigResource<'a> {
    /// The resource of this type and name, if the client may do `operation` to it.
    pub(super) fn authorized(
        call: &Call,
        operation: Operation,
        resource_type: i8,
        name: &'a str,
    ) -> Result<ConfigResource<'a>, Refusal> {
        let node_id = call.broker.config.node_id;
        let invalid = |why: String| Err(Refusal::invalid(why));
        match resource_type {
            TOPIC if call.access.allows(operation, Resource::Topic(name)) => Ok(ConfigResource::Topic(name)),
            TOPIC => Err(Refusal::of(ResponseError::TopicAuthorizationFailed)),
            BROKER if !call.access.allows(operation, Resource::Cluster) => {
                Err(Refusal::of(ResponseError::ClusterAuthorizationFailed))
            }
            BROKER if name.is_empty() => Ok(ConfigResource::Broker(Scope::Cluster)),
            BROKER if name.parse() == Ok(node_id) => Ok(ConfigResource::Broker(Scope::Broker)),
            BROKER => invalid(format!(
                "unknown broker id: use {node_id}, or an empty name for the cluster's defaults"
            )),
            other => invalid(format!("resource type {other} is not supported; use topic (2) or broker (4)")),
        }
    }
}
