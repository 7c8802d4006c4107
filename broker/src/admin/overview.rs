//! `/overview`: what the page shows. Made for it, and changed with it: programs read `/metrics`.

use axum::Json;
use axum::extract::State;
use kafka_protocol::ResponseError;
use serde::Serialize;
use thalweg::{Latency, ShardStats};
use thalweg_cluster::node::ClusterStatus;

use crate::admin::health::Unavailable;
use crate::admin::server::Site;
use crate::admin::survey::{GroupFigures, PartitionFigures, Survey, TopicFigures};
use crate::metrics::{Moment, SAMPLES_MAX};
use crate::services::Broker;

/// Topics, and groups, that the page gets.
const ROWS_MAX: usize = 200;
/// Partitions, and topics of groups, that each of them is shown with.
const DETAILS_MAX: usize = 64;

#[derive(Serialize)]
pub(super) struct Overview {
    version: &'static str,
    node_id: i32,
    cluster_id: String,
    /// Why the log takes nothing any more.
    ended: Option<String>,
    connections: u64,
    /// Seconds that `moments` can have.
    moments_max: usize,
    moments: Vec<Moment>,
    /// How long producers waited in the last minute.
    appends: Option<Latency>,
    /// Where that time goes: the slowest shard, since the start.
    stages: Vec<(&'static str, Latency)>,
    errors: Vec<(String, u64)>,
    topics: Rows<TopicRow>,
    groups: Rows<GroupRow>,
    /// None on a single broker.
    cluster: Option<ClusterStatus>,
}

/// Some of all there are.
#[derive(Serialize)]
struct Rows<T> {
    count: usize,
    shown: Vec<T>,
}

#[derive(Serialize)]
struct TopicRow {
    name: String,
    mode: &'static str,
    partition_count: usize,
    records: u64,
    bytes: Option<u64>,
    partitions: Vec<PartitionFigures>,
}

#[derive(Serialize)]
struct GroupRow {
    name: String,
    #[serde(rename = "type")]
    kind: &'static str,
    state: &'static str,
    members: usize,
    /// None if nothing was committed.
    lag: Option<u64>,
    topics: Vec<(String, u64)>,
}

pub(super) async fn answer(State(site): State<Site>) -> Result<Json<Overview>, Unavailable> {
    let (broker, survey) = site.look().await?;
    Ok(Json(Overview::of(&broker, &survey)))
}

impl Overview {
    fn of(broker: &Broker, survey: &Survey) -> Overview {
        let metrics = &broker.metrics;
        let errors = metrics.requests.errors().into_iter().filter(|(error, _)| !is_usual(*error));
        Overview {
            version: env!("CARGO_PKG_VERSION"),
            node_id: broker.config.node_id,
            cluster_id: broker.cluster_id.clone(),
            ended: broker.log.ended().map(|error| error.to_string()),
            connections: metrics.traffic.connected(),
            moments_max: SAMPLES_MAX,
            moments: metrics.moments(),
            appends: metrics.recent_appends(),
            stages: stages(&survey.shards),
            errors: errors.map(|(error, count)| (format!("{error:?}"), count)).collect(),
            topics: Rows::of(&survey.topics, TopicRow::of),
            groups: Rows::of(&survey.groups, GroupRow::of),
            cluster: survey.cluster.as_ref().map(|it| it.status.clone()),
        }
    }
}

/// Whether an error is a step of the protocol, which happens each time a group gets a member.
fn is_usual(error: ResponseError) -> bool {
    matches!(
        error,
        ResponseError::MemberIdRequired
            | ResponseError::RebalanceInProgress
            | ResponseError::StaleMemberEpoch
    )
}

fn stages(shards: &[ShardStats]) -> Vec<(&'static str, Latency)> {
    let slowest = |stage: fn(&ShardStats) -> Latency| {
        let each = shards.iter().map(stage);
        each.fold(Latency::default(), |slowest, one| Latency {
            p50_ns: slowest.p50_ns.max(one.p50_ns),
            p99_ns: slowest.p99_ns.max(one.p99_ns),
            p999_ns: slowest.p999_ns.max(one.p999_ns),
            max_ns: slowest.max_ns.max(one.max_ns),
        })
    };
    vec![
        ("queue", slowest(|stats| stats.queue)),
        ("group", slowest(|stats| stats.group)),
        ("device", slowest(|stats| stats.device)),
        ("publish", slowest(|stats| stats.publish)),
    ]
}

impl<T> Rows<T> {
    fn of<F>(all: &[F], row: impl Fn(&F) -> T) -> Rows<T> {
        Rows { count: all.len(), shown: all.iter().take(ROWS_MAX).map(row).collect() }
    }
}

impl TopicRow {
    fn of(topic: &TopicFigures) -> TopicRow {
        TopicRow {
            name: topic.name.to_string(),
            mode: topic.mode.name(),
            partition_count: topic.partitions.len(),
            records: topic.partitions.iter().map(PartitionFigures::records).sum(),
            bytes: topic.bytes(),
            partitions: topic.partitions.iter().take(DETAILS_MAX).copied().collect(),
        }
    }
}

impl GroupRow {
    fn of(group: &GroupFigures) -> GroupRow {
        let topics = group.lags.iter().take(DETAILS_MAX).map(|(topic, lag)| (topic.to_string(), *lag));
        GroupRow {
            name: group.name.to_string(),
            kind: group.kind,
            state: group.state,
            members: group.members,
            lag: (!group.lags.is_empty()).then(|| group.lags.iter().map(|(_, lag)| lag).sum()),
            topics: topics.collect(),
        }
    }
}
