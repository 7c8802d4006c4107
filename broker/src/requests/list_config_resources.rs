//! ListConfigResources: the names that DescribeConfigs takes (KIP-1142).

use kafka_protocol::ResponseError;
use kafka_protocol::messages::list_config_resources_response::ConfigResource;
use kafka_protocol::messages::{ListConfigResourcesRequest, ListConfigResourcesResponse};

use crate::requests::Call;
use crate::requests::config_resource::{BROKER, TOPIC};
use crate::security::{Operation, Resource};

/// No resource of these types has settings here, so their lists are empty.
const BROKER_LOGGER: i8 = 8;
const CLIENT_METRICS: i8 = 16;
const GROUP: i8 = 32;
const TYPES: [i8; 5] = [TOPIC, BROKER, BROKER_LOGGER, CLIENT_METRICS, GROUP];

pub(super) fn answer(call: &Call, request: &ListConfigResourcesRequest) -> ListConfigResourcesResponse {
    let response = ListConfigResourcesResponse::default();
    let types: &[i8] = match &request.resource_types[..] {
        _ if call.version == 0 => &[CLIENT_METRICS],
        [] => &TYPES,
        types => types,
    };
    if !call.access.allows(Operation::DescribeConfigs, Resource::Cluster) {
        return response.with_error_code(ResponseError::ClusterAuthorizationFailed.code());
    } else if !types.iter().all(|it| TYPES.contains(it)) {
        return response.with_error_code(ResponseError::UnsupportedVersion.code());
    }
    let resource = |kind, name: String| {
        ConfigResource::default().with_resource_type(kind).with_resource_name(name.into())
    };
    let mut resources = Vec::new();
    if types.contains(&BROKER) {
        resources.extend(call.brokers().0.iter().map(|it| resource(BROKER, it.id.to_string())));
    }
    if types.contains(&TOPIC) {
        resources.extend(call.broker.topics.listed().iter().map(|it| resource(TOPIC, it.name.to_string())));
    }
    response.with_config_resources(resources)
}
