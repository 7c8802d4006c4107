//! DeleteRecords: moves the log start offset forward, for good (KIP-107).

use kafka_protocol::ResponseError;
use kafka_protocol::messages::delete_records_request::DeleteRecordsPartition;
use kafka_protocol::messages::delete_records_response::{
    DeleteRecordsPartitionResult, DeleteRecordsTopicResult,
};
use kafka_protocol::messages::{DeleteRecordsRequest, DeleteRecordsResponse};

use crate::refusal::Refusal;
use crate::requests::{Call, parts};
use crate::security::{Operation, Resource};

/// As an offset to delete before: all there is.
const ALL: i64 = -1;

pub(crate) async fn answer(call: &Call, request: DeleteRecordsRequest) -> DeleteRecordsResponse {
    // A node that lags would decide from old ACLs and settings.
    let is_current = call.broker.metadata.sync().await.is_ok();
    let mut parts = Vec::new();
    for topic in &request.topics {
        parts.extend(topic.partitions.iter().map(|asked| async move {
            let deleted = if is_current {
                delete(call, &topic.name, asked).await
            } else {
                Err(ResponseError::RequestTimedOut)
            };
            deleted.map_err(Refusal::of)
        }));
    }
    let (mut outcomes, mut topics) = (parts::run_all(parts).await.into_iter(), Vec::new());
    for topic in request.topics {
        let mut partitions = Vec::new();
        for (asked, deleted) in topic.partitions.iter().zip(&mut outcomes) {
            let result = DeleteRecordsPartitionResult::default().with_partition_index(asked.partition_index);
            partitions.push(match deleted {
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
    partition.delete_records(Some(asked.offset).filter(|offset| *offset != ALL)).await
}
