//! Consumer groups that are told more than anybody needs.

use bytes::{BufMut, Bytes, BytesMut};
use kafka_protocol::ResponseError;
use kafka_protocol::messages::join_group_request::JoinGroupRequestProtocol;
use kafka_protocol::messages::offset_commit_request::{
    OffsetCommitRequestPartition, OffsetCommitRequestTopic,
};
use kafka_protocol::messages::offset_delete_request::OffsetDeleteRequestTopic;
use kafka_protocol::messages::sync_group_request::SyncGroupRequestAssignment;
use kafka_protocol::messages::{
    DescribeGroupsRequest, GroupId, HeartbeatRequest, JoinGroupRequest, OffsetCommitRequest,
    OffsetDeleteRequest, SyncGroupRequest, TopicName,
};
use kafka_protocol::protocol::StrBytes;
use thalweg_io::isolation::ran_in_child;

use crate::client::{Raw, TOPIC, frame};
use crate::clock::Clock;
use crate::hostile::world::{World, resident_bytes};

/// The last version in which a member needs no id to join.
const JOIN: i16 = 3;
/// One in which texts may be of any length.
const JOIN_LONG: i16 = 9;
const COMMIT: i16 = 8;
/// What a member may say of itself in one request, nearly; more than the kernel keeps on the way.
const LARGE_BYTES: usize = 15 << 20;

fn text(text: impl Into<String>) -> StrBytes {
    StrBytes::from_string(text.into())
}

fn join(group: &str, protocols: Vec<JoinGroupRequestProtocol>) -> JoinGroupRequest {
    JoinGroupRequest::default()
        .with_group_id(GroupId(text(group)))
        .with_session_timeout_ms(600_000)
        .with_rebalance_timeout_ms(600_000)
        .with_protocol_type(text("consumer"))
        .with_protocols(protocols)
}

fn protocol(name: &str, metadata: impl Into<Bytes>) -> JoinGroupRequestProtocol {
    JoinGroupRequestProtocol::default().with_name(text(name)).with_metadata(metadata.into())
}

/// Becomes the only member of a group and says so much of itself; gives the request with which it asks again.
async fn join_large(raw: &mut Raw) -> JoinGroupRequest {
    let request = join("large", vec![protocol("range", vec![7; LARGE_BYTES])]);
    let joined = raw.call(&request, JOIN).await;
    assert_eq!((joined.error_code, joined.generation_id), (0, 1));
    request.with_member_id(joined.member_id)
}

/// A consumer without a group's members commits an offset, with a long text beside it.
fn commit(group: &str) -> OffsetCommitRequest {
    let partition =
        OffsetCommitRequestPartition::default().with_committed_metadata(Some(text("x".repeat(4000))));
    let topic = OffsetCommitRequestTopic::default()
        .with_name(TopicName(StrBytes::from_static_str(TOPIC)))
        .with_partitions(vec![partition]);
    OffsetCommitRequest::default()
        .with_group_id(GroupId(text(group)))
        .with_generation_id_or_member_epoch(-1)
        .with_topics(vec![topic])
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_member_may_offer_few_protocols_and_have_a_short_name() {
    let world = World::start(|config| config.groups.initial_rebalance_delay_ms = 0).await;
    let mut raw = Raw::connect(world.open).await;
    let many = |count: usize| (0..count).map(|number| protocol(&format!("{number}"), "")).collect();
    let refused = raw.call(&join("a", many(131_000)), JOIN).await;
    assert_eq!(refused.error_code, ResponseError::InconsistentGroupProtocol.code());
    assert_eq!(raw.call(&join("a", many(64)), JOIN).await.error_code, 0);
    for (len, error_code) in [(250, ResponseError::InvalidRequest.code()), (249, 0)] {
        let named = join("b", many(1)).with_group_instance_id(Some(text("x".repeat(len))));
        assert_eq!(raw.call(&named, JOIN_LONG).await.error_code, error_code, "a name of {len} bytes");
    }
    let nobody = join("b", many(1)).with_member_id(text("x".repeat(1 << 20)));
    let refused = raw.call(&nobody, JOIN_LONG).await;
    assert_eq!((refused.error_code, refused.member_id.len()), (ResponseError::UnknownMemberId.code(), 0));
    world.end().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn deleting_offsets_of_many_topics_looks_into_subscriptions_once() {
    const SUBSCRIBED: u32 = 300_000;
    let world = World::start(|config| config.groups.initial_rebalance_delay_ms = 0).await;
    let mut raw = Raw::connect(world.open).await;
    let mut subscription = BytesMut::new();
    subscription.put_u16(0);
    subscription.put_u32(SUBSCRIBED);
    (0..SUBSCRIBED).for_each(|_| subscription.put_slice(b"\0\x05other"));
    assert_eq!(raw.call(&join("a", vec![protocol("range", subscription)]), JOIN).await.error_code, 0);
    // For each topic anew it would take hours.
    let topic = OffsetDeleteRequestTopic::default().with_name(TopicName(StrBytes::from_static_str(TOPIC)));
    let delete =
        OffsetDeleteRequest::default().with_group_id(GroupId(text("a"))).with_topics(vec![topic; 131_000]);
    assert_eq!(raw.call(&delete, 0).await.error_code, 0);
    world.end().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn what_all_groups_keep_is_bounded_and_who_has_a_place_keeps_it() {
    let world = World::start(|config| {
        config.groups.initial_rebalance_delay_ms = 0;
        config.groups.bytes_max = 2 << 20;
    })
    .await;
    let mut raw = Raw::connect(world.open).await;
    let mut joined = Vec::new();
    for group in ["a", "b", "c", "d"] {
        let answer = raw.call(&join(group, vec![protocol("range", vec![7; 300_000])]), JOIN).await;
        joined.push((answer.error_code, answer.member_id));
    }
    let codes: Vec<i16> = joined.iter().map(|(error_code, _)| *error_code).collect();
    assert_eq!(codes, [0, 0, 0, ResponseError::GroupMaxSizeReached.code()]);
    let mut committed = 0;
    let refused = loop {
        let answer = raw.call(&commit(&format!("simple-{committed}")), COMMIT).await;
        match answer.topics[0].partitions[0].error_code {
            0 => committed += 1,
            error_code => break error_code,
        }
        assert!(committed < 1000, "offsets are kept without end");
    };
    assert_eq!(refused, ResponseError::InvalidCommitOffsetSize.code());
    assert!(committed > 0);
    let again = raw.call(&commit("simple-0"), COMMIT).await;
    assert_eq!(again.topics[0].partitions[0].error_code, 0);
    let again = join("a", vec![protocol("range", vec![7; 300_000])]).with_member_id(joined[0].1.clone());
    assert_eq!(raw.call(&again, JOIN).await.error_code, 0);
    world.end().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn who_waits_for_other_members_holds_up_no_requests() {
    let world = World::start(|config| {
        config.groups.initial_rebalance_delay_ms = 0;
        config.limits.requests_bytes_max = 17 << 20;
    })
    .await;
    let mut first = Raw::connect(world.open).await;
    let member = first.call(&join("a", vec![protocol("range", "")]), JOIN).await;
    let large = || vec![protocol("range", vec![7; 9 << 20])];
    let mut second = Raw::connect(world.open).await;
    let waits = tokio::spawn(async move { second.call(&join("a", large()), JOIN).await });
    let heartbeat = HeartbeatRequest::default()
        .with_group_id(GroupId(text("a")))
        .with_generation_id(member.generation_id)
        .with_member_id(member.member_id);
    while first.call(&heartbeat, 3).await.error_code != ResponseError::RebalanceInProgress.code() {}
    let mut other = Raw::connect(world.open).await;
    assert_eq!(other.call(&join("b", large()), JOIN).await.error_code, 0);
    assert!(!waits.is_finished());
    waits.abort();
    assert!(waits.await.is_err_and(|end| end.is_cancelled()));
    world.end().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn large_answers_that_nobody_takes_are_bounded() {
    const STALLED: usize = 60;
    if ran_in_child() {
        return;
    }
    let world = World::start(|config| {
        config.groups.initial_rebalance_delay_ms = 0;
        // A quarter of it is for answers without records: two of these.
        config.limits.responses_bytes_max = 128 << 20;
    })
    .await;
    let mut client = Raw::connect(world.open).await;
    // A leader that asks again hears of all members again, on as many connections as it likes.
    let again = frame(&join_large(&mut client).await, JOIN);
    let (before, mut grown) = (resident_bytes(), 0);
    let mut stalled = Vec::new();
    for _ in 0..STALLED {
        let mut raw = Raw::connect(world.open).await;
        raw.send(&again).await;
        stalled.push(raw);
        grown = resident_bytes().saturating_sub(before).max(grown);
    }
    // With requests on their way, and what the allocator keeps. All of the answers are twice as much.
    assert!(grown < 450 << 20, "{grown} B for answers that nobody takes");
    client.send(&again).await;
    drop(stalled);
    let told = client.answer_to::<JoinGroupRequest>(JOIN).await;
    assert_eq!((told.error_code, told.members[0].metadata.len()), (0, LARGE_BYTES));
    world.end().await;
}

#[tokio::test]
async fn who_does_not_take_a_large_answer_holds_up_others_for_a_while_at_most() {
    let clock = Clock::stop();
    let world = World::start(|config| {
        config.groups.initial_rebalance_delay_ms = 0;
        // One large answer at a time, however large.
        config.limits.responses_bytes_max = 0;
        config.limits.client_timeout_ms = 200;
    })
    .await;
    let mut client = Raw::connect(world.open).await;
    let member = join_large(&mut client).await;
    let assignment = SyncGroupRequestAssignment::default().with_member_id(member.member_id.clone());
    let sync = SyncGroupRequest::default()
        .with_group_id(member.group_id.clone())
        .with_generation_id(1)
        .with_member_id(member.member_id)
        .with_assignments(vec![assignment]);
    assert_eq!(client.call(&sync, 3).await.error_code, 0);
    let describe = DescribeGroupsRequest::default().with_groups(vec![member.group_id]);
    let mut stalled = Raw::connect(world.open).await;
    stalled.send(&frame(&describe, 5)).await;
    // Its answer has begun to arrive.
    stalled.0.peek(&mut [0]).await.unwrap();
    client.send(&frame(&describe, 5)).await;
    clock
        .run_until(tokio::time::timeout(crate::client::PATIENCE, client.0.peek(&mut [0])))
        .await
        .unwrap()
        .unwrap();
    let described = client.answer_to::<DescribeGroupsRequest>(5).await;
    assert_eq!(described.groups[0].members[0].member_metadata.len(), LARGE_BYTES);
    assert!(stalled.ended().await < LARGE_BYTES, "it was not given up");
    clock.run_until(world.end()).await;
}
