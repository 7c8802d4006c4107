//! The group: its members, its limits and its timeouts.

use std::collections::{BTreeMap, HashMap};

use kafka_protocol::ResponseError;
use kafka_protocol::protocol::StrBytes;
use uuid::Uuid;

use super::member::{Holders, Member, Partition, Profile};
use super::pattern::{Matches, Pattern};
use super::target::Topics;
use crate::config::GroupsConfig;
use crate::groups::group::State;
use crate::groups::memory::Share;

pub(crate) static PROTOCOL_TYPE: StrBytes = StrBytes::from_static_str("consumer");

/// Longest profile of a member as stored, bytes. With its partitions, it must fit into one batch.
pub(super) const PROFILE_BYTES_MAX: usize = 1 << 20;

/// An error with a message for the client.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Rejection {
    pub(crate) error: ResponseError,
    pub(crate) message: Option<String>,
}

impl Rejection {
    pub(crate) fn new(error: ResponseError, message: impl Into<String>) -> Rejection {
        Rejection { error, message: Some(message.into()) }
    }

    pub(super) fn too_large(message: impl Into<String>) -> Rejection {
        Rejection::new(ResponseError::GroupMaxSizeReached, message)
    }
}

impl From<ResponseError> for Rejection {
    fn from(error: ResponseError) -> Rejection {
        Rejection { error, message: None }
    }
}

/// A member's number in its group and in its stored key. A static member keeps it across restarts.
pub(super) type Slot = u64;

/// A group of the consumer protocol. All times are ms of one clock that does not go back.
#[derive(Debug)]
pub(crate) struct ConsumerGroup {
    pub(super) limits: GroupsConfig,
    /// Rises when members or their subscriptions change, and when the target does.
    pub(crate) epoch: i32,
    /// The epoch of the members' targets.
    pub(crate) target_epoch: i32,
    /// When the last member left.
    pub(crate) since_ms: u64,
    pub(super) members: BTreeMap<Slot, Member>,
    pub(super) ids: HashMap<String, Slot>,
    pub(super) instances: HashMap<String, Slot>,
    pub(super) holders: Holders,
    pub(super) patterns: BTreeMap<Pattern, Matches>,
    /// The id and number of partitions of each subscribed topic that exists.
    pub(super) topics: BTreeMap<String, (Uuid, i32)>,
    /// The [`Topics::version`] that `topics` reflects. None after a change of subscriptions.
    pub(super) topics_version: Option<u64>,
    /// The part of `held` that is for `topics` and their partitions.
    pub(super) topics_bytes: u64,
    /// `topics` is out of date because of a limit, and that was logged.
    pub(super) is_over_limit: bool,
    /// `topics` or a pattern's matches have changed since the target was computed.
    pub(super) is_target_stale: bool,
    pub(super) targeted_ms: Option<u64>,
    pub(super) held: Share,
    /// Not later than the first deadline of any member.
    pub(super) wake_ms: u64,
    /// Something has changed since the last write began.
    pub(crate) is_unsaved: bool,
}

impl ConsumerGroup {
    pub(super) fn new(limits: GroupsConfig, held: Share, epoch: i32, since_ms: u64) -> ConsumerGroup {
        ConsumerGroup {
            limits,
            epoch,
            target_epoch: epoch,
            since_ms,
            members: BTreeMap::new(),
            ids: HashMap::new(),
            instances: HashMap::new(),
            holders: Holders::default(),
            patterns: BTreeMap::new(),
            topics: BTreeMap::new(),
            topics_version: None,
            topics_bytes: 0,
            is_over_limit: false,
            is_target_stale: false,
            targeted_ms: None,
            held,
            wake_ms: u64::MAX,
            is_unsaved: false,
        }
    }

    pub(crate) fn members(&self) -> impl ExactSizeIterator<Item = &Member> {
        self.members.values()
    }

    pub(crate) fn is_empty(&self) -> bool {
        self.members.is_empty()
    }

    /// The nearest state of a classic group, and Kafka's name for this one.
    pub(crate) fn state(&self) -> (State, &'static str) {
        if self.is_empty() {
            (State::Empty, "Empty")
        } else if self.epoch != self.target_epoch {
            (State::PreparingRebalance, "Assigning")
        } else if self.members().any(|it| it.is_away || !it.is_reconciled(self.target_epoch)) {
            (State::CompletingRebalance, "Reconciling")
        } else {
            (State::Stable, "Stable")
        }
    }

    /// The time to call [`tick`](Self::tick) at. It may be too early, never too late.
    pub(crate) fn next_deadline_ms(&self) -> Option<u64> {
        (self.wake_ms != u64::MAX).then_some(self.wake_ms)
    }

    /// Removes the members whose session or rebalance timeout has passed.
    pub(crate) fn tick(&mut self, now_ms: u64) {
        if now_ms < self.wake_ms {
            return;
        }
        let late = self.members.iter().filter(|(_, member)| member.deadline_ms() <= now_ms);
        for slot in late.map(|(slot, _)| *slot).collect::<Vec<_>>() {
            self.remove(now_ms, slot);
        }
        self.wake_ms = self.members().map(Member::deadline_ms).min().unwrap_or(u64::MAX);
    }

    /// Checks the epoch in a request that commits or fetches offsets. Returns whether the member is classic.
    pub(crate) fn check_epoch(&self, id: &str, epoch: i32) -> Result<bool, ResponseError> {
        let (_, member) = self.find(id, None)?;
        match (member.epoch == epoch && !member.is_away, member.profile.is_classic()) {
            (true, is_classic) => Ok(is_classic),
            (false, true) => Err(ResponseError::IllegalGeneration),
            (false, false) => Err(ResponseError::StaleMemberEpoch),
        }
    }

    pub(super) fn find(&self, id: &str, instance: Option<&str>) -> Result<(Slot, &Member), ResponseError> {
        let slot = instance.map_or(self.ids.get(id), |instance| self.instances.get(instance));
        match slot.and_then(|slot| Some((*slot, self.members.get(slot)?))) {
            Some((_, member)) if member.profile.id != id => Err(ResponseError::FencedInstanceId),
            found => found.ok_or(ResponseError::UnknownMemberId),
        }
    }

    /// Starts the member's session anew, and its rebalance timeout if that is wanted and not yet running.
    pub(super) fn renew(&mut self, now_ms: u64, slot: Slot, is_rebalancing: bool) {
        let Some(member) = self.members.get_mut(&slot) else { return };
        member.session_ends_ms = now_ms.saturating_add(member.profile.session_timeout_ms);
        if is_rebalancing {
            let ends_ms = now_ms.saturating_add(member.profile.rebalance_timeout_ms);
            member.rebalance_ends_ms.get_or_insert(ends_ms);
        }
        self.wake_ms = self.wake_ms.min(member.deadline_ms());
    }

    pub(super) fn next_epoch(&mut self) {
        self.epoch = self.epoch.checked_add(1).unwrap_or(1);
        self.is_unsaved = true;
    }

    /// What counts against `groups.group_bytes_max`.
    pub(crate) fn held_bytes(&self) -> u64 {
        self.held.bytes()
    }

    /// How many topics and partitions its members subscribe to.
    pub(crate) fn subscribed(&self) -> (u64, u64) {
        (self.topics.len() as u64, self.topics.values().map(|(_, count)| *count as u64).sum())
    }

    /// Whether the group may take so many bytes more.
    pub(super) fn may_hold(&self, more: u64) -> Result<(), Rejection> {
        let limit = self.limits.group_bytes_max;
        if more > 0 && self.held.bytes() + more > limit {
            let message = format!("the group would exceed groups.group_bytes_max ({limit} B)");
            return Err(Rejection::too_large(message));
        }
        let full = || Rejection::new(ResponseError::CoordinatorNotAvailable, "groups.bytes_max is used up");
        self.held.another().grow(more).then_some(()).ok_or_else(full)
    }

    pub(super) fn insert(&mut self, slot: Slot, member: Member) {
        self.held.add(member.profile.weight());
        self.holders.hold(&member.assigned);
        self.holders.hold(&member.revoking);
        self.ids.insert(member.profile.id.clone(), slot);
        self.instances.extend(member.profile.instance.clone().map(|instance| (instance, slot)));
        self.members.insert(slot, member);
    }

    fn take(&mut self, slot: Slot) -> Option<Member> {
        let member = self.members.remove(&slot)?;
        self.held.give_back(member.profile.weight());
        self.holders.release(&member.assigned);
        self.holders.release(&member.revoking);
        self.ids.remove(&member.profile.id);
        if let Some(instance) = &member.profile.instance {
            self.instances.remove(instance);
        }
        Some(member)
    }

    pub(super) fn remove(&mut self, now_ms: u64, slot: Slot) {
        self.take(slot);
        self.next_epoch();
        self.topics_version = None;
        if self.is_empty() {
            // An empty group may stay for days, so it keeps no memory.
            *self = ConsumerGroup::new(self.limits, self.held.another(), self.epoch, now_ms);
            self.is_unsaved = true;
        }
    }

    /// The slot that a joining member takes over, if any. A static member that is still running is replaced
    /// only if it or its successor is classic, because classic members do not say when they stop.
    pub(super) fn slot_for(&self, joining: &Profile) -> Result<Option<Slot>, Rejection> {
        let own = self.ids.get(&joining.id).copied();
        let instance = joining.instance.as_ref().and_then(|instance| self.instances.get(instance));
        let Some((&slot, old)) = instance.and_then(|slot| self.members.get_key_value(slot)) else {
            return Ok(own);
        };
        match own {
            Some(own) if own == slot => Ok(Some(slot)),
            None if old.is_away || old.profile.is_classic() || joining.is_classic() => Ok(Some(slot)),
            _ => {
                let message = format!("member {} still uses this group.instance.id", old.profile.id);
                Err(Rejection::new(ResponseError::UnreleasedInstanceId, message))
            }
        }
    }

    /// Adds a member or changes its profile. If its topics exceed a limit, a new member is removed. An old
    /// one keeps its profile, because it still reads its partitions.
    pub(super) fn admit(
        &mut self,
        now_ms: u64,
        topics: &dyn Topics,
        slot: Option<Slot>,
        (profile, matches): (Profile, Option<Matches>),
    ) -> Result<Slot, Rejection> {
        let old = slot.and_then(|slot| self.members.get(&slot)).map(|member| &member.profile);
        let limit = self.limits.members_max;
        if old.is_none() && self.members.len() >= limit as usize {
            return Err(Rejection::too_large(format!("the group has groups.members_max ({limit}) members")));
        }
        check_length(&profile)?;
        self.may_hold(profile.weight().saturating_sub(old.map_or(0, Profile::weight)))?;
        let is_new_subscription = old.is_none_or(|old| !old.subscribes_like(&profile));
        let slot =
            slot.unwrap_or_else(|| self.members.last_key_value().map_or(0, |(last, _)| last.wrapping_add(1)));
        let matched = profile.pattern.clone().zip(matches);
        let old = self.take(slot);
        let before = old.as_ref().filter(|_| is_new_subscription).map(|it| (it.profile.clone(), it.is_away));
        let member = old.unwrap_or_default();
        self.insert(slot, Member { profile, is_away: false, is_unsaved: true, ..member });
        self.is_unsaved = true;
        let matched = matched.map_or(Ok(()), |(pattern, matches)| self.set_matches(pattern, matches));
        if is_new_subscription {
            self.next_epoch();
            self.topics_version = None;
            matched.and_then(|()| self.load_topics(topics)).inspect_err(|_| match before {
                None => self.remove(now_ms, slot),
                Some((profile, is_away)) => {
                    let member = self.take(slot).unwrap_or_default();
                    self.insert(slot, Member { profile, is_away, ..member });
                }
            })?;
        }
        Ok(slot)
    }

    /// Takes a member's next step towards its target. Returns whether its assignment has changed.
    pub(super) fn reconcile(&mut self, slot: Slot, owned: Option<&[Partition]>, is_joining: bool) -> bool {
        let Some(member) = self.members.get_mut(&slot) else { return false };
        let has_changed = member.reconcile(self.target_epoch, owned, is_joining, &mut self.holders);
        self.is_unsaved |= member.is_unsaved;
        has_changed
    }
}

pub(super) fn check_length(profile: &Profile) -> Result<(), Rejection> {
    match serde_json::to_vec(profile).is_ok_and(|stored| stored.len() <= PROFILE_BYTES_MAX) {
        true => Ok(()),
        false => Err(Rejection::too_large("a member's ids and subscription may take at most 1 MiB")),
    }
}
