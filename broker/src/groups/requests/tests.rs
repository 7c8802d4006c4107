//! What clients see, request by request, on a real log.

use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

use bytes::{Bytes, BytesMut};
use kafka_protocol::ResponseError;
use kafka_protocol::messages::join_group_request::JoinGroupRequestProtocol;
use kafka_protocol::messages::leave_group_request::MemberIdentity;
use kafka_protocol::messages::offset_commit_request::{
    OffsetCommitRequestPartition, OffsetCommitRequestTopic,
};
use kafka_protocol::messages::offset_delete_request::{
    OffsetDeleteRequestPartition, OffsetDeleteRequestTopic,
};
use kafka_protocol::messages::offset_fetch_request::OffsetFetchRequestGroup;
use kafka_protocol::messages::sync_group_request::SyncGroupRequestAssignment;
use kafka_protocol::messages::*;
use kafka_protocol::protocol::{Encodable, StrBytes};
use thalweg::{Config, Engine};

mod consumer_protocol;
mod like_kafka;

use super::find_coordinator;
use crate::config::GroupsConfig;
use crate::groups::{Groups, TopicOffsets};
use crate::metadata::Journal;
use crate::security::Access;
use crate::session::{Principal, Session};

fn text(text: &str) -> StrBytes {
    StrBytes::from_string(text.to_owned())
}

fn here(_key: &str) -> Option<(i32, String, u16)> {
    Some((3, "broker.example".to_owned(), 19_092))
}

fn id(group: &str) -> GroupId {
    GroupId(text(group))
}

/// Groups on a log of their own, and a client that may do everything.
struct World {
    groups: Groups,
    session: Session,
    access: Access,
    engine: Engine,
    /// Keeps a blocking task running, so that the paused clock does not jump while the disk works.
    _clock_held: std::sync::mpsc::Sender<()>,
}

/// Lets time pass while the sweep runs, and waits until what it deleted is durable.
async fn pass(world: &World, time: Duration) {
    const STEPS: u32 = 100;
    for _ in 0..STEPS {
        tokio::time::advance(time / STEPS).await;
        while world.groups.shared.all().iter().any(|entry| entry.lock().writing) {
            tokio::task::yield_now().await;
        }
    }
}

impl World {
    fn open(dir: &Path) -> World {
        let mut config = Config::new(dir);
        (config.threads.pin, config.commit.strategy) = (false, thalweg::config::CommitSetting::Dsync);
        config.wal.file_bytes = 4 << 20;
        config.cache.bytes = 16 << 20;
        config.limits.batch_bytes_max = 1 << 20;
        let engine = Engine::open(config).unwrap();
        let (journal, mut found) = Journal::open(&engine).unwrap();
        let config = GroupsConfig { initial_rebalance_delay_ms: 0, ..GroupsConfig::default() };
        let groups = Groups::with_partitions(config, 1, Arc::new(crate::topology::Single(1)), None);
        groups.load(0, journal, &mut found).unwrap();
        assert_eq!(found.left(), None);
        let session = Session {
            principal: Principal::anonymous(),
            peer: ([127, 0, 0, 1], 50_000).into(),
            client_id: "client".into(),
            advertised: Arc::new(("broker.example".to_owned(), 19_092)),
        };
        let (held, released) = std::sync::mpsc::channel();
        tokio::task::spawn_blocking(move || released.recv());
        let access = Access::everything(session.principal.clone());
        World { groups, access, session, engine, _clock_held: held }
    }

    async fn join(&self, version: i16, group: &str, member: &StrBytes) -> JoinGroupResponse {
        let subscription = Bytes::from_static(b"\0\0\0\0\0\x01\0\x06orders\xff\xff\xff\xff");
        let protocol =
            JoinGroupRequestProtocol::default().with_name(text("range")).with_metadata(subscription);
        let request = JoinGroupRequest::default()
            .with_group_id(id(group))
            .with_session_timeout_ms(10_000)
            .with_rebalance_timeout_ms(60_000)
            .with_member_id(member.clone())
            .with_protocol_type(text("consumer"))
            .with_protocols(vec![protocol]);
        self.groups.join_group(&self.session, &self.access, version, request).await
    }

    /// Becomes the only member of a group, with an assignment.
    async fn consume(&self, version: i16, group: &str) -> JoinGroupResponse {
        let mut joined = self.join(version, group, &text("")).await;
        if joined.error_code == ResponseError::MemberIdRequired.code() {
            joined = self.join(version, group, &joined.member_id).await;
        }
        assert_eq!(joined.error_code, 0);
        assert_eq!(joined.leader, joined.member_id);
        let assignment = SyncGroupRequestAssignment::default()
            .with_member_id(joined.member_id.clone())
            .with_assignment(Bytes::from_static(b"all"));
        let request = SyncGroupRequest::default()
            .with_group_id(id(group))
            .with_generation_id(joined.generation_id)
            .with_member_id(joined.member_id.clone())
            .with_assignments(vec![assignment]);
        let synced = self.groups.sync_group(&self.access, request).await;
        assert_eq!((synced.error_code, &*synced.assignment), (0, &b"all"[..]));
        encodes(&synced, version.min(5));
        joined
    }

    fn heartbeat(&self, group: &str, joined: &JoinGroupResponse) -> HeartbeatResponse {
        let request = HeartbeatRequest::default()
            .with_group_id(id(group))
            .with_generation_id(joined.generation_id)
            .with_member_id(joined.member_id.clone());
        self.groups.heartbeat(&self.access, &request)
    }

    /// Commits an offset of `orders`, which has 4 partitions. Without a member it is a simple consumer's.
    async fn commit(
        &self,
        group: &str,
        member: Option<&JoinGroupResponse>,
        partition: i32,
        offset: i64,
    ) -> OffsetCommitResponse {
        let request = commit(group, partition, offset)
            .with_generation_id_or_member_epoch(member.map_or(-1, |joined| joined.generation_id))
            .with_member_id(member.map(|joined| joined.member_id.clone()).unwrap_or_default());
        let exists = |topic: &str, partition: i32| topic == "orders" && partition < 4;
        self.groups.offset_commit(&self.access, &exists, 9, request).await
    }

    /// All committed offsets of a group, as partition and offset.
    fn offsets(&self, group: &str) -> Vec<(i32, i64)> {
        let group = OffsetFetchRequestGroup::default().with_group_id(id(group)).with_topics(None);
        let request = OffsetFetchRequest::default().with_groups(vec![group]);
        let response = self.groups.offset_fetch(&self.access, 8, request);
        let partitions = response.groups[0].topics.iter().flat_map(|topic| &topic.partitions);
        partitions.map(|partition| (partition.partition_index, partition.committed_offset)).collect()
    }

    fn listed(&self) -> Vec<(String, String)> {
        let groups = self.groups.list_groups(&self.access, &ListGroupsRequest::default()).groups;
        groups.iter().map(|group| (group.group_id.to_string(), group.group_state.to_string())).collect()
    }
}

#[track_caller]
fn encodes(response: &impl Encodable, version: i16) {
    response.encode(&mut BytesMut::new(), version).unwrap();
}

/// A simple consumer commits an offset of `orders`.
fn commit(group: &str, partition: i32, offset: i64) -> OffsetCommitRequest {
    let partition = OffsetCommitRequestPartition::default()
        .with_partition_index(partition)
        .with_committed_offset(offset)
        .with_committed_metadata(Some(text("note")));
    let topic = OffsetCommitRequestTopic::default()
        .with_name(TopicName(text("orders")))
        .with_partitions(vec![partition]);
    OffsetCommitRequest::default()
        .with_group_id(id(group))
        .with_generation_id_or_member_epoch(-1)
        .with_topics(vec![topic])
}

/// The error of the only partition of a commit.
fn refused(response: &OffsetCommitResponse) -> i16 {
    response.topics[0].partitions[0].error_code
}

/// One consumer's life, each request in the version given, or the nearest there is.
#[tokio::test(start_paused = true)]
async fn every_version_serves_a_whole_life() {
    let dir = tempfile::tempdir().unwrap();
    let world = World::open(dir.path());
    for version in 0..=9 {
        let group = format!("version-{version}");
        let joined = world.consume(version, &group).await;
        encodes(&joined, version);
        let told = JoinGroupResponse::default().with_member_id(joined.member_id.clone());
        assert_eq!(world.groups.join_again(version, &group, told.clone()), joined);
        let unknown = world.groups.join_again(version, "nobody's", told);
        assert_eq!(unknown.error_code, ResponseError::UnknownMemberId.code());
        encodes(&unknown, version);
        let beat = world.heartbeat(&group, &joined);
        assert_eq!(beat.error_code, 0);
        encodes(&beat, version.min(4));
        let committed = world.commit(&group, Some(&joined), 1, 7).await;
        assert_eq!(refused(&committed), 0);
        encodes(&committed, version.clamp(2, 9));
        let fetch = OffsetFetchRequest::default().with_group_id(id(&group)).with_topics(None);
        let fetch = match version {
            ..8 => fetch,
            _ => OffsetFetchRequest::default()
                .with_groups(vec![OffsetFetchRequestGroup::default().with_group_id(id(&group))]),
        };
        encodes(&world.groups.offset_fetch(&world.access, version.max(1), fetch), version.max(1));
        let describe = DescribeGroupsRequest::default()
            .with_groups(vec![id(&group), id("nobody's")])
            .with_include_authorized_operations(version >= 3);
        let described = world.groups.describe_groups(&world.access, describe);
        assert_eq!(
            (&*described.groups[0].group_state, &*described.groups[1].group_state),
            ("Stable", "Dead")
        );
        assert_eq!(described.groups[0].members[0].member_assignment, "all");
        encodes(&described, version.min(5));
        let listed = world.groups.list_groups(&world.access, &ListGroupsRequest::default());
        encodes(&listed, version.min(5));
        let leave = LeaveGroupRequest::default().with_group_id(id(&group));
        let leave = match version {
            0..=2 => leave.with_member_id(joined.member_id.clone()),
            _ => leave.with_members(vec![MemberIdentity::default().with_member_id(joined.member_id.clone())]),
        };
        let left = world.groups.leave_group(&world.access, version.min(5), leave);
        assert!(left.error_code == 0 && left.members.iter().all(|member| member.error_code == 0));
        encodes(&left, version.min(5));
        let delete = DeleteGroupsRequest::default().with_groups_names(vec![id(&group), id("nobody's")]);
        let deleted = world.groups.delete_groups(&world.access, delete).await;
        assert_eq!(deleted.results[0].error_code, 0);
        assert_eq!(deleted.results[1].error_code, ResponseError::GroupIdNotFound.code());
        encodes(&deleted, version.min(2));
    }
    assert_eq!(world.listed(), []);
}

/// Pitfall: consumers outside a group also commit offsets, and a missing offset is not an error.
#[tokio::test(start_paused = true)]
async fn a_simple_consumer_commits_and_its_group_is_listed() {
    let dir = tempfile::tempdir().unwrap();
    let world = World::open(dir.path());
    assert_eq!(world.offsets("simple"), []);
    assert_eq!(refused(&world.commit("simple", None, 2, 40).await), 0);
    assert_eq!(world.listed(), [("simple".to_owned(), "Empty".to_owned())]);
    assert_eq!(world.offsets("simple"), [(2, 40)]);
    let unknown = world.commit("simple", None, 4, 1).await;
    assert_eq!(refused(&unknown), ResponseError::UnknownTopicOrPartition.code());
}

#[tokio::test(start_paused = true)]
async fn an_old_client_may_have_its_offsets_kept_for_30_days_and_no_longer() {
    const DAY_MS: u64 = 86_400_000;
    let dir = tempfile::tempdir().unwrap();
    let world = World::open(dir.path());
    for (asked_ms, kept_ms) in [(-1, None), (DAY_MS as i64, Some(DAY_MS)), (i64::MAX, Some(30 * DAY_MS))] {
        let request = commit("old", 0, 1).with_retention_time_ms(asked_ms);
        assert_eq!(refused(&world.groups.offset_commit(&world.access, &|_, _| true, 9, request).await), 0);
        let entry = world.groups.shared.find("old").unwrap();
        let kept = entry.lock();
        let committed = kept.offsets.get("orders", 0).unwrap();
        assert_eq!(committed.expires_ms, kept_ms.map(|kept_ms| committed.committed_ms + kept_ms));
    }
}

#[tokio::test(start_paused = true)]
async fn an_offset_that_nobody_committed_is_minus_one_without_an_error() {
    let dir = tempfile::tempdir().unwrap();
    let world = World::open(dir.path());
    let topic = offset_fetch_request::OffsetFetchRequestTopic::default()
        .with_name(TopicName(text("orders")))
        .with_partition_indexes(vec![3]);
    let request = OffsetFetchRequest::default().with_group_id(id("new")).with_topics(Some(vec![topic]));
    let response = world.groups.offset_fetch(&world.access, 5, request);
    let partition = &response.topics[0].partitions[0];
    assert_eq!((partition.committed_offset, partition.error_code, response.error_code), (-1, 0, 0));
}

/// Pitfall: a member may wait minutes for a rebalance, and must not block others.
#[tokio::test(start_paused = true)]
async fn a_member_that_waits_holds_up_nobody() {
    let dir = tempfile::tempdir().unwrap();
    let world = World::open(dir.path());
    let first = world.consume(3, "busy").await;
    let nobody = text("");
    let mut waiting = Box::pin(world.join(3, "busy", &nobody));
    let early = tokio::time::timeout(Duration::from_millis(1), &mut waiting);
    let (early, ()) = tokio::join!(early, pass(&world, Duration::from_secs(1)));
    assert!(early.is_err(), "the first member has not joined again");
    // The same group, and another.
    let beat = world.heartbeat("busy", &first);
    assert_eq!(beat.error_code, ResponseError::RebalanceInProgress.code());
    assert_eq!(refused(&world.commit("busy", Some(&first), 0, 5).await), 0);
    world.consume(3, "other").await;
    let (first, second) = tokio::join!(world.join(3, "busy", &first.member_id), waiting);
    assert_eq!((first.members.len(), second.members.len()), (2, 0));
}

#[tokio::test(start_paused = true)]
async fn the_coordinator_is_where_the_client_came_in() {
    let dir = tempfile::tempdir().unwrap();
    let World { access, .. } = World::open(dir.path());
    for version in 0..=6 {
        let request = match version {
            4.. => FindCoordinatorRequest::default().with_coordinator_keys(vec![text("a"), text("b")]),
            _ => FindCoordinatorRequest::default().with_key(text("a")),
        };
        let response = find_coordinator(here, &access, version, request);
        encodes(&response, version);
        let found = match response.coordinators.last() {
            Some(last) => (last.node_id, last.host.clone(), last.port),
            None => (response.node_id, response.host, response.port),
        };
        assert_eq!(found, (BrokerId(3), text("broker.example"), 19_092));
    }
    let strange = FindCoordinatorRequest::default().with_key_type(9);
    let response = find_coordinator(here, &access, 3, strange);
    assert_eq!(response.error_code, ResponseError::InvalidRequest.code());
}

#[tokio::test(start_paused = true)]
async fn members_and_offsets_are_there_after_a_restart() {
    let dir = tempfile::tempdir().unwrap();
    let (slashes, member) = {
        let world = World::open(dir.path());
        let joined = world.consume(9, "team/a/0").await;
        assert_eq!(refused(&world.commit("team/a/0", Some(&joined), 0, 11).await), 0);
        assert_eq!(refused(&world.commit("team/a/0", Some(&joined), 0, 12).await), 0);
        assert_eq!(refused(&world.commit("", None, 3, 1).await), 0);
        drop(world.groups);
        world.engine.close().unwrap();
        ("team/a/0", joined)
    };
    let world = World::open(dir.path());
    assert_eq!(world.offsets(slashes), [(0, 12)]);
    assert_eq!(world.offsets(""), [(3, 1)]);
    assert_eq!(world.heartbeat(slashes, &member).error_code, 0);
    let summary = &world.groups.monitored()[1].summary;
    assert_eq!((&*summary.group, summary.members), (slashes, 1));
    assert_eq!(summary.offsets, [TopicOffsets { topic: "orders".into(), partitions: vec![(0, 12)] }]);
}

#[tokio::test(start_paused = true)]
async fn a_group_too_large_for_one_record_works_and_has_to_join_anew_after_a_restart() {
    let dir = tempfile::tempdir().unwrap();
    let member = {
        let world = World::open(dir.path());
        let joined = world.join(3, "large", &text("")).await;
        let assignment = SyncGroupRequestAssignment::default()
            .with_member_id(joined.member_id.clone())
            .with_assignment(vec![7; 900_000].into());
        let request = SyncGroupRequest::default()
            .with_group_id(id("large"))
            .with_generation_id(joined.generation_id)
            .with_member_id(joined.member_id.clone())
            .with_assignments(vec![assignment]);
        let synced = world.groups.sync_group(&world.access, request).await;
        assert_eq!((synced.error_code, synced.assignment.len()), (0, 900_000));
        drop(world.groups);
        world.engine.close().unwrap();
        joined
    };
    let world = World::open(dir.path());
    assert_eq!(world.listed(), [("large".to_owned(), "Empty".to_owned())]);
    assert_eq!(world.heartbeat("large", &member).error_code, ResponseError::UnknownMemberId.code());
}

#[tokio::test(start_paused = true)]
async fn a_deleted_topic_takes_its_offsets_with_it() {
    let dir = tempfile::tempdir().unwrap();
    let world = World::open(dir.path());
    assert_eq!(refused(&world.commit("a", None, 0, 1).await), 0);
    assert!(world.groups.forget_topic("other").await);
    assert_eq!(world.offsets("a"), [(0, 1)]);
    assert!(world.groups.forget_topic("orders").await);
    assert_eq!(world.offsets("a"), []);
}

#[tokio::test(start_paused = true)]
async fn offsets_that_a_deleted_topic_left_are_dropped() {
    let dir = tempfile::tempdir().unwrap();
    let world = World::open(dir.path());
    assert_eq!(refused(&world.commit("a", None, 0, 1).await), 0);
    world.groups.forget_gone(|topic| topic == "orders").await;
    assert_eq!(world.offsets("a"), [(0, 1)]);
    world.groups.forget_gone(|_| false).await;
    assert_eq!(world.offsets("a"), []);
}

#[tokio::test(start_paused = true)]
async fn who_asks_for_one_partition_again_and_again_is_told_once() {
    let dir = tempfile::tempdir().unwrap();
    let world = World::open(dir.path());
    let orders = offset_fetch_request::OffsetFetchRequestTopic::default()
        .with_name(TopicName(text("orders")))
        .with_partition_indexes(vec![0, 1, 0, 0]);
    let request =
        OffsetFetchRequest::default().with_group_id(id("a")).with_topics(Some(vec![orders.clone(), orders]));
    let fetched = world.groups.offset_fetch(&world.access, 7, request);
    let told: Vec<_> = fetched.topics.iter().map(|topic| topic.partitions.len()).collect();
    assert_eq!(told, [2, 0]);
}

#[tokio::test(start_paused = true)]
async fn offsets_of_a_topic_in_use_stay() {
    let dir = tempfile::tempdir().unwrap();
    let world = World::open(dir.path());
    let joined = world.consume(3, "a").await;
    assert_eq!(refused(&world.commit("a", Some(&joined), 0, 1).await), 0);
    let delete = |topic: &str| {
        let topic = OffsetDeleteRequestTopic::default()
            .with_name(TopicName(text(topic)))
            .with_partitions(vec![OffsetDeleteRequestPartition::default()]);
        let request = OffsetDeleteRequest::default().with_group_id(id("a")).with_topics(vec![topic]);
        world.groups.offset_delete(&world.access, &|_, _| true, request)
    };
    let (used, unused) = (delete("orders").await, delete("others").await);
    assert_eq!(used.topics[0].partitions[0].error_code, ResponseError::GroupSubscribedToTopic.code());
    assert_eq!(unused.topics[0].partitions[0].error_code, 0);
    encodes(&used, 0);
    assert_eq!(world.offsets("a"), [(0, 1)]);
}

#[tokio::test(start_paused = true)]
async fn a_client_that_hung_up_is_out_after_its_session_timeout() {
    let dir = tempfile::tempdir().unwrap();
    let world = World::open(dir.path());
    let joined = world.consume(3, "a").await;
    tokio::time::advance(Duration::from_secs(9)).await;
    assert_eq!(world.heartbeat("a", &joined).error_code, 0);
    tokio::time::advance(Duration::from_secs(9)).await;
    assert_eq!(world.listed()[0].1, "Stable");
    pass(&world, Duration::from_secs(2)).await;
    assert_eq!(world.listed()[0].1, "Empty");
    assert_eq!(world.heartbeat("a", &joined).error_code, ResponseError::UnknownMemberId.code());
}

#[tokio::test(start_paused = true)]
async fn offsets_that_nobody_used_for_a_week_go_and_their_group_with_them() {
    let dir = tempfile::tempdir().unwrap();
    let world = World::open(dir.path());
    assert_eq!(refused(&world.commit("old", None, 0, 1).await), 0);
    tokio::time::advance(Duration::from_secs(7 * 86_400 - 120)).await;
    assert_eq!(refused(&world.commit("new", None, 0, 1).await), 0);
    assert_eq!(world.listed().len(), 2);
    tokio::time::advance(Duration::from_secs(180)).await;
    while world.listed().len() > 1 {
        tokio::task::yield_now().await;
    }
    assert_eq!(world.offsets("new"), [(0, 1)]);
}
