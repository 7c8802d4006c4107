//! Serves a broker's clients, and shuts it down.

use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use futures_util::FutureExt;
use futures_util::future::{BoxFuture, OptionFuture, join, join_all};
use thalweg::{AppendError, Engine};
use thalweg_cluster::node::{Node, RunningNode};
use tokio::sync::oneshot;
use tokio::task::{JoinHandle, JoinSet};

use crate::admin::Admin;
use crate::catalog::{NO_STORE, TopicError};
use crate::config::{BrokerConfig, ConfigError};
use crate::node::host::BrokerHost;
use crate::node::{BrokerError, handover, health, stateless};
use crate::server::{Admission, Bound, Stop};
use crate::services::Broker;
use crate::transactions;

/// How often the upload backlog is checked.
const WATCH_EVERY: Duration = Duration::from_secs(1);
/// How long requests in progress have to finish and be read. The whole shutdown must end before `docker stop`
/// kills the process, after 10 s.
const GOODBYE_MAX: Duration = Duration::from_secs(3);

/// Runs a step of the start that blocks.
pub(super) async fn blocking<T: Send + 'static>(
    step: impl FnOnce() -> Result<T, BrokerError> + Send + 'static,
) -> Result<T, BrokerError> {
    thalweg_remote::internal::threads::spawn_blocking(step).await.unwrap_or_else(|ended| Err(gave_up(ended)))
}

/// The listeners for clients and the admin port.
pub(super) struct Ports {
    pub listeners: Vec<Bound>,
    pub admin: Option<Admin>,
}

impl Ports {
    /// Checks the topic defaults and binds the ports. That comes first: opening the log may take a while, and
    /// a port that is taken is the commoner mistake.
    pub(super) async fn bind(config: &BrokerConfig) -> Result<Ports, BrokerError> {
        let defaults = &config.topic_defaults;
        defaults.check_together().map_err(TopicError::from)?;
        if defaults.commits_to_store() && config.store.url.is_none() {
            return Err(ConfigError::new("topic_defaults.storage_mode", defaults.mode(), NO_STORE).into());
        }
        let mut listeners = Vec::new();
        for listener in &config.listeners {
            listeners.push(Bound::bind(listener).await?);
        }
        let admin = match config.admin.enabled {
            true => Some(Admin::start(&config.admin).await?),
            false => None,
        };
        Ok(Ports { listeners, admin })
    }

    /// Closes clients' connections while `work` runs, so that they try another node.
    pub(super) async fn refusing_clients<T>(&self, work: impl Future<Output = T>) -> T {
        let refusing = join_all(Vec::from_iter(self.listeners.iter().map(Bound::refuse_all)));
        tokio::select! {
            biased;
            done = work => done,
            never = refusing.then(|_| std::future::pending()) => never,
        }
    }
}

/// A broker that is ready for clients.
pub struct Running {
    broker: Arc<Broker>,
    engine: Engine,
    listeners: Vec<Bound>,
    admin: Option<Admin>,
    node: Option<RunningNode>,
    host: Option<BrokerHost>,
}

impl Running {
    pub(super) fn new(
        broker: Arc<Broker>,
        engine: Engine,
        ports: Ports,
        node: Option<(RunningNode, BrokerHost)>,
    ) -> Running {
        let (Ports { listeners, admin }, (node, host)) = (ports, node.unzip());
        health::require_first_checks(&broker);
        Running { broker, engine, listeners, admin, node, host }
    }

    /// The node, if the broker is in a cluster.
    #[must_use]
    pub fn node(&self) -> Option<&Node> {
        self.node.as_ref().map(RunningNode::node)
    }

    /// What the connections share.
    #[must_use]
    pub fn broker(&self) -> &Arc<Broker> {
        &self.broker
    }

    /// The engine below.
    #[must_use]
    pub fn engine(&self) -> &Engine {
        &self.engine
    }

    /// The listeners, as bound.
    #[must_use]
    pub fn listeners(&self) -> &[Bound] {
        &self.listeners
    }

    /// Where metrics, health and the page are, if anywhere.
    #[must_use]
    pub fn admin_address(&self) -> Option<SocketAddr> {
        self.admin.as_ref().map(|admin| admin.address)
    }

    /// Serves clients until `stop` resolves. Then waiting requests are answered at once, other requests get
    /// 3 s to finish, and the log is closed. A node first hands its partitions to other nodes. It also stops
    /// if a shard has stopped, or if its node [has failed](Node::failed).
    ///
    /// # Errors
    /// [`BrokerError::Close`] if the engine had stopped by itself. [`BrokerError::Config`] if another
    /// stateless broker has taken over the store, and [`BrokerError::History`] if another data directory has.
    pub async fn serve(self, stop: impl Future<Output = ()>) -> Result<(), BrokerError> {
        // Only the wait for `stop` is generic, and so compiled in the caller's crate.
        let (stopping, stopped) = oneshot::channel();
        let mut serving = self.serve_boxed(stopped);
        tokio::select! {
            biased;
            ended = &mut serving => return ended,
            () = stop => drop(stopping),
        }
        serving.await
    }

    fn serve_boxed(self, stop: oneshot::Receiver<()>) -> BoxFuture<'static, Result<(), BrokerError>> {
        Box::pin(self.serve_until(stop))
    }

    /// Stops when the sender of `stop` is dropped.
    async fn serve_until(self, stop: oneshot::Receiver<()>) -> Result<(), BrokerError> {
        let Running { broker, engine, listeners, mut admin, node, host } = self;
        let stopped = broker.is_stopping.subscribe();
        let (mut tasks, mut background) = spawn_tasks(&broker, host, listeners, &Stop(stopped));
        if let Some(admin) = &mut admin {
            admin.serving(&broker);
        }
        let failed = OptionFuture::from(node.as_ref().map(|node| node.node().failed()));
        let (has_failed, cause) = tokio::select! {
            _ = stop => (false, None),
            Some(_) = failed => (true, None),
            error = health::halted(&broker.log) => (true, Some(error.into())),
            // Without it, nothing would time out or be checked any more.
            Err(panic) = &mut background => (true, Some(gave_up(panic))),
            error = taken_over(&broker) => (true, Some(error)),
        };
        if let Some(admin) = &admin {
            admin.stopping();
        }
        if let Some(node) = node.as_ref().filter(|_| !has_failed) {
            handover::prepare_shutdown(&broker).await;
            node.hand_over().await;
        }
        broker.is_stopping.send_replace(true);
        let ended = async { while tasks.join_next().await.is_some() {} };
        if tokio::time::timeout(GOODBYE_MAX, ended).await.is_err() {
            tracing::warn!(
                "shutdown timeout: closing connections with unfinished requests or unread responses"
            );
        }
        tasks.shutdown().await;
        background.abort();
        if !has_failed {
            super::timekeeping::store_last_jump(&broker).await;
        }
        broker.transactions.close();
        let is_last_owner = node.is_none() && !has_failed;
        if let Some(node) = node {
            node.stop().await;
        }
        if !has_failed && let Err(error) = broker.topics.producers.save(true).await {
            tracing::warn!(%error, "could not snapshot the producer state; the next startup will rebuild it");
        }
        if let Some(modes) = &broker.modes {
            modes.close(is_last_owner).await;
        }
        if let Some(freshness) =
            broker.history.as_ref().and_then(|it| it.freshness.as_ref()).filter(|_| !has_failed)
        {
            freshness.set_stopped().await;
        }
        if let Some(admin) = admin {
            admin.end().await;
        }
        drop(broker);
        // A broker runs long enough for its maintenance, and clients wait for its restart.
        let close = move || engine.close_timeout(Duration::ZERO);
        let closing = thalweg_remote::internal::threads::spawn_blocking(close);
        match closing.await {
            // The broker drops the ticket of a cancelled request, for which no client has an acknowledgement.
            Ok(Err(AppendError::EarlierAppendLost { .. })) => cause.map_or(Ok(()), Err),
            Ok(closed) => cause.map_or(Ok(closed?), Err),
            Err(ended) => Err(gave_up(ended)),
        }
    }
}

/// Resolves when the object store has another owner, which would lack whatever this broker acknowledged.
async fn taken_over(broker: &Broker) -> BrokerError {
    match &broker.history {
        Some(tiering) => BrokerError::History(tiering.fenced(broker.topology.node().is_err()).await.into()),
        None => stateless::fenced(broker).await,
    }
}

/// Starts the listeners and the background task.
fn spawn_tasks(
    broker: &Arc<Broker>,
    host: Option<BrokerHost>,
    listeners: Vec<Bound>,
    stop: &Stop,
) -> (JoinSet<()>, JoinHandle<()>) {
    let admission = Arc::new(Admission::of(broker));
    let mut tasks = JoinSet::new();
    for listener in listeners {
        tasks.spawn(listener.serve(broker.clone(), admission.clone(), Stop(stop.0.clone())));
    }
    let background =
        join(maintain(broker.clone(), host, admission), transactions::sweep(broker.transactions.clone()));
    (tasks, tokio::spawn(background.map(drop)))
}

/// Work on another thread did not come to its end: a panic goes on here, else the runtime was ended.
fn gave_up(ended: tokio::task::JoinError) -> BrokerError {
    match ended.try_into_panic() {
        Ok(panic) => std::panic::resume_unwind(panic),
        Err(_) => BrokerError::Close(thalweg::AppendError::Closed),
    }
}

async fn maintain(broker: Arc<Broker>, host: Option<BrokerHost>, admission: Arc<Admission>) {
    let watching = async {
        while let Some(tiering) = &broker.history {
            tokio::time::sleep(WATCH_EVERY).await;
            tiering.watch();
        }
    };
    let topics = &broker.topics;
    let changing = OptionFuture::from(broker.modes.as_ref().map(|modes| topics.change_modes(modes)));
    tokio::join!(
        health::watch(&broker, &admission),
        OptionFuture::from(host.as_ref().map(BrokerHost::maintain)),
        watching,
        changing,
        topics.producers.maintain(),
        topics.report_corruption(),
        topics.delete_seeds()
    );
}
