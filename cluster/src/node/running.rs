//! Starts and stops a node.

use std::collections::BTreeMap;
use std::net::SocketAddr;
use std::path::Path;
use std::sync::Arc;

use futures_util::future::BoxFuture;
use thalweg::Log;
use thalweg_remote::internal::names::Names;
use thalweg_remote::internal::threads::Threads;
use tokio::runtime::Handle;
use tokio::sync::{mpsc, watch};
use tokio::task::JoinSet;
use tokio::time::timeout;

use crate::config::ClusterConfig;
use crate::error::NodeError;
use crate::ids::{FEATURE_LEVEL, Member, feature_level_of};
use crate::image::{NodeId, Registration};
use crate::local::Local;
use crate::membership::announcing::{announce, announcement};
use crate::membership::bootstrap::Bootstrap;
use crate::membership::campaigning::defer_to_longest_log;
use crate::membership::directory::{Found, become_member, prepare};
use crate::membership::identity::unusable;
use crate::membership::leaving::HANDOVER_TIMEOUT;
use crate::membership::readiness::{Waiting, warn_of_lost_majority};
use crate::membership::{copies, links, raft_leader, rebuild, rivals};
use crate::metadata_log::{Driver, Event, Host, read_metadata};
use crate::net::TcpListener;
use crate::node::handle::Parts;
use crate::node::{Node, server};
use crate::peer::discovery::{Announcement, ClusterName};
use crate::peer::tls::Tls;
use crate::peer::transport::{Dialer, Process, Transport};
use crate::quorum::Quorum;

/// The program's part in the start of a node.
#[non_exhaustive]
pub struct Startup {
    found: Found,
    waiting: Waiting,
}

impl Startup {
    /// If the node is to found a cluster, `found` gets the seeds, which include the node. It has to complete
    /// a [`Founding`](super::Founding) with them, and may block.
    pub fn new(
        found: impl FnOnce(BTreeMap<NodeId, Member>) -> Result<(), String> + Send + 'static,
    ) -> Startup {
        Startup { found: Box::new(found), waiting: Waiting::default() }
    }

    /// Tells what the node is waiting for, until it has joined.
    #[must_use]
    pub fn waiting(&self) -> watch::Receiver<String> {
        self.waiting.reason.subscribe()
    }
}

/// A node with its tasks. Dropping it stops them as a crash would.
pub struct RunningNode {
    node: Node,
    /// Until the node has a host.
    events: Option<mpsc::Receiver<Event>>,
    tasks: JoinSet<()>,
    /// The thread of Raft and the heartbeats, which must not wait for clients.
    control: (Handle, Threads),
    waiting: Waiting,
    /// Until the node has a host, if it knows its addresses.
    announcement: Option<Announcement>,
}

async fn bind(address: SocketAddr) -> Result<TcpListener, NodeError> {
    TcpListener::bind(address).await.map_err(|error| NodeError::Listen(address, Arc::new(error)))
}

/// Runs `work` on another runtime, which then owns the tasks and sockets that it makes.
async fn run_on<T: Send + 'static>(
    runtime: &Handle,
    work: impl Future<Output = Result<T, NodeError>> + Send + 'static,
) -> Result<T, NodeError> {
    runtime.spawn(work).await.map_err(|error| NodeError::Quorum(error.to_string()))?
}

impl RunningNode {
    /// Starts Raft and the listeners. An empty directory waits here until a cluster contacts it, or founds
    /// one with `cluster.seeds`. `listeners` are the hosts and ports that clients are to use.
    ///
    /// # Errors
    /// [`NodeError`].
    pub async fn open(
        id: NodeId,
        config: ClusterConfig,
        log: &Log,
        data_dir: &Path,
        listeners: Vec<(String, u16)>,
        startup: Startup,
    ) -> Result<RunningNode, NodeError> {
        RunningNode::start_boxed(id, config, log, data_dir, listeners, startup).await
    }

    fn start_boxed<'a>(
        id: NodeId,
        config: ClusterConfig,
        log: &'a Log,
        data_dir: &'a Path,
        listeners: Vec<(String, u16)>,
        startup: Startup,
    ) -> BoxFuture<'a, Result<RunningNode, NodeError>> {
        Box::pin(RunningNode::start(id, config, log, data_dir, listeners, startup))
    }

    async fn start(
        id: NodeId,
        config: ClusterConfig,
        log: &Log,
        data_dir: &Path,
        listeners: Vec<(String, u16)>,
        Startup { found, waiting }: Startup,
    ) -> Result<RunningNode, NodeError> {
        config.validate()?;
        let control = Threads::single("control").map_err(|error| NodeError::Quorum(error.to_string()))?;
        let (wal, raft) =
            (bind(config.wal_address).await?, run_on(&control.0, bind(config.raft_address)).await?);
        let tls = config.tls.as_ref().map(|tls| Tls::open(tls, id)).transpose()?;
        let (directory, allow_plaintext) = (log.identity(), config.allow_plaintext);
        let name = ClusterName::new(config.name.clone());
        let hosts = Names::default();
        let transport = Arc::new(Transport { node: id, directory, tls, allow_plaintext, name, hosts });
        let incarnation = getrandom::u64().map_err(|error| unusable(data_dir, error))?;
        let own = announcement(&config, &transport, incarnation, &listeners);
        let bootstrap = Bootstrap::new(&config, &transport, &wal, own.as_ref(), &waiting);
        let identity = prepare(log, data_dir, bootstrap, found).await?;
        copies::check_start(data_dir, &identity.cluster)?;
        rebuild::check_start(&identity, data_dir, &transport, &config).await?;
        let announcement = own.map(|own| Announcement { cluster: Some(identity.cluster.clone()), ..own });
        // The setting holds a cluster back, but cannot take a directory back.
        let feature_level_max = config.feature_level_max.unwrap_or(FEATURE_LEVEL).max(feature_level_of(log));
        let process = Process { incarnation, feature_level_max };
        let dialer = Dialer { transport, cluster: identity.cluster.clone(), process: Some(process) };
        let quorum =
            run_on(&control.0, Quorum::start(log.clone(), dialer.clone(), config.failure_timeout())).await?;
        let is_rebuilt = identity.rebuilt_seed().is_some();
        become_member(identity, data_dir, &quorum, log).await?;
        let registration =
            Registration { listeners, ..Registration::new(directory, incarnation, config.rack.clone()) };
        let (node, queued) =
            Node::new(Local::new(config, data_dir, log.clone(), registration, dialer, quorum));
        let (events, tasks) = (Some(queued), JoinSet::new());
        let mut running = RunningNode { node: node.clone(), events, tasks, control, waiting, announcement };
        running.spawn(rebuild::follow(node.0.membership.clone()));
        running.spawn(server::listen(node.clone(), wal, false));
        running.spawn_control(server::listen(node.clone(), raft, true));
        if is_rebuilt {
            rivals::check_start(&node.0.membership).await?;
        }
        Ok(running)
    }

    /// The handle for other tasks.
    #[must_use]
    pub fn node(&self) -> &Node {
        &self.node
    }

    /// Runs a task until the node stops. An error [ends the node](Node::fail).
    pub fn spawn(&mut self, task: impl Future<Output = Result<(), NodeError>> + Send + 'static) {
        let node = self.node.clone();
        self.tasks.spawn(async move { task.await.unwrap_or_else(|error| node.fail(error)) });
    }

    fn spawn_control(&mut self, task: impl Future<Output = Result<(), NodeError>> + Send + 'static) {
        let runtime = self.control.0.clone();
        let _entered = runtime.enter();
        self.spawn(task);
    }

    /// Starts replication, and waits until the node has caught up with the metadata and has registered. That
    /// takes until a majority of the voters runs, and in a new cluster until all seeds do.
    ///
    /// # Errors
    /// [`NodeError`].
    pub async fn join(&mut self, host: Arc<dyn Host>) -> Result<(), NodeError> {
        self.spawn_member_tasks(host);
        let membership = self.node.0.membership.clone();
        membership.joined(&self.waiting).await?;
        self.spawn(warn_of_lost_majority(membership));
        Ok(())
    }

    fn spawn_member_tasks(&mut self, host: Arc<dyn Host>) {
        let node = self.node.clone();
        let Parts { health, metadata_log, membership, .. } = &*node.0;
        if let Some(events) = self.events.take() {
            self.tasks.spawn(Driver::new(metadata_log.clone(), host, events).run());
            self.spawn(read_metadata(metadata_log.clone()));
            self.spawn(links::follow_quorum(membership.clone()));
            self.spawn(rivals::give_way(membership.clone()));
            self.spawn(crate::membership::upgrade::raise_format(health.clone()));
            let driver = metadata_log.events.clone();
            self.spawn_control(health.clone().run(move |count| drop(driver.try_send(Event::Tick(count)))));
            self.spawn(defer_to_longest_log(health.clone()));
            self.spawn_control(raft_leader::watch_controller(health.clone()));
            self.spawn(raft_leader::adjust_membership(health.clone()));
        }
        if let Some(own) = self.announcement.take() {
            self.spawn(announce(membership.clone(), own));
        }
    }

    /// The first half of a controlled shutdown: other nodes take over this one's partitions and roles.
    pub async fn hand_over(&self) {
        self.node.0.membership.hand_over().await;
    }

    /// Stores the high watermarks, and stops replication and Raft.
    pub async fn stop(mut self) {
        if self.events.is_none() {
            let _ = timeout(HANDOVER_TIMEOUT, self.node.0.metadata_log.ask(Event::Close)).await;
        }
        self.tasks.shutdown().await;
        self.node.0.health.peers.disconnect();
        self.node.local().quorum.stop().await;
    }
}
