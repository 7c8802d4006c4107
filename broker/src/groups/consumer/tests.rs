//! The state machine, step by step.

use std::collections::BTreeMap;
use std::sync::{Arc, Mutex};

use bytes::{BufMut, Bytes, BytesMut};
use kafka_protocol::ResponseError::{self, *};
use kafka_protocol::messages::consumer_protocol_subscription::TopicPartition;
use kafka_protocol::messages::{ConsumerProtocolSubscription, TopicName};
use kafka_protocol::protocol::{Encodable, StrBytes};
use uuid::Uuid;

use super::embedded::read_subscription;
use super::*;
use crate::config::GroupsConfig;
use crate::groups::group::{Joining, Protocol};
use crate::groups::memory::Memory;

pub(super) const SESSION_MS: u64 = 45_000;
pub(super) const REBALANCE_MS: u64 = 20_000;

/// Topics that a test changes. Clones share them.
#[derive(Clone, Default)]
pub(in crate::groups) struct FakeTopics(Arc<Mutex<Catalog>>);

#[derive(Default)]
struct Catalog {
    version: u64,
    topics: BTreeMap<Arc<str>, (Uuid, i32)>,
}

impl FakeTopics {
    /// Creates or resizes a topic. With no partitions, deletes it.
    pub(in crate::groups) fn set(&self, name: &str, partitions: i32) -> Uuid {
        let Catalog { version, topics } = &mut *self.0.lock().unwrap();
        *version += 1;
        let id = topics.remove(name).map_or(Uuid::from_u64_pair(0, *version), |(id, _)| id);
        topics.extend((partitions > 0).then(|| (name.into(), (id, partitions))));
        id
    }
}

impl Topics for FakeTopics {
    fn version(&self) -> u64 {
        self.0.lock().unwrap().version
    }

    fn find(&self, name: &str) -> Option<(Uuid, i32)> {
        self.0.lock().unwrap().topics.get(name).copied()
    }

    fn name(&self, id: Uuid) -> Option<Arc<str>> {
        self.0.lock().unwrap().topics.iter().find(|(_, it)| it.0 == id).map(|(name, _)| name.clone())
    }

    fn names(&self) -> Vec<Arc<str>> {
        self.0.lock().unwrap().topics.keys().cloned().collect()
    }
}

pub(super) fn text(text: &str) -> StrBytes {
    StrBytes::from_string(text.to_owned())
}

/// A heartbeat with every field.
pub(super) fn full(id: &str, epoch: i32, topics: &[&str], owned: &Partitions) -> Heartbeat {
    Heartbeat {
        rebalance_timeout_ms: Some(REBALANCE_MS),
        topics: Some(topics.iter().map(|name| (*name).to_owned()).collect()),
        owned: Some(owned.iter().copied().collect()),
        ..plain(id, epoch)
    }
}

pub(super) fn plain(id: &str, epoch: i32) -> Heartbeat {
    Heartbeat { member_id: id.to_owned(), epoch, session_timeout_ms: SESSION_MS, ..Heartbeat::default() }
}

fn join(id: &str) -> Heartbeat {
    full(id, 0, &["a"], &Partitions::new())
}

fn subscription(names: &[&str], owned: &Partitions, topics: &dyn Topics) -> Bytes {
    let owned = by_topic(owned).into_iter().filter_map(|(id, indexes)| {
        let topic = TopicPartition::default().with_topic(TopicName(text(&topics.name(id)?)));
        Some(topic.with_partitions(indexes))
    });
    let mut bytes = BytesMut::new();
    bytes.put_i16(3);
    let subscription = ConsumerProtocolSubscription::default()
        .with_topics(names.iter().map(|name| text(name)).collect())
        .with_owned_partitions(owned.collect())
        .with_rack_id(Some(text("rack")));
    subscription.encode(&mut bytes, 3).unwrap();
    bytes.freeze()
}

pub(super) fn classic(id: &str, names: &[&str], owned: &Partitions, topics: &dyn Topics) -> Joining {
    Joining {
        member_id: text(id),
        fresh_id: text(id),
        instance_id: None,
        client_id: text("client"),
        client_host: text("/127.0.0.1"),
        session_timeout_ms: SESSION_MS,
        rebalance_timeout_ms: REBALANCE_MS,
        protocol_type: text("consumer"),
        protocols: vec![Protocol { name: text("range"), metadata: subscription(names, owned, topics) }],
        id_required: true,
        may_skip_assignment: false,
    }
}

/// A group, and the topic `a` with four partitions.
struct Fixture {
    group: ConsumerGroup,
    topics: FakeTopics,
    now_ms: u64,
}

impl Fixture {
    fn with(limits: GroupsConfig) -> Fixture {
        let (topics, memory) = (FakeTopics::default(), Memory::new(limits.bytes_max));
        topics.set("a", 4);
        Fixture { group: ConsumerGroup::new(limits, memory.share(), 0, 0), topics, now_ms: 0 }
    }

    fn new() -> Fixture {
        Fixture::with(GroupsConfig::default())
    }

    fn send(&mut self, heartbeat: Heartbeat) -> Result<Reply, ResponseError> {
        self.group.tick(self.now_ms);
        self.group.heartbeat(self.now_ms, &self.topics, heartbeat).map_err(|rejection| rejection.error)
    }

    /// The epoch and the assignment in the reply.
    fn told(&mut self, heartbeat: Heartbeat) -> (i32, Partitions) {
        let reply = self.send(heartbeat).unwrap();
        (reply.epoch, reply.assignment.unwrap())
    }
}

#[test]
fn a_partition_is_assigned_only_after_its_revocation_is_confirmed() {
    let mut it = Fixture::new();
    let (epoch, all) = it.told(join("x"));
    assert_eq!((epoch, all.len(), it.group.state().1), (1, 4, "Stable"));
    assert_eq!(it.told(join("y")), (2, Partitions::new()));
    let (epoch, kept) = it.told(plain("x", 1));
    assert_eq!((epoch, kept.len(), it.group.state().1), (1, 2, "Reconciling"));
    for unconfirmed in [plain("x", 1), full("x", 1, &["a"], &all)] {
        assert_eq!(it.send(unconfirmed).unwrap().epoch, 1);
        assert_eq!(it.send(plain("y", 2)), Ok(Reply { epoch: 2, assignment: None, is_waiting: true }));
    }
    assert_eq!(it.told(full("x", 1, &["a"], &kept)), (2, kept.clone()));
    assert_eq!(it.told(plain("y", 2)), (2, &all - &kept));
    assert_eq!(it.send(plain("y", 2)), Ok(Reply { epoch: 2, assignment: None, is_waiting: false }));
    assert_eq!(it.group.state().1, "Stable");
}

/// librdkafka reports no partitions until it has the metadata for its first assignment.
#[test]
fn a_member_that_is_still_taking_its_partitions_must_confirm_their_revocation() {
    let mut it = Fixture::new();
    let (_, all) = it.told(join("x"));
    it.told(join("y"));
    let (epoch, kept) = it.told(full("x", 1, &["a"], &Partitions::new()));
    assert_eq!((epoch, kept.len()), (1, 2));
    for unconfirmed in [plain("x", 1), full("x", 1, &["a"], &all)] {
        assert_eq!(it.send(unconfirmed).unwrap().epoch, 1);
        assert_eq!(it.send(plain("y", 2)).unwrap().assignment, None);
    }
    assert_eq!(it.told(full("x", 1, &["a"], &kept)).0, 2);
    assert_eq!(it.told(plain("y", 2)), (2, &all - &kept));
}

#[test]
fn only_the_epoch_before_a_lost_response_is_accepted() {
    let mut it = Fixture::new();
    let (_, four) = it.told(join("x"));
    let id = it.topics.set("a", 5);
    assert_eq!(it.told(plain("x", 1)).0, 2);
    let (epoch, five) = it.told(full("x", 1, &["a"], &four));
    assert_eq!((epoch, five.len()), (2, 5));
    let foreign = Partitions::from([(id, 9)]);
    for fenced in [plain("x", 1), full("x", 1, &["a"], &foreign), plain("x", 3)] {
        assert_eq!(it.send(fenced), Err(FencedMemberEpoch));
    }
    assert_eq!(it.send(plain("z", 2)), Err(UnknownMemberId));
    assert_eq!(it.told(join("x")), (2, five));
}

#[test]
fn members_that_fall_silent_or_do_not_revoke_are_removed() {
    let mut it = Fixture::new();
    it.told(join("x"));
    it.told(join("y"));
    it.told(plain("x", 1));
    it.now_ms = REBALANCE_MS - 1;
    assert!(it.send(plain("x", 1)).is_ok());
    it.now_ms += 1;
    assert_eq!(it.send(plain("x", 1)), Err(UnknownMemberId));
    assert_eq!(it.group.state().1, "Assigning");
    assert_eq!(it.told(plain("y", 2)).1.len(), 4);
    it.group.tick(REBALANCE_MS + SESSION_MS - 1);
    assert_eq!(it.group.next_deadline_ms(), Some(REBALANCE_MS + SESSION_MS));
    it.group.tick(REBALANCE_MS + SESSION_MS);
    assert_eq!((it.group.state().1, it.group.held.bytes()), ("Empty", 0));
}

#[test]
fn a_static_member_gets_its_partitions_back_without_a_new_epoch() {
    let mut it = Fixture::new();
    let named = |heartbeat| Heartbeat { instance: Some("one".to_owned()), ..heartbeat };
    let first = it.told(named(join("x")));
    assert_eq!(it.send(named(join("y"))), Err(UnreleasedInstanceId));
    assert_eq!(it.send(named(plain("x", LEAVE_STATIC))).unwrap().epoch, LEAVE_STATIC);
    assert_eq!(it.send(named(plain("x", 1))), Err(FencedMemberEpoch));
    assert_eq!(it.told(named(join("y"))), first);
    assert_eq!(it.send(named(plain("x", 1))), Err(FencedInstanceId));
    assert_eq!(it.group.classic_leave(0, "", Some("one")), Ok(()));
    assert!(it.group.is_empty());
}

#[test]
fn the_assignor_is_the_one_that_most_members_ask_for() {
    let mut it = Fixture::new();
    it.told(join("x"));
    assert_eq!(it.group.assignor(), Assignor::Uniform);
    it.told(Heartbeat { assignor: Some(Assignor::Range), ..join("w") });
    let indexes = |member: &Member| member.target.iter().map(|it| it.1).collect::<Vec<_>>();
    assert_eq!(it.group.members().map(indexes).collect::<Vec<_>>(), [[2, 3], [0, 1]]);
}

#[test]
fn a_member_that_exceeds_a_limit_is_refused_and_the_others_go_on() {
    let limits = GroupsConfig { members_max: 2, group_bytes_max: 10_000, ..GroupsConfig::default() };
    let mut it = Fixture::with(limits);
    let (_, all) = it.told(join("x"));
    it.topics.set("wide", 1000);
    let (held, long) = (it.group.held.bytes(), "n".repeat(10_000));
    for name in ["wide", &long] {
        assert_eq!(it.send(full("y", 0, &[name], &Partitions::new())), Err(GroupMaxSizeReached));
        assert_eq!((it.group.members().len(), it.group.held.bytes()), (1, held));
    }
    it.topics.set("a", 1000);
    assert_eq!(it.told(full("x", 1, &["a"], &all)).1, all);
    it.topics.set("a", 4);
    it.told(join("y"));
    assert_eq!(it.send(join("z")), Err(GroupMaxSizeReached));
}

#[test]
fn a_member_keeps_its_partitions_when_its_new_subscription_is_refused() {
    let mut it = Fixture::with(GroupsConfig { group_bytes_max: 10_000, ..GroupsConfig::default() });
    let (epoch, all) = it.told(join("x"));
    it.topics.set("wide", 1000);
    assert_eq!(it.send(full("x", epoch, &["wide"], &all)), Err(GroupMaxSizeReached));
    assert_eq!(it.told(join("y")).1, Partitions::new());
}

#[test]
fn a_large_group_gets_one_target_for_members_that_join_together() {
    let mut it = Fixture::new();
    let epochs: Vec<_> = (0..150).map(|index| it.told(join(&format!("m{index}"))).0).collect();
    assert_eq!((epochs[98], epochs[149], it.group.state().1), (99, 99, "Assigning"));
    it.now_ms += 1000;
    assert_eq!(it.send(plain("m149", 99)).unwrap().epoch, 150);
}

#[test]
fn a_subscription_is_read_within_its_bytes() {
    let topics = FakeTopics::default();
    let id = topics.set("a", 2);
    let bytes = subscription(&["a", "b"], &Partitions::from([(id, 1), (id, 7)]), &topics);
    let read = read_subscription(&bytes, &topics).unwrap();
    assert_eq!((read.topics.len(), read.owned, read.rack), (2, [(id, 1)].into(), Some("rack".to_owned())));
    assert!((0..16).all(|cut| read_subscription(&bytes[..cut], &topics).is_none()));
    assert_eq!(read_subscription(b"\0\0\x7f\xff\xff\xff\0", &topics), None);
}
