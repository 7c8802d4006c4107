//! The probes for liveness and readiness.

use std::sync::Arc;
use std::time::Duration;

use axum::extract::State;
use axum::http::StatusCode;
use axum::response::{IntoResponse, Response};
use thalweg_cluster::node::{Node, Problem};
use tokio::time::{Instant, timeout_at};

use crate::admin::exposition::Family;
use crate::admin::families::gauge;
use crate::admin::server::{Site, Stage};
use crate::services::Broker;

/// How long a probe waits for the shards' statistics.
const STATS_TIMEOUT: Duration = Duration::from_millis(100);

/// Why clients are not served.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub(super) enum Unavailable {
    /// It has just been started.
    #[error("the broker is starting and is still opening the log")]
    Opening,
    /// The cluster cannot count on this node yet.
    #[error("{0}")]
    Joining(String),
    /// It is about to end.
    #[error("the broker is shutting down")]
    Stopping,
    /// A part of the log takes nothing any more. Only a new start helps.
    #[error("a shard has stopped and the broker needs a restart: {0}")]
    Ended(thalweg::AppendError),
    /// Other nodes have probably taken over.
    #[error("the node is cut off from its cluster")]
    Isolated,
    /// Its disk has stalled, or other nodes have taken its roles.
    #[error("the broker is unhealthy")]
    Unhealthy,
}

impl IntoResponse for Unavailable {
    fn into_response(self) -> Response {
        (StatusCode::SERVICE_UNAVAILABLE, format!("{self}\n")).into_response()
    }
}

/// The broker, if it serves clients.
pub(super) fn serving(stage: &Stage) -> Result<Arc<Broker>, Unavailable> {
    match stage {
        Stage::Opening => Err(Unavailable::Opening),
        Stage::Joining(reason) => Err(Unavailable::Joining(reason.borrow().clone())),
        Stage::Serving(broker) => Ok(broker.clone()),
        Stage::Stopping | Stage::Ended => Err(Unavailable::Stopping),
    }
}

fn check(stage: &Stage) -> Result<(), Unavailable> {
    check_ready(&*serving(stage)?)
}

pub(super) fn check_ready(broker: &Broker) -> Result<(), Unavailable> {
    broker.log.ended().map_or(Ok(()), |error| Err(Unavailable::Ended(error)))?;
    // Other shared problems leave it ready: if all disks are full, an operator must still get through.
    let is_stalled = broker.monitor.problems().contains_key(&Problem::DiskStalled);
    if is_stalled || broker.topology.node().is_ok_and(Node::is_demoted) {
        return Err(Unavailable::Unhealthy);
    }
    broker.topology.node().map_or(Ok(()), |node| node.check_ready()).map_err(Unavailable::Joining)?;
    broker.security.check_ready().map_err(Unavailable::Joining)?;
    if broker.topology.is_isolated() { Err(Unavailable::Isolated) } else { Ok(()) }
}

/// The corrupt files of the shards that respond in time. They fail no probe: the other records are served.
async fn count_corrupt_files(broker: &Broker) -> u64 {
    let stats = Vec::from_iter((0..broker.log.shards()).map(|shard| broker.log.stats(shard)));
    let (deadline, mut count) = (Instant::now() + STATS_TIMEOUT, 0);
    for stats in stats {
        count += timeout_at(deadline, stats).await.ok().flatten().map_or(0, |it| it.corrupt_segments);
    }
    count
}

/// A line with the result, and one for each problem.
async fn respond(stage: &Stage, result: Result<&str, Unavailable>) -> (StatusCode, String) {
    let status = if result.is_ok() { StatusCode::OK } else { StatusCode::SERVICE_UNAVAILABLE };
    let mut lines = vec![result.map_or_else(|error| error.to_string(), str::to_owned)];
    if let Ok(broker) = serving(stage) {
        match broker.topology.node() {
            Ok(node) => lines.extend(node.problems(node.id())),
            Err(_) => lines.extend(broker.monitor.problems().into_values()),
        }
        let corrupt = count_corrupt_files(&broker).await;
        lines.extend((corrupt > 0).then(|| format!("corrupt segments on the disk: {corrupt}")));
    }
    (status, lines.join("\n") + "\n")
}

/// `/healthz`: 503 only if a new start would help.
pub(super) async fn is_alive(State(site): State<Site>) -> (StatusCode, String) {
    let stage = site.stage();
    let ended = check(&stage).err().filter(|error| matches!(error, Unavailable::Ended(_)));
    respond(&stage, ended.map_or(Ok("alive"), Err)).await
}

/// `/readyz`: 503 if clients would not be served, or if it is not safe to stop another node.
pub(super) async fn is_ready(State(site): State<Site>) -> (StatusCode, String) {
    let stage = site.stage();
    respond(&stage, check(&stage).map(|()| "ready")).await
}

pub(super) fn family(problems: &[Problem]) -> Family {
    let series = Problem::ALL
        .iter()
        .map(|(it, name)| (vec![("problem", (*name).to_owned())], problems.contains(it).into()));
    gauge("unhealthy", "Whether this broker has a problem that keeps it from making progress.", None, series)
}
