//! What an operator's tools send to find and abort transactions (KIP-664).

use std::collections::HashSet;
use std::time::Duration;

use kafka_protocol::ResponseError;
use kafka_protocol::messages::describe_producers_response::{
    PartitionResponse, ProducerState, TopicResponse,
};
use kafka_protocol::messages::describe_transactions_response::{TopicData, TransactionState};
use kafka_protocol::messages::write_txn_markers_response::{
    WritableTxnMarkerPartitionResult, WritableTxnMarkerResult, WritableTxnMarkerTopicResult,
};
use kafka_protocol::messages::{
    DescribeProducersRequest, DescribeProducersResponse, DescribeTransactionsRequest,
    DescribeTransactionsResponse, ListTransactionsRequest, ListTransactionsResponse, ProducerId, TopicName,
    TransactionalId, WriteTxnMarkersRequest, WriteTxnMarkersResponse, list_transactions_response,
};
use kafka_protocol::protocol::StrBytes;
use thalweg_remote::internal::threads::spawn_blocking;
use tokio::time::{Instant, timeout_at};

use crate::clock::now_ms;
use crate::producers::{ActiveProducer, ProducerEpoch};
use crate::re2;
use crate::requests::Call;
use crate::security::{Operation, Resource};
use crate::transactions::record::Record;

/// Every state that Kafka has a name for.
const STATES: [&str; 8] = [
    "Empty",
    "Ongoing",
    "PrepareCommit",
    "PrepareAbort",
    "CompleteCommit",
    "CompleteAbort",
    "Dead",
    "PrepareEpochFence",
];
/// How long a request waits for its partitions.
const TIMEOUT: Duration = Duration::from_secs(20);

pub(super) async fn list(call: &Call, request: &ListTransactionsRequest) -> ListTransactionsResponse {
    let mut response = list_without_pattern(call, request);
    let Some(pattern) = request.transactional_id_pattern.clone().filter(|it| !it.is_empty()) else {
        return response;
    };
    let listed = std::mem::take(&mut response.transaction_states);
    let permit = call.broker.memory.validators.clone().acquire_owned().await;
    let matching = spawn_blocking(move || {
        let _permit = permit;
        re2::matching(&pattern, listed, |it| it.transactional_id.as_str())
    });
    match matching.await {
        Ok(Ok(matched)) => response.with_transaction_states(matched),
        Ok(Err(_)) => response.with_error_code(ResponseError::InvalidRegularExpression.code()),
        Err(_) => response.with_error_code(ResponseError::CoordinatorNotAvailable.code()),
    }
}

fn list_without_pattern(call: &Call, request: &ListTransactionsRequest) -> ListTransactionsResponse {
    let partitions = call.broker.transactions.partitions();
    if partitions.iter().any(|it| matches!(it, Err(ResponseError::CoordinatorLoadInProgress))) {
        return ListTransactionsResponse::default()
            .with_error_code(ResponseError::CoordinatorLoadInProgress.code());
    }
    let states: HashSet<&str> = request.state_filters.iter().map(|it| it.as_str()).collect();
    let producers: HashSet<i64> = request.producer_id_filters.iter().map(|it| it.0).collect();
    let started_before = now_ms().saturating_sub(request.duration_filter);
    let matches = |record: &&Record| {
        (states.is_empty() || states.contains(record.state.name()))
            && (producers.is_empty() || producers.contains(&record.producer.id))
            && (request.duration_filter < 0 || record.started_ms < started_before)
    };
    let entries = partitions.iter().flatten().flat_map(|partition| partition.entries());
    let visible =
        entries.filter(|it| call.access.would_allow(Operation::Describe, Resource::TransactionalId(&it.id)));
    let listed = visible.filter_map(|entry| {
        entry.lock().record.as_ref().filter(matches).map(|record| {
            list_transactions_response::TransactionState::default()
                .with_transactional_id(TransactionalId(entry.id.to_string().into()))
                .with_producer_id(ProducerId(record.producer.id))
                .with_transaction_state(StrBytes::from_static_str(record.state.name()))
        })
    });
    let unknown = request.state_filters.iter().filter(|it| !STATES.contains(&it.as_str()));
    ListTransactionsResponse::default()
        .with_unknown_state_filters(unknown.cloned().collect())
        .with_transaction_states(listed.collect())
}

pub(super) fn describe(call: &Call, request: &DescribeTransactionsRequest) -> DescribeTransactionsResponse {
    let mut seen = HashSet::new();
    let states = request.transactional_ids.iter().filter(|id| seen.insert(*id)).map(|id| {
        let refused = |error: ResponseError| TransactionState::default().with_error_code(error.code());
        describe_one(call, id).unwrap_or_else(refused).with_transactional_id(id.clone())
    });
    DescribeTransactionsResponse::default().with_transaction_states(states.collect())
}

fn describe_one(call: &Call, id: &str) -> Result<TransactionState, ResponseError> {
    if !call.access.allows(Operation::Describe, Resource::TransactionalId(id)) {
        return Err(ResponseError::TransactionalIdAuthorizationFailed);
    }
    let entry = call.broker.transactions.partition(id)?.find(id);
    let record =
        entry.and_then(|it| it.lock().record.clone()).ok_or(ResponseError::TransactionalIdNotFound)?;
    let topics = record.participants.partitions.into_iter().filter_map(|(topic, partitions)| {
        let name = call.broker.topics.topic_by_id(topic)?.name.to_string();
        call.access.would_allow(Operation::Describe, Resource::Topic(&name)).then(|| {
            TopicData::default()
                .with_topic(TopicName(name.into()))
                .with_partitions(Vec::from_iter(partitions))
        })
    });
    Ok(TransactionState::default()
        .with_transaction_state(StrBytes::from_static_str(record.state.name()))
        .with_transaction_timeout_ms(record.timeout_ms.cast_signed())
        .with_transaction_start_time_ms(record.started_ms)
        .with_producer_id(ProducerId(record.producer.id))
        .with_producer_epoch(record.producer.epoch)
        .with_topics(topics.collect()))
}

pub(super) async fn describe_producers(
    call: &Call,
    request: &DescribeProducersRequest,
) -> DescribeProducersResponse {
    let (deadline, mut seen, mut topics) = (Instant::now() + TIMEOUT, HashSet::new(), Vec::new());
    for topic in &request.topics {
        let mut partitions = Vec::new();
        for &index in topic.partition_indexes.iter().filter(|index| seen.insert((&topic.name, **index))) {
            let describing = async {
                if !call.access.allows(Operation::Read, Resource::Topic(&topic.name)) {
                    return Err(ResponseError::TopicAuthorizationFailed);
                }
                match call.readable_partition(&topic.name, index) {
                    Ok(leader) => leader.active_producers().await,
                    Err(error) => {
                        let topic = call.broker.topics.topic(&topic.name).ok_or(error)?;
                        call.follower(&topic, index).ok_or(error)?.active_producers()
                    }
                }
            };
            let response = PartitionResponse::default().with_partition_index(index);
            partitions.push(match timeout_at(deadline, describing).await {
                Ok(Ok(all)) => response.with_active_producers(all.iter().map(producer_state).collect()),
                Ok(Err(error)) => response.with_error_code(error.code()),
                Err(_) => response.with_error_code(ResponseError::RequestTimedOut.code()),
            });
        }
        topics.push(TopicResponse::default().with_name(topic.name.clone()).with_partitions(partitions));
    }
    DescribeProducersResponse::default().with_topics(topics)
}

fn producer_state(active: &ActiveProducer) -> ProducerState {
    ProducerState::default()
        .with_producer_id(ProducerId(active.producer.id))
        .with_producer_epoch(active.producer.epoch.into())
        .with_last_sequence(active.last_sequence)
        .with_last_timestamp(active.seen_ms)
        .with_coordinator_epoch(active.coordinator_epoch.map_or(-1, u32::cast_signed))
        .with_current_txn_start_offset(active.open_from.map_or(-1, u64::cast_signed))
}

/// WriteTxnMarkers. Coordinators do not use it, so it only aborts.
pub(super) async fn abort(call: &Call, request: &WriteTxnMarkersRequest) -> WriteTxnMarkersResponse {
    let is_current = call.refresh_access().await.is_ok();
    let is_allowed = call.access.allows(Operation::Alter, Resource::Cluster);
    let (deadline, mut markers) = (Instant::now() + TIMEOUT, Vec::new());
    for marker in &request.markers {
        let producer = ProducerEpoch { id: marker.producer_id.0, epoch: marker.producer_epoch };
        let mut topics = Vec::new();
        for topic in &marker.topics {
            let mut partitions = Vec::new();
            for &index in &topic.partition_indexes {
                let aborting = async {
                    match (is_allowed, marker.transaction_result) {
                        _ if !is_current => Err(ResponseError::RequestTimedOut),
                        (false, _) => Err(ResponseError::ClusterAuthorizationFailed),
                        (true, true) => Err(ResponseError::InvalidRequest),
                        (true, false) => call.partition(&topic.name, index)?.force_abort(producer).await,
                    }
                };
                let aborted =
                    timeout_at(deadline, aborting).await.unwrap_or(Err(ResponseError::RequestTimedOut));
                let result = WritableTxnMarkerPartitionResult::default().with_partition_index(index);
                partitions.push(result.with_error_code(aborted.err().map_or(0, |error| error.code())));
            }
            let result = WritableTxnMarkerTopicResult::default().with_name(topic.name.clone());
            topics.push(result.with_partitions(partitions));
        }
        markers.push(
            WritableTxnMarkerResult::default().with_producer_id(marker.producer_id).with_topics(topics),
        );
    }
    WriteTxnMarkersResponse::default().with_markers(markers)
}
