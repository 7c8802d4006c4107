//! ListOffsets: where a partition begins and ends, and where a time is.

use std::time::Duration;

use kafka_protocol::ResponseError;
use kafka_protocol::messages::list_offsets_request::ListOffsetsPartition;
use kafka_protocol::messages::list_offsets_response::{
    ListOffsetsPartitionResponse, ListOffsetsTopicResponse,
};
use kafka_protocol::messages::{ListOffsetsRequest, ListOffsetsResponse};
use tokio::time::{Instant, timeout_at};

use crate::partition::{Isolation, OffsetQuery};
use crate::refusal::duplicates;
use crate::requests::{Call, parts};
use crate::security::{Operation, Resource};
use crate::transport::fetch_memory::ASSURED_BYTES;

pub(crate) async fn answer(call: &Call, request: ListOffsetsRequest) -> ListOffsetsResponse {
    let mut named = Vec::new();
    for topic in &request.topics {
        named.extend(topic.partitions.iter().map(|asked| (&topic.name, asked.partition_index)));
    }
    let repeated = duplicates(named.into_iter());
    let (isolation, repeated) = (Isolation::of_level(request.isolation_level), &repeated);
    // It is 0 before version 10 (KIP-1075).
    let timeout_ms = u64::try_from(request.timeout_ms).ok().filter(|ms| *ms > 0);
    let deadline = timeout_ms.map(|ms| Instant::now() + Duration::from_millis(ms));
    let mut parts = Vec::new();
    for topic in &request.topics {
        parts.extend(topic.partitions.iter().map(|asked| async move {
            match repeated.contains(&(&topic.name, asked.partition_index)) {
                true => Err(ResponseError::InvalidRequest),
                false => before(deadline, find(call, &topic.name, asked, isolation)).await,
            }
        }));
    }
    let (mut outcomes, mut topics) = (parts::run_each(parts).await.into_iter(), Vec::new());
    for topic in &request.topics {
        let mut partitions = Vec::new();
        for (asked, found) in topic.partitions.iter().zip(&mut outcomes) {
            let (offset, timestamp, epoch) = found.unwrap_or(None).unwrap_or((-1, -1, -1));
            let result = ListOffsetsPartitionResponse::default()
                .with_partition_index(asked.partition_index)
                .with_error_code(found.err().map_or(0, |error| error.code()))
                .with_offset(offset)
                .with_timestamp(timestamp);
            partitions.push(if call.version >= 4 { result.with_leader_epoch(epoch) } else { result });
        }
        topics.push(
            ListOffsetsTopicResponse::default().with_name(topic.name.clone()).with_partitions(partitions),
        );
    }
    ListOffsetsResponse::default().with_topics(topics)
}

async fn before<T>(
    deadline: Option<Instant>,
    lookup: impl Future<Output = Result<T, ResponseError>>,
) -> Result<T, ResponseError> {
    let Some(deadline) = deadline else { return lookup.await };
    timeout_at(deadline, lookup).await.unwrap_or(Err(ResponseError::RequestTimedOut))
}

/// An offset, the time of its record if that was asked for, and its leader epoch.
async fn find(
    call: &Call,
    topic: &str,
    asked: &ListOffsetsPartition,
    isolation: Isolation,
) -> Result<Option<(i64, i64, i32)>, ResponseError> {
    if !call.access.allows(Operation::Describe, Resource::Topic(topic)) {
        return Err(ResponseError::TopicAuthorizationFailed);
    }
    let partition = call.readable_partition(topic, asked.partition_index)?;
    partition.check_epoch(asked.current_leader_epoch)?;
    let query = match asked.timestamp {
        0.. => OffsetQuery::Timestamp(asked.timestamp),
        -1 => OffsetQuery::Latest,
        -2 => OffsetQuery::Earliest,
        -3 => OffsetQuery::MaxTimestamp,
        -4 => OffsetQuery::EarliestLocal,
        -5 => OffsetQuery::LatestTiered,
        -6 if call.version >= 11 => match call.broker.topics.topic(topic) {
            Some(topic) if topic.settings.is_tiered() => OffsetQuery::EarliestPendingUpload,
            _ => return Ok(None),
        },
        _ => return Err(ResponseError::UnsupportedVersion),
    };
    if isolation == Isolation::ReadCommitted && query.needs_end() {
        call.load_transactions(&partition).await?;
    }
    let memory = &call.broker.memory;
    let reads = matches!(query, OffsetQuery::Timestamp(_) | OffsetQuery::MaxTimestamp);
    let _reserved = if reads && memory.shares.is_limited() {
        let batch_bytes = call.broker.topics.topic(topic).map_or(0, |it| it.policy().limits.batch_bytes_max);
        // Its reader holds two batches.
        Some(memory.fetch.large.reserve((2 * batch_bytes as usize).max(ASSURED_BYTES)).await)
    } else {
        None
    };
    partition.find_offset(query, isolation).await.map_err(|error| match error {
        ResponseError::OffsetNotAvailable if call.version < 5 => ResponseError::LeaderNotAvailable,
        error => error,
    })
}
