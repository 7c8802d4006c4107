//! The answer to Produce, written without the codec: a producer that waits for it has it 3 µs sooner.

use std::collections::BTreeMap;

use bytes::{BufMut, Bytes};
use kafka_protocol::messages::{ApiKey, TopicName};
use kafka_protocol::protocol::StrBytes;

use super::layout::Layout;
use super::new_leaders::NewLeaders;
use super::response::EncodeError;
use crate::batch::RecordError;

/// The invalid records of rejected batches, by the position of the topic and of the partition in a response.
pub(crate) type RecordErrors = BTreeMap<(usize, usize), Vec<RecordError>>;

/// What a producer is told.
#[derive(Clone, Debug, Default)]
pub struct ProduceAnswer {
    /// In the order of the request.
    pub topics: Vec<ProducedTopic>,
    /// How long the client was held back, ms.
    pub throttle_ms: i32,
}

/// The part of one topic.
#[derive(Clone, Debug, Default)]
pub struct ProducedTopic {
    /// Its name.
    pub name: TopicName,
    /// In the order of the request.
    pub partitions: Vec<ProducedPartition>,
}

/// What became of one batch.
#[derive(Clone, Debug, Default)]
pub struct ProducedPartition {
    /// The partition's number.
    pub index: i32,
    /// Kafka's code for what is wrong with it; 0 if nothing is.
    pub error: i16,
    /// The offset of its first record; -1 if it was not appended.
    pub base_offset: i64,
    /// When it was appended, ms since the Unix epoch, if its records were given that time; else -1.
    pub append_time_ms: i64,
    /// The first record there is; sent from version 5 on.
    pub log_start_offset: i64,
    /// What is wrong, in words; sent from version 8 on.
    pub message: Option<StrBytes>,
}

/// What a partition takes without a message, and a topic with a name of usual length.
const PART_BYTES: usize = 48;
const CURRENT_LEADER_TAG: u8 = 0;

impl ProduceAnswer {
    /// The error code of each partition.
    pub(crate) fn errors(&self) -> impl Iterator<Item = i16> {
        self.topics.iter().flat_map(|topic| &topic.partitions).map(|partition| partition.error)
    }
}

/// Encodes the answer as a whole frame, its length in front.
///
/// # Errors
/// [`EncodeError`] if a name or message is too long for the version.
pub fn encode_produce(
    correlation_id: i32,
    version: i16,
    answer: &ProduceAnswer,
) -> Result<Bytes, EncodeError> {
    encode_produce_naming(correlation_id, version, answer, &RecordErrors::new(), &NewLeaders::default())
}

/// As [`encode_produce`], and names invalid records and new leaders.
pub(crate) fn encode_produce_naming(
    correlation_id: i32,
    version: i16,
    answer: &ProduceAnswer,
    invalid: &RecordErrors,
    leaders: &NewLeaders,
) -> Result<Bytes, EncodeError> {
    let parts = answer.topics.iter().map(|topic| topic.partitions.len() + 1).sum::<usize>();
    let mut frame = Layout::new(ApiKey::Produce, version, correlation_id, PART_BYTES * (parts + 1));
    frame.count(answer.topics.len());
    let mut position = 0;
    for (topic_at, topic) in answer.topics.iter().enumerate() {
        frame.text(&topic.name)?;
        frame.count(topic.partitions.len());
        for (at, partition) in topic.partitions.iter().enumerate() {
            put_partition(&mut frame, partition, invalid.get(&(topic_at, at)).map_or(&[], Vec::as_slice))?;
            leaders.end_partition(&mut frame, CURRENT_LEADER_TAG, position)?;
            position += 1;
        }
        frame.no_tags();
    }
    frame.out.put_i32(answer.throttle_ms);
    leaders.end_response(&mut frame)?;
    Ok(frame.finish(0)?.freeze())
}

fn put_partition(
    frame: &mut Layout,
    partition: &ProducedPartition,
    invalid: &[RecordError],
) -> Result<(), EncodeError> {
    frame.out.put_i32(partition.index);
    frame.out.put_i16(partition.error);
    frame.out.put_i64(partition.base_offset);
    frame.out.put_i64(partition.append_time_ms);
    if frame.version >= 5 {
        frame.out.put_i64(partition.log_start_offset);
    }
    if frame.version >= 8 {
        frame.count(invalid.len());
        for record in invalid {
            frame.out.put_i32(record.index);
            frame.text_or_null(Some(&record.message))?;
            frame.no_tags();
        }
        frame.text_or_null(partition.message.as_deref())?;
    }
    Ok(())
}
