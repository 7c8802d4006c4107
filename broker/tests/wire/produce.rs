//! Our own answer to Produce beside the codec's.

use kafka_protocol::messages::produce_response::{
    PartitionProduceResponse, ProduceResponse, TopicProduceResponse,
};
use kafka_protocol::messages::{ApiKey, ResponseKind, TopicName};
use kafka_protocol::protocol::StrBytes;
use thalweg_broker::protocol::{
    Api, ProduceAnswer, ProducedPartition, ProducedTopic, encode, encode_produce,
};

fn name(name: &'static str) -> TopicName {
    TopicName(StrBytes::from_static_str(name))
}

fn answer() -> ProduceAnswer {
    let stored = |index| ProducedPartition {
        index,
        base_offset: i64::from(index) << 33,
        append_time_ms: -1,
        log_start_offset: 7,
        ..ProducedPartition::default()
    };
    let refused = ProducedPartition {
        index: 5,
        error: 87,
        base_offset: -1,
        append_time_ms: 1_700_000_000_000,
        log_start_offset: -1,
        message: Some("every record needs a key: ".repeat(9).into()),
    };
    let topics = vec![
        // So many that their number takes two bytes.
        ProducedTopic { name: name("orders"), partitions: (0..300).map(stored).collect() },
        ProducedTopic { name: name("größe"), partitions: vec![refused, stored(i32::MAX)] },
        ProducedTopic::default(),
    ];
    ProduceAnswer { topics, throttle_ms: 12 }
}

/// The same for the codec.
fn by_the_codec(answer: &ProduceAnswer) -> ResponseKind {
    let partition = |partition: &ProducedPartition| {
        PartitionProduceResponse::default()
            .with_index(partition.index)
            .with_error_code(partition.error)
            .with_base_offset(partition.base_offset)
            .with_log_append_time_ms(partition.append_time_ms)
            .with_log_start_offset(partition.log_start_offset)
            .with_error_message(partition.message.clone())
    };
    let topic = |topic: &ProducedTopic| {
        let partitions = topic.partitions.iter().map(partition).collect();
        TopicProduceResponse::default().with_name(topic.name.clone()).with_partition_responses(partitions)
    };
    let topics = answer.topics.iter().map(topic).collect();
    let response = ProduceResponse::default().with_responses(topics);
    ResponseKind::Produce(response.with_throttle_time_ms(answer.throttle_ms))
}

#[test]
fn produce_answers_are_the_codecs_in_every_version() {
    for answer in [answer(), ProduceAnswer::default()] {
        for version in Api::of(0).unwrap().served.clone() {
            let theirs = encode(7, ApiKey::Produce, version, &by_the_codec(&answer)).unwrap();
            assert_eq!(encode_produce(7, version, &answer).unwrap(), theirs, "version {version}");
        }
    }
}

#[test]
fn a_text_that_a_version_has_no_length_for_is_an_error() {
    let message = Some("too long ".repeat(4_000).into());
    let partitions = vec![ProducedPartition { message, ..ProducedPartition::default() }];
    let topics = vec![ProducedTopic { name: name("orders"), partitions }];
    let answer = ProduceAnswer { topics, throttle_ms: 0 };
    let error = encode_produce(7, 8, &answer).unwrap_err().to_string();
    assert!(error.contains("a string of 36000 B is too long"), "{error}");
    encode_produce(7, 9, &answer).unwrap();
}
