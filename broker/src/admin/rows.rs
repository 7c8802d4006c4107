//! The page's topics and groups, merged from the reports of all nodes.
//!
//! During a failover two nodes may report the same partition or group. This node's metadata decides.

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};
use thalweg_cluster::image::{NodeId, PartitionKey};

use crate::admin::manifests::{ManifestFigures, ManifestRow};
use crate::admin::survey::{GroupFigures, Survey};
use crate::catalog::{Topic, key_of};
use crate::services::Broker;
use crate::settings::{DEFINITIONS, Definition, Source};
use crate::space::Space;
use crate::topology::{GROUP_PARTITIONS, GROUPS};

/// Topics, and groups, that the page gets at a time.
const ROWS_MAX: usize = 200;
/// Partitions, and topics of groups, that each of them is shown with.
const DETAILS_MAX: usize = 64;
/// These decide when records are deleted, so a topic shows them even if they have their defaults.
const ALWAYS_SHOWN: [&str; 3] = ["cleanup.policy", "retention.bytes", "retention.ms"];

/// A partition's index, log start, high watermark and bytes on disk.
type Led = (i32, i64, i64, Option<u64>);

/// What one node leads and coordinates.
#[derive(Serialize, Deserialize)]
pub(super) struct Report {
    /// The partitions are in order.
    topics: BTreeMap<String, Vec<Led>>,
    groups: Rows<GroupRow>,
    /// The records that each follower lacks.
    pub replica_lag: BTreeMap<NodeId, u64>,
    /// None from a node of an older release.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    store: Option<StoreReport>,
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub warnings: Vec<String>,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub space: Option<Space>,
}

/// What one node knows of the object store.
#[derive(Default, Serialize, Deserialize)]
#[serde(default)]
struct StoreReport {
    /// The index and the bytes of each led partition that has segments there, in order.
    topics: BTreeMap<String, Vec<(i32, u64)>>,
    manifests: Vec<ManifestRow>,
}

pub(super) type Reports<'a> = BTreeMap<NodeId, &'a Report>;

/// Which names the lists have, and after which of them they start.
#[derive(Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct Cursor {
    topics_after: Option<String>,
    groups_after: Option<String>,
    /// Text that a name must contain, in any letter case.
    #[serde(default, skip_serializing_if = "String::is_empty")]
    topics_filter: String,
    #[serde(default, skip_serializing_if = "String::is_empty")]
    groups_filter: String,
}

impl Cursor {
    fn lists_topic(&self) -> impl Fn(&str) -> bool {
        selector(self.topics_after.as_deref(), &self.topics_filter)
    }

    fn lists_group(&self) -> impl Fn(&str) -> bool {
        selector(self.groups_after.as_deref(), &self.groups_filter)
    }
}

fn selector(after: Option<&str>, filter: &str) -> impl Fn(&str) -> bool {
    let filter = filter.trim().to_lowercase();
    move |name| Some(name) > after && (filter.is_empty() || name.to_lowercase().contains(&filter))
}

/// The first by name that a [`Cursor`] selects.
#[derive(Serialize, Deserialize)]
pub(super) struct Rows<T> {
    /// How many there are, selected or not.
    count: usize,
    shown: Vec<T>,
    /// How many more are selected.
    more: usize,
}

#[derive(Serialize)]
pub(super) struct TopicRow {
    name: String,
    mode: &'static str,
    partition_count: usize,
    records: u64,
    /// On the leaders' disks.
    bytes: Option<u64>,
    /// In the store's segments. None if a leader is of an older release.
    store_bytes: Option<u64>,
    partitions: Vec<PartitionRow>,
    settings: Vec<SettingRow>,
    /// Whether the sums lack a partition that no leader has reported.
    is_partial: bool,
}

#[derive(Serialize)]
struct SettingRow {
    name: &'static str,
    value: String,
    /// `topic`, `broker` or `default`.
    source: &'static str,
}

#[derive(Serialize)]
struct PartitionRow {
    index: i32,
    leader: Option<NodeId>,
    replicas: Vec<NodeId>,
    in_sync: Vec<NodeId>,
    log_start: Option<i64>,
    log_end: Option<i64>,
    bytes: Option<u64>,
    store_bytes: Option<u64>,
}

#[derive(Clone, Serialize, Deserialize)]
pub(super) struct GroupRow {
    name: String,
    #[serde(rename = "type")]
    kind: String,
    state: String,
    members: usize,
    /// None if it reads no topic.
    lag: Option<u64>,
    topics: Vec<(String, u64)>,
    /// Whether the lag lacks a partition that no leader has reported.
    is_partial: bool,
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    is_forwarder: bool,
}

impl Report {
    pub(super) fn of(survey: &Survey, cursor: &Cursor) -> Report {
        let (lists_topic, lists_group) = (cursor.lists_topic(), cursor.lists_group());
        let shown = || survey.topics.iter().filter(|it| lists_topic(&it.name)).take(ROWS_MAX);
        let topics = shown().map(|topic| {
            let led = topic.partitions.iter().map(|it| (it.index, it.log_start, it.log_end, it.bytes));
            (topic.name.to_string(), led.collect())
        });
        let stored = shown().filter(|topic| topic.store_bytes().is_some()).map(|topic| {
            let led = topic.partitions.iter().filter_map(|it| Some((it.index, it.store_bytes?)));
            (topic.name.to_string(), led.collect())
        });
        let manifests = survey.manifests.iter().map(ManifestFigures::row).collect();
        let nodes = survey.cluster.iter().flat_map(|cluster| &cluster.status.nodes);
        Report {
            topics: topics.collect(),
            groups: Rows::of(&survey.groups, |it| lists_group(&it.name), GroupRow::of),
            replica_lag: nodes.map(|node| (node.id, node.lag_records)).collect(),
            store: Some(StoreReport { topics: stored.collect(), manifests }),
            warnings: survey.warnings(),
            space: survey.space,
        }
    }

    pub(super) fn manifests(&self) -> impl Iterator<Item = &ManifestRow> {
        self.store.iter().flat_map(|store| &store.manifests)
    }

    /// A partition that the node leads, and its bytes in the store if the node reports those.
    fn partition(&self, topic: &str, index: i32) -> Option<(Led, Option<u64>)> {
        let led = self.topics.get(topic)?;
        let store_bytes = self.store.as_ref().map(|store| {
            let stored = store.topics.get(topic).map_or(&[][..], Vec::as_slice);
            stored.binary_search_by_key(&index, |it| it.0).map_or(0, |at| stored[at].1)
        });
        Some((led[led.binary_search_by_key(&index, |it| it.0).ok()?], store_bytes))
    }
}

impl<T> Rows<T> {
    fn of<F>(all: &[F], is_selected: impl Fn(&F) -> bool, row: impl Fn(&F) -> T) -> Rows<T> {
        let mut selected = all.iter().filter(|it| is_selected(it));
        let shown = Vec::from_iter(selected.by_ref().take(ROWS_MAX).map(row));
        Rows { count: all.len(), more: selected.count(), shown }
    }
}

pub(super) fn topics(broker: &Broker, reports: &Reports<'_>, cursor: &Cursor) -> Rows<TopicRow> {
    let lists = cursor.lists_topic();
    Rows::of(&broker.topics.topics(), |it| lists(&it.name), |topic| TopicRow::of(broker, topic, reports))
}

pub(super) fn groups(broker: &Broker, reports: &Reports<'_>, cursor: &Cursor) -> Rows<GroupRow> {
    let (mut all, mut unlisted, mut more) = (Vec::new(), 0, 0);
    for (node, Report { groups, .. }) in reports {
        all.extend(groups.shown.iter().filter(|it| broker.topology.coordinator(&it.name) == Some(*node)));
        unlisted += groups.count.saturating_sub(groups.shown.len());
        more += groups.more;
    }
    let (count, lists) = (all.len() + unlisted, cursor.lists_group());
    all.retain(|it| lists(&it.name));
    all.sort_unstable_by(|a, b| a.name.cmp(&b.name));
    more += all.len().saturating_sub(ROWS_MAX);
    Rows { count, more, shown: all.into_iter().take(ROWS_MAX).cloned().collect() }
}

/// Whether every coordinator has reported.
pub(super) fn has_all_groups(broker: &Broker, reports: &Reports<'_>) -> bool {
    let keys = Vec::from_iter((0..GROUP_PARTITIONS as u32).map(|index| PartitionKey::new(GROUPS, index)));
    broker
        .topology
        .leaders(&keys)
        .iter()
        .all(|leader| leader.is_some_and(|it| reports.contains_key(&it.node)))
}

impl TopicRow {
    fn of(broker: &Broker, topic: &Topic, reports: &Reports<'_>) -> TopicRow {
        let keys = Vec::from_iter(topic.partitions.iter().map(|it| key_of(topic, it.index)));
        let leaders = broker.topology.leaders(&keys).into_iter().zip(0..);
        let reported = Vec::from_iter(
            leaders.map(|(leader, index)| reports.get(&leader?.node)?.partition(&topic.name, index)),
        );
        let all = Vec::from_iter(reported.iter().map(|it| it.map(|(led, _)| led)));
        let partitions = keys.iter().zip(&reported).take(DETAILS_MAX).map(|(key, reported)| {
            let (led, store_bytes) = reported.unzip();
            let replicas = broker.topology.replicas(*key);
            PartitionRow {
                index: key.index.cast_signed(),
                leader: replicas.leader,
                replicas: replicas.all,
                in_sync: replicas.in_sync,
                log_start: led.map(|(_, start, ..)| start),
                log_end: led.map(|(_, _, end, _)| end),
                bytes: led.and_then(|(.., bytes)| bytes),
                store_bytes: store_bytes.flatten(),
            }
        });
        TopicRow {
            name: topic.name.to_string(),
            mode: topic.settings.mode().name(),
            partition_count: all.len(),
            records: all
                .iter()
                .flatten()
                .map(|(_, start, end, _)| u64::try_from(end - start).unwrap_or(0))
                .sum(),
            bytes: all.iter().flatten().map(|(.., bytes)| *bytes).sum(),
            store_bytes: reported.iter().flatten().map(|(_, bytes)| *bytes).sum(),
            partitions: partitions.collect(),
            settings: DEFINITIONS.iter().filter_map(|it| SettingRow::of(topic, it)).collect(),
            is_partial: all.contains(&None),
        }
    }
}

impl SettingRow {
    /// None for a default that is not worth a line.
    fn of(topic: &Topic, setting: &'static Definition) -> Option<SettingRow> {
        let (source, value) = topic.settings.sources_of_topic(setting).next()?;
        let source = match source {
            Source::Topic => "topic",
            Source::Broker | Source::Cluster | Source::File => "broker",
            Source::Default => ALWAYS_SHOWN.contains(&setting.name).then_some("default")?,
        };
        Some(SettingRow { name: setting.name, value: value.to_owned(), source })
    }
}

impl GroupRow {
    fn of(group: &GroupFigures) -> GroupRow {
        let topics = group.lags.iter().take(DETAILS_MAX).map(|(topic, lag)| (topic.to_string(), *lag));
        GroupRow {
            name: group.name.to_string(),
            kind: group.kind.to_owned(),
            state: group.state.to_owned(),
            members: group.members,
            lag: (!group.lags.is_empty()).then(|| group.lags.iter().map(|(_, lag)| lag).sum()),
            topics: topics.collect(),
            is_partial: group.is_partial,
            is_forwarder: group.is_forwarder,
        }
    }
}

#[test]
fn bytes_in_the_store_are_unknown_only_for_an_older_node() {
    let lines = Vec::from_iter(include_str!("../../tests/golden/dashboard.jsonl").lines());
    let store_bytes = |line: usize| {
        let report: Report = serde_json::from_str(lines[line]).unwrap();
        [0, 3].map(|index| report.partition("orders", index).unwrap().1)
    };
    assert_eq!(store_bytes(3), [None, None]);
    assert_eq!(store_bytes(5), [Some(8192), Some(0)]);
}
