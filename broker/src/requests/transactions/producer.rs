//! What a transactional producer sends.

use kafka_protocol::ResponseError;
use kafka_protocol::messages::add_partitions_to_txn_response::{
    AddPartitionsToTxnPartitionResult, AddPartitionsToTxnTopicResult,
};
use kafka_protocol::messages::{
    AddOffsetsToTxnRequest, AddOffsetsToTxnResponse, AddPartitionsToTxnRequest, AddPartitionsToTxnResponse,
    EndTxnRequest, EndTxnResponse, ProducerId, TxnOffsetCommitRequest, TxnOffsetCommitResponse,
};

use crate::producers::ProducerEpoch;
use crate::requests::Call;
use crate::requests::transactions::stalls;
use crate::security::{Operation, Resource};
use crate::transactions::{Participant, Participants, coordinator, verify};

/// The longest transactional id, and the longest group id, bytes.
const ID_BYTES_MAX: usize = 1024;

fn authorize(call: &Call, id: &str) -> Result<(), ResponseError> {
    if !call.access.allows(Operation::Write, Resource::TransactionalId(id)) {
        return Err(ResponseError::TransactionalIdAuthorizationFailed);
    }
    if (1..=ID_BYTES_MAX).contains(&id.len()) { Ok(()) } else { Err(ResponseError::InvalidRequest) }
}

/// Clients know PRODUCER_FENCED from a certain version of each request on (KIP-588).
fn for_version(error: ResponseError, knows_fenced: bool) -> ResponseError {
    match error {
        ResponseError::ProducerFenced if !knows_fenced => ResponseError::InvalidProducerEpoch,
        error => error,
    }
}

fn code<T>(call: &Call, result: Result<T, ResponseError>) -> i16 {
    result.err().map_or(0, |error| for_version(error, call.version >= 2).code())
}

/// InitProducerId with a transactional id.
pub(crate) async fn init(
    call: &Call,
    id: &str,
    timeout_ms: i32,
    former: Option<ProducerEpoch>,
) -> Result<ProducerEpoch, ResponseError> {
    authorize(call, id)?;
    let allowed = 1..=call.broker.transactions.config().timeout_max_ms;
    let timeout_ms = u32::try_from(timeout_ms).ok().filter(|it| allowed.contains(it));
    let timeout_ms = timeout_ms.ok_or(ResponseError::InvalidTransactionTimeout)?;
    coordinator::init(&call.broker.transactions, id, timeout_ms, former)
        .await
        .inspect(|_| {
            if former.is_none() {
                stalls::producer_started(call, id);
            }
        })
        .map_err(|it| for_version(it, call.version >= 4))
}

/// All partitions are added, or none.
pub(super) async fn add_partitions(
    call: &Call,
    request: &AddPartitionsToTxnRequest,
) -> AddPartitionsToTxnResponse {
    let (id, topics) = (&request.v3_and_below_transactional_id, &request.v3_and_below_topics);
    let producer =
        ProducerEpoch { id: request.v3_and_below_producer_id.0, epoch: request.v3_and_below_producer_epoch };
    let find = |name: &str, index: i32| {
        authorize(call, id)?;
        if !call.access.allows(Operation::Write, Resource::Topic(name)) {
            return Err(ResponseError::TopicAuthorizationFailed);
        }
        call.broker.topics.check_not_internal(name).map_err(|refusal| refusal.error())?;
        let topic = call.broker.topics.topic(name).filter(|topic| topic.partition(index).is_some());
        Ok(Participant::Partition(topic.ok_or(ResponseError::UnknownTopicOrPartition)?.id, index))
    };
    let all = topics.iter().flat_map(|topic| topic.partitions.iter().map(|index| find(&topic.name, *index)));
    let added = match all.collect::<Result<Participants, _>>() {
        Ok(all) if all.partitions.is_empty() => Ok(()),
        Ok(all) => coordinator::add(&call.broker.transactions, id, producer, &all, Some(&call.origin))
            .await
            .map(drop),
        Err(_) => Err(ResponseError::OperationNotAttempted),
    };
    let results = topics.iter().map(|topic| {
        let partitions = topic.partitions.iter().map(|index| {
            AddPartitionsToTxnPartitionResult::default()
                .with_partition_index(*index)
                .with_partition_error_code(code(call, find(&topic.name, *index).and(added)))
        });
        AddPartitionsToTxnTopicResult::default()
            .with_name(topic.name.clone())
            .with_results_by_partition(partitions.collect())
    });
    AddPartitionsToTxnResponse::default().with_results_by_topic_v3_and_below(results.collect())
}

fn group(id: &str) -> Result<Participants, ResponseError> {
    let participants = Participants::from_iter([Participant::Group(id.to_owned())]);
    if id.len() <= ID_BYTES_MAX { Ok(participants) } else { Err(ResponseError::InvalidGroupId) }
}

pub(super) async fn add_offsets(call: &Call, request: &AddOffsetsToTxnRequest) -> AddOffsetsToTxnResponse {
    let producer = ProducerEpoch { id: request.producer_id.0, epoch: request.producer_epoch };
    let adding = async {
        authorize(call, &request.transactional_id)?;
        if !call.access.allows(Operation::Read, Resource::Group(&request.group_id)) {
            return Err(ResponseError::GroupAuthorizationFailed);
        }
        coordinator::add(
            &call.broker.transactions,
            &request.transactional_id,
            producer,
            &group(&request.group_id)?,
            Some(&call.origin),
        )
        .await
    };
    AddOffsetsToTxnResponse::default().with_error_code(code(call, adding.await))
}

pub(super) async fn commit_offsets(call: &Call, request: &TxnOffsetCommitRequest) -> TxnOffsetCommitResponse {
    let (broker, id) = (&call.broker, &request.transactional_id);
    let producer = ProducerEpoch { id: request.producer_id.0, epoch: request.producer_epoch };
    let verification = async {
        let verified =
            verify(&broker.transactions, id, producer, group(&request.group_id)?, call.version >= 5).await;
        verified.map_err(|error| match error {
            ResponseError::ConcurrentTransactions => ResponseError::CoordinatorLoadInProgress,
            ResponseError::InvalidTxnState if call.version >= 4 => ResponseError::TransactionAbortable,
            error => error,
        })
    };
    let exists = |topic: &str, index| broker.topics.has_readable(topic, index);
    broker.groups.txn_offset_commit(&call.access, &exists, request, &call.origin, verification).await
}

pub(super) async fn end(call: &Call, request: &EndTxnRequest) -> EndTxnResponse {
    let (id, bumps) = (&request.transactional_id, call.version >= 5);
    let producer = ProducerEpoch { id: request.producer_id.0, epoch: request.producer_epoch };
    let ending = async {
        authorize(call, id)?;
        coordinator::end(&call.broker.transactions, id, producer, request.committed, bumps, &call.origin)
            .await
    };
    let ended = ending.await;
    let response = EndTxnResponse::default().with_error_code(code(call, ended));
    match ended {
        Ok(next) if bumps => response.with_producer_id(ProducerId(next.id)).with_producer_epoch(next.epoch),
        _ => response,
    }
}
