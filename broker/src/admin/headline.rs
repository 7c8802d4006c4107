//! What is wrong with a broker or its cluster, and the page's headline that sums it up.

use serde::Serialize;
use thalweg_cluster::node::{ClusterStatus, NodeState};

use crate::admin::health::check_ready;
use crate::admin::rows::Reports;
use crate::admin::survey::Survey;
use crate::services::Broker;

/// A commit that is merely slow, or that succeeds at a retry, takes less.
const STALLED_AFTER_MS: u64 = 30_000;

#[derive(Serialize)]
pub(super) struct Headline {
    headline: String,
    is_healthy: bool,
    /// Those of all nodes.
    problems: Vec<String>,
    offline_partitions: u64,
}

impl Headline {
    pub(super) fn of(broker: &Broker, survey: &Survey, reports: &Reports<'_>) -> Headline {
        let (mut problems, mut offline) = (Vec::new(), survey.partitions_not_led);
        if let Some(cluster) = &survey.cluster {
            offline = cluster.status.offline;
            problems = of_cluster(&cluster.status, reports);
        } else {
            problems.extend(broker.monitor.problems().into_values());
        }
        for (node, report) in reports {
            let prefix = survey.cluster.as_ref().map(|_| format!("node {node}: ")).unwrap_or_default();
            problems.extend(report.warnings.iter().map(|it| format!("{prefix}{it}")));
            problems.extend(report.manifests().filter(|it| it.stalled_ms >= STALLED_AFTER_MS).map(|it| {
                let seconds = it.stalled_ms / 1000;
                format!("{prefix}no commit to the {} manifest has succeeded for {seconds} s", it.name)
            }));
        }
        if problems.is_empty() {
            problems.extend(check_ready(broker).err().map(|why| format!("not ready: {why}")));
        }
        let isolated = || broker.topology.is_isolated().then(|| "Cut off from its cluster".to_owned());
        Headline::new(broker.log.ended().map(|error| error.to_string()).or_else(isolated), problems, offline)
    }

    /// `stopped` says why this broker serves no records at all.
    fn new(stopped: Option<String>, problems: Vec<String>, offline_partitions: u64) -> Headline {
        let counts = [(offline_partitions, "offline partition"), (problems.len() as u64, "problem")];
        let counts = counts.into_iter().filter(|(count, _)| *count > 0);
        let counts = Vec::from_iter(
            counts.map(|(count, what)| format!("{count} {what}{}", if count == 1 { "" } else { "s" })),
        );
        let trouble = stopped.or_else(|| (!counts.is_empty()).then(|| counts.join(", ")));
        let is_healthy = trouble.is_none();
        Headline {
            headline: trouble.unwrap_or_else(|| "Serving".into()),
            is_healthy,
            problems,
            offline_partitions,
        }
    }
}

fn of_cluster(status: &ClusterStatus, reports: &Reports<'_>) -> Vec<String> {
    let mut problems = Vec::new();
    for node in &status.nodes {
        let is_silent = !reports.contains_key(&node.id);
        let state = match node.state {
            NodeState::Down => Some("is down"),
            NodeState::Joining => Some("has not joined"),
            _ => is_silent.then_some("has not reported"),
        };
        problems.extend(state.map(|it| format!("node {} {it}", node.id)));
        problems.extend(node.problems.iter().map(|it| format!("node {}: {it}", node.id)));
    }
    if status.controller.is_none() {
        problems.push("the cluster has no controller".to_owned());
    }
    if status.under_replicated > 0 {
        problems.push(format!("partitions with a replica out of sync: {}", status.under_replicated));
    }
    problems
}

#[test]
fn lagging_replicas_a_missing_controller_and_corruption_are_problems() {
    let (mut status, reports) = (ClusterStatus::default(), Reports::new());
    assert_eq!(of_cluster(&status, &reports), ["the cluster has no controller"]);
    (status.controller, status.under_replicated) = (Some(1), 2);
    assert_eq!(of_cluster(&status, &reports), ["partitions with a replica out of sync: 2"]);
    status.under_replicated = 0;
    assert!(of_cluster(&status, &reports).is_empty());

    let mut survey = Survey { shards: vec![Default::default()], ..Survey::default() };
    assert!(survey.warnings().is_empty());
    survey.shards[0].corrupt_segments = 1;
    assert_eq!(survey.warnings(), ["corrupt segments on the disk: 1"]);
}

#[test]
fn the_headline_is_healthy_only_without_problems_and_offline_partitions() {
    let headline = |stopped: Option<&str>, problems, offline| {
        let made = Headline::new(stopped.map(str::to_owned), vec![String::new(); problems], offline);
        (made.headline, made.is_healthy)
    };
    assert_eq!(headline(None, 0, 0), ("Serving".into(), true));
    assert_eq!(headline(None, 1, 0), ("1 problem".into(), false));
    assert_eq!(headline(None, 0, 1), ("1 offline partition".into(), false));
    assert_eq!(headline(None, 2, 3), ("3 offline partitions, 2 problems".into(), false));
    assert_eq!(headline(Some("Cut off"), 2, 3), ("Cut off".into(), false));
}
