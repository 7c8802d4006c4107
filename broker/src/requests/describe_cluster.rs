//! DescribeCluster (KIP-700), which can list fenced brokers too (KIP-1073).

use kafka_protocol::ResponseError;
use kafka_protocol::messages::describe_cluster_response::DescribeClusterBroker;
use kafka_protocol::messages::{BrokerId, DescribeClusterRequest, DescribeClusterResponse};

use crate::requests::Call;
use crate::requests::authorized::operations;
use crate::security::Resource;

/// Endpoint types (KIP-919).
const BROKER_ENDPOINT: i8 = 1;
const CONTROLLER_ENDPOINT: i8 = 2;

pub(crate) fn answer(call: &Call, request: &DescribeClusterRequest) -> DescribeClusterResponse {
    if request.endpoint_type != BROKER_ENDPOINT {
        let error = match request.endpoint_type {
            CONTROLLER_ENDPOINT => ResponseError::MismatchedEndpointType,
            _ => ResponseError::UnsupportedEndpointType,
        };
        let message = "this is a broker's endpoint: use it as a bootstrap server, not as a controller";
        return DescribeClusterResponse::default()
            .with_error_code(error.code())
            .with_error_message(Some(message.into()));
    }
    let (mut brokers, controller) = call.brokers();
    if request.include_fenced_brokers {
        brokers = call.broker.topology.registered(&call.session.advertised);
    }
    let brokers = brokers.into_iter().map(|it| {
        let broker =
            DescribeClusterBroker::default().with_broker_id(BrokerId(it.id)).with_is_fenced(it.is_fenced);
        broker.with_host(it.host.into()).with_port(it.port.into()).with_rack(it.rack.map(Into::into))
    });
    let response = DescribeClusterResponse::default()
        .with_endpoint_type(request.endpoint_type)
        .with_cluster_id(call.broker.cluster_id.clone().into())
        .with_controller_id(BrokerId(controller))
        .with_brokers(brokers.collect());
    if request.include_cluster_authorized_operations {
        return response.with_cluster_authorized_operations(operations(&call.access, Resource::Cluster));
    }
    response
}
