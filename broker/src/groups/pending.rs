//! Offsets that were sent in a transaction. They wait under keys of their own until its marker.

use std::collections::{BTreeMap, VecDeque};
use std::pin::pin;
use std::sync::MutexGuard;
use std::time::Duration;

use kafka_protocol::ResponseError;
use thalweg_io::mutex::lock;
use tokio::time::timeout;

use super::entry::{Forget, Queued, Write};
use super::offsets::{Committed, Offsets, TopicPartition};
use super::store::{offset_key, parse_offset_key};
use super::table::{Groups, Shared, durable};
use crate::metadata::Change;
use crate::producers::{Fences, Marker, NewestConnection};

pub(crate) const PENDING: &str = "pending-offset/";

/// How long a marker waits in its group's queue before full followers are made to catch up.
const PULL_AFTER: Duration = Duration::from_millis(500);

fn key(producer: i64, (topic, partition): &TopicPartition, group: &str) -> String {
    format!("{PENDING}{producer}/{topic}/{partition}/{group}")
}

/// A change without effect. A marker that has no offsets writes it, because only a write proves that this
/// broker is still the coordinator, and so that no other one has offsets for the marker.
fn probe(producer: i64, group: &str) -> Change {
    Change::delete(key(producer, &("".into(), -1), group))
}

/// The producer, the partition and the group in what follows [`PENDING`].
pub(super) fn parse_key(key: &str) -> Option<(i64, TopicPartition, &str)> {
    let (producer, rest) = key.split_once('/')?;
    let (partition, group) = parse_offset_key(rest)?;
    Some((producer.parse().ok()?, partition, group))
}

/// One group's pending offsets, by producer. An offset is here from its request on, before it is durable: a
/// member that takes over the partition meanwhile must wait for the transaction too.
#[derive(Debug, Default)]
pub(super) struct Pending {
    offsets: BTreeMap<i64, Offsets>,
    connections: BTreeMap<i64, NewestConnection>,
}

impl Pending {
    pub(super) fn is_empty(&self) -> bool {
        self.offsets.is_empty()
    }

    pub(super) fn contains(&self, topic: &str, partition: i32) -> bool {
        self.offsets.values().any(|offsets| offsets.get(topic, partition).is_some())
    }

    /// A producer's offsets. They share the memory of the `committed` ones.
    pub(super) fn of(&mut self, producer: i64, committed: &Offsets) -> &mut Offsets {
        self.offsets.entry(producer).or_insert_with(|| committed.another())
    }

    /// The newest connection that has sent offsets in a producer's open transaction.
    pub(super) fn connection(&mut self, producer: i64) -> &mut NewestConnection {
        self.connections.entry(producer).or_default()
    }

    /// The offsets that other producers have sent for a partition.
    fn others(&self, producer: i64, partition: &TopicPartition) -> impl Iterator<Item = (i64, &Committed)> {
        let others = self.offsets.iter().filter(move |(id, _)| **id != producer);
        others.filter_map(move |(id, offsets)| Some((*id, offsets.get(&partition.0, partition.1)?)))
    }

    /// The time for a new offset. It stores the order of the writes, whatever the coordinators' clocks say.
    pub(super) fn time_after_others(&self, producer: i64, partition: &TopicPartition, now_ms: u64) -> u64 {
        self.others(producer, partition)
            .map(|(_, it)| it.committed_ms.saturating_add(1))
            .fold(now_ms, u64::max)
    }

    /// The earlier offsets of other transactions that a marker replaces. As in Kafka, the later write wins.
    pub(super) fn overtaken_by(&self, marker: &Marker) -> Vec<(i64, TopicPartition)> {
        let (producer, mut overtaken) = (marker.producer.id, Vec::new());
        for (partition, own) in self.all_of(producer).filter(|_| marker.is_commit) {
            let earlier =
                self.others(producer, &partition).filter(|(_, it)| it.committed_ms < own.committed_ms);
            overtaken.extend(earlier.map(|(id, _)| (id, partition.clone())));
        }
        overtaken
    }

    /// The changes that store those of the `partitions` that are still pending.
    pub(super) fn puts(&self, group: &str, producer: i64, partitions: &[TopicPartition]) -> Vec<Change> {
        let put = |it: &TopicPartition| {
            Some(Change::put(key(producer, it, group), self.offsets.get(&producer)?.get(&it.0, it.1)?))
        };
        partitions.iter().filter_map(put).collect()
    }

    fn all_of(&self, producer: i64) -> impl Iterator<Item = (TopicPartition, &Committed)> {
        let topics = self.offsets.get(&producer).into_iter().flat_map(Offsets::topics);
        topics.flat_map(|(topic, all)| all.iter().map(|(index, it)| ((topic.clone(), *index), it)))
    }

    /// The changes that end a transaction. The deletions come last, so that it can be repeated after a crash.
    pub(super) fn ending(&self, group: &str, marker: &Marker) -> Vec<Change> {
        let id = marker.producer.id;
        if self.all_of(id).next().is_none() {
            return vec![probe(id, group)];
        }
        let committed = self.all_of(id).filter(|_| marker.is_commit);
        let puts = committed.map(|(partition, it)| Change::put(offset_key(&partition, group), it));
        let ended = self.overtaken_by(marker).into_iter().chain(self.all_of(id).map(|(it, _)| (id, it)));
        puts.chain(ended.map(|(id, partition)| Change::delete(key(id, &partition, group)))).collect()
    }

    pub(super) fn end(&mut self, marker: &Marker, committed: &mut Offsets) {
        for (partition, offset) in self.all_of(marker.producer.id).filter(|_| marker.is_commit) {
            committed.insert(partition, offset.clone());
        }
        for (id, partition) in self.overtaken_by(marker) {
            self.offsets.entry(id).and_modify(|offsets| offsets.remove(&partition));
        }
        self.offsets.remove(&marker.producer.id);
        self.connections.remove(&marker.producer.id);
    }

    /// The offsets that a deletion covers.
    pub(super) fn covered(&self, forget: &Forget) -> Vec<(i64, TopicPartition)> {
        let all =
            self.offsets.iter().flat_map(|(id, it)| it.partitions(None).into_iter().map(|it| (*id, it)));
        let is_covered = |(_, partition): &(i64, TopicPartition)| match forget {
            Forget::Group => true,
            Forget::Topic(topic) => *topic == partition.0,
            Forget::Partitions(partitions) => partitions.contains(partition),
        };
        all.filter(is_covered).collect()
    }

    pub(super) fn deletions(&self, group: &str, forget: &Forget) -> Vec<String> {
        self.covered(forget).iter().map(|(producer, partition)| key(*producer, partition, group)).collect()
    }

    /// The pending offsets that plain `commits` replace, if any. As in Kafka, the later write wins.
    pub(super) fn replaced_by(&self, commits: &[(TopicPartition, Committed)]) -> Option<Forget> {
        let partitions =
            commits.iter().map(|(it, _)| it).filter(|(topic, index)| self.contains(topic, *index));
        Some(Vec::from_iter(partitions.cloned())).filter(|it| !it.is_empty()).map(Forget::Partitions)
    }

    /// Applies a deletion. It spares the offsets that were sent after it, whose writes are in the `queue`.
    pub(super) fn forget(&mut self, forget: &Forget, queue: &VecDeque<Queued>) {
        for (producer, partition) in self.covered(forget) {
            let is_later = |(write, _): &Queued| match write {
                Write::Pending(id, all) => *id == producer && all.contains(&partition),
                _ => false,
            };
            if !queue.iter().any(is_later) {
                self.offsets.entry(producer).and_modify(|offsets| offsets.remove(&partition));
            }
        }
        self.offsets.retain(|_, offsets| !offsets.is_empty());
    }
}

impl Shared {
    /// By group and producer id. A group's lock is taken before this one.
    pub(super) fn fences(&self) -> MutexGuard<'_, Fences<(String, i64)>> {
        lock(&self.fences)
    }
}

impl Groups {
    /// The leader epoch in which this broker coordinates a group.
    pub(crate) fn coordinator_epoch(&self, group: &str) -> Result<u32, ResponseError> {
        self.shared.journal(group).map(|journal| journal.epoch())
    }

    /// Commits or drops a transaction's offsets, if this broker coordinates the group in `epoch`.
    pub(crate) async fn write_marker(
        &self,
        group: &str,
        epoch: u32,
        marker: &Marker,
    ) -> Result<(), ResponseError> {
        let check_epoch = || match self.coordinator_epoch(group)? == epoch {
            true => Ok(()),
            false => Err(ResponseError::NotCoordinator),
        };
        let (journal, producer) = (self.shared.journal(group)?, marker.producer);
        if journal.lacks_replicas() {
            // The marker would be refused, so full followers would never see a reason to catch up.
            journal.pull_full_followers(probe(producer.id, group)).await;
        }
        check_epoch()?;
        self.shared.fences().pass((group.to_owned(), producer.id), producer.epoch, marker.stamp)?;
        let writing = self.shared.visit(group, |kept, _| {
            // Again under the group's lock: the next transaction's offsets may have come meanwhile.
            self.shared.fences().pass((group.to_owned(), producer.id), producer.epoch, marker.stamp)?;
            Ok(kept.write(Write::Marker(*marker)))
        });
        match writing.transpose()? {
            Some(writing) => {
                let mut writing = pin!(durable(writing));
                loop {
                    if let Ok(written) = timeout(PULL_AFTER, &mut writing).await {
                        return written;
                    }
                    // The marker may be queued behind a write that full followers refuse.
                    journal.pull_full_followers(probe(producer.id, group)).await;
                }
            }
            // The group may be missing because it has just been unloaded.
            None => {
                let journal = self.shared.journal(group)?;
                check_epoch()?;
                let writing = journal.store(vec![probe(producer.id, group)]);
                writing.await.map_err(|_| ResponseError::CoordinatorNotAvailable)
            }
        }
    }
}
