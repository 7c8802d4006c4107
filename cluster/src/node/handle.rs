//! The handle through which the broker reads and changes the cluster's metadata.

use std::collections::BTreeMap;
use std::sync::{Arc, OnceLock, RwLockReadGuard};
use std::time::Duration;

use bytes::Bytes;
use futures_util::future::BoxFuture;
use tokio::sync::mpsc;
use tokio::time::Instant;

use crate::calls;
use crate::config::ClusterConfig;
use crate::error::{ChangeError, NodeError, RequestError};
use crate::health::{Health, Liveness, Monitor};
use crate::ids::Member;
use crate::image::{Assignment, NodeId, PartitionKey};
use crate::local::Local;
use crate::membership::Membership;
use crate::membership::backups::BackupLabel;
use crate::messages::{Call, Command, Outcome, Problem, Proposal, Reply};
use crate::metadata_log::{Event, MetadataLog};
use crate::node::admission::notes;
use crate::records::Metadata;

type Service = Box<dyn Fn(Bytes) -> BoxFuture<'static, Option<Bytes>> + Send + Sync>;

/// A node of a cluster. Cheap to clone.
#[derive(Clone)]
pub struct Node(pub(super) Arc<Parts>);

pub(super) struct Parts {
    pub health: Arc<Health>,
    pub metadata_log: Arc<MetadataLog>,
    pub membership: Arc<Membership>,
    pub service: OnceLock<Service>,
}

impl std::fmt::Debug for Node {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_tuple("Node").field(&self.local().id).finish()
    }
}

impl Node {
    /// Also returns the events for the metadata log's driver.
    pub(super) fn new(local: Local) -> (Node, mpsc::Receiver<Event>) {
        let health = Arc::new(Health::new(Arc::new(local)));
        let (metadata_log, events) = MetadataLog::new(health.clone());
        let metadata_log = Arc::new(metadata_log);
        let membership = Arc::new(Membership::new(health.clone(), metadata_log.clone()));
        (Node(Arc::new(Parts { health, metadata_log, membership, service: OnceLock::new() })), events)
    }

    pub(crate) fn local(&self) -> &Local {
        &self.0.health.local
    }

    /// Its id.
    #[must_use]
    pub fn id(&self) -> NodeId {
        self.local().id
    }

    /// Its settings.
    #[must_use]
    pub fn config(&self) -> &ClusterConfig {
        &self.local().config
    }

    /// The cluster's id, as clients see it.
    #[must_use]
    pub fn cluster_id(&self) -> &str {
        &self.local().dialer.cluster.id
    }

    /// The identity of the data directory from which the cluster was made.
    #[must_use]
    pub fn founder(&self) -> u128 {
        self.local().dialer.cluster.founder
    }

    /// The label of this node's part of a backup.
    #[must_use]
    pub fn backup_label(&self, backup: &str, store: Option<String>) -> BackupLabel {
        let (directory, cluster) = (Some(self.local().log.identity()), self.local().dialer.cluster.clone());
        BackupLabel { backup: Some(backup.to_owned()), node: self.id(), directory, cluster, store }
    }

    /// The metadata that this node has applied. The node can't apply more while the guard is held.
    pub fn metadata(&self) -> RwLockReadGuard<'_, Metadata> {
        self.local().applied.metadata()
    }

    /// A partition's assignment, also that of [`METADATA`](super::METADATA).
    #[must_use]
    pub fn assignment(&self, key: PartitionKey) -> Option<Assignment> {
        self.local().assignment(key)
    }

    /// The controller, as far as this node knows.
    #[must_use]
    pub fn controller(&self) -> Option<NodeId> {
        self.local().controller()
    }

    /// Whether this node votes in Raft.
    #[must_use]
    pub fn is_voter(&self) -> bool {
        self.local().quorum.voters().contains(&self.id())
    }

    /// How long a member's process has responded to this node without a break.
    #[must_use]
    pub fn alive_for(&self, id: NodeId) -> Duration {
        if let Liveness::Alive(_, time) = self.0.health.liveness(id) { time } else { Duration::ZERO }
    }

    /// The members, including those that have never started.
    #[must_use]
    pub fn members(&self) -> BTreeMap<NodeId, Member> {
        self.local().members()
    }

    /// This node's problems. The program adds those that only it can see.
    #[must_use]
    pub fn monitor(&self) -> &Arc<Monitor> {
        self.0.health.monitor()
    }

    /// What is wrong with a member, in sentences for operators.
    #[must_use]
    pub fn problems(&self, id: NodeId) -> Vec<String> {
        [self.0.health.problems(id), notes(&self.metadata(), id)].concat()
    }

    /// Whether another node that responds has this problem.
    #[must_use]
    pub fn has_peer_with(&self, problem: Problem) -> bool {
        self.0.health.has_peer_with(problem)
    }

    /// Whether this node leaves its roles to healthier ones.
    #[must_use]
    pub fn is_demoted(&self) -> bool {
        self.local().quorum.state().image.demotion(self.id()).is_some()
    }

    /// Checks that the cluster can count on this node, so that it is safe to stop another one: the node has
    /// its place in the quorum, its replicas are in sync, and it has no problem that a peer is free of.
    ///
    /// # Errors
    /// What is missing, as a message for the operator.
    pub fn check_ready(&self) -> Result<(), String> {
        self.0.membership.check_ready()
    }

    /// Whether the node is cut off from the cluster or was paused, so that others probably lead its
    /// partitions.
    #[must_use]
    pub fn is_isolated(&self) -> bool {
        self.0.health.is_isolated()
    }

    /// Resolves when the node [is isolated](Self::is_isolated).
    pub async fn isolated(&self) {
        self.0.health.isolated().await;
    }

    /// Resolves when the node can't go on, and the process should end.
    pub async fn failed(&self) -> NodeError {
        self.local().failed().await
    }

    /// Ends the node for this reason: see [`failed`](Self::failed).
    pub fn fail(&self, error: NodeError) {
        self.local().fail(error);
    }

    /// See [`Replicator::report_corrupt`](crate::replication::Replicator::report_corrupt).
    pub fn report_corrupt(&self, key: PartitionKey) {
        let _ = self.0.metadata_log.events.try_send(Event::Corrupt(key));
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
        self.try_request(node, request).await.ok()
    }

    /// As [`request`](Self::request), with the reason for a missing response.
    ///
    /// # Errors
    /// [`RequestError`].
    pub async fn try_request(&self, node: NodeId, request: Bytes) -> Result<Bytes, RequestError> {
        if node != self.id() && self.0.health.peers.link(node).is_none() {
            return Err(RequestError::Lost);
        }
        match self.call(node, Call::Host(request)).await {
            Reply::Host(response) => Ok(response),
            Reply::Unavailable => Err(RequestError::Declined),
            _ => Err(RequestError::Lost),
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
        build: impl FnMut() -> Result<(Proposal, T), E>,
    ) -> Result<(Outcome, T), E> {
        self.0.metadata_log.change(limit, build).await
    }

    /// Has the controller [validate](super::Host::validate) a command of less than 16 MiB and commit the
    /// result, at most once. Returns the host's response when the change is applied, as
    /// [`change`](Self::change) does.
    ///
    /// # Errors
    /// [`ChangeError`].
    pub async fn execute(&self, command: String, limit: Duration) -> Result<(Outcome, String), ChangeError> {
        self.0.metadata_log.execute(command, limit).await
    }

    /// Waits until this node has applied every change that was committed before the call.
    ///
    /// # Errors
    /// [`ChangeError::Timeout`].
    pub async fn sync(&self, limit: Duration) -> Result<(), ChangeError> {
        self.0.metadata_log.sync(limit).await
    }

    /// Adds a member, or changes its addresses. The cluster then contacts the node.
    ///
    /// # Errors
    /// [`ChangeError`].
    pub async fn add_member(&self, node: NodeId, member: Member, limit: Duration) -> Result<(), ChangeError> {
        calls::command(&self.0.health, Command::AddMember(node, member), Instant::now() + limit).await
    }

    /// Removes a member, which should have no replicas.
    ///
    /// # Errors
    /// [`ChangeError`].
    pub async fn remove_member(&self, node: NodeId, limit: Duration) -> Result<(), ChangeError> {
        calls::command(&self.0.health, Command::RemoveMember(node), Instant::now() + limit).await
    }
}
