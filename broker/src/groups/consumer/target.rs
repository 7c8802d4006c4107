//! From subscriptions and topics to the target assignment.

use std::collections::{BTreeMap, BTreeSet, HashMap};
use std::sync::Arc;

use tracing::warn;
use uuid::Uuid;

use super::assignor::{Assignor, Pool};
use super::machine::{ConsumerGroup, Rejection};
use super::member::Member;
use super::pattern::{Matches, Pattern};

/// The most topics and partitions of one group. A single member with all of them must fit into one batch.
pub(crate) const TOPICS_MAX: usize = 20_000;
pub(crate) const PARTITIONS_MAX: usize = 200_000;
const POOL_ENTRIES_MAX: usize = 4_000_000;
/// Approximate memory of a subscribed topic without its name, and of a partition, bytes.
const TOPIC_BYTES: usize = 96;
const PARTITION_BYTES: usize = 112;
/// A group of this many members gets a new target at most once per interval, so that members that start
/// together do not each cost an assignment.
const LARGE_GROUP: usize = 100;
const LARGE_GROUP_INTERVAL_MS: u64 = 1000;

/// The broker's topics. They are asked for while a group is locked, so the answers must come from memory.
pub(crate) trait Topics: Send + Sync {
    /// Changes whenever a topic is created, deleted or extended.
    fn version(&self) -> u64;
    /// A topic's id and number of partitions.
    fn find(&self, name: &str) -> Option<(Uuid, i32)>;
    fn name(&self, id: Uuid) -> Option<Arc<str>>;
    fn names(&self) -> Vec<Arc<str>>;
}

/// For groups that no broker has given its topics.
pub(crate) struct NoTopics;

impl Topics for NoTopics {
    fn version(&self) -> u64 {
        0
    }

    fn find(&self, _: &str) -> Option<(Uuid, i32)> {
        None
    }

    fn name(&self, _: Uuid) -> Option<Arc<str>> {
        None
    }

    fn names(&self) -> Vec<Arc<str>> {
        Vec::new()
    }
}

impl ConsumerGroup {
    /// The assignor that most members ask for.
    pub(crate) fn assignor(&self) -> Assignor {
        let votes = |wanted| self.members().filter(|member| member.profile.assignor == Some(wanted)).count();
        if votes(Assignor::Range) > votes(Assignor::Uniform) { Assignor::Range } else { Assignor::Uniform }
    }

    /// The topics that members subscribe to or are assigned.
    pub(crate) fn subscriptions(&self, topics: &dyn Topics) -> BTreeSet<Arc<str>> {
        let named = self.members().flat_map(|member| &member.profile.topics).map(String::as_str);
        let named: BTreeSet<&str> = named.collect();
        let matched = self.patterns.values().flat_map(|matches| matches.topics.iter().cloned());
        named.into_iter().map(Arc::from).chain(matched).chain(held_topics(self.members(), topics)).collect()
    }

    pub(crate) fn pattern_of(&self, member: &str) -> Option<&Pattern> {
        self.find(member, None).ok()?.1.profile.pattern.as_ref()
    }

    pub(crate) fn matches(&self, pattern: &Pattern) -> Option<&Matches> {
        self.patterns.get(pattern)
    }

    pub(super) fn set_matches(&mut self, pattern: Pattern, matches: Matches) -> Result<(), Rejection> {
        let old = self.patterns.get(&pattern);
        let (before, after) = (old.map_or(0, |old| old.weight(&pattern)), matches.weight(&pattern));
        self.may_hold(after.saturating_sub(before))?;
        if old.is_none_or(|old| old.topics != matches.topics) {
            (self.topics_version, self.is_target_stale) = (None, true);
        }
        self.held.add(after);
        self.held.give_back(before);
        self.patterns.insert(pattern, matches);
        Ok(())
    }

    /// Drops the patterns that no member uses. Matches are not stored, so after a restart a pattern stands
    /// for the topics that its members hold, until one of them sends a heartbeat.
    fn update_patterns(&mut self, topics: &dyn Topics) {
        let mut users = BTreeMap::<&Pattern, Vec<&Member>>::new();
        for member in self.members.values() {
            if let Some(pattern) = &member.profile.pattern {
                users.entry(pattern).or_default().push(member);
            }
        }
        for (pattern, matches) in self.patterns.extract_if(.., |pattern, _| !users.contains_key(pattern)) {
            self.held.give_back(matches.weight(&pattern));
        }
        users.retain(|pattern, _| !self.patterns.contains_key(*pattern));
        for (pattern, members) in users {
            let matches = Matches::assumed(held_topics(members.into_iter(), topics).collect());
            self.held.add(matches.weight(pattern));
            self.patterns.insert(pattern.clone(), matches);
        }
    }

    /// Looks up the subscribed topics, if they or the subscriptions may have changed.
    pub(super) fn load_topics(&mut self, topics: &dyn Topics) -> Result<(), Rejection> {
        let version = topics.version();
        if self.topics_version == Some(version) {
            return Ok(());
        }
        self.update_patterns(topics);
        let named = self.members().flat_map(|member| &member.profile.topics).map(String::as_str);
        let matched = self.patterns.values().flat_map(|matches| &matches.topics).map(|name| &**name);
        let names: BTreeSet<&str> = named.chain(matched).collect();
        let found = names.into_iter().filter_map(|name| topics.find(name).map(|it| (name.to_owned(), it)));
        let found: BTreeMap<_, _> = found.collect();
        let partitions: usize = found.values().map(|(_, count)| *count as usize).sum();
        if found.len() > TOPICS_MAX || partitions > PARTITIONS_MAX {
            return Err(Rejection::too_large(format!(
                "a group may subscribe to at most {TOPICS_MAX} topics with {PARTITIONS_MAX} partitions"
            )));
        }
        self.check_pools(found.len())?;
        let names: usize = found.keys().map(|name| TOPIC_BYTES + name.len()).sum();
        let bytes = (names + partitions * PARTITION_BYTES) as u64;
        self.may_hold(bytes.saturating_sub(self.topics_bytes))?;
        self.held.add(bytes);
        self.held.give_back(self.topics_bytes);
        self.is_target_stale |= found != self.topics;
        (self.topics, self.topics_bytes, self.topics_version) = (found, bytes, Some(version));
        self.is_over_limit = false;
        Ok(())
    }

    /// Logs, once, that the group goes on with the topics that it had.
    pub(super) fn report_limit(&mut self, rejection: &Rejection) {
        if !std::mem::replace(&mut self.is_over_limit, true) {
            let member = self.members().next().map(|member| member.profile.client_id.as_str());
            let reason = rejection.message.as_deref();
            warn!(client = member, reason, "a consumer group's new topics and partitions are not assigned");
        }
    }

    /// After a restart, a group that is over a limit goes on with the partitions that its members hold.
    fn assume_held_topics(&mut self, topics: &dyn Topics) {
        let mut counts = BTreeMap::<Uuid, i32>::new();
        for (id, index) in self.members().flat_map(|it| it.assigned.iter().chain(&it.revoking)) {
            let count = counts.entry(*id).or_default();
            *count = (*count).max(index + 1);
        }
        let named = |(id, count)| Some((topics.name(id)?.to_string(), (id, count)));
        self.topics = counts.into_iter().filter_map(named).collect();
    }

    /// Each pool of topics lists its subscribers, and a pattern's members may be in all pools.
    fn check_pools(&self, topics: usize) -> Result<(), Rejection> {
        let named: BTreeSet<_> = self.members().flat_map(|member| &member.profile.topics).collect();
        let pools = topics.min(named.len() + (1 << self.patterns.len().min(20)));
        let subscribers = self.members().filter(|member| member.profile.pattern.is_some()).count();
        match pools * subscribers <= POOL_ENTRIES_MAX {
            true => Ok(()),
            false => Err(Rejection::too_large("the members' subscriptions differ in too many ways")),
        }
    }

    /// Computes a new target if one is due.
    pub(super) fn update_target(&mut self, now_ms: u64, topics: &dyn Topics) {
        if let Err(rejection) = self.load_topics(topics) {
            self.report_limit(&rejection);
            if self.topics.is_empty() {
                self.assume_held_topics(topics);
            }
        }
        let is_recent = self.targeted_ms.is_some_and(|at_ms| now_ms < at_ms + LARGE_GROUP_INTERVAL_MS);
        let is_due = self.is_target_stale || self.epoch != self.target_epoch;
        if !is_due || (is_recent && self.members.len() >= LARGE_GROUP) {
            return;
        }
        // Static members are ordered by their instance ids, so that a restart does not change their ranges.
        let mut order: Vec<_> = self.members.iter().collect();
        order.sort_by_key(|(_, it)| (it.profile.instance.is_none(), &it.profile.instance, &it.profile.id));
        let (slots, members): (Vec<u64>, Vec<&Member>) = order.into_iter().map(|(at, it)| (*at, it)).unzip();
        let previous: Vec<_> = members.iter().map(|member| &member.target).collect();
        let targets = self.assignor().assign(&self.pools(&members), &previous);
        if self.epoch == self.target_epoch && !targets.iter().eq(previous) {
            self.next_epoch();
        }
        for (slot, target) in slots.into_iter().zip(targets) {
            self.members.entry(slot).and_modify(|member| member.target = target);
        }
        (self.target_epoch, self.is_target_stale, self.targeted_ms) = (self.epoch, false, Some(now_ms));
    }

    /// Groups the topics by their subscribers.
    fn pools(&self, members: &[&Member]) -> Vec<Pool> {
        // A subscription is one member's list of names, or a pattern with all its members.
        let mut subscribers: Vec<Vec<usize>> = (0..members.len()).map(|member| vec![member]).collect();
        let mut subscriptions = HashMap::<&str, Vec<usize>>::new();
        let mut users = BTreeMap::<&Pattern, Vec<usize>>::new();
        for (index, member) in members.iter().enumerate() {
            member.profile.topics.iter().for_each(|name| subscriptions.entry(name).or_default().push(index));
            member.profile.pattern.iter().for_each(|pattern| users.entry(pattern).or_default().push(index));
        }
        for (pattern, users) in users {
            for name in self.patterns.get(pattern).into_iter().flat_map(|matches| &matches.topics) {
                subscriptions.entry(name).or_default().push(subscribers.len());
            }
            subscribers.push(users);
        }
        let mut pools = BTreeMap::<Vec<usize>, Vec<(Uuid, i32)>>::new();
        for (name, topic) in &self.topics {
            if let Some(subscriptions) = subscriptions.remove(name.as_str()) {
                pools.entry(subscriptions).or_default().push(*topic);
            }
        }
        let pool = |(subscriptions, topics): (Vec<usize>, _)| {
            let all = subscriptions.into_iter().flat_map(|index| &subscribers[index]).copied();
            Pool { topics, subscribers: all.collect::<BTreeSet<_>>().into_iter().collect() }
        };
        pools.into_iter().map(pool).collect()
    }
}

fn held_topics<'a>(
    members: impl Iterator<Item = &'a Member>,
    topics: &dyn Topics,
) -> impl Iterator<Item = Arc<str>> {
    let ids: BTreeSet<Uuid> = members.flat_map(|member| &member.assigned).map(|(id, _)| *id).collect();
    ids.into_iter().filter_map(|id| topics.name(id))
}
