//! Error codes, filters and expiry in the corner cases, as Kafka's group coordinator has them.

use super::*;

const DAY: Duration = Duration::from_secs(86_400);

#[tokio::test(start_paused = true)]
async fn groups_are_listed_with_their_type_and_filtered_by_type_and_state() {
    let dir = tempfile::tempdir().unwrap();
    let world = World::open(dir.path());
    world.consume(9, "a").await;
    let list = |states: &[&str], types: &[&str]| {
        let request = ListGroupsRequest::default()
            .with_states_filter(states.iter().copied().map(text).collect())
            .with_types_filter(types.iter().copied().map(text).collect());
        let groups = world.groups.list_groups(&world.access, &request).groups;
        groups.iter().map(|group| group.group_type.to_string()).collect::<Vec<_>>()
    };
    assert_eq!(list(&[], &[]), ["classic"]);
    assert_eq!(list(&["Empty", " STABLE "], &["consumer", "Classic"]), ["classic"]);
    assert!(list(&[], &["consumer"]).is_empty());
    assert!(list(&["Empty"], &["classic"]).is_empty());
}

#[tokio::test(start_paused = true)]
async fn the_empty_group_id_is_invalid_for_members_and_for_deleting_offsets() {
    let dir = tempfile::tempdir().unwrap();
    let world = World::open(dir.path());
    let World { groups, access, .. } = &world;
    assert_eq!(refused(&world.commit("", None, 0, 1).await), 0);
    let codes = [
        world.join(5, "", &text("")).await.error_code,
        groups.sync_group(access, SyncGroupRequest::default()).await.error_code,
        groups.heartbeat(access, &HeartbeatRequest::default()).error_code,
        groups.leave_group(access, 0, LeaveGroupRequest::default()).error_code,
        groups.leave_group(access, 5, LeaveGroupRequest::default()).error_code,
        groups.offset_delete(access, &|_, _| true, OffsetDeleteRequest::default()).await.error_code,
    ];
    assert_eq!(codes, [ResponseError::InvalidGroupId.code(); 6]);
}

#[tokio::test(start_paused = true)]
async fn sync_group_needs_the_protocol_since_version_5() {
    let dir = tempfile::tempdir().unwrap();
    let world = World::open(dir.path());
    let joined = world.consume(9, "a").await;
    let bare = SyncGroupRequest::default()
        .with_group_id(id("a"))
        .with_generation_id(joined.generation_id)
        .with_member_id(joined.member_id);
    let typed = bare.clone().with_protocol_type(joined.protocol_type);
    let complete = typed.clone().with_protocol_name(joined.protocol_name);
    let missing = ResponseError::InconsistentGroupProtocol.code();
    for (version, request, code) in
        [(4, bare.clone(), 0), (5, bare, missing), (5, typed, missing), (5, complete, 0)]
    {
        assert_eq!(
            world.groups.sync_group_in_version(&world.access, version, request).await.error_code,
            code
        );
    }
}

#[tokio::test(start_paused = true)]
async fn a_consumer_that_assigns_partitions_itself_may_send_an_instance_or_member_id() {
    let dir = tempfile::tempdir().unwrap();
    let world = World::open(dir.path());
    let requests = |group| {
        [
            commit(group, 0, 1).with_group_instance_id(Some(text("one"))),
            commit(group, 1, 2).with_member_id(text("old")),
        ]
    };
    for request in requests("empty") {
        assert_eq!(refused(&world.groups.offset_commit(&world.access, &|_, _| true, 9, request).await), 0);
    }
    assert_eq!(world.offsets("empty"), [(0, 1), (1, 2)]);
    world.consume(9, "busy").await;
    for request in requests("busy") {
        let response = world.groups.offset_commit(&world.access, &|_, _| true, 9, request).await;
        assert_eq!(refused(&response), ResponseError::UnknownMemberId.code());
    }
}

#[tokio::test(start_paused = true)]
async fn an_unknown_partition_is_reported_before_an_unknown_group() {
    let dir = tempfile::tempdir().unwrap();
    let world = World::open(dir.path());
    let stale = JoinGroupResponse::default().with_generation_id(3).with_member_id(text("old"));
    assert_eq!(
        refused(&world.commit("a", Some(&stale), 0, 1).await),
        ResponseError::IllegalGeneration.code()
    );
    let unknown = ResponseError::UnknownTopicOrPartition.code();
    assert_eq!(refused(&world.commit("a", Some(&stale), 4, 1).await), unknown);
}

#[tokio::test(start_paused = true)]
async fn offset_metadata_is_limited_in_characters() {
    let dir = tempfile::tempdir().unwrap();
    let world = World::open(dir.path());
    for (characters, code) in [(4096, 0), (4097, ResponseError::OffsetMetadataTooLarge.code())] {
        let mut request = commit("a", 0, 1);
        request.topics[0].partitions[0].committed_metadata = Some(text(&"ä".repeat(characters)));
        assert_eq!(refused(&world.groups.offset_commit(&world.access, &|_, _| true, 9, request).await), code);
    }
}

#[tokio::test(start_paused = true)]
async fn a_group_named_twice_is_deleted_once() {
    let dir = tempfile::tempdir().unwrap();
    let world = World::open(dir.path());
    assert_eq!(refused(&world.commit("a", None, 0, 1).await), 0);
    let request = DeleteGroupsRequest::default().with_groups_names(vec![id("a"), id("a")]);
    let results = world.groups.delete_groups(&world.access, request).await.results;
    assert_eq!(results.iter().map(|result| result.error_code).collect::<Vec<_>>(), [0]);
}

#[tokio::test(start_paused = true)]
async fn a_client_without_acls_is_told_which_authorization_failed() {
    let dir = tempfile::tempdir().unwrap();
    let world = World { access: Access::nothing(Principal::user("eve")), ..World::open(dir.path()) };
    let group = ResponseError::GroupAuthorizationFailed.code();
    for (key_type, code) in [(0, group), (1, ResponseError::TransactionalIdAuthorizationFailed.code())] {
        let request = FindCoordinatorRequest::default().with_key_type(key_type).with_key(text("a"));
        assert_eq!(find_coordinator(here, &world.access, 3, request).error_code, code);
    }
    let joined = world.join(9, "a", &text("old")).await;
    assert_eq!((joined.error_code, &*joined.member_id), (group, ""));
    assert_eq!(refused(&world.commit("a", None, 4, 1).await), group);
}

#[tokio::test(start_paused = true)]
async fn an_ipv4_client_of_a_dual_stack_listener_is_described_by_its_ipv4_address() {
    let dir = tempfile::tempdir().unwrap();
    let mut world = World::open(dir.path());
    world.session.peer = "[::ffff:127.0.0.1]:50000".parse().unwrap();
    world.consume(9, "a").await;
    let request = DescribeGroupsRequest::default().with_groups(vec![id("a")]);
    let described = world.groups.describe_groups(&world.access, request);
    assert_eq!(&*described.groups[0].members[0].client_host, "/127.0.0.1");
}

#[tokio::test(start_paused = true)]
async fn a_group_without_offsets_outlives_its_last_member_by_a_minute() {
    let dir = tempfile::tempdir().unwrap();
    let world = World::open(dir.path());
    pass(&world, Duration::from_secs(40)).await;
    let joined = world.consume(3, "a").await;
    let leave = LeaveGroupRequest::default().with_group_id(id("a")).with_member_id(joined.member_id);
    assert_eq!(world.groups.leave_group(&world.access, 0, leave).error_code, 0);
    pass(&world, Duration::ZERO).await;
    pass(&world, Duration::from_secs(30)).await;
    assert_eq!(world.listed(), [("a".to_owned(), "Empty".to_owned())]);
    pass(&world, Duration::from_secs(120)).await;
    assert_eq!(world.listed(), []);
}

#[tokio::test(start_paused = true)]
async fn a_stable_group_loses_only_old_offsets_of_topics_it_no_longer_reads() {
    let dir = tempfile::tempdir().unwrap();
    let world = World::open(dir.path());
    let mut former = commit("a", 3, 9);
    former.topics[0].name = TopicName(text("former"));
    assert_eq!(refused(&world.groups.offset_commit(&world.access, &|_, _| true, 9, former).await), 0);
    assert_eq!(refused(&world.commit("a", None, 0, 1).await), 0);
    // The member joins shortly before both offsets are a week old, and stays.
    pass(&world, 7 * DAY - Duration::from_secs(60)).await;
    let joined = world.consume(3, "a").await;
    assert_eq!(world.offsets("a"), [(3, 9), (0, 1)]);
    for _ in 0..40 {
        pass(&world, Duration::from_secs(5)).await;
        assert_eq!(world.heartbeat("a", &joined).error_code, 0);
    }
    assert_eq!(world.offsets("a"), [(0, 1)]);
}
