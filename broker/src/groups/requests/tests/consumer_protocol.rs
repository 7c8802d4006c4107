//! Groups of the consumer protocol (KIP-848), request by request, on a real log.

use kafka_protocol::ResponseError::*;

use super::*;
use crate::groups::consumer::tests::FakeTopics;

type Request = ConsumerGroupHeartbeatRequest;

/// The topic `orders` has four partitions.
fn open(dir: &Path) -> (World, FakeTopics) {
    let (world, topics) = (World::open(dir), FakeTopics::default());
    topics.set("orders", 4);
    world.groups.use_topics(Box::new(topics.clone()));
    (world, topics)
}

async fn reopen(world: World, dir: &Path) -> World {
    let World { groups, engine, .. } = world;
    drop(groups);
    tokio::task::spawn_blocking(|| engine.close().unwrap()).await.unwrap();
    open(dir).0
}

fn plain(member: &str, epoch: i32) -> Request {
    Request::default().with_group_id(id("g")).with_member_id(text(member)).with_member_epoch(epoch)
}

fn joining(member: &str) -> Request {
    plain(member, 0)
        .with_rebalance_timeout_ms(60_000)
        .with_subscribed_topic_names(Some(vec![TopicName(text("orders"))]))
        .with_topic_partitions(Some(Vec::new()))
}

fn by_regex(member: &str, regex: &str) -> Request {
    joining(member).with_subscribed_topic_names(None).with_subscribed_topic_regex(Some(text(regex)))
}

fn count(response: &ConsumerGroupHeartbeatResponse) -> Option<usize> {
    assert_eq!(response.error_code, 0, "{response:?}");
    response.assignment.as_ref().map(|it| it.topic_partitions.iter().map(|it| it.partitions.len()).sum())
}

impl World {
    async fn send(&self, request: Request) -> ConsumerGroupHeartbeatResponse {
        let response = self.groups.consumer_group_heartbeat(&self.session, &self.access, 1, &request).await;
        encodes(&response, 1);
        response
    }

    fn describe(&self) -> consumer_group_describe_response::DescribedGroup {
        let request = ConsumerGroupDescribeRequest::default().with_group_ids(vec![id("g")]);
        let mut response = self.groups.consumer_group_describe(&self.access, request);
        (0..=1).for_each(|version| encodes(&response, version));
        response.groups.remove(0)
    }

    /// The type and state of the only group.
    fn kind(&self) -> String {
        let groups = self.groups.list_groups(&self.access, &ListGroupsRequest::default()).groups;
        groups.iter().map(|group| format!("{} {}", group.group_type, group.group_state)).collect()
    }

    async fn commit_as(&self, version: i16, member: &str, epoch: i32) -> i16 {
        let request =
            commit("g", 0, 7).with_member_id(text(member)).with_generation_id_or_member_epoch(epoch);
        refused(&self.groups.offset_commit(&self.access, &|_, _| true, version, request).await)
    }

    /// A classic member asks for its assignment. As the leader, it brings `assigned` for itself.
    async fn sync(&self, joined: &JoinGroupResponse, assigned: &'static [u8]) -> Bytes {
        let own = SyncGroupRequestAssignment::default().with_member_id(joined.member_id.clone());
        let request = SyncGroupRequest::default()
            .with_group_id(id("g"))
            .with_generation_id(joined.generation_id)
            .with_member_id(joined.member_id.clone())
            .with_assignments(vec![own.with_assignment(Bytes::from_static(assigned))]);
        let synced = self.groups.sync_group(&self.access, request).await;
        assert_eq!(synced.error_code, 0);
        synced.assignment
    }
}

#[tokio::test(start_paused = true)]
async fn invalid_heartbeats_are_refused_and_create_no_group() {
    let dir = tempfile::tempdir().unwrap();
    let (mut world, _) = open(dir.path());
    for (request, error) in [
        (joining(""), InvalidRequest),
        (joining(&"x".repeat(250)), InvalidRequest),
        (joining("x").with_group_id(id("")), InvalidRequest),
        (joining("x").with_instance_id(Some(text(""))), InvalidRequest),
        (joining("x").with_subscribed_topic_names(None), InvalidRequest),
        (joining("x").with_topic_partitions(Some(vec![Default::default()])), InvalidRequest),
        (plain("x", -2), InvalidRequest),
        (plain("x", -3), InvalidRequest),
        (plain("x", 1), UnknownMemberId),
        (joining("x").with_server_assignor(Some(text("sticky"))), UnsupportedAssignor),
        (by_regex("x", "["), InvalidRegularExpression),
    ] {
        assert_eq!(world.send(request.clone()).await.error_code, error.code(), "{request:?}");
    }
    assert_eq!((world.kind(), world.describe().error_code), (String::new(), GroupIdNotFound.code()));
    let old = world.groups.consumer_group_heartbeat(&world.session, &world.access, 0, &joining("")).await;
    assert!(count(&old) == Some(4) && old.member_id.is_some_and(|id| !id.is_empty()));
    world.access = Access::nothing(Principal::anonymous());
    assert_eq!(world.send(joining("x")).await.error_code, GroupAuthorizationFailed.code());
    assert_eq!(world.describe().error_code, GroupAuthorizationFailed.code());
}

#[tokio::test(start_paused = true)]
async fn a_member_may_join_with_its_subscription_alone() {
    let dir = tempfile::tempdir().unwrap();
    let (world, _) = open(dir.path());
    let request = joining("x").with_rebalance_timeout_ms(-1).with_topic_partitions(None);
    assert_eq!(count(&world.send(request).await), Some(4));
}

#[tokio::test(start_paused = true)]
async fn offsets_are_committed_and_fetched_only_in_the_members_epoch() {
    let dir = tempfile::tempdir().unwrap();
    let (world, _) = open(dir.path());
    world.send(joining("x")).await;
    for (member, epoch, error) in [
        ("x", 1, 0),
        ("x", 0, StaleMemberEpoch.code()),
        ("x", 2, StaleMemberEpoch.code()),
        ("y", 1, UnknownMemberId.code()),
    ] {
        assert_eq!(world.commit_as(9, member, epoch).await, error);
        let group = OffsetFetchRequestGroup::default().with_group_id(id("g"));
        let group = group.with_member_id(Some(text(member))).with_member_epoch(epoch);
        let request = OffsetFetchRequest::default().with_groups(vec![group]);
        assert_eq!(world.groups.offset_fetch(&world.access, 9, request).groups[0].error_code, error);
    }
    assert_eq!(world.commit_as(8, "x", 1).await, UnsupportedVersion.code());
    assert_eq!(world.commit_as(9, "", -1).await, UnknownMemberId.code());
    assert_eq!(world.offsets("g"), [(0, 7)]);
    world.send(plain("x", -1)).await;
    assert_eq!(world.commit_as(8, "", -1).await, 0);
}

#[tokio::test(start_paused = true)]
async fn a_group_and_its_offsets_are_deleted_only_when_unused() {
    let dir = tempfile::tempdir().unwrap();
    let (world, _) = open(dir.path());
    world.send(by_regex("x", "ord.*")).await;
    assert_eq!(world.commit_as(9, "x", 1).await, 0);
    let topic = OffsetDeleteRequestTopic::default()
        .with_name(TopicName(text("orders")))
        .with_partitions(vec![OffsetDeleteRequestPartition::default()]);
    let offsets = OffsetDeleteRequest::default().with_group_id(id("g")).with_topics(vec![topic]);
    let group = DeleteGroupsRequest::default().with_groups_names(vec![id("g")]);
    let mut world = reopen(world, dir.path()).await;
    for (in_use, non_empty) in [(GroupSubscribedToTopic.code(), NonEmptyGroup.code()), (0, 0)] {
        let deleted = world.groups.offset_delete(&world.access, &|_, _| true, offsets.clone()).await;
        assert_eq!(deleted.topics[0].partitions[0].error_code, in_use);
        let deleted = world.groups.delete_groups(&world.access, group.clone()).await;
        assert_eq!(deleted.results[0].error_code, non_empty);
        world.send(plain("x", -1)).await;
        world = reopen(world, dir.path()).await;
        assert_eq!(world.kind(), if in_use == 0 { "" } else { "consumer Empty" });
    }
}

#[tokio::test(start_paused = true)]
async fn a_regular_expression_follows_the_topics() {
    let dir = tempfile::tempdir().unwrap();
    let (world, topics) = open(dir.path());
    assert_eq!(count(&world.send(by_regex("x", "ord.*")).await), Some(4));
    topics.set("records", 3);
    assert_eq!(count(&world.send(plain("x", 1)).await), None);
    topics.set("ordinals", 2);
    assert_eq!(count(&world.send(plain("x", 1)).await), Some(6));
    topics.set("orders", 0);
    assert_eq!(count(&world.send(plain("x", 2)).await), Some(2));
    assert_eq!(count(&world.send(plain("x", 2).with_subscribed_topic_regex(Some(text("")))).await), None);
    assert!(world.describe().members[0].target_assignment.topic_partitions.is_empty());
}

#[tokio::test(start_paused = true)]
async fn a_revocation_goes_on_after_a_restart() {
    let dir = tempfile::tempdir().unwrap();
    let (world, _) = open(dir.path());
    world.send(by_regex("x/1", "orders")).await;
    world.send(joining("y")).await;
    let kept = world.send(plain("x/1", 1)).await.assignment.unwrap().topic_partitions.remove(0);
    let world = reopen(world, dir.path()).await;
    assert_eq!(world.kind(), "consumer Reconciling");
    let waiting = world.send(plain("y", 2)).await;
    assert_eq!((count(&waiting), waiting.heartbeat_interval_ms), (None, 250));
    let owned = consumer_group_heartbeat_request::TopicPartitions::default().with_topic_id(kept.topic_id);
    world
        .send(plain("x/1", 1).with_topic_partitions(Some(vec![owned.with_partitions(kept.partitions)])))
        .await;
    let done = world.send(plain("y", waiting.member_epoch)).await;
    assert_eq!((count(&done), done.heartbeat_interval_ms), (Some(2), 5000));
    let before = world.describe();
    assert_eq!((&*before.group_state, &*before.assignor_name), ("Stable", "uniform"));
    assert_eq!(reopen(world, dir.path()).await.describe(), before);
}

#[tokio::test(start_paused = true)]
async fn a_classic_group_is_converted_and_converted_back() {
    const ALL: &[u8] =
        b"\0\0\0\0\0\x01\0\x06orders\0\0\0\x04\0\0\0\0\0\0\0\x01\0\0\0\x02\0\0\0\x03\xff\xff\xff\xff";
    let dir = tempfile::tempdir().unwrap();
    let (world, _) = open(dir.path());
    let old = world.join(3, "g", &text("")).await;
    world.sync(&old, ALL).await;
    assert_eq!(count(&world.send(joining("x")).await), Some(0));
    let world = reopen(world, dir.path()).await;
    assert_eq!(world.describe().members.iter().map(|it| it.member_type).collect::<Vec<_>>(), [0, 1]);
    assert_eq!(world.heartbeat("g", &old).error_code, RebalanceInProgress.code());
    assert_eq!(world.commit_as(8, &old.member_id, old.generation_id).await, 0);
    let mixed = world.join(3, "g", &old.member_id).await;
    assert_eq!((&*mixed.leader, world.sync(&mixed, b"").await.len()), ("", ALL.len() - 8));
    assert_eq!(world.commit_as(8, &old.member_id, old.generation_id).await, IllegalGeneration.code());
    let epoch = world.describe().members[1].member_epoch;
    assert_eq!(count(&world.send(plain("x", epoch)).await), Some(2));
    assert_eq!((world.heartbeat("g", &mixed).error_code, world.kind()), (0, "consumer Stable".to_owned()));

    world.send(plain("x", -1)).await;
    assert_eq!(world.heartbeat("g", &mixed).error_code, RebalanceInProgress.code());
    let alone = world.join(3, "g", &old.member_id).await;
    assert_eq!(world.sync(&alone, b"").await, ALL);
    assert_eq!(world.kind(), "classic PreparingRebalance");
    assert_eq!(world.heartbeat("g", &alone).error_code, RebalanceInProgress.code());
    let leader = world.join(3, "g", &old.member_id).await;
    assert_eq!((&leader.leader, world.sync(&leader, ALL).await), (&old.member_id, ALL.into()));
    let world = reopen(world, dir.path()).await;
    assert_eq!((world.heartbeat("g", &leader).error_code, world.kind()), (0, "classic Stable".to_owned()));
    assert_eq!(world.offsets("g"), [(0, 7)]);
}

#[tokio::test(start_paused = true)]
async fn a_group_whose_assignments_cannot_be_read_stays_classic() {
    let dir = tempfile::tempdir().unwrap();
    let (world, _) = open(dir.path());
    let joined = world.consume(5, "g").await;
    assert_eq!(world.send(joining("x")).await.error_code, GroupIdNotFound.code());
    assert_eq!((world.heartbeat("g", &joined).error_code, world.kind()), (0, "classic Stable".to_owned()));
}

#[tokio::test(start_paused = true)]
async fn an_empty_group_takes_the_protocol_of_its_first_member() {
    let dir = tempfile::tempdir().unwrap();
    let (world, _) = open(dir.path());
    world.send(joining("x")).await;
    world.send(plain("x", -1)).await;
    let joined = world.consume(5, "g").await;
    let world = reopen(world, dir.path()).await;
    assert_eq!(world.kind(), "classic Stable");
    let leave = LeaveGroupRequest::default().with_group_id(id("g")).with_member_id(joined.member_id);
    assert_eq!(world.groups.leave_group(&world.access, 1, leave).error_code, 0);
    assert_eq!(count(&world.send(joining("y")).await), Some(4));
    let world = reopen(world, dir.path()).await;
    assert_eq!(world.kind(), "consumer Stable");
    for (filter, listed) in [("Consumer", 1), ("classic", 0)] {
        let request = ListGroupsRequest::default().with_types_filter(vec![text(filter)]);
        assert_eq!(world.groups.list_groups(&world.access, &request).groups.len(), listed);
    }
}
