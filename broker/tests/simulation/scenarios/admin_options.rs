//! The options of Kafka's admin client that need recent versions of its requests.

use kafka_protocol::ResponseError::{
    InvalidRegularExpression, InvalidReplicationFactor, RequestTimedOut, UnsupportedVersion,
};
use kafka_protocol::messages::alter_partition_reassignments_request::{
    ReassignablePartition, ReassignableTopic,
};
use kafka_protocol::messages::create_topics_request::{CreatableTopic, CreatableTopicConfig};
use kafka_protocol::messages::list_offsets_request::{ListOffsetsPartition, ListOffsetsTopic};
use kafka_protocol::messages::{
    AlterPartitionReassignmentsRequest, BrokerId, CreateTopicsRequest, DescribeClusterRequest,
    ListConfigResourcesRequest, ListOffsetsRequest, ListTransactionsRequest,
};

use crate::client::{BROKER_RESOURCE, Producer, Result, TOPIC_RESOURCE, check, text};
use crate::world::{Setup, Sim, simulate, until};

async fn reassign_keeping_factor(sim: &Sim, to: &[i32]) -> Result<()> {
    let part =
        ReassignablePartition::default().with_replicas(Some(to.iter().copied().map(BrokerId).collect()));
    let topics = vec![ReassignableTopic::default().with_name(text("t")).with_partitions(vec![part])];
    let request = AlterPartitionReassignmentsRequest::default().with_topics(topics);
    let response = sim.call(2, &request.with_allow_replication_factor_change(false), 1).await?;
    assert!(!response.allow_replication_factor_change);
    check(response.responses[0].partitions[0].error_code)
}

#[test]
fn fenced_brokers_are_listed_and_the_replication_factor_is_kept_on_request() {
    simulate(Setup::cluster(3), async |sim| {
        sim.create_topic("t", 1, &[]).await;
        sim.reassign(1, "t", 0, &[1, 2]).await.unwrap();
        sim.healthy().await;
        sim.stop(3).await;
        for (includes_fenced, count) in [(false, 2), (true, 3)] {
            let request = DescribeClusterRequest::default().with_include_fenced_brokers(includes_fenced);
            let brokers = sim.call(1, &request, 2).await.unwrap().brokers;
            let listed = Vec::from_iter(brokers.iter().map(|it| (it.broker_id.0, it.is_fenced)));
            assert_eq!(listed, [(1, false), (2, false), (3, true)][..count]);
        }
        assert_eq!(reassign_keeping_factor(&sim, &[1]).await, Err(InvalidReplicationFactor));
        assert_eq!(reassign_keeping_factor(&sim, &[1, 3]).await, Ok(()));
        // The partition has three replicas while that move waits.
        assert_eq!(reassign_keeping_factor(&sim, &[1, 2, 3]).await, Err(InvalidReplicationFactor));
    });
}

#[test]
fn config_resources_are_listed_by_type_and_transactions_by_pattern() {
    simulate(Setup::single(), async |sim| {
        sim.create_topic("t", 1, &[]).await;
        for (version, types, want) in [
            (1, vec![], Ok("4:1 2:t")),
            (1, vec![TOPIC_RESOURCE; 2], Ok("2:t")),
            (1, vec![BROKER_RESOURCE, 32], Ok("4:1")),
            (1, vec![3], Err(UnsupportedVersion)),
            (0, vec![], Ok("")),
        ] {
            let request = ListConfigResourcesRequest::default().with_resource_types(types);
            let response = sim.call(1, &request, version).await.unwrap();
            let all = response.config_resources.iter();
            let names = Vec::from_iter(all.map(|it| format!("{}:{}", it.resource_type, it.resource_name)));
            assert_eq!(check(response.error_code).and(Ok(&*names.join(" "))), want);
        }
        for id in ["pay-1", "pay-2", "größe"] {
            Producer::transactional(&sim, id).await;
        }
        let invalid = Err(InvalidRegularExpression);
        for (pattern, want) in
            [("", Ok(3)), ("pay", Ok(0)), ("pay-.", Ok(2)), ("grö.*", Ok(1)), ("(", invalid)]
        {
            let request =
                ListTransactionsRequest::default().with_transactional_id_pattern(Some(text(pattern)));
            let response = sim.call(1, &request, 2).await.unwrap();
            assert_eq!(
                check(response.error_code).and(Ok(response.transaction_states.len())),
                want,
                "{pattern}"
            );
        }
    });
}

async fn list_offset(sim: &Sim, topic: &str, timestamp: i64, version: i16) -> Result<i64> {
    let partitions = vec![ListOffsetsPartition::default().with_timestamp(timestamp)];
    let topics = vec![ListOffsetsTopic::default().with_name(text(topic)).with_partitions(partitions)];
    let request = ListOffsetsRequest::default().with_topics(topics).with_timeout_ms(500);
    let found = sim.call(1, &request, version).await?.topics.remove(0).partitions.remove(0);
    check(found.error_code).map(|()| found.offset)
}

#[test]
fn list_offsets_finds_the_first_offset_to_upload_and_keeps_to_its_timeout() {
    const PENDING: i64 = -6;
    simulate(Setup::single().with_store(), async |sim| {
        sim.create_topic("local", 1, &[]).await;
        let tiered = [("remote.storage.enable", "true"), ("local.retention.ms", "1"), ("segment.ms", "1000")];
        sim.create_topic("t", 1, &tiered).await;
        assert_eq!(list_offset(&sim, "local", PENDING, 11).await, Ok(-1));
        assert_eq!(list_offset(&sim, "t", PENDING, 10).await, Err(UnsupportedVersion));
        assert_eq!(list_offset(&sim, "t", PENDING, 11).await, Ok(0));
        sim.produce("t", 0, &["old"; 10]).await;
        until("only the store has them", async || list_offset(&sim, "t", -4, 11).await == Ok(10)).await;
        sim.cut_store();
        sim.produce("t", 0, &["new"]).await;
        assert_eq!(list_offset(&sim, "t", PENDING, 11).await, Ok(10));
        assert_eq!(list_offset(&sim, "t", 0, 10).await, Err(RequestTimedOut));
    });
}

async fn create_with_three_replicas(sim: &Sim, name: &str, mode: Option<&str>) -> Result<i16> {
    let config = CreatableTopicConfig::default().with_name(text("storage.mode")).with_value(mode.map(text));
    let topic = CreatableTopic::default().with_name(text(name)).with_configs(vec![config]);
    let topics = vec![topic.with_num_partitions(1).with_replication_factor(3)];
    let created = sim.call(1, &CreateTopicsRequest::default().with_topics(topics), 7).await?.topics.remove(0);
    check(created.error_code).map(|()| created.replication_factor)
}

#[test]
fn a_topic_in_the_store_takes_any_replication_factor() {
    for (setup, mode, by_default) in [
        (Setup::stateless(), "diskless", Ok(1)),
        (Setup::single().with_store(), "hybrid", Err(InvalidReplicationFactor)),
        (Setup::cluster(2).with_store(), "diskless", Err(InvalidReplicationFactor)),
    ] {
        simulate(setup, async move |sim| {
            assert_eq!(create_with_three_replicas(&sim, "default", None).await, by_default);
            assert_eq!(
                create_with_three_replicas(&sim, "t", Some(mode)).await,
                Ok(sim.nodes().count() as i16)
            );
            assert_eq!(sim.produce("t", 0, &["stored"]).await, 0);
        });
    }
}
