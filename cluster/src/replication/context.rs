//! What the leaders and followers of one node share.

use std::collections::{BTreeMap, VecDeque};
use std::time::Duration;

use futures_util::FutureExt;
use futures_util::future::BoxFuture;
use futures_util::stream::FuturesUnordered;
use thalweg::{FetchError, Fetched, LeaderEpoch, Offset, WriteResult};

use crate::controller::Request;
use crate::image::{Image, NodeId, PartitionKey};
use crate::replication::ReplicationConfig;
use crate::replication::frame::{Address, Outbox};
use crate::replication::setup::Prepared;

/// The result of a request to the engine.
pub(super) enum Completion {
    /// A replica is ready for its role.
    Prepared(Box<Prepared>),
    /// A replica is gone, unless this says why not.
    Deleted(Option<thalweg::ReplicaError>),
    /// A leader's flushed end and its log end.
    Ends(Option<(Offset, Offset)>),
    /// A leader has read from `from` for a follower that is behind.
    Read { follower: NodeId, from: Offset, result: Result<Fetched, FetchError> },
    /// A follower's write of this many bytes. `generation` counts how often the replica was prepared.
    Written { generation: u64, bytes: u64, result: WriteResult },
}

/// Backpressure towards one peer, over all partitions.
#[derive(Default)]
pub(super) struct Window {
    /// Sent and not acknowledged.
    pub bytes: u64,
    /// Reads from the log that are in flight.
    pub reads: usize,
    /// The partitions that have more to send, oldest first.
    pub waiting: VecDeque<PartitionKey>,
}

pub(super) struct Context {
    pub config: ReplicationConfig,
    pub own: Address,
    pub image: Image,
    pub now: Duration,
    pub outbox: Outbox,
    pub requests: Vec<Request>,
    pub windows: BTreeMap<NodeId, Window>,
    /// What this node has taken from leaders and not flushed yet.
    pub unflushed_bytes: u64,
    pub pending: FuturesUnordered<BoxFuture<'static, (PartitionKey, LeaderEpoch, Completion)>>,
}

impl Context {
    /// Runs `work`. Its result goes to the partition's role, if that is still the one of `epoch`.
    pub(super) fn spawn(
        &mut self,
        key: PartitionKey,
        epoch: LeaderEpoch,
        work: impl Future<Output = Completion> + Send + 'static,
    ) {
        self.pending.push(work.map(move |completion| (key, epoch, completion)).boxed());
    }

    /// A node's latest start, as far as this node has applied the metadata.
    pub(super) fn address(&self, node: NodeId) -> Option<Address> {
        Some(Address { node, incarnation: self.image.incarnation(node)? })
    }

    pub(super) fn window(&mut self, node: NodeId) -> &mut Window {
        self.windows.entry(node).or_default()
    }

    /// Whether a reassignment is copying the partition to this node, so that the throttle applies.
    pub(super) fn is_moving(&self, key: PartitionKey, node: NodeId) -> bool {
        self.image.partitions.get(&key).is_some_and(|it| it.adding.contains(&node) && !it.isr.contains(&node))
    }

    /// Whether more may be sent to a peer.
    pub(super) fn has_room(&self, node: NodeId) -> bool {
        let reads_bytes = |window: &Window| window.reads as u64 * u64::from(self.config.read_bytes);
        self.windows
            .get(&node)
            .is_none_or(|window| window.bytes + reads_bytes(window) < self.config.window_bytes)
    }

    /// Whether something that was sent at `since` should have had a response by now.
    pub(super) fn is_overdue(&self, since: Duration) -> bool {
        self.now.saturating_sub(since) >= self.config.retry_after
    }
}
