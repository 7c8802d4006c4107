//! What a group promises its members, case by case.

use kafka_protocol::ResponseError;

use super::stage::{
    REBALANCE_MS, SESSION_MS, Stage, answered, instance, member, newcomer, protocol, text, waits,
};
use super::{Group, Joining, State};
use crate::config::GroupsConfig;
use crate::groups::memory::Memory;

/// Pitfall: a new member gets an id first and then joins with it; only the leader sees the member list.
#[test]
fn a_client_without_an_id_gets_one_and_disturbs_nobody() {
    let mut stage = Stage::new();
    stage.settle(vec![newcomer("a")]);
    let refused = answered(&mut stage.join(Joining { id_required: true, ..newcomer("b") })).unwrap_err();
    assert_eq!((refused.error, refused.member_id), (ResponseError::MemberIdRequired, text("b")));
    assert_eq!(stage.group.state(), State::Stable);
    assert_eq!(stage.heartbeat("a"), Ok(()));

    let mut joined = stage.join(Joining { id_required: true, ..member("b") });
    assert!(waits(&mut joined));
    assert_eq!(stage.heartbeat("a"), Err(ResponseError::RebalanceInProgress));
}

#[test]
fn a_static_member_needs_no_second_call() {
    let mut stage = Stage::new();
    let mut joined = stage.join(Joining { id_required: true, ..instance("one", "a") });
    assert_eq!(answered(&mut joined).unwrap().member_id, text("a"));
}

#[test]
fn only_the_leader_sees_the_members() {
    let mut stage = Stage::new();
    stage.settle(vec![newcomer("a")]);
    let mut follower = stage.join(newcomer("b"));
    let leader = answered(&mut stage.join(member("a"))).unwrap();
    let follower = answered(&mut follower).unwrap();
    assert_eq!((&leader.leader, &follower.leader), (&text("a"), &text("a")));
    assert_eq!(leader.members.len(), 2);
    assert_eq!(follower.members, []);
    assert_eq!((leader.generation, follower.generation), (2, 2));
}

#[test]
fn a_member_is_told_of_its_generation_again_unless_the_next_is_put_together() {
    let mut stage = Stage::new();
    let again = |stage: &mut Stage, id| stage.group.tell_again(stage.now_ms, &text(id));
    let joined = answered(&mut stage.join(newcomer("a"))).unwrap();
    assert_eq!(again(&mut stage, "a"), Ok(joined));
    assert_eq!(again(&mut stage, "b"), Err(ResponseError::UnknownMemberId));
    drop(stage.join(newcomer("b")));
    assert_eq!(again(&mut stage, "a"), Err(ResponseError::RebalanceInProgress));
    let joined = answered(&mut stage.join(member("a"))).unwrap();
    assert_eq!((joined.generation, joined.members.len()), (2, 2));
    assert_eq!(again(&mut stage, "a"), Ok(joined));
}

#[test]
fn an_assignment_is_told_when_it_is_durable() {
    let mut stage = Stage::new();
    drop(stage.join(newcomer("a")));
    drop((stage.join(newcomer("b")), stage.join(member("a"))));
    let mut follower = stage.sync("b", &[]);
    let mut leader = stage.sync("a", &[("a", "0-4"), ("b", "5-9")]);
    assert!(waits(&mut follower) && waits(&mut leader));
    stage.save();
    assert_eq!(answered(&mut follower).unwrap().assignment, "5-9");
    assert_eq!(answered(&mut leader).unwrap().assignment, "0-4");
    assert_eq!(stage.group.state(), State::Stable);
}

#[test]
fn an_assignment_waits_for_its_own_save() {
    let mut stage = Stage::new();
    stage.settle(vec![newcomer("a")]);
    assert_eq!(stage.group.leave(stage.now_ms, &text("a"), None), Ok(()));
    let empty = stage.group.take_save().unwrap();
    drop(stage.join(newcomer("b")));
    let mut synced = stage.sync("b", &[("b", "all")]);
    let assigned = stage.group.take_save().unwrap();
    stage.group.saved(stage.now_ms, empty.number, true);
    assert!(waits(&mut synced));
    stage.group.saved(stage.now_ms, assigned.number, true);
    assert_eq!(answered(&mut synced).unwrap().assignment, "all");
}

#[test]
fn an_assignment_that_was_not_saved_is_not_told() {
    let mut stage = Stage::new();
    drop(stage.join(newcomer("a")));
    let mut synced = stage.sync("a", &[("a", "all")]);
    let save = stage.group.take_save().unwrap();
    stage.group.saved(stage.now_ms, save.number, false);
    assert_eq!(answered(&mut synced), Err(ResponseError::CoordinatorNotAvailable));
    assert_eq!(stage.heartbeat("a"), Err(ResponseError::RebalanceInProgress));
}

#[test]
fn a_member_that_does_not_come_back_holds_the_others_up_for_its_time_at_most() {
    let mut stage = Stage::new();
    stage.settle(vec![newcomer("a"), newcomer("b")]);
    let changed = vec![protocol("range", "other topics")];
    let mut joined = stage.join(Joining { protocols: changed, ..member("b") });
    for _ in 0..REBALANCE_MS / 5_000 - 1 {
        stage.pass(5_000);
        // It lives, but it is busy.
        assert_eq!(stage.heartbeat("a"), Err(ResponseError::RebalanceInProgress));
        assert!(waits(&mut joined));
    }
    stage.pass(5_000);
    assert_eq!(answered(&mut joined).unwrap().leader, text("b"));
    assert_eq!(stage.heartbeat("a"), Err(ResponseError::UnknownMemberId));
}

#[test]
fn a_leader_that_does_not_assign_is_replaced() {
    let mut stage = Stage::new();
    stage.settle(vec![newcomer("a"), newcomer("b")]);
    drop((stage.join(member("a")), stage.join(member("b"))));
    let mut synced = stage.sync("b", &[]);
    while waits(&mut synced) {
        // It lives, and does nothing.
        assert_eq!(stage.heartbeat("a"), Ok(()));
        stage.pass(5_000);
    }
    assert_eq!(stage.now_ms, 1_000 + REBALANCE_MS);
    assert_eq!(answered(&mut stage.join(member("b"))).unwrap().leader, text("b"));
}

#[test]
fn a_silent_member_is_out_after_its_session_timeout() {
    let mut stage = Stage::new();
    stage.settle(vec![newcomer("a"), newcomer("b")]);
    stage.pass(SESSION_MS - 1);
    assert_eq!(stage.heartbeat("a"), Ok(()));
    stage.pass(1);
    assert_eq!(stage.heartbeat("a"), Err(ResponseError::RebalanceInProgress));
    assert_eq!(answered(&mut stage.join(member("a"))).unwrap().members.len(), 1);
}

#[test]
fn the_first_members_wait_for_each_other_a_little() {
    let config = GroupsConfig { initial_rebalance_delay_ms: 500, ..GroupsConfig::default() };
    let mut stage = Stage::with(config);
    let mut first = stage.join(newcomer("a"));
    stage.pass(400);
    let mut second = stage.join(newcomer("b"));
    stage.pass(599);
    assert!(waits(&mut first) && waits(&mut second));
    stage.pass(1);
    assert_eq!(answered(&mut first).unwrap().generation, 1);
    assert_eq!(answered(&mut second).unwrap().generation, 1);
}

#[test]
fn a_static_member_that_starts_again_has_its_old_part_and_nobody_notices() {
    let mut stage = Stage::new();
    stage.settle(vec![newcomer("a"), instance("one", "b")]);
    let mut joined = stage.join(instance("one", "c"));
    assert!(waits(&mut joined), "its new id is not durable");
    stage.save();
    let joined = answered(&mut joined).unwrap();
    assert_eq!((joined.member_id, joined.generation), (text("c"), 2));
    assert_eq!(answered(&mut stage.sync("c", &[])).unwrap().assignment, "b");
    assert_eq!(stage.heartbeat("a"), Ok(()));

    // The one that it replaced may still run.
    let fenced = stage.group.heartbeat(stage.now_ms, &text("b"), Some(&text("one")), 2);
    assert_eq!(fenced, Err(ResponseError::FencedInstanceId));
}

#[test]
fn a_static_leader_that_starts_again_does_not_assign() {
    for may_skip_assignment in [false, true] {
        let mut stage = Stage::new();
        stage.settle(vec![instance("one", "a"), instance("two", "b")]);
        let again = Joining { may_skip_assignment, ..instance("one", "c") };
        let mut joined = stage.join(again);
        stage.save();
        let joined = answered(&mut joined).unwrap();
        assert_eq!(joined.skip_assignment, may_skip_assignment);
        assert_eq!(joined.leader, if may_skip_assignment { text("c") } else { text("a") });
        assert_eq!(joined.members.len(), if may_skip_assignment { 2 } else { 0 });
    }
}

#[test]
fn a_static_member_keeps_its_place_through_a_rebalance_while_its_session_lasts() {
    let mut stage = Stage::new();
    let patient = Joining { session_timeout_ms: 3 * REBALANCE_MS, ..instance("one", "a") };
    stage.settle(vec![patient]);
    let mut joined = stage.join(newcomer("b"));
    stage.pass(REBALANCE_MS);
    let joined = answered(&mut joined).unwrap();
    assert_eq!((joined.leader, joined.members.len()), (text("b"), 2));
    drop(stage.sync("b", &[("a", "1"), ("b", "2")]));
    stage.save();
    for _ in 0..2 * REBALANCE_MS / 5_000 - 1 {
        stage.pass(5_000);
        assert_eq!(stage.heartbeat("b"), Ok(()));
    }
    stage.pass(5_000);
    assert_eq!(stage.heartbeat("b"), Err(ResponseError::RebalanceInProgress));
}

#[test]
fn the_protocol_is_what_most_like_of_what_all_have() {
    let mut stage = Stage::new();
    let with = |id, names: &[&str]| {
        let protocols = names.iter().map(|name| protocol(name, id)).collect();
        Joining { protocols, ..newcomer(id) }
    };
    let mut strange = stage.join(with("x", &["a", "b", "c"]));
    assert_eq!(answered(&mut strange).unwrap().protocol, Some(text("a")));
    let refused = answered(&mut stage.join(with("y", &["d"]))).unwrap_err();
    assert_eq!(refused.error, ResponseError::InconsistentGroupProtocol);
    drop((stage.join(with("y", &["c", "b"])), stage.join(with("z", &["c", "b"]))));
    let back = Joining { member_id: text("x"), ..with("x", &["a", "b", "c"]) };
    assert_eq!(answered(&mut stage.join(back)).unwrap().protocol, Some(text("c")));
}

#[test]
fn a_full_group_takes_back_its_members_and_nobody_else() {
    let config = GroupsConfig { members_max: 2, initial_rebalance_delay_ms: 0, ..GroupsConfig::default() };
    let mut stage = Stage::with(config);
    stage.settle(vec![newcomer("a"), instance("one", "b")]);
    let refused = answered(&mut stage.join(newcomer("c"))).unwrap_err();
    assert_eq!((refused.error, refused.member_id), (ResponseError::GroupMaxSizeReached, text("")));
    let mut again = stage.join(instance("one", "d"));
    stage.save();
    assert!(answered(&mut again).is_ok());
}

#[test]
fn members_may_say_and_be_assigned_so_much_and_no_more() {
    let config =
        GroupsConfig { group_bytes_max: 1024, initial_rebalance_delay_ms: 0, ..GroupsConfig::default() };
    let mut stage = Stage::with(config);
    let long = Joining { protocols: vec![protocol("range", &"x".repeat(1020))], ..newcomer("a") };
    let refused = answered(&mut stage.join(long)).unwrap_err();
    assert_eq!(refused.error, ResponseError::GroupMaxSizeReached);
    drop(stage.join(newcomer("a")));
    let mut synced = stage.sync("a", &[("a", &"x".repeat(1024))]);
    assert_eq!(answered(&mut synced), Err(ResponseError::PolicyViolation));
}

#[test]
fn ids_that_nobody_comes_back_with_take_room_until_their_time_is_up() {
    let config = GroupsConfig { group_bytes_max: 4096, ..GroupsConfig::default() };
    let mut stage = Stage::with(config);
    let named =
        |number: usize| Joining { id_required: true, ..newcomer(&format!("{number}{}", "x".repeat(900))) };
    let mut errors = (0..5).map(|number| answered(&mut stage.join(named(number))).unwrap_err().error);
    assert!(errors.by_ref().take(2).all(|error| error == ResponseError::MemberIdRequired));
    assert_eq!(errors.last(), Some(ResponseError::GroupMaxSizeReached));
    stage.pass(SESSION_MS);
    assert_eq!(stage.group.held.bytes(), 0);
}

#[test]
fn members_commit_in_their_generation_and_others_only_without_members() {
    let mut stage = Stage::new();
    let (nobody, a) = (text(""), text("a"));
    assert_eq!(stage.group.may_commit(0, &nobody, None, -1), Ok(()));
    stage.settle(vec![newcomer("a")]);
    let now_ms = stage.now_ms;
    assert_eq!(stage.group.may_commit(now_ms, &nobody, None, -1), Err(ResponseError::UnknownMemberId));
    assert_eq!(stage.group.may_commit(now_ms, &a, None, 1), Ok(()));
    assert_eq!(stage.group.may_commit(now_ms, &a, None, 0), Err(ResponseError::IllegalGeneration));
    drop(stage.join(member("a")));
    assert_eq!(stage.group.may_commit(now_ms, &a, None, 2), Err(ResponseError::RebalanceInProgress));
}

#[test]
fn after_a_restart_members_go_on_as_if_nothing_had_happened() {
    let mut stage = Stage::new();
    stage.settle(vec![newcomer("a")]);
    drop((stage.join(instance("one", "b")), stage.join(member("a")), stage.sync("b", &[])));
    drop(stage.sync("a", &[("a", "0"), ("b", "1")]));
    let snapshot = stage.group.take_save().unwrap().snapshot;
    let json = serde_json::to_string(&snapshot).unwrap();
    let limits = stage.group.limits;
    let found = serde_json::from_str(&json).unwrap();
    stage.group = Group::restore(limits, &Memory::new(u64::MAX), stage.now_ms, found).unwrap();
    assert_eq!((stage.heartbeat("a"), stage.heartbeat("b")), (Ok(()), Ok(())));
    assert_eq!(answered(&mut stage.sync("b", &[])).unwrap().assignment, "1");
    let mut back = stage.join(member("a"));
    assert!(waits(&mut back), "the leader asks for a new generation");
    stage.pass(SESSION_MS);
    assert_eq!(answered(&mut back).unwrap().members.len(), 1, "the other one has not come back");
}
