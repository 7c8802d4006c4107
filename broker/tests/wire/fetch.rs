//! Our own answer to Fetch beside the codec's.

use bytes::{BufMut, Bytes, BytesMut};
use kafka_protocol::messages::fetch_response::{FetchResponse, FetchableTopicResponse, PartitionData};
use kafka_protocol::messages::{ApiKey, ResponseKind};
use kafka_protocol::protocol::StrBytes;
use thalweg_broker::protocol::{
    Api, FetchAnswer, FetchedPartition, FetchedTopic, StoredBatch, encode, encode_fetch,
};
use uuid::Uuid;

/// A batch with these many bytes behind its length, as a producer sends it.
fn stored(base_offset: i64, len: i32) -> StoredBatch {
    let mut bytes = BytesMut::new();
    bytes.put_i64(0); // the producer's own count
    bytes.put_i32(len);
    bytes.put_i32(-1); // it knows no epoch
    (4..len).for_each(|at| bytes.put_u8(at as u8));
    StoredBatch { base_offset, leader_epoch: 5, bytes: bytes.freeze() }
}

/// What a consumer must get for it.
fn sent(batch: &StoredBatch) -> Bytes {
    let mut bytes = BytesMut::from(&batch.bytes[..]);
    bytes[..8].copy_from_slice(&batch.base_offset.to_be_bytes());
    bytes[12..16].copy_from_slice(&batch.leader_epoch.to_be_bytes());
    bytes.freeze()
}

fn answer() -> FetchAnswer {
    let found = FetchedPartition {
        index: 3,
        high_watermark: 1_000,
        last_stable_offset: 990,
        log_start_offset: 7,
        batches: vec![stored(100, 60), stored(101, 5_000), stored(i64::MAX, 49), stored(500, 20_000)],
        ..FetchedPartition::default()
    };
    let empty = FetchedPartition { index: 4, high_watermark: 9, ..FetchedPartition::default() };
    let gone = FetchedPartition { index: 5, error: 1, high_watermark: -1, ..FetchedPartition::default() };
    let topic = |name, id, partitions| FetchedTopic {
        name: StrBytes::from_static_str(name),
        id: Uuid::from_u128(id),
        partitions,
    };
    let topics =
        vec![topic("orders", 77, vec![found, empty]), topic("größe", 78, vec![gone]), topic("", 0, vec![])];
    FetchAnswer { throttle_ms: 12, error: 0, session_id: 0, topics }
}

/// The same for the codec, which takes only what the version has.
fn by_the_codec(answer: &FetchAnswer, version: i16) -> ResponseKind {
    let partition = |partition: &FetchedPartition| {
        let records: Vec<u8> = partition.batches.iter().flat_map(sent).collect();
        let data = PartitionData::default()
            .with_partition_index(partition.index)
            .with_error_code(partition.error)
            .with_high_watermark(partition.high_watermark)
            .with_last_stable_offset(partition.last_stable_offset)
            .with_aborted_transactions(Some(Vec::new()))
            .with_records(Some(records.into()));
        if version >= 5 { data.with_log_start_offset(partition.log_start_offset) } else { data }
    };
    let topic = |topic: &FetchedTopic| {
        let partitions = topic.partitions.iter().map(partition).collect();
        let response = FetchableTopicResponse::default().with_partitions(partitions);
        if version >= 13 {
            response.with_topic_id(topic.id)
        } else {
            response.with_topic(topic.name.clone().into())
        }
    };
    let topics = answer.topics.iter().map(topic).collect();
    ResponseKind::Fetch(
        FetchResponse::default().with_throttle_time_ms(answer.throttle_ms).with_responses(topics),
    )
}

/// Pitfall: Fetch identifies topics by name up to version 12, and by id afterwards; a recreated topic has a
/// new id.
#[test]
fn fetch_answers_are_the_codecs_in_every_version_by_name_or_by_id() {
    let answer = answer();
    for version in Api::of(1).unwrap().served.clone() {
        let ours = encode_fetch(7, version, &answer).unwrap().concat();
        let theirs = encode(7, ApiKey::Fetch, version, &by_the_codec(&answer, version)).unwrap();
        assert_eq!(ours, theirs, "version {version}");
    }
}

#[test]
fn large_batches_are_sent_from_where_they_are_stored() {
    let answer = answer();
    let pieces = encode_fetch(7, 12, &answer).unwrap();
    let large = answer.topics[0].partitions[0].batches.iter().filter(|batch| batch.bytes.len() > 4_096);
    for batch in large {
        assert!(pieces.iter().any(|piece| piece.as_ptr() == batch.bytes[16..].as_ptr()));
    }
    assert_eq!(pieces.len(), 5);
}

#[test]
fn a_stored_batch_that_is_none_is_an_error() {
    let mut answer = answer();
    answer.topics[0].partitions[0].batches[0].bytes = Bytes::from_static(b"short");
    let error = encode_fetch(7, 12, &answer).unwrap_err().to_string();
    assert!(error.contains("a stored batch of 5 B"), "{error}");
}
