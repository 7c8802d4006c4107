//! The requests of Kafka's command-line tools.

use std::time::Instant;

use kafka_protocol::ResponseError::{
    ClusterAuthorizationFailed, InvalidRequest, InvalidUpdateVersion, NotLeaderOrFollower,
    UnknownTopicOrPartition,
};
use kafka_protocol::messages::describe_quorum_request::{self, TopicData};
use kafka_protocol::messages::describe_quorum_response::{PartitionData, ReplicaState};
use kafka_protocol::messages::update_features_request::FeatureUpdateKey;
use kafka_protocol::messages::{
    ApiVersionsRequest, DescribeQuorumRequest, ListConfigResourcesRequest, UpdateFeaturesRequest,
};
use thalweg_broker::cluster::ClusterOperation;

use crate::client::Isolation::Uncommitted;
use crate::client::{BROKER_RESOURCE, Result, TOPIC_RESOURCE, check, retry, text};
use crate::world::{Setup, Sim, pass, run, simulate, until};

const LEADER_RATE: &str = "leader.replication.throttled.rate";
const FOLLOWER_RATE: &str = "follower.replication.throttled.rate";
const LOG_DIRS_RATE: &str = "replica.alter.log.dirs.io.max.bytes.per.second";
const METADATA_LOG: &str = "__cluster_metadata";

/// What `kafka-reassign-partitions` sends for `--throttle`, or without a rate for `--verify`.
async fn throttle(sim: &Sim, rate: Option<&str>) {
    let replicas = ["leader.replication.throttled.replicas", "follower.replication.throttled.replicas"];
    sim.edit(1, (TOPIC_RESOURCE, "t"), &replicas.map(|key| (key, rate.and(Some("0:1,0:2"))))).await.unwrap();
    for node in sim.nodes() {
        let (id, rates) = (node.to_string(), [LEADER_RATE, FOLLOWER_RATE, LOG_DIRS_RATE]);
        sim.edit(node, (BROKER_RESOURCE, &id), &rates.map(|key| (key, rate))).await.unwrap();
        let described = sim.describe(node, (BROKER_RESOURCE, &id), LEADER_RATE).await.unwrap();
        assert_eq!(described, rate.unwrap_or_default());
    }
}

/// Copies the partition from node 1 twice. The second copy waits for the bytes of the first.
async fn seconds_to_move(sim: &Sim) -> u64 {
    let mut start = Instant::now();
    for replicas in [&[1][..], &[1, 2], &[1, 2, 3]] {
        sim.reassign(1, "t", 0, replicas).await.unwrap();
        sim.healthy().await;
        if replicas.len() == 1 {
            start = Instant::now();
        }
    }
    start.elapsed().as_secs()
}

#[test]
fn a_throttle_slows_reassignments_until_it_is_removed() {
    simulate(Setup::cluster(3), async |sim| {
        sim.create_topic("t", 1, &[]).await;
        sim.produce("t", 0, &["x".repeat(20_000)]).await;
        throttle(&sim, Some("2000")).await;
        // The lower rate applies.
        sim.edit(2, (BROKER_RESOURCE, "2"), &[(LEADER_RATE, Some("9000000"))]).await.unwrap();
        sim.restart(1).await;
        sim.healthy().await;
        assert!(seconds_to_move(&sim).await >= 10);
        throttle(&sim, None).await;
        assert!(seconds_to_move(&sim).await < 5);

        // A `--verify` that has no rate to remove leaves the throttle of `thalweg cluster` in force.
        sim.operate(1, &ClusterOperation::Throttle(Some(2000))).await.unwrap();
        throttle(&sim, None).await;
        assert!(seconds_to_move(&sim).await >= 10);
    });
}

#[test]
fn a_single_broker_stores_the_rates_and_is_its_own_quorum() {
    for setup in [Setup::single(), Setup::stateless()] {
        simulate(setup, async |sim| {
            sim.create_topic("t", 1, &[]).await;
            let before = quorum(&sim, 1, METADATA_LOG, 0).await.unwrap();
            throttle(&sim, Some("0")).await;
            sim.restart(1).await;
            assert_eq!(sim.describe(1, (BROKER_RESOURCE, "1"), FOLLOWER_RATE).await.unwrap(), "0");
            for rate in ["-1", "fast"] {
                let edited = sim.edit(1, (BROKER_RESOURCE, ""), &[(LEADER_RATE, Some(rate))]).await;
                assert_eq!(edited, Err(InvalidRequest));
            }
            sim.edit(1, (BROKER_RESOURCE, "1"), &[("num.io.threads", None)]).await.unwrap();
            assert!(sim.set_config(1, "t", LEADER_RATE, "2000").await.is_err());

            let after = quorum(&sim, 1, METADATA_LOG, 2).await.unwrap();
            assert!(after.high_watermark > before.high_watermark);
            assert_eq!(
                (after.leader_id.0, ends(&after.current_voters)),
                (1, vec![(1, after.high_watermark)])
            );
            assert_eq!(quorum(&sim, 1, "t", 1).await, Err(UnknownTopicOrPartition));
        });
    }
}

async fn quorum(sim: &Sim, node: i32, topic: &str, version: i16) -> Result<PartitionData> {
    let partitions = vec![describe_quorum_request::PartitionData::default()];
    let topics = vec![TopicData::default().with_topic_name(text(topic)).with_partitions(partitions)];
    let mut response = sim.call(node, &DescribeQuorumRequest::default().with_topics(topics), version).await?;
    check(response.error_code).map(|()| response.topics.remove(0).partitions.remove(0))
}

fn ends(replicas: &[ReplicaState]) -> Vec<(i32, i64)> {
    replicas.iter().map(|it| (it.replica_id.0, it.log_end_offset)).collect()
}

#[test]
fn every_node_describes_the_quorum_also_after_a_failover() {
    simulate(Setup::cluster(3), async |sim| {
        pass(3000).await;
        let leader = sim.status(1).await.unwrap().controller.unwrap();
        let mut epoch = 0;
        for (node, version) in sim.nodes().zip(0..) {
            let seen = quorum(&sim, node, METADATA_LOG, version).await.unwrap();
            assert!(seen.leader_id.0 == leader && seen.high_watermark > 0, "{seen:?}");
            assert_eq!(ends(&seen.current_voters), [1, 2, 3].map(|id| (id, seen.high_watermark)));
            epoch = seen.leader_epoch;
        }
        sim.isolate(&[leader]);
        let seen = retry(async || quorum(&sim, leader % 3 + 1, METADATA_LOG, 2).await).await.unwrap();
        assert!(seen.leader_id.0 != leader && seen.leader_epoch > epoch, "{seen:?}");
        assert!(ends(&seen.current_voters).contains(&(leader, -1)), "{seen:?}");
        assert_eq!(quorum(&sim, leader, METADATA_LOG, 2).await, Err(NotLeaderOrFollower));
    });
}

async fn update_feature(sim: &Sim, name: &str, level: i16, version: i16) -> Result<()> {
    let updates = vec![FeatureUpdateKey::default().with_feature(text(name)).with_max_version_level(level)];
    check(
        sim.call(1, &UpdateFeaturesRequest::default().with_feature_updates(updates), version)
            .await?
            .error_code,
    )
}

#[test]
fn the_metadata_version_is_finalized_and_fixed() {
    simulate(Setup::single(), async |sim| {
        let request = ApiVersionsRequest::default().with_client_software_name(text("test"));
        let response = sim.call(1, &request.with_client_software_version(text("1")), 3).await.unwrap();
        let name = "metadata.version";
        let supported = response.supported_features.iter().find(|it| &*it.name == name).unwrap();
        let level =
            response.finalized_features.iter().find(|it| &*it.name == name).unwrap().max_version_level;
        assert!((supported.min_version..=supported.max_version).contains(&level));
        for version in 0..=2 {
            assert_eq!(update_feature(&sim, name, level, version).await, Ok(()));
            for (name, level) in [(name, level - 1), (name, level + 1), ("share.version", 1)] {
                assert_eq!(update_feature(&sim, name, level, version).await, Err(InvalidUpdateVersion));
            }
        }
    });
}

#[test]
fn the_tools_need_permissions_on_the_cluster() {
    run(0, async || {
        let sim = Sim::new(Setup::single().with(|it| it.broker.security.super_users = vec!["User:a".into()]));
        sim.start(1).await;
        assert_eq!(quorum(&sim, 1, METADATA_LOG, 2).await, Err(ClusterAuthorizationFailed));
        assert_eq!(update_feature(&sim, "group.version", 1, 1).await, Err(ClusterAuthorizationFailed));
        let edited = sim.edit(1, (BROKER_RESOURCE, "1"), &[(LEADER_RATE, None)]).await;
        assert_eq!(edited, Err(ClusterAuthorizationFailed));
        let listed = sim.call(1, &ListConfigResourcesRequest::default(), 1).await.unwrap();
        assert_eq!(check(listed.error_code), Err(ClusterAuthorizationFailed));
    });
}

#[test]
fn list_offsets_finds_the_last_tiered_offset() {
    const LATEST_TIERED: i64 = -5;
    simulate(Setup::single().with_store(), async |sim| {
        for (topic, is_tiered) in [("local", "false"), ("tiered", "true")] {
            sim.create_topic(topic, 1, &[("remote.storage.enable", is_tiered)]).await;
            sim.produce(topic, 0, &["old"; 10]).await;
        }
        until("it is uploaded", async || sim.list_offset("tiered", 0, LATEST_TIERED, Uncommitted).await == 9)
            .await;
        assert_eq!(sim.list_offset("local", 0, LATEST_TIERED, Uncommitted).await, -1);
    });
}
