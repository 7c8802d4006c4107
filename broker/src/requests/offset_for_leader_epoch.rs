//! OffsetForLeaderEpoch: where an epoch ended, for clients that check whether a log was cut (KIP-320).

use kafka_protocol::ResponseError;
use kafka_protocol::messages::offset_for_leader_epoch_request::OffsetForLeaderPartition;
use kafka_protocol::messages::offset_for_leader_epoch_response::{
    EpochEndOffset, OffsetForLeaderTopicResult,
};
use kafka_protocol::messages::{OffsetForLeaderEpochRequest, OffsetForLeaderEpochResponse};

use crate::requests::Call;
use crate::security::{Operation, Resource};

pub(crate) async fn answer(
    call: &Call,
    request: OffsetForLeaderEpochRequest,
) -> OffsetForLeaderEpochResponse {
    let mut topics = Vec::new();
    for topic in request.topics {
        let mut partitions = Vec::new();
        for asked in topic.partitions {
            let result = EpochEndOffset::default().with_partition(asked.partition);
            partitions.push(match end_of(call, &topic.topic, &asked).await {
                Ok((epoch, end)) => result.with_leader_epoch(epoch).with_end_offset(end),
                Err(error) => result.with_leader_epoch(-1).with_end_offset(-1).with_error_code(error.code()),
            });
        }
        topics
            .push(OffsetForLeaderTopicResult::default().with_topic(topic.topic).with_partitions(partitions));
    }
    OffsetForLeaderEpochResponse::default().with_topics(topics)
}

/// The epoch asked for and its end; -1 for one that has not been.
async fn end_of(
    call: &Call,
    topic: &str,
    asked: &OffsetForLeaderPartition,
) -> Result<(i32, i64), ResponseError> {
    if !call.access.allows(Operation::Describe, Resource::Topic(topic)) {
        return Err(ResponseError::TopicAuthorizationFailed);
    }
    let partition = call.readable_partition(topic, asked.partition)?;
    partition.check_epoch(asked.current_leader_epoch)?;
    Ok(partition.end_of_epoch(asked.leader_epoch).await?.unwrap_or((-1, -1)))
}
