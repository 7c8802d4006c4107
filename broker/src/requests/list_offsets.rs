//! ListOffsets: where a partition begins and ends, and where a time is.

use kafka_protocol::ResponseError;
use kafka_protocol::messages::list_offsets_request::ListOffsetsPartition;
use kafka_protocol::messages::list_offsets_response::{
    ListOffsetsPartitionResponse, ListOffsetsTopicResponse,
};
use kafka_protocol::messages::{ListOffsetsRequest, ListOffsetsResponse};

use crate::partition::TopicPartition;
use crate::refusal::duplicates;
use crate::requests::Call;
use crate::requests::fetch::READ_COMMITTED;
use crate::security::{Operation, Resource};

/// Times that stand for places: the end, the start, the latest time there is (KIP-734), and the start of what
/// is on local disks (KIP-405).
const LATEST: i64 = -1;
const EARLIEST: i64 = -2;
const MAX_TIMESTAMP: i64 = -3;
const EARLIEST_LOCAL: i64 = -4;
/// The last one that the object store has (KIP-1005).
const LATEST_TIERED: i64 = -5;

pub(crate) async fn answer(call: &Call, request: ListOffsetsRequest) -> ListOffsetsResponse {
    let mut named = Vec::new();
    for topic in &request.topics {
        named.extend(topic.partitions.iter().map(|asked| (&topic.name, asked.partition_index)));
    }
    let repeated = duplicates(named.into_iter());
    let mut topics = Vec::new();
    for topic in &request.topics {
        let mut partitions = Vec::new();
        for asked in &topic.partitions {
            let found = match repeated.contains(&(&topic.name, asked.partition_index)) {
                true => Err(ResponseError::InvalidRequest),
                false => find(call, &topic.name, asked, request.isolation_level == READ_COMMITTED).await,
            };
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

/// An offset, the time of its record if that was asked for, and its leader epoch.
async fn find(
    call: &Call,
    topic: &str,
    asked: &ListOffsetsPartition,
    read_committed: bool,
) -> Result<Option<(i64, i64, i32)>, ResponseError> {
    if !call.access.allows(Operation::Describe, Resource::Topic(topic)) {
        return Err(ResponseError::TopicAuthorizationFailed);
    }
    let partition = call.readable_partition(topic, asked.partition_index)?;
    partition.check_epoch(asked.current_leader_epoch)?;
    let has_start = asked.timestamp == LATEST || partition.knows_log_start();
    let needs_end = !matches!(asked.timestamp, EARLIEST | EARLIEST_LOCAL);
    if !has_start || (needs_end && !partition.has_watermark().await?) {
        return Err(if call.version >= 5 {
            ResponseError::OffsetNotAvailable
        } else {
            ResponseError::LeaderNotAvailable
        });
    }
    if read_committed && needs_end {
        call.know_transactions(&partition).await?;
    }
    let stable_offset = read_committed.then(|| partition.stable_offset());
    let is_stable = |(offset, _): &(i64, i64)| stable_offset.is_none_or(|end| *offset < end);
    let found = match asked.timestamp {
        LATEST => Ok(Some((stable_offset.unwrap_or_else(|| partition.high_watermark()), -1))),
        EARLIEST => Ok(Some((partition.log_start(), -1))),
        EARLIEST_LOCAL => Ok(Some((partition.local_start(), -1))),
        LATEST_TIERED => {
            let end = match partition.in_store() {
                Some(wal) => wal.merged_end(),
                None => call.broker.history.as_ref().and_then(|history| history.end(partition.log().id())),
            };
            Ok(end.filter(|end| end.0 > 0).map(|end| (end.0 as i64 - 1, -1)))
        }
        MAX_TIMESTAMP => latest_time(&partition).await.map(|it| it.filter(is_stable)),
        timestamp if timestamp >= 0 => {
            partition.first_at_or_after(timestamp).await.map(|it| it.filter(is_stable))
        }
        _ => Err(ResponseError::UnsupportedVersion),
    };
    let Some((offset, timestamp)) = found? else { return Ok(None) };
    Ok(Some((offset, timestamp, partition.epoch_of(offset).await)))
}

/// The first record with the latest time of all. Looking for a time is cheap, so the latest one that there is
/// anything at or behind is halved down to: 63 look-ups.
async fn latest_time(partition: &TopicPartition) -> Result<Option<(i64, i64)>, ResponseError> {
    let Some(mut found) = partition.first_at_or_after(0).await? else { return Ok(None) };
    let mut beyond = i64::MAX;
    while found.1 < beyond - 1 {
        let middle = found.1 + (beyond - found.1) / 2;
        match partition.first_at_or_after(middle).await? {
            Some(later) => found = later,
            None => beyond = middle,
        }
    }
    Ok(Some(found))
}
