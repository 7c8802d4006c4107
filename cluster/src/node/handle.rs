//! The handle through which the broker reads and changes the cluster's metadata.

use std::collections::BTreeMap;
use std::path::PathBuf;
use std::sync::atomic::{AtomicBool, AtomicU32, Ordering};
use std::sync::{Arc, Mutex, OnceLock, PoisonError, RwLock, RwLockReadGuard};
use std::time::Duration;

use bytes::Bytes;
use futures_util::FutureExt;
use futures_util::future::{BoxFuture, WeakShared, join_all};
use thalweg::{Log, Offset};
use tokio::sync::{mpsc, oneshot, watch};
use tokio::time::{Instant, sleep, timeout, timeout_at};

use crate::config::ClusterConfig;
use crate::image::{Assignment, Image, NodeId, PartitionKey, Registration};
use crate::node::commands::Sessions;
use crate::node::driver::Event;
use crate::node::health::{Health, Lease, Peers};
use crate::node::messages::{Call, Heartbeat, Outcome, Proposal, Reply};
use crate::node::rebuild::Rebuilds;
use crate::node::records::{BARRIER_KEY, Metadata, Record};
use crate::node::vitals::Checkup;
use crate::node::{ChangeError, METADATA, Member, NodeError};
use crate::peer::transport::Dialer;
use crate::quorum::Quorum;
use crate::quorum::state::Command;
use crate::replication::{Leadership, Replicas};

const RETRY_AFTER: Duration = Duration::from_millis(20);
/// How long a change waits for the other nodes to apply it.
pub(super) const SETTLE_TIMEOUT: Duration = Duration::from_secs(1);

/// The program on a node. One task calls it, in order, and it must not block. As [`Replicas`] it is also
/// asked about [`METADATA`], and is called by each shard's task.
pub trait Host: Replicas {
    /// The node has applied these records of the metadata log, and changed the assignments of these
    /// partitions.
    fn apply(&self, records: &[Record], partitions: &[PartitionKey]);

    /// On the controller, validates a [command](Node::execute) against the result of all earlier ones,
    /// committed or not. Returns its changes and a response for its sender, or none if it is not understood.
    fn validate(
        &self,
        _command: &str,
        _values: &BTreeMap<String, Bytes>,
        _image: &Image,
    ) -> Option<(Proposal, String)> {
        None
    }

    /// The node has applied its own registration, so its metadata is no older than its start.
    fn registered(&self);

    /// The node has started or stopped to lead these partitions.
    fn lead(&self, changes: Vec<(PartitionKey, Option<Leadership>)>);

    /// Whether it serves an [external](Assignment::is_external) partition that this node is to lead. It
    /// learns of those from [`apply`](Self::apply) and [`registered`](Self::registered).
    fn leads_external(&self, _key: PartitionKey) -> bool {
        true
    }
}

type Service = Box<dyn Fn(Bytes) -> BoxFuture<'static, Option<Bytes>> + Send + Sync>;
/// The latest round of requests that wait for all nodes to apply the metadata up to an offset.
type Settling = (Offset, WeakShared<BoxFuture<'static, ()>>);

/// A node of a cluster. Cheap to clone.
#[derive(Clone)]
pub struct Node(pub(super) Arc<Shared>);

pub(super) struct Shared {
    pub id: NodeId,
    pub config: ClusterConfig,
    pub data_dir: PathBuf,
    pub log: Log,
    pub registration: Registration,
    pub dialer: Dialer,
    pub quorum: Quorum,
    pub peers: Peers,
    pub checkup: Checkup,
    pub rebuilds: Rebuilds,
    pub events: mpsc::Sender<Event>,
    pub metadata: RwLock<Metadata>,
    /// The metadata up to here has reached the host.
    pub applied: watch::Sender<Offset>,
    /// And the node leads what the metadata up to here gives it.
    pub settled: watch::Sender<Offset>,
    pub is_registered: watch::Sender<bool>,
    pub is_isolated: watch::Sender<bool>,
    pub lease: Lease,
    /// Whether the copy of the metadata log is known to be no old one.
    pub is_metadata_proven: watch::Sender<bool>,
    pub is_stopping: AtomicBool,
    pub feature_level: AtomicU32,
    pub failure: watch::Sender<Option<NodeError>>,
    pub sessions: Sessions,
    pub settling: Mutex<Option<Settling>>,
    pub service: OnceLock<Service>,
}

impl std::fmt::Debug for Node {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_tuple("Node").field(&self.0.id).finish()
    }
}

impl Node {
    /// Its id.
    #[must_use]
    pub fn id(&self) -> NodeId {
        self.0.id
    }

    /// Its settings.
    #[must_use]
    pub fn config(&self) -> &ClusterConfig {
        &self.0.config
    }

    /// The cluster's id, as clients see it.
    #[must_use]
    pub fn cluster_id(&self) -> &str {
        &self.0.dialer.cluster.id
    }

    /// The identity of the data directory from which the cluster was made.
    #[must_use]
    pub fn founder(&self) -> u128 {
        self.0.dialer.cluster.founder
    }

    /// The metadata that this node has applied. The node can't apply more while the guard is held.
    pub fn metadata(&self) -> RwLockReadGuard<'_, Metadata> {
        self.0.metadata.read().unwrap_or_else(PoisonError::into_inner)
    }

    /// A partition's assignment, also that of [`METADATA`].
    #[must_use]
    pub fn assignment(&self, key: PartitionKey) -> Option<Assignment> {
        match key {
            METADATA => self.0.quorum.state().metadata().cloned(),
            key => self.metadata().image.partitions.get(&key).cloned(),
        }
    }

    /// The controller, as far as this node knows.
    #[must_use]
    pub fn controller(&self) -> Option<NodeId> {
        self.0.quorum.state().controller()
    }

    /// The members, including those that have never started.
    #[must_use]
    pub fn members(&self) -> BTreeMap<NodeId, Member> {
        self.0.quorum.state().members.clone()
    }

    /// Whether the node is cut off from the cluster or was paused, so that others probably lead its
    /// partitions.
    #[must_use]
    pub fn is_isolated(&self) -> bool {
        self.0.lease.has_expired() || *self.0.is_isolated.borrow()
    }

    /// Resolves when the node [is isolated](Self::is_isolated).
    pub async fn isolated(&self) {
        let _ = self.0.is_isolated.subscribe().wait_for(|is_isolated| *is_isolated).await;
    }

    /// Resolves when the node can't go on, and the process should end.
    pub async fn failed(&self) -> NodeError {
        let mut failure = self.0.failure.subscribe();
        let failure = failure.wait_for(Option::is_some).await.ok().and_then(|failure| failure.clone());
        failure.expect("this handle keeps the sender")
    }

    /// Ends the node for this reason: see [`failed`](Self::failed).
    pub fn fail(&self, error: NodeError) {
        self.0.failure.send_modify(|failure| _ = failure.get_or_insert(error));
    }

    /// See [`Replicator::report_corrupt`](crate::replication::Replicator::report_corrupt).
    pub fn report_corrupt(&self, key: PartitionKey) {
        let _ = self.0.events.try_send(Event::Corrupt(key));
    }

    /// Sets what responds to other nodes' [requests](Self::request). Only the first call counts.
    pub fn serve(
        &self,
        service: impl Fn(Bytes) -> BoxFuture<'static, Option<Bytes>> + Send + Sync + 'static,
    ) {
        self.0.service.get_or_init(|| Box::new(service));
    }

    /// Sends a request of less than 16 MiB to the program on a node. It has no timeout. Without a response,
    /// the request may still take effect, also much later.
    pub async fn request(&self, node: NodeId, request: Bytes) -> Option<Bytes> {
        if let Reply::Host(response) = self.call(node, Call::Host(request)).await {
            Some(response)
        } else {
            None
        }
    }

    /// Changes the metadata. `build` makes a proposal from this node's state, and is called again if another
    /// node came first. When this returns, this node has applied the change, and so have the other nodes that
    /// respond promptly.
    ///
    /// # Errors
    /// Those of `build`, and [`ChangeError`].
    pub async fn change<T, E: From<ChangeError>>(
        &self,
        limit: Duration,
        mut build: impl FnMut() -> Result<(Proposal, T), E>,
    ) -> Result<(Outcome, T), E> {
        let deadline = Instant::now() + limit;
        loop {
            let (proposal, value) = build()?;
            let (outcome, is_repeated) = self.propose(&proposal, deadline).await?;
            self.wait_until_applied(outcome.end, deadline).await?;
            let has_records = || {
                let metadata = self.metadata();
                proposal
                    .records
                    .iter()
                    .all(|record| metadata.values.get(&record.key) == record.value.as_ref())
            };
            if !outcome.is_conflict || (is_repeated && !proposal.is_exclusive && has_records()) {
                self.settle(outcome.end).await;
                return Ok((Outcome { is_conflict: false, ..outcome }, value));
            }
        }
    }

    /// Waits until this node has applied every change that was committed before the call.
    ///
    /// # Errors
    /// [`ChangeError::Timeout`].
    pub async fn sync(&self, limit: Duration) -> Result<(), ChangeError> {
        // Only a commit proves that the controller has not been replaced.
        let proposal =
            Proposal::of_records(vec![Record::json(BARRIER_KEY.into(), self.controller().as_ref())]);
        let deadline = Instant::now() + limit;
        self.wait_until_applied(self.propose(&proposal, deadline).await?.0.end, deadline).await
    }

    /// Adds a member, or changes its addresses. The cluster then contacts the node.
    ///
    /// # Errors
    /// [`ChangeError`].
    pub async fn add_member(&self, node: NodeId, member: Member, limit: Duration) -> Result<(), ChangeError> {
        self.command(Command::AddMember(node, member), Instant::now() + limit).await
    }

    /// Removes a member, which should have no replicas.
    ///
    /// # Errors
    /// [`ChangeError`].
    pub async fn remove_member(&self, node: NodeId, limit: Duration) -> Result<(), ChangeError> {
        self.command(Command::RemoveMember(node), Instant::now() + limit).await
    }

    pub(super) async fn command(&self, command: Command, deadline: Instant) -> Result<(), ChangeError> {
        self.call_role(|| self.0.quorum.leader(), &Call::Quorum(command), deadline).await.map(drop)
    }

    /// Also returns whether an earlier attempt may have taken effect.
    pub(super) async fn propose(
        &self,
        proposal: &Proposal,
        deadline: Instant,
    ) -> Result<(Outcome, bool), ChangeError> {
        match self.call_role(|| self.controller(), &Call::Propose(proposal.clone()), deadline).await? {
            (Reply::Decided(outcome), is_repeated) => Ok((outcome, is_repeated)),
            _ => Err(ChangeError::Timeout),
        }
    }

    /// Sends a request to the node that has a role, and again whenever that changes or fails.
    pub(super) async fn call_role(
        &self,
        holder: impl Fn() -> Option<NodeId>,
        call: &Call,
        deadline: Instant,
    ) -> Result<(Reply, bool), ChangeError> {
        let attempts = async {
            let mut is_repeated = false;
            loop {
                if let Some(node) = holder() {
                    let replaced = async {
                        while holder() == Some(node) {
                            sleep(5 * RETRY_AFTER).await;
                        }
                    };
                    let reply = tokio::select! {
                        biased;
                        reply = self.call(node, call.clone()) => reply,
                        () = replaced => Reply::Unknown,
                    };
                    match reply {
                        Reply::Refused(reason) => return Err(ChangeError::Refused(reason)),
                        Reply::Unknown => is_repeated = true,
                        Reply::Unavailable => {}
                        reply => return Ok((reply, is_repeated)),
                    }
                }
                sleep(RETRY_AFTER).await;
            }
        };
        timeout_at(deadline, attempts).await.unwrap_or(Err(ChangeError::Timeout))
    }

    /// Sends a request to a node, which may be this one. It has no timeout.
    pub(super) async fn call(&self, node: NodeId, call: Call) -> Reply {
        if node == self.0.id {
            return self.respond(node, call).await;
        }
        let Some(replied) = self.0.peers.link(node).map(|link| link.call(call)) else {
            return Reply::Unavailable;
        };
        replied.await.unwrap_or(Reply::Unknown)
    }

    /// Asks the driver task. None if it has ended.
    pub(super) async fn ask<T>(&self, event: impl FnOnce(oneshot::Sender<T>) -> Event) -> Option<T> {
        let (reply, replied) = oneshot::channel();
        self.0.events.send(event(reply)).await.ok()?;
        replied.await.ok()
    }

    pub(super) async fn wait_until_applied(&self, end: Offset, deadline: Instant) -> Result<(), ChangeError> {
        let mut applied = self.0.applied.subscribe();
        timeout_at(deadline, applied.wait_for(|applied| *applied >= end))
            .await
            .map(drop)
            .map_err(|_| ChangeError::Timeout)
    }

    /// A client that has changed something through one node expects to find it on all. The changes that this
    /// node has applied together share one round of requests.
    pub(super) async fn settle(&self, end: Offset) {
        let round = {
            let mut latest = self.0.settling.lock().unwrap_or_else(PoisonError::into_inner);
            let running = latest.as_ref().filter(|it| it.0 >= end).and_then(|it| it.1.upgrade());
            running.unwrap_or_else(|| {
                let end = end.max(*self.0.applied.borrow());
                let round = self.clone().settle_all(end).boxed().shared();
                *latest = round.downgrade().map(|round| (end, round));
                round
            })
        };
        round.await;
    }

    async fn settle_all(self, end: Offset) {
        let mut nodes = Vec::from_iter(self.metadata().image.nodes.keys().copied());
        nodes.retain(|node| {
            self.metadata().image.is_alive(*node) && !matches!(self.health(*node), Health::Dead)
        });
        let _ =
            timeout(SETTLE_TIMEOUT, join_all(nodes.iter().map(|node| self.call(*node, Call::Settle(end)))))
                .await;
    }

    pub(super) fn health(&self, node: NodeId) -> Health {
        if node == self.0.id {
            Health::Alive(self.heartbeat(node), Duration::MAX)
        } else {
            self.0.peers.health(node)
        }
    }

    pub(super) fn heartbeat(&self, caller: NodeId) -> Heartbeat {
        let Shared { id, registration, log, quorum, is_stopping, .. } = &*self.0;
        let is_fenced_in_quorum = !quorum.state().image.is_alive(*id);
        let metadata = self.metadata();
        Heartbeat {
            directory: registration.directory,
            incarnation: registration.incarnation,
            applied: metadata.end,
            is_leaving: is_stopping.load(Ordering::Relaxed) || log.ended().is_some(),
            is_fenced: !metadata.image.is_alive(*id),
            is_fenced_in_quorum,
            has_fenced_caller: !metadata.image.is_alive(caller),
        }
    }
}
