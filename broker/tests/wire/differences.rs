//! Responses in which the broker must not differ from Kafka.

use kafka_protocol::messages::create_partitions_request::{
    CreatePartitionsAssignment, CreatePartitionsTopic,
};
use kafka_protocol::messages::delete_records_request::{DeleteRecordsPartition, DeleteRecordsTopic};
use kafka_protocol::messages::delete_topics_request::DeleteTopicState;
use kafka_protocol::messages::list_offsets_request::{ListOffsetsPartition, ListOffsetsTopic};
use kafka_protocol::messages::*;
use uuid::Uuid;

use crate::client::{FETCH, PRODUCE, TOPIC, batch, fetch, produce};
use crate::wire::configs::{THE_TOPIC, set};
use crate::wire::records::{append, sending};
use crate::wire::topics::{about, list_offsets, topic_id};
use crate::wire::validation::keyed;
use crate::wire::world::{World, create, topic_name};

fn delete_records(before: i64) -> DeleteRecordsRequest {
    let partition = DeleteRecordsPartition::default().with_offset(before);
    let topic = DeleteRecordsTopic::default().with_name(topic_name(TOPIC)).with_partitions(vec![partition]);
    DeleteRecordsRequest::default().with_topics(vec![topic])
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn only_the_first_batch_of_a_fetch_response_may_exceed_a_limit() {
    let world = World::start().await;
    let mut client = world.client().await;
    let one = batch(&[&[7; 1000]]);
    for partition in [0, 0, 1, 1] {
        append(&mut client, &sending(one.clone(), partition), PRODUCE).await;
    }
    let size = one.len() as i32;
    for (bytes_max, partition_bytes_max, batches) in [
        (1, 1 << 20, [1, 0]),
        (2 * size - 1, 1 << 20, [1, 0]),
        (2 * size, size, [1, 1]),
        (1 << 20, 1, [1, 0]),
        (1 << 20, 2 * size - 1, [1, 1]),
        (1 << 20, 1 << 20, [2, 2]),
    ] {
        let mut request = fetch(0, partition_bytes_max).with_max_bytes(bytes_max);
        let second = request.topics[0].partitions[0].clone().with_partition(1);
        request.topics[0].partitions.insert(0, second);
        let response = client.call(&request, FETCH).await;
        let partitions = response.responses[0].partitions.iter();
        let found: Vec<_> = partitions.map(|part| part.records.as_ref().unwrap().len() / one.len()).collect();
        assert_eq!(found, batches, "{bytes_max} in all, {partition_bytes_max} for each");
    }
    // There is more than fits, so waiting for min_bytes would only delay the consumer.
    let request =
        fetch(0, size + 1).with_max_bytes(1 << 20).with_min_bytes(2 * size).with_max_wait_ms(i32::MAX);
    assert_eq!(client.call(&request, FETCH).await.responses[0].partitions[0].error_code, 0);
    world.end().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_full_fetch_is_served_whatever_session_it_names() {
    let world = World::start().await;
    let mut client = world.client().await;
    for (id, epoch, code) in [(7, -1, 0), (7, 0, 0), (7, 1, 70), (0, 1, 70)] {
        let request = fetch(0, 1).with_max_wait_ms(0).with_session_id(id).with_session_epoch(epoch);
        assert_eq!(client.call(&request, FETCH).await.error_code, code, "{id}, {epoch}");
    }
    world.end().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_produce_timeout_does_not_fail_a_local_write() {
    let world = World::start().await;
    assert_eq!(append(&mut world.client().await, &produce(b"v").with_timeout_ms(0), PRODUCE).await, (0, 0));
    world.end().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn metadata_finds_a_topic_by_id_and_rejects_an_invalid_name() {
    let world = World::start().await;
    let mut client = world.client().await;
    let id = topic_id(&mut client).await;
    for name in [None, Some(topic_name(""))] {
        for (id, code, found) in [(id, 0, Some(topic_name(TOPIC))), (Uuid::from_u128(7), 100, None)] {
            let mut request = about(&[""]);
            request.topics =
                Some(vec![request.topics.unwrap().remove(0).with_name(name.clone()).with_topic_id(id)]);
            let topic = client.call(&request, 12).await.topics.remove(0);
            assert_eq!((topic.error_code, topic.name, topic.topic_id), (code, found, id));
        }
    }
    for creates in [false, true] {
        let request = about(&["no/name"]).with_allow_auto_topic_creation(creates);
        assert_eq!(client.call(&request, 12).await.topics[0].error_code, 17);
    }
    world.end().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_search_by_time_starts_at_the_log_start_and_a_compacted_topic_is_not_trimmed() {
    let world = World::start().await;
    let mut client = world.client().await;
    append(&mut client, &sending(keyed(&[("a", "v"), ("b", "v"), ("c", "v")], 1000), 0), PRODUCE).await;
    assert_eq!(client.call(&delete_records(2), 2).await.topics[0].partitions[0].error_code, 0);
    let first = list_offsets(&mut client, 0).await;
    assert_eq!((first.offset, first.timestamp), (2, 1002));
    assert_eq!(list_offsets(&mut client, -99).await.error_code, 35);
    set(&mut client, THE_TOPIC, &[("cleanup.policy", "compact")]).await;
    assert_eq!(client.call(&delete_records(3), 2).await.topics[0].partitions[0].error_code, 44);
    world.end().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn what_a_request_names_twice_is_invalid() {
    let world = World::start().await;
    let mut client = world.client().await;
    let twice = vec![ListOffsetsPartition::default().with_timestamp(-1); 2];
    let topic = ListOffsetsTopic::default().with_name(topic_name(TOPIC)).with_partitions(twice);
    let listed = client.call(&ListOffsetsRequest::default().with_topics(vec![topic]), 6).await;
    assert_eq!(listed.topics[0].partitions[0].error_code, 42);
    let grow = CreatePartitionsTopic::default().with_name(topic_name(TOPIC)).with_count(3);
    let grown = client.call(&CreatePartitionsRequest::default().with_topics(vec![grow; 2]), 3).await;
    assert_eq!(grown.results.iter().map(|one| one.error_code).collect::<Vec<_>>(), [42]);
    let deleted =
        client.call(&DeleteTopicsRequest::default().with_topic_names(vec![topic_name(TOPIC); 2]), 5).await;
    assert_eq!(deleted.responses.iter().map(|one| one.error_code).collect::<Vec<_>>(), [42]);
    assert_eq!(client.call(&about(&[TOPIC]), 12).await.topics[0].partitions.len(), 2);
    world.end().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn topic_requests_are_checked_as_in_kafka() {
    let world = World::start().await;
    let mut client = world.client().await;
    let mut again = create(TOPIC, 1);
    again.topics[0].replication_factor = 3;
    assert_eq!(client.call(&again, 7).await.topics[0].error_code, 36, "that it exists comes first");

    let here = CreatePartitionsAssignment::default().with_broker_ids(vec![BrokerId(1)]);
    for (assignments, code) in [(1, 39), (2, 0)] {
        let grow = CreatePartitionsTopic::default().with_name(topic_name(TOPIC)).with_count(4);
        let grow = grow.with_assignments(Some(vec![here.clone(); assignments]));
        let grown = client.call(&CreatePartitionsRequest::default().with_topics(vec![grow]), 3).await;
        assert_eq!(grown.results[0].error_code, code);
    }

    let (id, name) = (topic_id(&mut client).await, Some(topic_name(TOPIC)));
    for (name, given, code) in [(None, Uuid::nil(), 42), (name.clone(), id, 42), (name, Uuid::nil(), 0)] {
        let topic = DeleteTopicState::default().with_name(name).with_topic_id(given);
        let deleted = client.call(&DeleteTopicsRequest::default().with_topics(vec![topic]), 6).await;
        assert_eq!(deleted.responses[0].error_code, code);
        assert!(code != 0 || deleted.responses[0].topic_id == id);
    }
    world.end().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_broker_is_no_controller_and_a_producer_id_needs_its_epoch() {
    let world = World::start().await;
    let mut client = world.client().await;
    for (endpoint_type, code) in [(1, 0), (2, 114), (9, 115)] {
        let request = DescribeClusterRequest::default().with_endpoint_type(endpoint_type);
        assert_eq!(client.call(&request, 1).await.error_code, code);
    }
    let request =
        InitProducerIdRequest::default().with_transactional_id(None).with_producer_id(ProducerId(5));
    assert_eq!(client.call(&request, 4).await.error_code, 42);
    world.end().await;
}
