//! Starts and stops a node.

use std::collections::BTreeMap;
use std::net::SocketAddr;
use std::path::Path;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use thalweg::{Log, Offset};
use thalweg_remote::threads::Threads;
use tokio::runtime::Handle;
use tokio::sync::{mpsc, watch};
use tokio::task::JoinSet;
use tokio::time::{Instant, sleep, timeout};

use crate::config::ClusterConfig;
use crate::controller::Request;
use crate::image::{NodeId, Registration};
use crate::net::TcpListener;
use crate::node::announcing::{announce, announcement};
use crate::node::bootstrap::{Bootstrap, Bootstrapped};
use crate::node::campaigning::defer_to_longest_log;
use crate::node::driver::{Driver, Event, read_metadata};
use crate::node::founding::{delete_partitions, forget_quorum};
use crate::node::handle::Shared;
use crate::node::health::{Health, Lease, Peers, TICK};
use crate::node::identity::{Identity, Stage, unusable};
use crate::node::readiness::{Waiting, warn_of_lost_majority};
use crate::node::{ChangeError, Host, Member, Node, NodeError, Proposal, duties, rebuild, server};
use crate::peer::discovery::Announcement;
use crate::peer::tls::Tls;
use crate::peer::transport::{Dialer, Process, Transport};
use crate::quorum::Quorum;
use crate::quorum::state::Command;

/// Frames and requests that may wait for the driver. Their senders' windows bound their bytes.
const EVENTS_MAX: usize = 1024;
/// The longest that each step of a controlled shutdown may take.
const HANDOVER_TIMEOUT: Duration = Duration::from_secs(5);

type Found = Box<dyn FnOnce(BTreeMap<NodeId, Member>) -> Result<(), String> + Send>;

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
    /// Starts Raft and the listeners. An empty directory waits here until a cluster contacts it. `listeners`
    /// are the hosts and ports that clients are to use.
    ///
    /// # Errors
    /// [`NodeError`].
    pub async fn open(
        id: NodeId,
        config: ClusterConfig,
        log: &Log,
        data_dir: &Path,
        listeners: Vec<(String, u16)>,
    ) -> Result<RunningNode, NodeError> {
        let startup = Startup::new(|_| Err("this program cannot found a cluster from seeds".into()));
        RunningNode::open_with(id, config, log, data_dir, listeners, startup).await
    }

    /// As [`open`](Self::open), but with `cluster.seeds` an empty directory may also found the cluster.
    ///
    /// # Errors
    /// [`NodeError`].
    pub async fn open_with(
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
        let transport = Arc::new(Transport { node: id, directory, tls, allow_plaintext });
        let incarnation = getrandom::u64().map_err(|error| unusable(data_dir, error))?;
        let own = announcement(&config, &transport, incarnation, &listeners);
        let bootstrap = Bootstrap::new(&config, &transport, &wal, own.as_ref(), &waiting);
        let identity = prepare(log, data_dir, bootstrap, found).await?;
        rebuild::check_start(&identity, data_dir, &transport, &config).await?;
        let announcement = own.map(|own| Announcement { cluster: Some(identity.cluster.clone()), ..own });
        let process = Process { incarnation, feature_level_max: config.supported_feature_level() };
        let dialer = Dialer { transport, cluster: identity.cluster.clone(), process: Some(process) };
        let quorum =
            run_on(&control.0, Quorum::start(log.clone(), dialer.clone(), config.failure_timeout())).await?;
        become_member(identity, data_dir, &quorum, directory, process).await?;
        let (events, queued) = mpsc::channel(EVENTS_MAX);
        let node = Node(Arc::new(Shared {
            id,
            data_dir: data_dir.to_owned(),
            log: log.clone(),
            registration: Registration {
                listeners,
                ..Registration::new(directory, incarnation, config.rack.clone())
            },
            dialer,
            quorum,
            peers: Peers::new(config.failure_timeout()),
            config,
            events,
            metadata: Default::default(),
            applied: watch::Sender::new(Offset(0)),
            settled: watch::Sender::new(Offset(0)),
            is_registered: watch::Sender::new(false),
            is_isolated: watch::Sender::new(false),
            checkup: Default::default(),
            rebuilds: Default::default(),
            lease: Lease::new(),
            is_metadata_proven: watch::Sender::new(false),
            is_stopping: false.into(),
            feature_level: 1.into(),
            failure: watch::Sender::new(None),
            sessions: Default::default(),
            settling: Default::default(),
            service: Default::default(),
        }));
        let (events, tasks) = (Some(queued), JoinSet::new());
        let mut running = RunningNode { node: node.clone(), events, tasks, control, waiting, announcement };
        running.spawn(rebuild::follow(node.clone()));
        running.spawn(server::listen(node.clone(), wal, false));
        running.spawn_control(server::listen(node, raft, true));
        Ok(running)
    }

    /// The handle for other tasks.
    #[must_use]
    pub fn node(&self) -> &Node {
        &self.node
    }

    fn spawn(&mut self, task: impl Future<Output = Result<(), NodeError>> + Send + 'static) {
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
        let node = self.node.clone();
        if let Some(events) = self.events.take() {
            let driver = Driver::new(node.clone(), host, events);
            self.tasks.spawn(driver.run());
            self.spawn(read_metadata(node.clone()));
            self.spawn(duties::follow_quorum(node.clone()));
            self.spawn_control(duties::tick(node.clone()));
            self.spawn(defer_to_longest_log(node.clone()));
            self.spawn_control(duties::watch_controller(node.clone()));
            self.spawn(duties::adjust_membership(node.clone()));
        }
        if let Some(own) = self.announcement.take() {
            self.spawn(announce(node.clone(), own));
        }
        let joined = async {
            let _ = node.0.is_registered.subscribe().wait_for(|is_registered| *is_registered).await;
            node.formed().await;
            rebuild::confirm_join(&node).await;
        };
        let (mut joined, began) = (std::pin::pin!(joined), tokio::time::Instant::now());
        loop {
            tokio::select! {
                () = &mut joined => break,
                error = node.failed() => return Err(error),
                () = sleep(5 * TICK) => self.waiting.set_joining(node.why_not_joined(), began.elapsed()),
            }
        }
        self.spawn(warn_of_lost_majority(node.clone()));
        Ok(())
    }

    /// The first half of a controlled shutdown: other nodes take over this one's partitions and roles.
    pub async fn hand_over(&self) {
        let (node, id) = (&self.node, self.node.id());
        let is_fit =
            |other| other != id && matches!(node.health(other), Health::Alive(beat, _) if !beat.is_leaving);
        // Without a majority nothing can be committed, and a lone node has no successor.
        let is_possible = || {
            let voters = node.0.quorum.voters();
            let fit = voters.iter().filter(|voter| is_fit(**voter)).count();
            fit > 0 && 2 * (fit + usize::from(voters.contains(&id))) > voters.len()
        };
        // The other nodes may be shutting down too.
        let impossible = async {
            while is_possible() {
                sleep(TICK).await;
            }
        };
        node.0.is_stopping.store(true, Ordering::Relaxed);
        tokio::select! {
            biased;
            () = impossible => {}
            () = self.resign(is_fit) => {}
        }
    }

    async fn resign(&self, is_fit: impl Fn(NodeId) -> bool) {
        let (node, id) = (&self.node, self.node.id());
        let fence = || Ok::<_, ChangeError>((Proposal::of_requests(vec![Request::Fence(id)]), ()));
        let fenced = node.change(HANDOVER_TIMEOUT, fence).await.map(drop);
        let resigned =
            node.command(Command::Decide(Request::Fence(id)), Instant::now() + HANDOVER_TIMEOUT).await;
        if let Err(error) = fenced.and(resigned) {
            tracing::warn!(%error, "could not hand over the leadership before shutting down");
        }
        node.0.quorum.hand_over(is_fit).await;
        let _ = timeout(10 * TICK, async {
            while node.0.quorum.leader().is_none_or(|leader| leader == id) {
                sleep(TICK / 10).await;
            }
        })
        .await;
    }

    /// Stores the high watermarks, and stops replication and Raft.
    pub async fn stop(mut self) {
        if self.events.is_none() {
            let _ = timeout(HANDOVER_TIMEOUT, self.node.ask(Event::Close)).await;
        }
        self.tasks.shutdown().await;
        self.node.0.peers.disconnect();
        self.node.0.quorum.stop().await;
    }
}

/// Founds the quorum if that is due, and records that the directory needs no more preparation.
async fn become_member(
    identity: Identity,
    data_dir: &Path,
    quorum: &Quorum,
    directory: u128,
    process: Process,
) -> Result<(), NodeError> {
    if let Stage::Founder(seed) = identity.stage.clone() {
        let is_alone = seed.members.len() == 1;
        quorum.found(identity.node, directory, seed).await?;
        if is_alone {
            quorum.raise_feature_level(process.feature_level_max).await?;
        }
    }
    if identity.stage != Stage::Member {
        Identity { stage: Stage::Member, ..identity }.save(data_dir)?;
    }
    Ok(())
}

/// Loads the directory's identity. An empty directory first has to get one.
async fn prepare(
    log: &Log,
    data_dir: &Path,
    bootstrap: Bootstrap<'_>,
    found: Found,
) -> Result<Identity, NodeError> {
    let (transport, mut identity) = (bootstrap.transport, Identity::load(data_dir)?);
    let refuse = |reason: &str| Err(unusable(data_dir, reason));
    if identity.take_if(|it| it.stage == Stage::Bootstrapping).is_some() {
        delete_partitions(log, |_| true).await?;
    }
    if identity.is_none() && log.partitions().is_empty() {
        match bootstrap.run().await {
            Bootstrapped::Greeted(cluster) => {
                Identity { node: transport.node, cluster, stage: Stage::Member }.save(data_dir)?
            }
            Bootstrapped::Founder(seeds) => {
                tracing::info!(nodes = ?seeds.keys(), "all seeds are empty; founding a cluster");
                let founded = thalweg_remote::threads::spawn_blocking(move || found(seeds)).await;
                let founded = founded.unwrap_or_else(|error| Err(error.to_string()));
                founded.map_err(|reason| unusable(data_dir, format!("cannot found a cluster: {reason}")))?;
            }
        }
        identity = Identity::load(data_dir)?;
    }
    let Some(identity) = identity else {
        return refuse(
            "it has the data of a single broker; run `thalweg cluster init` to make it the first node of a \
             cluster, or give a joining node an empty directory",
        );
    };
    match identity.stage {
        Stage::Incomplete | Stage::Bootstrapping => {
            refuse("it is not a complete node yet; run `thalweg cluster init`")
        }
        _ if identity.node != transport.node => {
            refuse(&format!("it belongs to node {}, but node_id is {}", identity.node, transport.node))
        }
        Stage::Repaired => refuse(
            "it was repaired, or the cluster has refused its rebuilt quorum. It may lack acknowledged \
             records, so it cannot rejoin its cluster; empty it to copy everything from the other nodes, or \
             run `thalweg cluster recover-quorum` if it is the last",
        ),
        Stage::Founder(_) => forget_quorum(log, false).await.map(|()| identity),
        Stage::Superseded => forget_quorum(log, true).await.map(|()| identity),
        Stage::Member => Ok(identity),
    }
}
