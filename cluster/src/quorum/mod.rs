//! The Raft group that keeps the member list and appoints the controller. It stores no other metadata.

mod addresses;
mod membership;
pub(crate) mod state;
mod voters;

use std::collections::{BTreeMap, BTreeSet};
use std::io;
use std::panic::AssertUnwindSafe;
use std::sync::Arc;
use std::time::Duration;

use thalweg::Log;
use thalweg_raft::openraft::upstream::async_runtime::WatchReceiver;
use thalweg_raft::openraft::upstream::{BasicNode, Config, RaftMetrics, SnapshotPolicy};
use thalweg_raft::openraft::{self, Network, Raft, Server, TypeConfig};
use thalweg_raft::{GroupLog, RaftStore, Storage, StoreConfig};
use tokio::sync::watch;

use crate::error::NodeError;
use crate::image::NodeId;
use crate::messages::{Command, Seed};
use crate::peer::transport::Dialer;
use crate::quorum::addresses::{Addresses, RaftDialer};
use crate::quorum::state::{Machine, QuorumState};

/// Further nodes are learners.
pub(crate) const VOTERS_MAX: usize = 5;
/// The engine's partitions whose names start with this belong to Raft.
pub(crate) const PARTITIONS: &str = "raft/";

/// A node with a wiped disk has forgotten its votes, so Raft must take it for another node.
fn raft_id(node: NodeId, directory: u128) -> u64 {
    u64::from(directory as u32) << 32 | u64::from(node.cast_unsigned())
}

fn node_of(raft_id: u64) -> NodeId {
    (raft_id as u32).cast_signed()
}

pub(crate) struct Quorum {
    raft: Raft,
    log: GroupLog,
    pub addresses: Arc<Addresses>,
    pub state: watch::Receiver<Arc<QuorumState>>,
}

fn failed(error: impl ToString) -> NodeError {
    NodeError::Quorum(error.to_string())
}

impl Quorum {
    pub(crate) async fn start(engine: Log, dialer: Dialer, timeout: Duration) -> Result<Quorum, NodeError> {
        let (sender, state) = watch::channel(Arc::default());
        let opening = thalweg_remote::internal::threads::spawn_blocking(move || {
            // A node has its own rules for starting from a backup, in `membership/backups.rs`.
            let mut config = StoreConfig::default();
            config.accepts_restore = true;
            let store = RaftStore::open_with(&engine, config)?;
            Storage::open(store.group(0)?, Machine { state: sender, applied: None })
        });
        let storage = opening.await.map_err(failed)?.map_err(failed)?;
        let timeout_ms = timeout.as_millis() as u64;
        // A follower also waits for its leader's lease, which is the longest timeout. Both together end
        // before the failure timeout, so that there is a leader to fence the node.
        let config = Config {
            heartbeat_interval: timeout_ms / 12,
            election_timeout_min: timeout_ms * 3 / 10,
            election_timeout_max: timeout_ms / 2,
            enable_pre_vote: Some(true),
            enable_elect: false,
            // A follower may come back from an older copy of its disk.
            allow_log_reversion: Some(true),
            snapshot_policy: SnapshotPolicy::LogsSinceLast(256),
            max_in_snapshot_log_to_keep: 64,
            ..Config::default()
        };
        let (id, log) = (raft_id(dialer.transport.node, dialer.transport.directory), storage.log().clone());
        let addresses = Arc::new(Addresses::default());
        let network = Network::with_dialer(RaftDialer(AssertUnwindSafe((dialer, addresses.clone()))));
        // The greeting of each connection has the cluster's identity, which `check_greeting` compares.
        let network = thalweg_raft::internal::with_checked_peers(network);
        let raft = openraft::start_with(id, config, storage, network).await.map_err(failed)?;
        addresses.metrics.get_or_init(|| raft.metrics());
        Ok(Quorum { raft, log, addresses, state })
    }

    /// Makes this node the only voter of a new quorum. Its Raft log must be empty.
    pub(crate) async fn found(&self, node: NodeId, directory: u128, seed: Seed) -> Result<(), NodeError> {
        let (id, address) = (*self.raft.node_id(), seed.members.get(&node).map_or("", |it| &it.raft));
        self.raft.initialize(BTreeMap::from([(id, BasicNode::new(address))])).await.map_err(failed)?;
        self.raft.wait(Some(Duration::from_secs(60))).current_leader(id, "founding").await.map_err(failed)?;
        self.write(&Command::Found { node, directory, seed }).await.map_err(failed)?.map_err(failed)
    }

    /// Commits a feature level, unless the cluster has a higher one. This node must lead.
    pub(crate) async fn raise_feature_level(&self, level: u32) -> Result<(), NodeError> {
        self.write(&Command::RaiseFeatureLevel(level)).await.map_err(failed)?.map_err(failed)
    }

    /// Whether this node may start elections. At first it may not.
    pub(crate) fn allow_campaigns(&self, is_allowed: bool) {
        self.raft.runtime_config().elect(is_allowed);
    }

    /// The term and the index of the last entry in this node's log.
    pub(crate) fn last_entry(&self) -> (u64, u64) {
        let index = self.log.last_index();
        (self.log.term(index).unwrap_or(0), index)
    }

    pub(crate) fn server(&self) -> Server {
        Server::new(self.raft.clone(), self.log.clone())
    }

    pub(crate) fn state(&self) -> Arc<QuorumState> {
        self.state.borrow().clone()
    }

    fn metrics<T>(&self, read: impl FnOnce(&RaftMetrics<TypeConfig>) -> T) -> T {
        read(&self.raft.metrics().borrow_watched())
    }

    pub(crate) fn leader(&self) -> Option<NodeId> {
        self.metrics(|now| now.current_leader).map(node_of)
    }

    pub(crate) fn is_leader(&self) -> bool {
        self.raft.is_leader()
    }

    pub(crate) fn voters(&self) -> BTreeSet<NodeId> {
        self.metrics(|now| now.membership_config.voter_ids().map(node_of).collect())
    }

    /// Where a member's Raft listener is, as it has announced or as is recorded.
    pub(crate) fn raft_address(&self, node: NodeId) -> Option<String> {
        self.addresses.announced_raft(node).or_else(|| Some(self.state().members.get(&node)?.raft.clone()))
    }

    /// Whether this directory of a node is a voter or a learner.
    pub(crate) fn has_node(&self, node: NodeId, directory: u128) -> bool {
        self.metrics(|now| now.membership_config.membership().get_node(&raft_id(node, directory)).is_some())
    }

    /// Why Raft has stopped, if it has.
    pub(crate) fn failure(&self) -> Option<String> {
        self.metrics(|now| now.running_state.as_ref().err().map(ToString::to_string))
    }

    /// Commits a command, if this node leads. The inner error is the state machine's refusal.
    pub(crate) async fn write(&self, command: &Command) -> io::Result<Result<(), String>> {
        let command = openraft::Command::new(serde_json::to_vec(command)?, &self.log)?;
        let response = self.raft.client_write(command).await.map_err(io::Error::other)?.data;
        Ok(if response.is_empty() { Ok(()) } else { Err(String::from_utf8_lossy(&response).into_owned()) })
    }

    /// If this node leads, asks another voter for which `is_fit` holds to take over.
    pub(crate) async fn hand_over(&self, is_fit: impl Fn(NodeId) -> bool) {
        let is_successor = |id: &u64| id != self.raft.node_id() && is_fit(node_of(*id));
        let successor = self.metrics(|now| now.membership_config.voter_ids().find(is_successor));
        if let Some(successor) = successor.filter(|_| self.is_leader()) {
            let _ = self.raft.trigger().transfer_leader(successor).await;
        }
    }

    pub(crate) async fn stop(&self) {
        let _ = self.raft.shutdown().await;
    }
}
