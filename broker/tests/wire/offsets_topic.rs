//! `__consumer_offsets` on a single broker, where its source is the whole metadata log.

use kafka_protocol::messages::alter_configs_request::AlterConfigsResource;
use kafka_protocol::messages::alter_user_scram_credentials_request::ScramCredentialUpsertion;
use kafka_protocol::messages::create_partitions_request::CreatePartitionsTopic;
use kafka_protocol::messages::delete_records_request::{DeleteRecordsPartition, DeleteRecordsTopic};
use kafka_protocol::messages::delete_topics_request::DeleteTopicState;
use kafka_protocol::messages::fetch_response::PartitionData;
use kafka_protocol::messages::list_offsets_request::{ListOffsetsPartition, ListOffsetsTopic};
use kafka_protocol::messages::offset_commit_request::{
    OffsetCommitRequestPartition, OffsetCommitRequestTopic,
};
use kafka_protocol::messages::{
    AlterConfigsRequest, AlterUserScramCredentialsRequest, CreatePartitionsRequest, DeleteRecordsRequest,
    DeleteTopicsRequest, FetchRequest, FindCoordinatorRequest, GroupId, ListOffsetsRequest,
    OffsetCommitRequest, OffsetFetchRequest,
};
use kafka_protocol::records::{Record, RecordBatchDecoder};
use thalweg::Engine;
use thalweg_broker::metadata::{Change, Journal};
use thalweg_broker::topics::Settings;

use crate::client::{FETCH, PRODUCE, Raw, TOPIC, fetch, frame, produce};
use crate::wire::topics::about;
use crate::wire::world::{World, create, topic_name};

const OFFSETS: &str = "__consumer_offsets";
/// The key of group `g`, topic `orders` and partition 0.
const KEY: &[u8] = b"\0\x01\0\x01g\0\x06orders\0\0\0\0";

async fn commit(client: &mut Raw, topic: &str, offset: i64) {
    let partition = OffsetCommitRequestPartition::default().with_committed_offset(offset);
    let topic =
        OffsetCommitRequestTopic::default().with_name(topic_name(topic)).with_partitions(vec![partition]);
    let request = OffsetCommitRequest::default().with_group_id(GroupId("g".into())).with_topics(vec![topic]);
    assert_eq!(client.call(&request, 8).await.topics[0].partitions[0].error_code, 0);
}

async fn add_user(client: &mut Raw, name: &'static str) {
    let user =
        ScramCredentialUpsertion::default().with_name(name.into()).with_mechanism(1).with_iterations(4096);
    let user = user.with_salt(vec![1; 16].into()).with_salted_password(vec![2; 32].into());
    let request = AlterUserScramCredentialsRequest::default().with_upsertions(vec![user]);
    assert_eq!(client.call(&request, 0).await.results[0].error_code, 0);
}

fn fetch_offsets(from: i64) -> FetchRequest {
    let mut request = fetch(from, 1 << 20);
    request.topics[0].topic = topic_name(OFFSETS);
    request
}

fn records(partition: &PartitionData) -> Vec<Record> {
    assert_eq!(partition.error_code, 0);
    let batches = RecordBatchDecoder::decode_all(&mut partition.records.clone().unwrap()).unwrap();
    batches.into_iter().flat_map(|batch| batch.records).collect()
}

async fn offset_at(client: &mut Raw, timestamp: i64) -> i64 {
    let partition = ListOffsetsPartition::default().with_timestamp(timestamp);
    let topic = ListOffsetsTopic::default().with_name(topic_name(OFFSETS)).with_partitions(vec![partition]);
    let response = client.call(&ListOffsetsRequest::default().with_topics(vec![topic]), 7).await;
    assert_eq!(response.topics[0].partitions[0].error_code, 0);
    response.topics[0].partitions[0].offset
}

async fn internal_topics(client: &mut Raw) -> Vec<String> {
    let all = client.call(&about(&[]).with_topics(None), 12).await.topics;
    all.into_iter().filter(|topic| topic.is_internal).map(|topic| topic.name.unwrap().to_string()).collect()
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn the_offsets_topic_shows_commits_and_nothing_else_of_the_metadata_log() {
    let world = World::start().await;
    let mut client = world.client().await;
    add_user(&mut client, "hidden-before").await;
    commit(&mut client, TOPIC, 41).await;
    add_user(&mut client, "hidden-after").await;
    let id = client.call(&about(&[OFFSETS]), 12).await.topics[0].topic_id;
    for (version, isolation) in [(4, 0), (FETCH, 1), (16, 0)] {
        let mut request = fetch_offsets(0).with_isolation_level(isolation);
        if version == 16 {
            (request.topics[0].topic, request.topics[0].topic_id) = (topic_name(""), id);
        }
        let response = client.call(&request, version).await;
        let partition = &response.responses[0].partitions[0];
        let text = String::from_utf8_lossy(partition.records.as_ref().unwrap());
        assert!(["hidden", "secret", "salt", "topic/"].iter().all(|word| !text.contains(word)), "{text}");
        let [record] = &records(partition)[..] else { panic!("{:?}", records(partition)) };
        assert_eq!(record.key.as_deref(), Some(KEY));
        assert!(record.value.as_ref().unwrap().starts_with(b"\0\x03\0\0\0\0\0\0\0\x29"));
        assert_eq!(partition.last_stable_offset, partition.high_watermark);
        for (timestamp, offset) in [(0, record.offset), (-3, record.offset), (record.timestamp + 1, -1)] {
            assert_eq!(offset_at(&mut client, timestamp).await, offset, "time {timestamp}");
        }
    }
    // The last batch has no record to show, and must still take a consumer to the end.
    let end = offset_at(&mut client, -1).await;
    let last = client.call(&fetch_offsets(end - 1), FETCH).await.responses.remove(0).partitions.remove(0);
    assert_eq!(Vec::from_iter(records(&last).iter().map(|it| (it.offset, it.control))), [(end - 1, true)]);
    world.end().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_waiting_fetch_of_the_offsets_topic_gets_commits_and_tombstones() {
    let world = World::start().await;
    let (mut client, mut monitor) = (world.client().await, world.client().await);
    let end = offset_at(&mut client, -1).await;
    monitor.send(&frame(&fetch_offsets(end).with_max_wait_ms(i32::MAX).with_isolation_level(1), FETCH)).await;
    commit(&mut client, TOPIC, 1).await;
    let found = records(&monitor.answer_to::<FetchRequest>(FETCH).await.responses[0].partitions[0]);
    assert_eq!(Vec::from_iter(found.iter().map(|it| (it.offset, it.value.is_some()))), [(end, true)]);
    client.call(&DeleteTopicsRequest::default().with_topic_names(vec![topic_name(TOPIC)]), 5).await;
    let found = records(
        &monitor.call(&fetch_offsets(end + 1).with_max_wait_ms(i32::MAX), FETCH).await.responses[0]
            .partitions[0],
    );
    assert_eq!((found.len(), found[0].key.as_deref(), &found[0].value), (1, Some(KEY), &None));
    world.end().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn the_offsets_topic_cannot_be_changed() {
    let world = World::start().await;
    let (mut client, name) = (world.client().await, topic_name(OFFSETS));
    let end = offset_at(&mut client, -1).await;
    let mut request = produce(b"x");
    request.topic_data[0].name = name.clone();
    assert_eq!(client.call(&request, PRODUCE).await.responses[0].partition_responses[0].error_code, 17);
    assert_eq!(client.call(&create(OFFSETS, 1), 5).await.topics[0].error_code, 36);
    let id = client.call(&about(&[OFFSETS]), 12).await.topics[0].topic_id;
    let by_name = DeleteTopicState::default().with_name(Some(name.clone()));
    for topic in [by_name, DeleteTopicState::default().with_name(None).with_topic_id(id)] {
        let request = DeleteTopicsRequest::default().with_topics(vec![topic]);
        assert_eq!(client.call(&request, 6).await.responses[0].error_code, 17);
    }
    let partitions = vec![DeleteRecordsPartition::default().with_offset(-1)];
    let topic = DeleteRecordsTopic::default().with_name(name.clone()).with_partitions(partitions);
    let response = client.call(&DeleteRecordsRequest::default().with_topics(vec![topic]), 2).await;
    assert_eq!(response.topics[0].partitions[0].error_code, 17);
    let topic = CreatePartitionsTopic::default().with_name(name.clone()).with_count(2);
    let response = client.call(&CreatePartitionsRequest::default().with_topics(vec![topic]), 3).await;
    assert_eq!(response.results[0].error_code, 17);
    let resource = AlterConfigsResource::default().with_resource_type(2).with_resource_name(name.0);
    let response = client.call(&AlterConfigsRequest::default().with_resources(vec![resource]), 2).await;
    assert_eq!(response.responses[0].error_code, 17);
    assert_eq!((offset_at(&mut client, -2).await, offset_at(&mut client, -1).await), (0, end));
    world.end().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn the_offsets_topic_is_listed_once_a_group_is_used_and_keeps_commits_on_itself() {
    let world = World::start().await;
    let mut client = world.client().await;
    assert_eq!(internal_topics(&mut client).await, [""; 0]);
    client.call(&FindCoordinatorRequest::default().with_key("g".into()), 3).await;
    assert_eq!(internal_topics(&mut client).await, [OFFSETS]);
    commit(&mut client, OFFSETS, 2).await;
    let world = world.restart().await;
    let mut client = world.client().await;
    assert_eq!(internal_topics(&mut client).await, [OFFSETS]);
    let request = OffsetFetchRequest::default().with_group_id(GroupId("g".into())).with_topics(None);
    assert_eq!(client.call(&request, 7).await.topics[0].partitions[0].committed_offset, 2);
    world.end().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_stored_topic_of_the_same_name_stays_until_it_is_deleted() {
    let world = World::start().await;
    let (config, dir) = (world.config.clone(), world.end().await);
    {
        let engine = Engine::open(config.engine.clone()).unwrap();
        let record = serde_json::json!({"id": uuid::Uuid::new_v4(), "partitions": 3, "settings": {}});
        let change = Change::put(format!("topic/{OFFSETS}"), &record);
        Journal::open(&engine).unwrap().0.write(vec![change]).await.unwrap();
    }
    let world = World::serve(config, Settings::default(), dir).await;
    let mut client = world.client().await;
    let topic = client.call(&about(&[OFFSETS]), 12).await.topics.remove(0);
    assert_eq!((topic.is_internal, topic.partitions.len()), (false, 3));
    let request = DeleteTopicsRequest::default().with_topic_names(vec![topic_name(OFFSETS)]);
    assert_eq!(client.call(&request, 5).await.responses[0].error_code, 0);
    let topic = client.call(&about(&[OFFSETS]), 12).await.topics.remove(0);
    assert_eq!((topic.is_internal, topic.partitions.len()), (true, 1));
    world.end().await;
}
