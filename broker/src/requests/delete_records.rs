//! DeleteRecords: moves the log start offset forward, for good (KIP-107).

use kafka_protocol::ResponseError;
use kafka_protocol::messages::delete_records_request::DeleteRecordsPartition;
use kafka_protocol::messages::delete_records_response::{
    DeleteRecordsPartitionResult, DeleteRecordsTopicResult,
};
use kafka_protocol::messages::{DeleteRecordsRequest, DeleteRecordsResponse};
use thalweg::Offset;

use crate::catalog::key_of;
use crate::errors;
use crate::metadata::set_log_start;
use crate::requests::Call;
use crate::security::{Operation, Resource};

/// As an offset to delete before: all there is.
const ALL: i64 = -1;

pub(crate) async fn answer(call: &Call, request: DeleteRecordsRequest) -> DeleteRecordsResponse {
    let mut topics = Vec::new();
    for topic in request.topics {
        let mut partitions = Vec::new();
        for asked in topic.partitions {
            let result = DeleteRecordsPartitionResult::default().with_partition_index(asked.partition_index);
            partitions.push(match delete(call, &topic.name, &asked).await {
                Ok(start) => result.with_low_watermark(start),
                Err(error) => result.with_low_watermark(-1).with_error_code(error.code()),
            });
        }
        topics.push(DeleteRecordsTopicResult::default().with_name(topic.name).with_partitions(partitions));
    }
    DeleteRecordsResponse::default().with_topics(topics)
}

/// The log start offset afterwards.
async fn delete(call: &Call, topic: &str, asked: &DeleteRecordsPartition) -> Result<i64, ResponseError> {
    if !call.access.allows(Operation::Delete, Resource::Topic(topic)) {
        return Err(ResponseError::TopicAuthorizationFailed);
    }
    let partition = call.partition(topic, asked.partition_index)?;
    let known = call.broker.topics.topic(topic).ok_or(ResponseError::UnknownTopicOrPartition)?;
    if known.settings.compacts() && !known.settings.deletes() {
        return Err(ResponseError::PolicyViolation);
    }
    if !partition.has_watermark().await? {
        return Err(ResponseError::LeaderNotAvailable);
    }
    let end = partition.high_watermark();
    let to = if asked.offset == ALL { end } else { asked.offset };
    if !(0..=end).contains(&to) {
        return Err(ResponseError::OffsetOutOfRange);
    }
    if let Some(wal) = partition.in_store().filter(|_| to > partition.log_start()) {
        wal.trim(Offset(to as u64)).await.map_err(|error| {
            tracing::warn!(topic, %error, "could not delete records from the object store");
            errors::of_wal(&error)
        })?;
    } else if to > partition.log_start() {
        if let Ok(node) = call.broker.topology.node() {
            let key = key_of(&known, asked.partition_index);
            set_log_start(node, key, to as u64).await.map_err(|refusal| refusal.error())?;
        }
        if let Some(history) = &call.broker.history {
            let trimmed = history.trim(partition.log(), Offset(to as u64)).await;
            trimmed.map_err(|error| {
                tracing::warn!(topic, %error, "could not delete records from tiered storage");
                ResponseError::KafkaStorageError
            })?;
        }
        let trimmed = partition.log().trim(Offset(to as u64)).await;
        trimmed.map_err(|error| errors::of_control(&error))?;
    }
    Ok(partition.log_start())
}
