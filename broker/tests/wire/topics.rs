//! What a running broker says of its topics, and of itself.

use kafka_protocol::messages::create_topics_request::CreatableTopicConfig;
use kafka_protocol::messages::delete_records_request::{DeleteRecordsPartition, DeleteRecordsTopic};
use kafka_protocol::messages::describe_configs_request::DescribeConfigsResource;
use kafka_protocol::messages::list_offsets_request::{ListOffsetsPartition, ListOffsetsTopic};
use kafka_protocol::messages::metadata_request::MetadataRequestTopic;
use kafka_protocol::messages::offset_for_leader_epoch_request::{
    OffsetForLeaderPartition, OffsetForLeaderTopic,
};
use kafka_protocol::messages::*;
use kafka_protocol::protocol::StrBytes;
use uuid::Uuid;

use crate::client::{FETCH, PRODUCE, Raw, TOPIC, batch, fetch, produce};
use crate::wire::world::{ADVERTISED, World, create, topic_name};

/// As current clients ask.
const METADATA: i16 = 12;
const LIST_OFFSETS: i16 = 6;

pub(crate) fn about(topics: &[&str]) -> MetadataRequest {
    let named = |name: &&str| MetadataRequestTopic::default().with_name(Some(topic_name(name)));
    MetadataRequest::default().with_topics(Some(topics.iter().map(named).collect()))
}

pub(crate) async fn topic_id(client: &mut Raw) -> Uuid {
    client.call(&about(&[TOPIC]), METADATA).await.topics[0].topic_id
}

/// Pitfall: in Metadata, a null topic list means all topics and an empty one none, except in version 0.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn metadata_is_of_all_topics_where_none_are_named_and_of_none_where_the_list_is_empty() {
    let world = World::start().await;
    let mut client = world.client().await;
    for version in 0..=METADATA {
        // Version 0 has no null.
        let all = about(&[]).with_topics((version == 0).then(Vec::new));
        let answer = client.call(&all, version).await;
        let [broker] = &answer.brokers[..] else { panic!("one broker, not {:?}", answer.brokers) };
        let [topic] = &answer.topics[..] else { panic!("one topic, not {:?}", answer.topics) };
        assert_eq!(topic.partitions.len(), 2);
        assert!(topic.partitions.iter().all(|part| part.leader_id == broker.node_id));
        if version > 0 {
            assert_eq!(answer.controller_id, broker.node_id);
            assert_eq!(client.call(&about(&[]), version).await.topics, []);
        }
        assert!(version < 2 || answer.cluster_id.is_some_and(|id| !id.is_empty()));
    }
    world.end().await;
}

/// Pitfall: auto-creation needs the client's consent, and a topic must not be listed before it is usable.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_topic_comes_into_being_only_where_the_client_allows_it_and_can_be_used_at_once() {
    let world = World::start().await;
    let mut client = world.client().await;
    let refusing = about(&["new"]).with_allow_auto_topic_creation(false);
    for _ in 0..2 {
        assert_eq!(client.call(&refusing, METADATA).await.topics[0].error_code, 3);
    }
    assert_eq!(client.call(&about(&["new"]), METADATA).await.topics[0].error_code, 0);
    let mut request = produce(b"first");
    request.topic_data[0].name = topic_name("new");
    let answer = client.call(&request, PRODUCE).await;
    assert_eq!(answer.responses[0].partition_responses[0].error_code, 0);
    world.end().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_client_is_sent_back_to_the_listener_it_came_in_by() {
    let world = World::start().await;
    let bound = world.addresses[0];
    let wanted = [(bound.ip().to_string(), i32::from(bound.port())), (ADVERTISED.0.to_owned(), ADVERTISED.1)];
    for (address, wanted) in world.addresses.into_iter().zip(wanted) {
        let mut client = Raw::connect(address).await;
        let metadata = &client.call(&about(&[]), METADATA).await.brokers[0];
        assert_eq!((metadata.host.to_string(), metadata.port), wanted);
        let cluster = &client.call(&DescribeClusterRequest::default(), 0).await.brokers[0];
        assert_eq!((cluster.host.to_string(), cluster.port), wanted);
        let group = FindCoordinatorRequest::default().with_key(StrBytes::from_static_str("group"));
        let coordinator = client.call(&group, 3).await;
        assert_eq!((coordinator.host.to_string(), coordinator.port), wanted);
    }
    world.end().await;
}

/// Pitfall: tools rely on the CreateTopics error code, and some validate first.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_topic_that_can_not_be_is_refused_with_the_code_that_says_why() {
    let world = World::start().await;
    let mut client = world.client().await;
    let with = |key: &str, value: &str| {
        let config = CreatableTopicConfig::default()
            .with_name(StrBytes::from_string(key.to_owned()))
            .with_value(Some(StrBytes::from_string(value.to_owned())));
        let mut request = create("new", 1);
        request.topics[0].configs = vec![config];
        request
    };
    let mut copies = create("new", 1);
    copies.topics[0].replication_factor = 2;
    let refused = [
        (create(TOPIC, 1), 36),
        (create("no/name", 1), 17),
        (create("new", 0), 37),
        (copies, 38),
        (with("retention.ms", "a week"), 40),
        (with("storage.mode", "hybrid"), 40),
    ];
    for (request, code) in refused {
        // Who only asks whether it can be is told the same.
        for only_check in [true, false] {
            let answer = client.call(&request.clone().with_validate_only(only_check), 7).await;
            assert_eq!(answer.topics[0].error_code, code, "{:?}", answer.topics[0].error_message);
        }
    }
    // Which makes none.
    for _ in 0..2 {
        let checked = client.call(&create("new", 3).with_validate_only(true), 7).await;
        assert_eq!((checked.topics[0].error_code, checked.topics[0].num_partitions), (0, 3));
    }
    world.end().await;
}

/// Pitfall: ksqlDB and other tools exit if a standard Kafka setting is missing.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn tools_find_the_settings_that_they_can_not_do_without() {
    const TOPIC_TYPE: i8 = 2;
    const BROKER_TYPE: i8 = 4;
    let world = World::start().await;
    let mut client = world.client().await;
    let resource = |kind, name: &str| {
        let name = StrBytes::from_string(name.to_owned());
        let resource = DescribeConfigsResource::default().with_resource_type(kind).with_resource_name(name);
        resource.with_configuration_keys(None)
    };
    let resources = vec![resource(BROKER_TYPE, "1"), resource(TOPIC_TYPE, TOPIC)];
    let request = DescribeConfigsRequest::default().with_resources(resources).with_include_synonyms(true);
    let answer = client.call(&request, 4).await;
    let value = |of: usize, name: &str| {
        let configs = &answer.results[of].configs;
        let found = configs.iter().find(|config| &*config.name == name);
        found.unwrap_or_else(|| panic!("{name} is missing")).value.as_deref().unwrap().to_owned()
    };
    assert_eq!(value(0, "default.replication.factor"), "1");
    assert_eq!(value(1, "cleanup.policy"), "delete");
    assert_eq!(value(1, "retention.ms"), "-1");
    for name in ["max.message.bytes", "min.insync.replicas", "retention.bytes", "segment.bytes"] {
        value(1, name);
    }
    for config in &answer.results[1].configs {
        // The first is the one that counts.
        let synonym = config.synonyms.first().expect("where a value is from");
        assert_eq!((&synonym.value, synonym.source), (&config.value, config.config_source));
    }
    world.end().await;
}

/// Pitfall: deleted records must not return after a restart.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn deleted_records_stay_deleted() {
    let world = World::start().await;
    let mut client = world.client().await;
    for _ in 0..5 {
        client.call(&produce(b"value"), PRODUCE).await;
    }
    // The start never goes back.
    for (before, start) in [(3, 3), (1, 3)] {
        let partition = DeleteRecordsPartition::default().with_offset(before);
        let topic =
            DeleteRecordsTopic::default().with_name(topic_name(TOPIC)).with_partitions(vec![partition]);
        let request = DeleteRecordsRequest::default().with_topics(vec![topic]).with_timeout_ms(60_000);
        let answer = client.call(&request, 2).await;
        let partition = &answer.topics[0].partitions[0];
        assert_eq!((partition.error_code, partition.low_watermark), (0, start));
    }
    let world = world.restart().await;
    let mut client = world.client().await;
    assert_eq!(list_offsets(&mut client, -2).await.offset, 3);
    for (from, code) in [(2, 1), (3, 0), (5, 0), (6, 1)] {
        let answer = client.call(&fetch(from, 1 << 20), FETCH).await;
        let partition = &answer.responses[0].partitions[0];
        assert_eq!(partition.error_code, code, "from {from}");
    }
    world.end().await;
}

pub(crate) async fn list_offsets(
    client: &mut Raw,
    time: i64,
) -> list_offsets_response::ListOffsetsPartitionResponse {
    let partition = ListOffsetsPartition::default().with_timestamp(time);
    let topic = ListOffsetsTopic::default().with_name(topic_name(TOPIC)).with_partitions(vec![partition]);
    let request = ListOffsetsRequest::default().with_replica_id((-1).into()).with_topics(vec![topic]);
    client.call(&request, LIST_OFFSETS).await.topics.remove(0).partitions.remove(0)
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_topic_made_again_is_another_one() {
    /// The first version that names topics by their ids.
    const FETCH_BY_ID: i16 = 13;
    let world = World::start().await;
    let mut client = world.client().await;
    client.call(&produce(b"of the old one"), PRODUCE).await;
    let old = topic_id(&mut client).await;
    let delete = DeleteTopicsRequest::default().with_topic_names(vec![topic_name(TOPIC)]);
    assert_eq!(client.call(&delete, 5).await.responses[0].error_code, 0);
    client.call(&create(TOPIC, 1), 7).await;
    let new = topic_id(&mut client).await;
    assert!(!old.is_nil() && !new.is_nil() && old != new);
    client.call(&produce(b"new"), PRODUCE).await;
    for (id, code, records) in [(old, 100, 0), (new, 0, batch(&[b"new"]).len())] {
        let mut request = fetch(0, 1 << 20);
        (request.topics[0].topic, request.topics[0].topic_id) = (topic_name(""), id);
        let answer = client.call(&request, FETCH_BY_ID).await;
        let partition = &answer.responses[0].partitions[0];
        assert_eq!(answer.responses[0].topic_id, id);
        assert_eq!((partition.error_code, partition.records.as_ref().unwrap().len()), (code, records));
    }
    world.end().await;
}

/// Pitfall: inconsistent leader epochs across responses look like log truncation.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn the_leaders_epoch_is_the_same_wherever_it_is_told() {
    let world = World::start().await;
    let mut client = world.client().await;
    client.call(&produce(b"value"), PRODUCE).await;
    let epoch = client.call(&about(&[TOPIC]), METADATA).await.topics[0].partitions[0].leader_epoch;
    assert_eq!(list_offsets(&mut client, -1).await.leader_epoch, epoch);
    let partition =
        OffsetForLeaderPartition::default().with_current_leader_epoch(epoch).with_leader_epoch(epoch);
    let topic =
        OffsetForLeaderTopic::default().with_topic(topic_name(TOPIC)).with_partitions(vec![partition]);
    let request = OffsetForLeaderEpochRequest::default().with_topics(vec![topic]);
    let end = &client.call(&request, 4).await.topics[0].partitions[0];
    assert_eq!((end.error_code, end.leader_epoch, end.end_offset), (0, epoch, 1));
    let mut request = fetch(0, 1 << 20);
    request.topics[0].partitions[0].current_leader_epoch = epoch;
    let answer = client.call(&request, FETCH).await;
    assert_eq!(answer.responses[0].partitions[0].records.as_ref().unwrap()[12..16], epoch.to_be_bytes());
    world.end().await;
}
