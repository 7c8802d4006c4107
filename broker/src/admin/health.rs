//! Whether the process is well, and whether clients can come: for whoever starts and stops it.

use std::sync::Arc;

use axum::extract::State;
use axum::http::StatusCode;
use axum::response::{IntoResponse, Response};

use crate::admin::server::{Site, Stage};
use crate::services::Broker;

/// Why clients are not served.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub(super) enum Unavailable {
    /// It has just been started.
    #[error("the broker is starting and is still opening the log")]
    Opening,
    /// It is about to end.
    #[error("the broker is shutting down")]
    Stopping,
    /// A part of the log takes nothing any more. Only a new start helps.
    #[error("a shard has stopped and the broker needs a restart: {0}")]
    Ended(thalweg::AppendError),
    /// Other nodes have probably taken over.
    #[error("the node is cut off from its cluster")]
    Isolated,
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
        Stage::Serving(broker) => Ok(broker.clone()),
        Stage::Stopping | Stage::Ended => Err(Unavailable::Stopping),
    }
}

fn check(stage: &Stage) -> Result<(), Unavailable> {
    let broker = serving(stage)?;
    broker.log.ended().map_or(Ok(()), |error| Err(Unavailable::Ended(error)))?;
    if broker.topology.is_isolated() { Err(Unavailable::Isolated) } else { Ok(()) }
}

/// `/healthz`: 503 only if a new start would help.
pub(super) async fn is_alive(State(site): State<Site>) -> Result<&'static str, Unavailable> {
    match check(&site.stage()) {
        Err(ended @ Unavailable::Ended(_)) => Err(ended),
        _ => Ok("alive\n"),
    }
}

/// `/readyz`: 503 if clients would not be served.
pub(super) async fn is_ready(State(site): State<Site>) -> Result<&'static str, Unavailable> {
    check(&site.stage()).map(|()| "ready\n")
}
