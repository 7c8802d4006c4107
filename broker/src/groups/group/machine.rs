//! What a group is at any time, and what holds then.

use std::collections::BTreeMap;
use std::sync::Arc;

use kafka_protocol::ResponseError;
use kafka_protocol::protocol::StrBytes;

use super::member::{JoinCaller, Joined, Member, Refused};
use crate::config::GroupsConfig;
use crate::groups::memory::{Memory, Share};

/// Memory that a promised id takes beside its text, bytes, about.
const PROMISE_BYTES: u64 = 128;

/// Where a group is on its way from one generation to the next.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum State {
    /// No members. It may have committed offsets.
    Empty,
    /// Members are asked to join the next generation.
    PreparingRebalance,
    /// The members have joined, and wait for the leader's assignment.
    CompletingRebalance,
    /// The leader's assignment is in effect.
    Stable,
    /// Deleted.
    Dead,
}

impl State {
    /// As clients and tools know it.
    #[must_use]
    pub(crate) fn name(self) -> &'static str {
        match self {
            State::Empty => "Empty",
            State::PreparingRebalance => "PreparingRebalance",
            State::CompletingRebalance => "CompletingRebalance",
            State::Stable => "Stable",
            State::Dead => "Dead",
        }
    }
}

/// A consumer group. All times are ms of one clock that does not go back.
#[derive(Debug)]
pub(crate) struct Group {
    pub(super) limits: GroupsConfig,
    pub(super) state: State,
    /// When the state began.
    pub(crate) since_ms: u64,
    pub(super) generation: i32,
    pub(super) protocol_type: Option<StrBytes>,
    pub(super) protocol: Option<StrBytes>,
    pub(super) leader: Option<StrBytes>,
    pub(super) members: BTreeMap<StrBytes, Member>,
    /// Static members: name to id.
    pub(super) instances: BTreeMap<StrBytes, StrBytes>,
    /// Ids given to clients that have not come back with them, and until when they may (KIP-394).
    pub(super) pending: BTreeMap<StrBytes, u64>,
    /// Members that wait in a join. Counted, so that a join costs the same in a large group.
    pub(super) waiting: usize,
    /// How many members have each protocol.
    pub(super) supported: BTreeMap<StrBytes, usize>,
    /// Memory of its members and of the ids it has promised.
    pub(super) held: Share,
    /// When a rebalance, or the wait for its members' syncs, ends at the latest.
    pub(super) phase_ends_ms: Option<u64>,
    /// While the first members of an empty group come together: ms by which that may still be prolonged.
    pub(super) gathering_ms: Option<u64>,
    /// Somebody new came since the gathering was last prolonged.
    pub(super) gathered: bool,
    /// Not later than the first deadline of all.
    pub(super) wake_ms: u64,
    /// Saves asked for so far.
    pub(super) saves: u64,
    pub(super) unsaved: bool,
    /// The save that holds this generation's assignment.
    pub(super) assigned_by: Option<u64>,
    /// Answers that wait for a save.
    pub(super) unsaved_joins: Vec<(u64, JoinCaller, Joined)>,
}

impl Group {
    /// A group without members.
    #[must_use]
    pub(crate) fn new(limits: GroupsConfig, memory: &Arc<Memory>, now_ms: u64) -> Group {
        Group::with_share(limits, memory.share(), now_ms)
    }

    pub(crate) fn with_share(limits: GroupsConfig, held: Share, now_ms: u64) -> Group {
        Group {
            limits,
            state: State::Empty,
            since_ms: now_ms,
            generation: 0,
            protocol_type: None,
            protocol: None,
            leader: None,
            members: BTreeMap::new(),
            instances: BTreeMap::new(),
            pending: BTreeMap::new(),
            waiting: 0,
            supported: BTreeMap::new(),
            held,
            phase_ends_ms: None,
            gathering_ms: None,
            gathered: false,
            wake_ms: u64::MAX,
            saves: 0,
            unsaved: false,
            assigned_by: None,
            unsaved_joins: Vec::new(),
        }
    }

    /// Where it is.
    #[must_use]
    pub(crate) fn state(&self) -> State {
        self.state
    }

    /// When that began, ms.
    #[must_use]
    pub(crate) fn since_ms(&self) -> u64 {
        self.since_ms
    }

    /// Number of its generation; 0 before the first.
    #[must_use]
    pub(crate) fn generation(&self) -> i32 {
        self.generation
    }

    /// The kind of group; none if it never had members.
    #[must_use]
    pub(crate) fn protocol_type(&self) -> Option<&StrBytes> {
        self.protocol_type.as_ref()
    }

    /// The protocol of this generation.
    #[must_use]
    pub(crate) fn protocol(&self) -> Option<&StrBytes> {
        self.protocol.as_ref()
    }

    /// Its members.
    pub(crate) fn members(&self) -> impl ExactSizeIterator<Item = &Member> {
        self.members.values()
    }

    /// Whether it has neither members nor clients that were given an id.
    #[must_use]
    pub(crate) fn is_deserted(&self) -> bool {
        self.state == State::Empty && self.pending.is_empty()
    }

    /// The group is deleted: from now on every call is refused.
    pub(crate) fn kill(&mut self, now_ms: u64) {
        self.pending.clear();
        self.enter(State::Dead, now_ms);
    }

    /// The time to call [`tick`](Self::tick) at, ms. It may be too early, never too late.
    #[must_use]
    pub(crate) fn next_deadline_ms(&self) -> Option<u64> {
        (self.wake_ms != u64::MAX).then_some(self.wake_ms)
    }

    pub(super) fn enter(&mut self, state: State, now_ms: u64) {
        (self.state, self.since_ms) = (state, now_ms);
    }

    /// Sees to it that [`tick`](Self::tick) is called at this time.
    pub(super) fn wake_at(&mut self, deadline_ms: u64) -> u64 {
        self.wake_ms = self.wake_ms.min(deadline_ms);
        deadline_ms
    }

    /// The member was heard of: its session begins anew.
    pub(super) fn heard(&mut self, now_ms: u64, id: &StrBytes) {
        if let Some(member) = self.members.get_mut(id) {
            member.deadline_ms = now_ms.saturating_add(member.session_timeout_ms);
            self.wake_ms = self.wake_ms.min(member.deadline_ms);
        }
    }

    /// Whether that is a member, under the name it gives (KIP-345).
    pub(super) fn known(&self, id: &StrBytes, instance: Option<&StrBytes>) -> Result<(), ResponseError> {
        let known = match instance {
            Some(instance) => match self.instances.get(instance) {
                Some(current) if current != id => return Err(ResponseError::FencedInstanceId),
                current => current.is_some(),
            },
            None => self.members.contains_key(id),
        };
        if known { Ok(()) } else { Err(ResponseError::UnknownMemberId) }
    }

    /// What counts against `groups.group_bytes_max`.
    pub(crate) fn held_bytes(&self) -> u64 {
        self.held.bytes()
    }

    /// Whether members may take so many bytes more. What they have they may keep, however full it is. Only
    /// their own group's bound is final: what others have they may give back.
    ///
    /// It is not taken yet: joins that other groups get at the same moment may go over the bound together.
    pub(super) fn may_hold(&self, more: u64) -> Result<(), ResponseError> {
        if more > 0 && self.held.bytes() + more > self.limits.group_bytes_max {
            return Err(ResponseError::GroupMaxSizeReached);
        }
        self.held.another().grow(more).then_some(()).ok_or(ResponseError::CoordinatorNotAvailable)
    }

    /// Gives out an id that is good until then.
    pub(super) fn promise(&mut self, id: StrBytes, until_ms: u64) {
        self.held.add(promise_weight(&id));
        self.pending.insert(id, until_ms);
    }

    /// An id is used, or no longer good; false if it was not promised.
    pub(super) fn redeem(&mut self, id: &StrBytes) -> bool {
        let promised = self.pending.remove(id).is_some();
        if promised {
            self.held.give_back(promise_weight(id));
        }
        promised
    }

    pub(super) fn insert(&mut self, member: Member) {
        for protocol in &member.protocols {
            *self.supported.entry(protocol.name.clone()).or_default() += 1;
        }
        self.held.add(member.weight());
        self.waiting += usize::from(member.joining.is_some());
        if let Some(instance) = &member.instance_id {
            self.instances.insert(instance.clone(), member.id.clone());
        }
        self.leader.get_or_insert_with(|| member.id.clone());
        self.members.insert(member.id.clone(), member);
    }

    /// Takes a member out, with those that wait for it; the next one leads if it did.
    pub(super) fn take(&mut self, id: &StrBytes) -> Option<Member> {
        let member = self.members.remove(id)?;
        for protocol in &member.protocols {
            if let Some(count) = self.supported.get_mut(&protocol.name) {
                *count -= 1;
                if *count == 0 {
                    self.supported.remove(&protocol.name);
                }
            }
        }
        self.held.give_back(member.weight());
        self.waiting -= usize::from(member.joining.is_some());
        if let Some(instance) = &member.instance_id {
            self.instances.remove(instance);
        }
        if self.leader.as_ref() == Some(id) {
            self.leader = self.members.keys().next().cloned();
        }
        Some(member)
    }

    /// Answers whoever waits for this member that it is none, or no longer the one.
    pub(super) fn dismiss(member: &mut Member, error: ResponseError) {
        if let Some(caller) = member.joining.take() {
            let _ = caller.send(Err(Refused { error, member_id: StrBytes::default() }));
        }
        if let Some(caller) = member.syncing.take() {
            let _ = caller.send(Err(error));
        }
    }
}

/// Memory that a promised id takes, bytes.
pub(super) fn promise_weight(id: &StrBytes) -> u64 {
    PROMISE_BYTES + id.len() as u64
}
