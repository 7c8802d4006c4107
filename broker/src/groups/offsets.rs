//! How far a group has come in each partition.

use std::collections::BTreeMap;
use std::sync::Arc;

use serde::{Deserialize, Serialize};
use thalweg::detail::Clock;
use tokio::time::Instant;
use uuid::Uuid;

use super::lag::is_forwarder;
use super::memory::{Memory, Share};

/// Memory that a committed offset takes beside its text, bytes, about.
const OFFSET_BYTES: u64 = 96;
/// Memory that a topic takes beside its name, bytes, about: most of it is room for its first offsets.
const TOPIC_BYTES: u64 = 512;

/// A committed offset, also as the metadata log has it, under `offset/TOPIC/PARTITION/GROUP`.
/// `docs/internals/format.md`, "Broker metadata".
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub(super) struct Committed {
    /// The next record to read.
    pub(super) offset: i64,
    /// Leader epoch of the last record read; -1 if the client did not say.
    pub(super) leader_epoch: i32,
    /// Whatever the client wants to find beside it.
    #[serde(default, skip_serializing_if = "String::is_empty")]
    pub(super) metadata: String,
    /// When it was committed, ms since 1970.
    pub(super) committed_ms: u64,
    /// When it shall go, if its client said so, ms since 1970. Old clients can.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(super) expires_ms: Option<u64>,
    /// Only in a cluster. Its topics are in another log, so a coordinator can miss that one was
    /// deleted and created again. An offset that an older release's `cluster init` has taken over has none
    /// until its next commit.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(super) topic_id: Option<Uuid>,
}

impl Committed {
    /// Whether it may have been committed for the topic with this id.
    pub(super) fn is_of(&self, topic: Uuid) -> bool {
        self.topic_id.is_none_or(|id| id == topic)
    }
}

/// A partition, by the names that clients use.
pub(super) type TopicPartition = (Arc<str>, i32);

/// The committed offsets of one group.
#[derive(Debug)]
pub(super) struct Offsets {
    topics: BTreeMap<Arc<str>, BTreeMap<i32, Committed>>,
    held: Share,
    /// When the last offset was committed or loaded.
    inserted_at: Instant,
}

fn topic_weight(topic: &str) -> u64 {
    TOPIC_BYTES + topic.len() as u64
}

fn weight(committed: &Committed) -> u64 {
    OFFSET_BYTES + committed.metadata.len() as u64
}

impl Offsets {
    /// None yet.
    pub(super) fn new(memory: &Arc<Memory>) -> Offsets {
        Offsets { topics: BTreeMap::new(), held: memory.share(), inserted_at: Instant::now() }
    }

    /// An empty set in the same memory.
    pub(super) fn another(&self) -> Offsets {
        Offsets { topics: BTreeMap::new(), held: self.held.another(), inserted_at: Instant::now() }
    }

    /// Memory for offsets that are to come: none yet.
    pub(super) fn coming(&self) -> Share {
        self.held.another()
    }

    /// How much more memory it takes to keep this too, bytes. `counted` says that another partition of the
    /// topic comes with it.
    pub(super) fn growth(
        &self,
        (topic, partition): &TopicPartition,
        committed: &Committed,
        counted: bool,
    ) -> u64 {
        match self.topics.get(topic) {
            Some(known) => weight(committed).saturating_sub(known.get(partition).map_or(0, weight)),
            None if counted => weight(committed),
            None => topic_weight(topic) + weight(committed),
        }
    }

    pub(super) fn insert(&mut self, (topic, partition): TopicPartition, committed: Committed) {
        self.inserted_at = Instant::now();
        if !self.topics.contains_key(&topic) {
            self.held.add(topic_weight(&topic));
        }
        self.held.add(weight(&committed));
        if let Some(before) = self.topics.entry(topic).or_default().insert(partition, committed) {
            self.held.give_back(weight(&before));
        }
    }

    pub(super) fn remove(&mut self, (topic, partition): &TopicPartition) {
        let Some(partitions) = self.topics.get_mut(topic) else { return };
        if let Some(before) = partitions.remove(partition) {
            self.held.give_back(weight(&before));
        }
        if partitions.is_empty() {
            self.topics.remove(topic);
            self.held.give_back(topic_weight(topic));
        }
    }

    pub(super) fn get(&self, topic: &str, partition: i32) -> Option<&Committed> {
        self.topics.get(topic)?.get(&partition)
    }

    pub(super) fn is_empty(&self) -> bool {
        self.topics.is_empty()
    }

    pub(super) fn topics(&self) -> impl Iterator<Item = (&Arc<str>, &BTreeMap<i32, Committed>)> {
        self.topics.iter()
    }

    /// Partitions with an offset, of one topic or of all.
    pub(super) fn partitions(&self, topic: Option<&str>) -> Vec<TopicPartition> {
        let topics = self.topics.iter().filter(|(name, _)| topic.is_none_or(|topic| topic == &***name));
        topics.flat_map(|(name, all)| all.keys().map(|partition| (name.clone(), *partition))).collect()
    }

    /// Partitions whose offsets have been kept long enough. `idle_since_ms` is when the last member left, for
    /// a group that had some: until then nothing got old. They expire by `now_ms`, and `latest_ms` is the
    /// latest time that it may be. A forwarder's position lasts as long as its topic: without it, the
    /// forwarder could only skip or repeat records.
    pub(super) fn expired(
        &self,
        (now_ms, latest_ms): (u64, u64),
        retention_ms: u64,
        idle_since_ms: Option<u64>,
    ) -> Vec<TopicPartition> {
        let inserted_ms = latest_ms.saturating_sub(self.inserted_at.elapsed().as_millis() as u64);
        let old = |committed: &Committed| {
            // A time after the last insertion comes from a clock that was ahead.
            let ahead_ms = Some(committed.committed_ms.saturating_sub(inserted_ms));
            let ahead_ms = ahead_ms.filter(|it| *it > Clock::TOLERANCE_MS).unwrap_or(0);
            let since_ms = (committed.committed_ms - ahead_ms).max(idle_since_ms.unwrap_or(0));
            let expires_ms = committed.expires_ms.map(|it| it.saturating_sub(ahead_ms));
            expires_ms.unwrap_or(since_ms.saturating_add(retention_ms)) <= now_ms
        };
        let all = self.topics.iter().flat_map(|(topic, all)| all.iter().map(move |each| (topic, each)));
        let old = all.filter(|(_, (_, it))| old(it) && !is_forwarder([it.metadata.as_str()]));
        old.map(|(topic, (partition, _))| (topic.clone(), *partition)).collect()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn committed_at(committed_ms: u64) -> Committed {
        Committed {
            offset: 5,
            leader_epoch: -1,
            metadata: String::new(),
            committed_ms,
            expires_ms: None,
            topic_id: None,
        }
    }

    #[test]
    fn the_stored_forms_are_stable() {
        for more in ["", r#","topic_id":"00000000-0000-0000-0000-000000000009""#] {
            let stored = format!(r#"{{"offset":5,"leader_epoch":2,"committed_ms":9{more}}}"#);
            let committed: Committed = serde_json::from_str(&stored).unwrap();
            assert_eq!([8, 9].map(|id| committed.is_of(Uuid::from_u128(id))), [more.is_empty(), true]);
            assert_eq!(serde_json::to_string(&committed).unwrap(), stored);
        }
    }

    #[test]
    fn an_offset_is_old_when_neither_it_nor_its_group_was_in_use() {
        let mut offsets = Offsets::new(&Memory::new(u64::MAX));
        offsets.insert(("a".into(), 0), committed_at(100));
        offsets.insert(("b".into(), 1), committed_at(300));
        offsets.insert(("b".into(), 2), Committed { expires_ms: Some(150), ..committed_at(100) });
        assert_eq!(offsets.expired((149, 149), 1000, None), []);
        assert_eq!(offsets.expired((1099, 1099), 1000, None), [("b".into(), 2)]);
        assert_eq!(offsets.expired((1100, 1100), 1000, None), [("a".into(), 0), ("b".into(), 2)]);
        assert_eq!(offsets.expired((1100, 1100), 1000, Some(200)), [("b".into(), 2)]);
        assert_eq!(offsets.expired((1300, 1300), 1000, Some(200)).len(), 3);
    }

    #[test]
    fn a_forwarders_position_never_expires() {
        let mut offsets = Offsets::new(&Memory::new(u64::MAX));
        let metadata = r#"{"log":"ab","partition":3,"next":1,"last":null}"#.to_owned();
        offsets.insert(("a".into(), 0), Committed { metadata, ..committed_at(100) });
        offsets.insert(("a".into(), 1), Committed { metadata: "other".into(), ..committed_at(100) });
        assert_eq!(offsets.expired((u64::MAX, u64::MAX), 1000, None), [("a".into(), 1)]);
    }

    #[test]
    fn offsets_take_what_was_said_they_would_and_give_it_back() {
        let mut offsets = Offsets::new(&Memory::new(u64::MAX));
        let long = Committed { metadata: "x".repeat(1000), ..committed_at(0) };
        for (place, committed) in [
            (("a".into(), 0), committed_at(0)),
            (("a".into(), 1), long.clone()),
            (("a".into(), 0), long),
            (("b".into(), 0), committed_at(0)),
            (("b".into(), 0), committed_at(1)),
        ] {
            let before = offsets.held.bytes();
            let growth = offsets.growth(&place, &committed, false);
            offsets.insert(place, committed);
            assert_eq!(offsets.held.bytes(), before + growth);
        }
        for place in offsets.partitions(None) {
            offsets.remove(&place);
            offsets.remove(&place);
        }
        assert_eq!(offsets.held.bytes(), 0);
    }
}
