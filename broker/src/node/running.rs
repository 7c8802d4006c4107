//! Starts a broker, serves its clients, and shuts it down.

use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use futures_util::FutureExt;
use futures_util::future::join;
use thalweg::Engine;
use thalweg_cluster::node::{Node, RunningNode, is_node};
use thalweg_remote::store::ObjectStore;
use tokio::sync::{Semaphore, watch};
use tokio::task::{JoinHandle, JoinSet};

use crate::admin::Admin;
use crate::catalog::TopicError;
use crate::config::{BrokerConfig, ConfigError, fit_batch_limit};
use crate::groups::ConsumerGroupsConfig;
use crate::metadata::Journal;
use crate::node::BrokerError;
use crate::producers::PRODUCERS_IN_ALL_MAX;
use crate::recovery::heal_metadata;
use crate::server::{Bound, Stop};
use crate::services::{Broker, NO_STORE, check_message_size, open_engine};
use crate::settings::Settings;
use crate::tiering::History;
use crate::transactions::{self, TransactionsConfig};

/// How often it is looked whether there is something to note of idempotent producers.
const NOTE_EVERY: Duration = Duration::from_secs(1);
/// How long connections have to take their last answers.
const GOODBYE_MAX: Duration = Duration::from_secs(10);

/// Runs a step of the start that blocks.
pub(crate) async fn blocking<T: Send + 'static>(
    step: impl FnOnce() -> Result<T, BrokerError> + Send + 'static,
) -> Result<T, BrokerError> {
    tokio::task::spawn_blocking(step).await.unwrap_or_else(|ended| Err(gave_up(ended)))
}

/// The listeners for clients and the admin port.
pub(crate) struct Ports {
    pub listeners: Vec<Bound>,
    admin: Option<Admin>,
}

impl Ports {
    /// Checks the settings and binds the ports. That comes first: opening the log may take a while, and a
    /// port that is taken is the commoner mistake.
    pub(crate) async fn bind(config: &mut BrokerConfig, defaults: &Settings) -> Result<Ports, BrokerError> {
        config.validate()?;
        config.engine = fit_batch_limit(config.engine.clone());
        check_message_size(config, defaults).map_err(TopicError::from)?;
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
}

/// A broker that is ready for clients.
pub struct Running {
    broker: Arc<Broker>,
    engine: Engine,
    listeners: Vec<Bound>,
    admin: Option<Admin>,
    node: Option<RunningNode>,
}

impl Running {
    /// Opens the engine, reads what the broker knows, and binds every listener. Blocks while it recovers.
    ///
    /// # Errors
    /// [`BrokerError`].
    pub async fn start(config: BrokerConfig) -> Result<Running, BrokerError> {
        Running::start_with(config, Settings::default()).await
    }

    /// As [`start`](Self::start), with defaults for the settings that topics do not set.
    ///
    /// # Errors
    /// [`BrokerError`].
    pub async fn start_with(config: BrokerConfig, defaults: Settings) -> Result<Running, BrokerError> {
        Running::start_single(config, defaults, None).await
    }

    /// As [`start_with`](Self::start_with), with an object store of the caller's in place of `store.url`.
    ///
    /// # Errors
    /// [`BrokerError`].
    pub async fn start_on(
        mut config: BrokerConfig,
        defaults: Settings,
        store: Arc<dyn ObjectStore>,
    ) -> Result<Running, BrokerError> {
        config.store.url = Some(store.url().to_owned());
        Running::start_single(config, defaults, Some(store)).await
    }

    async fn start_single(
        mut config: BrokerConfig,
        defaults: Settings,
        store: Option<Arc<dyn ObjectStore>>,
    ) -> Result<Running, BrokerError> {
        if is_node(&config.engine.data_dir) {
            let rule = "belongs to a cluster, and cannot be served by a single broker";
            return Err(ConfigError::new("engine.data_dir", config.engine.data_dir.display(), rule).into());
        }
        let ports = Ports::bind(&mut config, &defaults).await?;
        let opening = blocking(move || {
            let engine = open_engine(&config)?;
            heal_metadata(&engine, &config.engine.data_dir)?;
            let history = match store {
                Some(store) => History::start_on(engine.log(), &config, Some(store))?,
                None => History::start(engine.log(), &config)?,
            };
            let modes = history.as_ref().map(|history| history.modes(&config, &engine, None));
            Ok((Broker::open(config, defaults, &engine, Journal::open(&engine)?, history, modes)?, engine))
        });
        let (broker, engine) = opening.await?;
        Ok(Running::single(broker, engine, ports).await)
    }

    pub(crate) async fn single(broker: Broker, engine: Engine, ports: Ports) -> Running {
        let broker = Arc::new(broker);
        if let Some(modes) = &broker.modes {
            modes.start_single(&broker).await;
        }
        Running::new(broker, engine, ports, None)
    }

    pub(crate) fn new(
        broker: Arc<Broker>,
        engine: Engine,
        ports: Ports,
        node: Option<RunningNode>,
    ) -> Running {
        Running { broker, engine, listeners: ports.listeners, admin: ports.admin, node }
    }

    /// Sets the bounds of the transaction coordinator.
    ///
    /// # Errors
    /// [`ConfigError`].
    pub fn configure_transactions(&self, config: TransactionsConfig) -> Result<(), ConfigError> {
        config.validate().map(|()| self.broker.transactions.configure(config))
    }

    /// Sets the timing of groups that use the consumer protocol.
    ///
    /// # Errors
    /// [`ConfigError`].
    pub fn configure_consumer_groups(&self, config: ConsumerGroupsConfig) -> Result<(), ConfigError> {
        config.validate().map(|()| self.broker.groups.configure(config))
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

    /// Serves clients until `stop` resolves. Then each connection gets the answers it waits for, and the log
    /// is closed. A node first hands its partitions to other nodes. It also stops if it
    /// [has failed](Node::failed).
    ///
    /// # Errors
    /// [`BrokerError::Close`] if the engine had stopped by itself. [`BrokerError::Config`] if another
    /// stateless broker has taken over the store.
    pub async fn serve(self, stop: impl Future<Output = ()>) -> Result<(), BrokerError> {
        let Running { broker, engine, listeners, mut admin, node } = self;
        let (stopping, stopped) = watch::channel(false);
        let (mut tasks, noting) = spawn_tasks(&broker, listeners, &Stop(stopped));
        if let Some(admin) = &mut admin {
            admin.serving(&broker);
        }
        let mut fenced = None;
        let has_failed = match &node {
            Some(node) => tokio::select! { () = stop => false, _ = node.node().failed() => true },
            None => {
                fenced = tokio::select! { () = stop => None, error = broker.fenced() => Some(error) };
                fenced.is_some()
            }
        };
        if let Some(admin) = &admin {
            admin.stopping();
        }
        if let Some(node) = node.as_ref().filter(|_| !has_failed) {
            // The next leaders then have less to read.
            let _ = tokio::time::timeout(NOTE_EVERY, broker.note_producers(true)).await;
            node.hand_over().await;
        }
        let _ = stopping.send(true);
        let ended = async { while tasks.join_next().await.is_some() {} };
        if tokio::time::timeout(GOODBYE_MAX, ended).await.is_err() {
            tracing::warn!(
                "shutdown timeout: closing connections whose clients have not read their last responses"
            );
        }
        tasks.shutdown().await;
        noting.abort();
        broker.transactions.close();
        let is_last_owner = node.is_none() && !has_failed;
        if let Some(node) = node {
            node.stop().await;
        } else if is_last_owner && let Err(error) = broker.note_producers(true).await {
            tracing::warn!(%error, "could not snapshot the producer state; the next startup will rebuild it");
        }
        if let Some(modes) = &broker.modes {
            modes.close(is_last_owner).await;
        }
        if let Some(admin) = admin {
            admin.end().await;
        }
        drop(broker);
        let closing = tokio::task::spawn_blocking(move || engine.close());
        match closing.await {
            Ok(closed) => fenced.map_or(Ok(closed?), Err),
            Err(ended) => Err(gave_up(ended)),
        }
    }
}

/// Starts the listeners and the background task. It is neither generic nor async, so the request
/// path is compiled once, in this crate, and not in every crate that calls [`Running::serve`].
fn spawn_tasks(broker: &Arc<Broker>, listeners: Vec<Bound>, stop: &Stop) -> (JoinSet<()>, JoinHandle<()>) {
    let places = Arc::new(Semaphore::new(broker.config.limits.connections_max as usize));
    let mut tasks = JoinSet::new();
    for listener in listeners {
        tasks.spawn(listener.serve(broker.clone(), places.clone(), Stop(stop.0.clone())));
    }
    let background = join(note_producers(broker.clone()), transactions::sweep(broker.clone()));
    (tasks, tokio::spawn(background.map(drop)))
}

/// Work on another thread did not come to its end: a panic goes on here, else the runtime was ended.
fn gave_up(ended: tokio::task::JoinError) -> BrokerError {
    match ended.try_into_panic() {
        Ok(panic) => std::panic::resume_unwind(panic),
        Err(_) => BrokerError::Close(thalweg::AppendError::Closed),
    }
}

async fn note_producers(broker: Arc<Broker>) {
    loop {
        tokio::time::sleep(NOTE_EVERY).await;
        if let Some(history) = &broker.history {
            history.watch();
        }
        if let Err(error) = broker.note_producers(false).await {
            tracing::warn!(%error, "could not snapshot the producer state; will retry");
        }
        broker.topics.bound_producers(PRODUCERS_IN_ALL_MAX).await;
    }
}
