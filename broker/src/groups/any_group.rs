//! A group of either protocol. Both share one namespace, and a group keeps its offsets when it changes over.

use std::collections::HashSet;

use kafka_protocol::ResponseError;
use kafka_protocol::protocol::StrBytes;
use tokio::sync::oneshot::Sender;

use super::consumer::{ConsumerGroup, Heartbeat, PROTOCOL_TYPE, Rejection, Reply, Topics};
use super::group::{Group, Joined, Joining, Refused, Save, State, Synced, Syncing};

/// A group starts as a classic one, and is one again when it is deleted.
#[derive(Debug)]
pub(super) enum AnyGroup {
    Classic(Group),
    Consumer(ConsumerGroup),
}

use AnyGroup::{Classic, Consumer};

impl AnyGroup {
    pub(super) fn consumer(&self) -> Option<&ConsumerGroup> {
        if let Consumer(group) = self { Some(group) } else { None }
    }

    pub(super) fn consumer_mut(&mut self) -> Option<&mut ConsumerGroup> {
        if let Consumer(group) = self { Some(group) } else { None }
    }

    /// The group's type in ListGroups.
    pub(super) fn type_name(&self) -> &'static str {
        match self {
            Classic(_) => "classic",
            Consumer(_) => "consumer",
        }
    }

    pub(super) fn state(&self) -> State {
        match self {
            Classic(group) => group.state(),
            Consumer(group) => group.state().0,
        }
    }

    pub(super) fn state_name(&self) -> &'static str {
        match self {
            Classic(group) => group.state().name(),
            Consumer(group) => group.state().1,
        }
    }

    pub(super) fn is_dead(&self) -> bool {
        matches!(self, Classic(group) if group.state() == State::Dead)
    }

    pub(super) fn is_deserted(&self) -> bool {
        match self {
            Classic(group) => group.is_deserted(),
            Consumer(group) => group.is_empty(),
        }
    }

    pub(super) fn set_since_ms(&mut self, since_ms: u64) {
        match self {
            Classic(group) => group.since_ms = since_ms,
            Consumer(group) => group.since_ms = since_ms,
        }
    }

    /// For an empty group, when its last member left, ms.
    pub(super) fn since_ms(&self) -> u64 {
        match self {
            Classic(group) => group.since_ms(),
            Consumer(group) => group.since_ms,
        }
    }

    pub(super) fn protocol_type(&self) -> Option<&StrBytes> {
        match self {
            Classic(group) => group.protocol_type(),
            Consumer(_) => Some(&PROTOCOL_TYPE),
        }
    }

    /// Those of the `asked` topics that the group may be reading.
    pub(super) fn reads<'a>(
        &self,
        topics: &dyn Topics,
        asked: impl Iterator<Item = &'a str>,
    ) -> HashSet<&'a str> {
        match self {
            Classic(group) => group.reads(asked),
            Consumer(group) => {
                let subscriptions = group.subscriptions(topics);
                asked.filter(|topic| subscriptions.contains(*topic)).collect()
            }
        }
    }

    pub(super) fn kill(&mut self, now_ms: u64) {
        match self {
            Classic(group) => group.kill(now_ms),
            Consumer(group) => *self = Classic(group.to_dead(now_ms)),
        }
    }

    pub(super) fn next_deadline_ms(&self) -> Option<u64> {
        match self {
            Classic(group) => group.next_deadline_ms(),
            Consumer(group) => group.next_deadline_ms(),
        }
    }

    pub(super) fn tick(&mut self, now_ms: u64) {
        match self {
            Classic(group) => group.tick(now_ms),
            Consumer(group) => group.tick(now_ms),
        }
    }

    pub(super) fn take_save(&mut self) -> Option<Save> {
        if let Classic(group) = self { group.take_save() } else { None }
    }

    pub(super) fn saved(&mut self, now_ms: u64, number: u64, durable: bool) {
        if let Classic(group) = self {
            group.saved(now_ms, number, durable);
        }
    }

    /// Returns to the classic protocol if no member needs the other any more.
    pub(super) fn downgrade_if_ready(&mut self, now_ms: u64, topics: &dyn Topics) {
        if let Some(group) = self.consumer().filter(|group| group.is_ready_for_classic()) {
            *self = Classic(group.to_classic(now_ms, topics));
        }
    }

    /// A heartbeat of the consumer protocol. One that joins converts a classic group.
    pub(super) fn consumer_heartbeat(
        &mut self,
        now_ms: u64,
        topics: &dyn Topics,
        heartbeat: Heartbeat,
    ) -> Result<Reply, Rejection> {
        if let (Classic(group), 0) = (&mut *self, heartbeat.epoch) {
            *self = Consumer(ConsumerGroup::from_classic(group, now_ms, topics)?);
        }
        self.consumer_mut().ok_or(ResponseError::UnknownMemberId)?.heartbeat(now_ms, topics, heartbeat)
    }

    pub(super) fn join(
        &mut self,
        now_ms: u64,
        topics: &dyn Topics,
        joining: Joining,
        caller: Sender<Result<Joined, Refused>>,
    ) {
        if let Some(group) = self.consumer().filter(|group| group.is_empty()) {
            *self = Classic(group.to_classic(now_ms, topics));
        }
        match self {
            Classic(group) => group.join(now_ms, joining, caller),
            Consumer(group) => drop(caller.send(group.classic_join(now_ms, topics, &joining))),
        }
    }

    pub(super) fn tell_again(&mut self, now_ms: u64, id: &StrBytes) -> Result<Joined, ResponseError> {
        match self {
            Classic(group) => group.tell_again(now_ms, id),
            Consumer(group) => group.classic_generation(id),
        }
    }

    pub(super) fn sync(
        &mut self,
        now_ms: u64,
        topics: &dyn Topics,
        syncing: Syncing,
        caller: Sender<Result<Synced, ResponseError>>,
    ) {
        match self {
            Classic(group) => group.sync(now_ms, syncing, caller),
            Consumer(group) => drop(caller.send(group.classic_sync(now_ms, topics, &syncing))),
        }
    }

    pub(super) fn heartbeat(
        &mut self,
        now_ms: u64,
        topics: &dyn Topics,
        (id, instance): (&StrBytes, Option<&StrBytes>),
        generation: i32,
    ) -> Result<(), ResponseError> {
        match self {
            Classic(group) => group.heartbeat(now_ms, id, instance, generation),
            Consumer(group) => {
                group.classic_heartbeat(now_ms, topics, (id, instance.map(StrBytes::as_str)), generation)
            }
        }
    }

    pub(super) fn leave(
        &mut self,
        now_ms: u64,
        id: &StrBytes,
        instance: Option<&StrBytes>,
    ) -> Result<(), ResponseError> {
        match self {
            Classic(group) => group.leave(now_ms, id, instance),
            Consumer(group) => group.classic_leave(now_ms, id, instance.map(StrBytes::as_str)),
        }
    }

    /// Whether a client may commit offsets. `knows_epochs` is false for OffsetCommit before version 9.
    pub(super) fn may_commit(
        &mut self,
        now_ms: u64,
        (id, instance): (&StrBytes, Option<&StrBytes>),
        generation: i32,
        knows_epochs: bool,
    ) -> Result<(), ResponseError> {
        match self {
            Classic(group) => group.may_commit(now_ms, id, instance, generation),
            Consumer(group) if generation < 0 && group.is_empty() => Ok(()),
            Consumer(group) => match group.check_epoch(id, generation) {
                Ok(false) | Err(ResponseError::StaleMemberEpoch) if !knows_epochs => {
                    Err(ResponseError::UnsupportedVersion)
                }
                checked => checked.map(drop),
            },
        }
    }
}
