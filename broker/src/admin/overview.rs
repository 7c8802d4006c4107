//! `/overview`: the JSON behind the status page. It changes with the page, so programs should use `/metrics`.

use std::collections::BTreeMap;
use std::sync::Arc;

use axum::Json;
use axum::extract::{Query, State};
use kafka_protocol::ResponseError;
use serde::Serialize;
use thalweg::ShardStats;
use thalweg::detail::{DiskStats, Latency};
use thalweg_cluster::image::NodeId;
use thalweg_cluster::node::ClusterStatus;

use crate::admin::headline::Headline;
use crate::admin::health::{Unavailable, serving};
use crate::admin::manifests::{self, ManifestRow};
use crate::admin::rows::{self, Cursor, GroupRow, Report, Reports, Rows, TopicRow};
use crate::admin::server::Site;
use crate::admin::survey::Survey;
use crate::admin::{disk, peers};
use crate::metrics::{Moment, SAMPLES_MAX, latency};
use crate::services::Broker;
use crate::space::Space;

#[derive(Serialize)]
pub(super) struct Overview {
    version: &'static str,
    node_id: i32,
    cluster_id: String,
    #[serde(flatten)]
    headline: Headline,
    /// Why the log has stopped accepting appends, if it has.
    ended: Option<String>,
    connections: u64,
    /// The most samples that `moments` holds, at one per second.
    moments_max: usize,
    moments: Vec<Moment>,
    /// How long producers waited in the last minute.
    appends: Option<Latency>,
    /// The latency of each commit stage on its slowest shard, and of the object store, since the start.
    stages: Vec<(&'static str, Latency)>,
    /// The disk's limits, and how long they have slowed commits.
    disk: DiskStats,
    /// The disk space of each node that has reported it.
    space: BTreeMap<NodeId, Space>,
    errors: Vec<(String, u64)>,
    /// Empty without an object store.
    manifests: Vec<ManifestRow>,
    topics: Rows<TopicRow>,
    groups: Rows<GroupRow>,
    /// False while a coordinator does not report.
    has_all_groups: bool,
    /// Whether the node is cut off from its cluster, so that its metadata may be old.
    is_isolated: bool,
    /// None on a single broker.
    cluster: Option<ClusterStatus>,
}

pub(super) async fn answer(
    State(site): State<Site>,
    Query(cursor): Query<Cursor>,
) -> Result<Json<Overview>, Unavailable> {
    let broker = serving(&site.stage())?;
    let others = async {
        let asking = peers::reports(&broker, &cursor);
        if cursor == Cursor::default() { site.reports.get(asking).await } else { Arc::new(asking.await) }
    };
    let (looked, others) = tokio::join!(site.look(), others);
    let (_, survey) = looked?;
    let own = Report::of(&survey, &cursor);
    let reports = others.iter().map(|(node, report)| (*node, report)).chain([(broker.topology.id(), &own)]);
    Ok(Json(Overview::of(&broker, &survey, &reports.collect(), &cursor)))
}

impl Overview {
    fn of(broker: &Broker, survey: &Survey, reports: &Reports<'_>, cursor: &Cursor) -> Overview {
        let metrics = &broker.metrics;
        let errors = metrics.requests.errors().into_iter().filter(|(error, _)| !is_usual(*error));
        let mut cluster = survey.cluster.as_ref().map(|it| it.status.clone());
        for node in cluster.iter_mut().flat_map(|status| &mut status.nodes) {
            node.lag_records = reports.values().filter_map(|report| report.replica_lag.get(&node.id)).sum();
        }
        let store = survey.store_waits.as_ref().and_then(|waits| latency(&waits.histogram));
        Overview {
            version: env!("CARGO_PKG_VERSION"),
            node_id: broker.config.node_id,
            cluster_id: broker.cluster_id.clone(),
            headline: Headline::of(broker, survey, reports),
            ended: broker.log.ended().map(|error| error.to_string()),
            connections: metrics.traffic.connected(),
            moments_max: SAMPLES_MAX,
            moments: metrics.moments(),
            appends: metrics.recent_appends(),
            stages: stages(&survey.shards).into_iter().chain(store.map(|it| ("store", it))).collect(),
            disk: disk::of(&survey.shards),
            space: reports.iter().filter_map(|(node, report)| Some((*node, report.space?))).collect(),
            errors: errors.map(|(error, count)| (format!("{error:?}"), count)).collect(),
            manifests: manifests::merge(reports.values().flat_map(|report| report.manifests())),
            topics: rows::topics(broker, reports, cursor),
            groups: rows::groups(broker, reports, cursor),
            has_all_groups: rows::has_all_groups(broker, reports),
            is_isolated: broker.topology.is_isolated(),
            cluster,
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
