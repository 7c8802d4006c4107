//! InitProducerId: a number for an idempotent producer, never given to another (KIP-98).

use kafka_protocol::ResponseError;
use kafka_protocol::messages::{InitProducerIdRequest, InitProducerIdResponse, ProducerId};

use crate::errors;
use crate::requests::Call;
use crate::security::{Operation, Resource};

pub(crate) async fn answer(call: &Call, request: &InitProducerIdRequest) -> InitProducerIdResponse {
    match give(call, request).await {
        Ok(id) => InitProducerIdResponse::default().with_producer_id(ProducerId(id)).with_producer_epoch(0),
        Err(error) => InitProducerIdResponse::default()
            .with_producer_id(ProducerId(-1))
            .with_producer_epoch(-1)
            .with_error_code(error.code()),
    }
}

async fn give(call: &Call, request: &InitProducerIdRequest) -> Result<i64, ResponseError> {
    if request.transactional_id.is_some() {
        // The transaction APIs are not advertised: only a client that does not look gets here.
        return Err(ResponseError::UnsupportedVersion);
    }
    // Who may write to any topic may do so idempotently (KIP-679).
    let idempotent = || call.access.allows(Operation::IdempotentWrite, Resource::Cluster);
    if !call.access.allows_for_any_topic(Operation::Write) && !idempotent() {
        return Err(ResponseError::ClusterAuthorizationFailed);
    }
    if (request.producer_id.0 == -1) != (request.producer_epoch == -1) {
        return Err(ResponseError::InvalidRequest);
    }
    // A producer that lost its place asks with its old id (KIP-360): a new one serves it as well.
    call.broker.producer_ids.next().await.map_err(|error| match call.broker.cluster {
        // As in Kafka, when the controller gives no block of ids: clients retry it.
        Some(_) => ResponseError::CoordinatorLoadInProgress,
        None => errors::of_journal(&error),
    })
}
