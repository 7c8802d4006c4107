//! The port itself: bound before the log opens, and answering from then on, so that whoever watches the
//! broker can tell a start that takes long from one that failed.

use std::collections::BTreeMap;
use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use axum::Router;
use axum::middleware::from_fn_with_state;
use axum::routing::get;
use thalweg_cluster::image::NodeId;
use tokio::net::TcpListener;
use tokio::sync::watch;
use tokio::task::JoinSet;

use crate::admin::bounded::Bounded;
use crate::admin::rows::Report;
use crate::admin::survey::{Latest, Survey};
use crate::admin::{exposition, guard, health, latencies, outage, overview, page};
use crate::clock::now_ms;
use crate::config::AdminConfig;
use crate::metrics::Metrics;
use crate::server::ListenError;
use crate::services::Broker;

/// How long those who are being answered have at the end.
const GOODBYE_MAX: Duration = Duration::from_secs(1);

/// Where the broker is in its life.
#[derive(Clone, Default)]
pub(super) enum Stage {
    /// The log is being opened.
    #[default]
    Opening,
    /// A node waits for its cluster, for this reason.
    Joining(watch::Receiver<String>),
    /// Clients are served.
    Serving(Arc<Broker>),
    /// Clients get their last answers.
    Stopping,
    /// Nobody is there any more.
    Ended,
}

/// What those who answer know.
#[derive(Clone)]
pub(super) struct Site {
    stage: watch::Receiver<Stage>,
    surveys: Arc<Latest<Survey>>,
    /// Since the Unix epoch.
    pub started_seconds: u64,
    /// Those of the other nodes, for the start of the lists.
    pub reports: Arc<Latest<BTreeMap<NodeId, Report>>>,
}

impl Site {
    pub(super) fn stage(&self) -> Stage {
        self.stage.borrow().clone()
    }

    /// The broker, and what there is to see of it.
    ///
    /// # Errors
    /// What is answered while it serves nobody.
    pub(super) async fn look(&self) -> Result<(Arc<Broker>, Arc<Survey>), health::Unavailable> {
        let broker = health::serving(&self.stage())?;
        let survey = self.surveys.get(Survey::of(&broker)).await;
        Ok((broker, survey))
    }
}

/// The admin port.
pub(crate) struct Admin {
    /// The address that it has.
    pub address: SocketAddr,
    stage: watch::Sender<Stage>,
    tasks: JoinSet<()>,
}

impl Admin {
    /// Binds the port, and begins to answer.
    ///
    /// # Errors
    /// [`ListenError::Admin`].
    pub(crate) async fn start(config: &AdminConfig) -> Result<Admin, ListenError> {
        let refused = |source| ListenError::Admin { address: config.address, source };
        let listener = TcpListener::bind(config.address).await.map_err(refused)?;
        let address = listener.local_addr().map_err(refused)?;
        let (stage, mut seen) = watch::channel(Stage::default());
        let (surveys, reports) = Default::default();
        let started_seconds = (now_ms() / 1000).unsigned_abs();
        let routes = routes(address, Site { stage: seen.clone(), surveys, started_seconds, reports });
        let ended = async move {
            // An error means that nobody can say it any more: the broker is gone.
            let _ = seen.wait_for(|stage| matches!(stage, Stage::Ended)).await;
        };
        let mut tasks = JoinSet::new();
        tasks.spawn(async move {
            let serving = axum::serve(Bounded::new(listener), routes).with_graceful_shutdown(ended);
            if let Err(error) = serving.await {
                tracing::error!(%error, "the admin server failed; restart the broker to restore it");
            }
        });
        Ok(Admin { address, stage, tasks })
    }

    /// The log is open, and the node waits for its cluster.
    pub(crate) fn joining(&self, reason: watch::Receiver<String>) {
        self.stage.send_replace(Stage::Joining(reason));
    }

    /// Clients are served from now on.
    pub(crate) fn serving(&mut self, broker: &Arc<Broker>) {
        self.tasks.spawn(remember(broker.metrics.clone()));
        if broker.topology.node().is_err() && (broker.history.is_some() || broker.modes.is_some()) {
            self.tasks.spawn(outage::watch(Arc::downgrade(broker)));
        }
        self.stage.send_replace(Stage::Serving(broker.clone()));
    }

    /// Clients only get their last answers from now on.
    pub(crate) fn stopping(&self) {
        self.stage.send_replace(Stage::Stopping);
    }

    /// Ends it.
    pub(crate) async fn end(mut self) {
        self.stage.send_replace(Stage::Ended);
        // The server is the only one of them that ends by itself.
        let _ = tokio::time::timeout(GOODBYE_MAX, self.tasks.join_next()).await;
    }
}

async fn remember(metrics: Arc<Metrics>) {
    let mut seconds = tokio::time::interval(Duration::from_secs(1));
    seconds.set_missed_tick_behavior(tokio::time::MissedTickBehavior::Delay);
    loop {
        seconds.tick().await;
        metrics.tick();
    }
}

fn routes(address: SocketAddr, site: Site) -> Router {
    Router::new()
        .route("/", get(page::html))
        .route("/page.css", get(page::css))
        .route("/page.js", get(page::js))
        .route("/icon.svg", get(page::icon))
        .route("/overview", get(overview::answer))
        .route("/metrics", get(exposition::answer))
        .route("/healthz", get(health::is_alive))
        .route("/readyz", get(health::is_ready))
        .route("/debug/latency", get(latencies::answer))
        .layer(from_fn_with_state(address, guard::check))
        .with_state(site)
}

#[cfg(test)]
mod tests {
    use tokio::io::{AsyncReadExt, AsyncWriteExt};
    use tokio::net::TcpStream;

    use super::*;

    /// The whole answer, as text.
    async fn get(admin: &Admin, path: &str, host: &str) -> String {
        let mut stream = TcpStream::connect(admin.address).await.unwrap();
        let request = format!("GET {path} HTTP/1.1\r\nHost: {host}\r\nConnection: close\r\n\r\n");
        stream.write_all(request.as_bytes()).await.unwrap();
        let mut answer = String::new();
        stream.read_to_string(&mut answer).await.unwrap();
        answer
    }

    async fn admin() -> Admin {
        let address = SocketAddr::from(([127, 0, 0, 1], 0));
        Admin::start(&AdminConfig { enabled: true, address }).await.unwrap()
    }

    #[tokio::test]
    async fn while_the_log_opens_the_broker_is_alive_and_not_ready() {
        let admin = admin().await;
        assert!(get(&admin, "/healthz", "localhost").await.starts_with("HTTP/1.1 200 "));
        for path in ["/readyz", "/metrics", "/overview", "/debug/latency"] {
            let answer = get(&admin, path, "localhost").await;
            assert!(answer.starts_with("HTTP/1.1 503 "), "{path}: {answer}");
            assert!(
                answer.ends_with("the broker is starting and is still opening the log\n"),
                "{path}: {answer}"
            );
        }
        admin.end().await;
    }

    #[tokio::test]
    async fn every_answer_forbids_a_browser_to_run_what_is_not_ours() {
        let admin = admin().await;
        for (path, host) in [("/", "localhost"), ("/nowhere", "localhost"), ("/", "rebound.example")] {
            let answer = get(&admin, path, host).await;
            assert!(answer.contains("\r\ncontent-security-policy: default-src 'none'; "), "{answer}");
        }
        assert!(get(&admin, "/healthz", "rebound.example").await.starts_with("HTTP/1.1 421 "));
        admin.end().await;
    }
}
