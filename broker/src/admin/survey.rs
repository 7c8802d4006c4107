//! What there is to see of a broker at one moment.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use thalweg::internal::RetentionHold;
use thalweg::{PartitionInfo, ShardStats, Ticket};
use thalweg_cluster::node::Problem;
use thalweg_remote::internal::threads::spawn_blocking;
use thalweg_remote::modes::{ModeStats, StorageMode};
use thalweg_remote::tier::TierStatus;
use tokio::sync::Mutex;
use tokio::time::{Instant, timeout_at};

use crate::admin::cluster::ClusterFigures;
use crate::admin::manifests::ManifestFigures;
use crate::admin::peers::{self, Logs};
use crate::catalog::{Topic, key_of};
use crate::groups::{Monitored, lag};
use crate::metrics::Waits;
use crate::partition::TopicPartition;
use crate::services::Broker;
use crate::space::Space;
use crate::tiering::RemoteStats;
use crate::transactions::TransactionFigures;

/// A look at the broker is good for so long, whoever asks: many pages cost no more than one.
const FRESH: Duration = Duration::from_millis(300);
/// Shards that do not answer within this time are left out: a device hangs, and the rest is to be seen.
const PATIENCE: Duration = Duration::from_millis(500);
/// Partitions whose size is asked for: each is a question to its shard, which has appends to see to.
const SIZED_MAX: usize = 1000;

/// A broker at one moment.
#[derive(Debug, Default)]
pub(super) struct Survey {
    pub shards: Vec<ShardStats>,
    pub space: Option<Space>,
    pub problems: Vec<Problem>,
    pub set_aside: u64,
    pub topics: Vec<TopicFigures>,
    pub retention_holds: BTreeSet<(String, u32, RetentionHold)>,
    pub groups: Vec<GroupFigures>,
    /// The name, use and value of each limit on groups.
    pub group_limits: Vec<(&'static str, u64, u64)>,
    pub transactions: TransactionFigures,
    /// The producers in all replicas, and those that were evicted.
    pub producers: (u64, u64),
    pub tiering: Option<TierStatus>,
    pub remote: Option<RemoteStats>,
    pub modes: Vec<ModeStats>,
    pub manifests: Vec<ManifestFigures>,
    /// None without an object store.
    pub store_waits: Option<Waits>,
    /// Those that this broker should lead, and has not opened or read from the store yet.
    pub partitions_not_led: u64,
    /// The partitions of all topics that are not in their topic's mode yet.
    pub partitions_to_move: u64,
    pub cluster: Option<ClusterFigures>,
}

#[derive(Debug)]
pub(super) struct TopicFigures {
    pub name: Arc<str>,
    pub mode: StorageMode,
    /// Those that this broker leads.
    pub partitions: Vec<PartitionFigures>,
}

/// Where a partition's log starts and ends.
#[derive(Clone, Copy, Debug)]
pub(super) struct PartitionFigures {
    pub index: i32,
    pub log_start: i64,
    /// The next offset after what consumers see.
    pub log_end: i64,
    /// Bytes on disk; none where there are too many partitions to ask.
    pub bytes: Option<u64>,
    /// Bytes in the store's segments; none if it has none there.
    pub store_bytes: Option<u64>,
}

#[derive(Debug)]
pub(super) struct GroupFigures {
    pub name: Arc<str>,
    /// `classic` or `consumer`.
    pub kind: &'static str,
    pub state: &'static str,
    pub members: usize,
    /// Its [`lag`] in each topic.
    pub lags: Vec<(Arc<str>, u64)>,
    /// Whether the lag of one of its partitions is unknown.
    pub is_partial: bool,
    pub is_forwarder: bool,
}

impl TopicFigures {
    /// Bytes on disk, if they are known of every partition.
    pub(super) fn bytes(&self) -> Option<u64> {
        self.partitions.iter().map(|partition| partition.bytes).sum()
    }

    /// Bytes in the store's segments, if a partition has any.
    pub(super) fn store_bytes(&self) -> Option<u64> {
        self.partitions.iter().filter_map(|partition| partition.store_bytes).reduce(|sum, bytes| sum + bytes)
    }
}

impl GroupFigures {
    /// `partitions` counts those of a topic, and is 0 if the topic is gone.
    fn of(group: &Monitored, logs: &Logs, partitions: impl Fn(&str) -> usize) -> GroupFigures {
        let offsets = group.summary.offsets.iter();
        let committed = BTreeMap::from_iter(offsets.flat_map(|topic| {
            topic.partitions.iter().map(|(index, offset)| ((&*topic.topic, *index), *offset))
        }));
        let (mut lags, mut is_partial) = (Vec::new(), false);
        for topic in &group.topics {
            let of_partition = |index: i32| {
                let committed = committed.get(&(&**topic, index)).copied().filter(|it| *it >= 0);
                let (start, end) = logs.get(topic, index);
                // The starts come in a response of their own, which may be missing.
                Some(lag(committed, start.or(committed)?..end?))
            };
            let each = Vec::from_iter((0..).take(partitions(topic)).map(of_partition));
            is_partial |= each.contains(&None);
            let sum = each.into_iter().flatten().reduce(u64::saturating_add);
            lags.extend(sum.map(|sum| (topic.clone(), sum)));
        }
        GroupFigures {
            name: group.summary.group.clone(),
            kind: group.kind,
            state: group.state,
            members: group.summary.members,
            lags,
            is_partial,
            is_forwarder: group.is_forwarder,
        }
    }
}

/// A value that is costly to make.
#[derive(Debug, Default)]
pub(super) struct Latest<T>(Mutex<Option<(Instant, Arc<T>)>>);

impl<T> Latest<T> {
    /// One that is not older than [`FRESH`]. One is made at a time, however many ask.
    pub(super) async fn get(&self, make: impl Future<Output = T>) -> Arc<T> {
        let mut latest = self.0.lock().await;
        if let Some((made, value)) = &*latest
            && made.elapsed() < FRESH
        {
            return value.clone();
        }
        let value = Arc::new(make.await);
        *latest = Some((Instant::now(), value.clone()));
        value
    }
}

fn count_not_led(broker: &Broker, topic: &Topic) -> u64 {
    let others = topic.partitions.iter().filter(|it| !it.is_led()).map(|it| key_of(topic, it.index));
    let leaders = broker.topology.leaders(&Vec::from_iter(others));
    leaders.iter().flatten().filter(|leader| leader.node == broker.topology.id()).count() as u64
}

impl Survey {
    /// What is wrong beside `problems`, in sentences for the page. None of it demotes a node.
    pub(super) fn warnings(&self) -> Vec<String> {
        let segments = self.shards.iter().map(|it| it.corrupt_segments).sum();
        let objects = self.tiering.as_ref().map_or(0, |it| it.damaged_objects);
        // A single broker's count as offline.
        let unopened = self.cluster.as_ref().map_or(0, |_| self.partitions_not_led);
        let counts = [
            (segments, "corrupt segments on the disk"),
            (objects, "corrupt objects found in the store since the start"),
            (self.manifests.iter().map(|it| it.overdue_deletions()).sum(), "objects that it cannot delete"),
            (unopened, "partitions that it leads and has not opened"),
            (self.retention_holds.len() as u64, "holds on the retention of its partitions"),
        ];
        let is_behind = self.tiering.as_ref().is_some_and(|it| it.pressure >= 1.0);
        let found = counts.iter().filter(|it| it.0 > 0).map(|(count, what)| format!("{what}: {count}"));
        found.chain(is_behind.then(|| "the upload backlog is over its limit".to_owned())).collect()
    }

    pub(super) async fn of(broker: &Arc<Broker>) -> Survey {
        let deadline = Instant::now() + PATIENCE;
        // All are asked before the first answer is waited for.
        let stats: Vec<_> = (0..broker.log.shards()).map(|shard| broker.log.stats(shard)).collect();
        let data_dir = broker.config.engine.data_dir.clone();
        let space = spawn_blocking(move || Space::of(&data_dir));
        let all = broker.topics.topics();
        let partitions_not_led = all.iter().map(|topic| count_not_led(broker, topic)).sum();
        let topics = topics(&all, deadline).await;
        let mut shards = Vec::new();
        for stats in stats {
            shards.extend(timeout_at(deadline, stats).await.ok().flatten());
        }
        let asked = broker.clone();
        // There may be very many, and clients are not to wait for that.
        let counting =
            spawn_blocking(move || (TransactionFigures::of(&asked.transactions), asked.groups.limits()));
        let (transactions, group_limits) = counting.await.unwrap_or_default();
        let tiering = broker.history.as_ref().map(|tiering| tiering.status());
        let remote = broker.history.as_ref().map(|tiering| tiering.remote_stats());
        let cluster = ClusterFigures::of(broker, deadline).await;
        let groups = groups(broker).await;
        let modes = broker.modes.as_ref().map(|modes| modes.storage.stats()).unwrap_or_default();
        let manifests = ManifestFigures::of(broker, tiering.as_ref(), &modes);
        let store_waits = broker.modes.as_ref().map(|_| broker.topics.producers.store_waits.waits());
        let producers = (broker.topics.producers.count() as u64, broker.topics.producers.evicted());
        let partitions_to_move = broker
            .topics
            .topics()
            .iter()
            .map(|it| broker.topics.registry.partitions_to_move(it) as u64)
            .sum();
        Survey {
            shards,
            space: timeout_at(deadline, space).await.ok().and_then(|it| it.ok()?),
            topics,
            retention_holds: broker.topics.retention_holds(),
            groups,
            group_limits,
            transactions,
            producers,
            tiering,
            remote,
            modes,
            manifests,
            store_waits,
            partitions_not_led,
            problems: broker.monitor.problems().into_keys().collect(),
            partitions_to_move,
            set_aside: broker.topics.set_aside.count() as u64,
            cluster,
        }
    }
}

async fn topics(topics: &[Arc<Topic>], deadline: Instant) -> Vec<TopicFigures> {
    let mut room = SIZED_MAX;
    let asked = topics.iter().map(|topic| {
        let fits = topic.partitions.len() <= room;
        room -= if fits { topic.partitions.len() } else { 0 };
        let describe = |partition: &Arc<TopicPartition>| fits.then(|| partition.log().describe());
        topic.partitions.iter().filter(|it| it.is_led()).map(describe).collect()
    });
    let asked: Vec<Vec<Option<Ticket<Option<PartitionInfo>>>>> = asked.collect();
    let mut figures = Vec::with_capacity(topics.len());
    for (topic, asked) in topics.iter().zip(asked) {
        let mut partitions = Vec::with_capacity(topic.partitions.len());
        for (partition, asked) in topic.partitions.iter().filter(|it| it.is_led()).zip(asked) {
            let info = match asked {
                Some(asked) => timeout_at(deadline, asked).await.ok().flatten(),
                None => None,
            };
            partitions.push(PartitionFigures {
                index: partition.index,
                log_start: partition.log_start(),
                log_end: partition.high_watermark(),
                bytes: info.map(|info| partition.disk_bytes(&info)),
                store_bytes: partition.store_bytes(),
            });
        }
        figures.push(TopicFigures { name: topic.name.clone(), mode: topic.settings.mode(), partitions });
    }
    figures
}

/// The groups that this broker coordinates, with their lag in the partitions of all leaders.
async fn groups(broker: &Arc<Broker>) -> Vec<GroupFigures> {
    let (asked, catalog) = (broker.clone(), broker.topics.clone());
    let listing = spawn_blocking(move || {
        let groups = asked.groups.monitored();
        let topics = groups.iter().flat_map(|group| &group.topics);
        (BTreeSet::from_iter(topics.map(|it| it.to_string())), groups)
    });
    let (topics, groups) = listing.await.unwrap_or_default();
    let logs = peers::logs(broker, topics).await;
    let counting = spawn_blocking(move || {
        let partitions = |topic: &str| catalog.readable(topic).map_or(0, |it| it.partitions.len());
        Vec::from_iter(groups.iter().map(|group| GroupFigures::of(group, &logs, partitions)))
    });
    counting.await.unwrap_or_default()
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::groups::{GroupSummary, TopicOffsets};

    /// The lags of a group that has committed in two of the three partitions of `orders`.
    fn lags(starts: &[i64], ends: &[i64]) -> (Vec<(Arc<str>, u64)>, bool) {
        let summary = GroupSummary {
            group: "billing".into(),
            members: 0,
            offsets: vec![
                TopicOffsets { topic: "orders".into(), partitions: vec![(0, 40), (1, 500)] },
                TopicOffsets { topic: "deleted".into(), partitions: vec![(0, 7)] },
            ],
        };
        let topics = ["orders".into(), "deleted".into()].into();
        let group = Monitored { summary, kind: "classic", state: "Empty", topics, is_forwarder: false };
        let of_orders = |all: &[i64]| [("orders".to_owned(), (0..).zip(all.to_vec()).collect())].into();
        let logs = Logs { starts: of_orders(starts), ends: of_orders(ends) };
        let figures = GroupFigures::of(&group, &logs, |topic| if topic == "orders" { 3 } else { 0 });
        (figures.lags, figures.is_partial)
    }

    #[test]
    fn lag_covers_every_partition_of_a_topic_whose_offsets_are_known() {
        assert_eq!(lags(&[50, 0, 93], &[100; 3]), (vec![("orders".into(), 57)], false));
        assert_eq!(lags(&[50, 0], &[100; 2]), (vec![("orders".into(), 50)], true));
        assert_eq!(lags(&[], &[100; 3]), (vec![("orders".into(), 60)], true));
        assert_eq!(lags(&[], &[]), (Vec::new(), true));
    }
}
