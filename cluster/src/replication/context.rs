//! What the leaders and followers of one replicator share.

use std::collections::{BTreeMap, VecDeque};
use std::sync::{Arc, Weak};
use std::time::Duration;

use futures_util::FutureExt;
use futures_util::future::BoxFuture;
use futures_util::stream::FuturesUnordered;
use thalweg::detail::WriteResult;
use thalweg::{FetchError, Fetched, LeaderEpoch, Log, Offset, ReplicaError};

use crate::controller::Request;
use crate::image::{Assignment, Image, NodeId, PartitionKey};
use crate::replication::frame::{Address, Frame, Outbox};
use crate::replication::node_state::NodeState;
use crate::replication::setup::Prepared;
use crate::replication::{Replicas, ReplicationConfig};

/// The shards of a node have at most this many full windows to a peer together, because the peer may have
/// only one shard to buffer them.
const WINDOWS_PER_PEER_MAX: u64 = 4;

/// The result of a request to the engine.
pub(super) enum Completion {
    Prepared(Box<Result<Prepared, ReplicaError>>),
    /// A leader has read its own log up to here.
    Verified {
        result: Result<Offset, FetchError>,
        log_start: Offset,
    },
    /// A replica has read its whole log for a reassignment. None if it has stopped early.
    Scanned(Option<Result<(), FetchError>>),
    /// [`Replicas::restore`] has covered a follower's log up to `end`, or has failed.
    Restored {
        generation: u64,
        end: Option<Offset>,
    },
    /// A leader's flushed end and its log end.
    Ends(Option<(Offset, Offset)>),
    /// A leader has read from `from` for a follower that is behind.
    Read {
        route: Route,
        from: Offset,
        result: Result<Fetched, FetchError>,
    },
    /// A follower's write of this many bytes. `generation` counts how often the replica was prepared.
    Written {
        generation: u64,
        bytes: u64,
        result: WriteResult,
    },
}

/// One of the two ways to a peer. Bulk copies have their own window and connection, so that they do not
/// delay the members of an ISR.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct Route {
    pub node: NodeId,
    pub is_copy: bool,
}

/// Backpressure on one route, over all partitions.
#[derive(Default)]
pub(super) struct Window {
    /// Sent and not acknowledged.
    pub bytes: u64,
    /// Reads from the log that are in flight.
    pub reads: usize,
    /// The partitions that have more to send, oldest first.
    pub waiting: VecDeque<PartitionKey>,
    /// A read returns a whole batch, so it can exceed its limit. The next ones will probably do so too.
    pub last_read_bytes: u64,
    /// When a message was last acknowledged, and when the newest acknowledged one was sent.
    acknowledged_at: Duration,
    acknowledged_until: Duration,
    /// Large frames that have not left this node, oldest first. They count even if their streams have closed.
    queued: Vec<QueuedFrame>,
}

struct QueuedFrame {
    since: Duration,
    bytes: u64,
    token: Weak<()>,
}

impl Window {
    fn used_bytes(&self) -> u64 {
        self.bytes.max(self.queued.iter().map(|frame| frame.bytes).sum())
    }

    pub(super) fn acknowledged(&mut self, sent_at: Duration, now: Duration) {
        (self.acknowledged_at, self.acknowledged_until) = (now, self.acknowledged_until.max(sent_at));
    }

    /// When the route last made progress, unless a message that was sent at `sent_at` has been overtaken.
    /// On a slow link it is then waiting for its turn, and a retry would only add to the queue.
    pub(super) fn progress_before(&self, sent_at: Duration) -> Option<Duration> {
        (self.acknowledged_until <= sent_at).then_some(self.acknowledged_at)
    }

    /// Whether a message that was sent at `sent_at` may still be queued, in a large frame or after one.
    pub(super) fn delays(&self, sent_at: Duration) -> bool {
        self.queued.first().is_some_and(|frame| frame.since <= sent_at)
    }
}

/// A request for one version of an assignment. Its outcome is unknown until there is another version.
#[derive(Default)]
pub(super) struct Pending(Option<Box<(u64, Duration, Request)>>);

impl Pending {
    pub(super) fn send(&mut self, context: &mut Context, assignment: &Assignment, request: Request) {
        context.requests.push(request.clone());
        self.0 = Some(Box::new((assignment.version, context.now, request)));
    }

    /// Repeats the request if it is overdue. Returns whether it may still take effect.
    pub(super) fn advance(&mut self, context: &mut Context, assignment: &Assignment) -> bool {
        match self.0.as_deref_mut() {
            Some((version, ..)) if *version != assignment.version => self.0 = None,
            Some((_, sent_at, request)) if context.is_overdue(*sent_at) => {
                *sent_at = context.now;
                context.requests.push(request.clone());
            }
            _ => {}
        }
        self.0.is_some()
    }

    pub(super) fn request(&self) -> Option<&Request> {
        self.0.as_deref().map(|(.., request)| request)
    }
}

pub(super) struct Context {
    pub log: Log,
    pub replicas: Arc<dyn Replicas>,
    pub node: Arc<NodeState>,
    /// The shard on which it creates replicas; none if it is the only replicator of these partitions.
    pub shard: Option<usize>,
    pub config: ReplicationConfig,
    pub own: Address,
    pub image: Image,
    pub now: Duration,
    pub outbox: Outbox,
    pub requests: Vec<Request>,
    pub windows: BTreeMap<Route, Window>,
    /// Bytes received from leaders and not flushed yet.
    pub unflushed_bytes: u64,
    pub pending: FuturesUnordered<BoxFuture<'static, (PartitionKey, LeaderEpoch, Completion)>>,
}

impl Context {
    pub(super) fn new(
        config: ReplicationConfig,
        own: Address,
        log: Log,
        replicas: Arc<dyn Replicas>,
        node: Arc<NodeState>,
    ) -> Context {
        Context {
            log,
            replicas,
            node,
            shard: None,
            config,
            own,
            image: Image::default(),
            now: Duration::ZERO,
            outbox: Outbox::default(),
            requests: Vec::new(),
            windows: BTreeMap::new(),
            unflushed_bytes: 0,
            pending: FuturesUnordered::new(),
        }
    }

    /// A new context on the same node.
    pub(super) fn for_shard(&self, shard: usize) -> Context {
        let (log, replicas, node) = (self.log.clone(), self.replicas.clone(), self.node.clone());
        Context { shard: Some(shard), ..Context::new(self.config.clone(), self.own, log, replicas, node) }
    }

    /// Runs `work`. Its result goes to the partition's role, if that is still the one of `epoch`.
    pub(super) fn spawn(
        &mut self,
        key: PartitionKey,
        epoch: LeaderEpoch,
        work: impl Future<Output = Completion> + Send + 'static,
    ) {
        self.pending.push(work.map(move |completion| (key, epoch, completion)).boxed());
    }

    pub(super) fn is_in_sync(&self, key: PartitionKey) -> bool {
        self.image.partitions.get(&key).is_some_and(|it| it.isr.contains(&self.own.node))
    }

    pub(super) fn disqualify_self(&mut self, key: PartitionKey) {
        let (node, version) = (self.own.node, self.image.partitions[&key].version);
        self.requests.push(Request::Disqualify { key, version, node });
    }

    /// Whether another node could lead the partition.
    pub(super) fn has_successor(&self, key: PartitionKey) -> bool {
        let can_lead = |node: &NodeId| *node != self.own.node && self.image.is_alive(*node);
        self.image.partitions.get(&key).is_some_and(|it| it.isr.iter().any(can_lead))
    }

    /// A node's latest start, as far as this node has applied the metadata.
    pub(super) fn address(&self, node: NodeId) -> Option<Address> {
        Some(Address { node, incarnation: self.image.incarnation(node)? })
    }

    pub(super) fn window(&mut self, route: Route) -> &mut Window {
        self.windows.entry(route).or_default()
    }

    /// Whether a reassignment is copying the partition to this node, so that the throttle applies.
    pub(super) fn is_moving(&self, key: PartitionKey, node: NodeId) -> bool {
        self.image.partitions.get(&key).is_some_and(|it| it.adding.contains(&node) && !it.isr.contains(&node))
    }

    /// Copies get half as much, which leaves room for live batches in the follower's buffer.
    fn window_bytes_max(&self, route: Route) -> u64 {
        let shards = self.shard.map_or(1, |_| self.log.shards() as u64);
        self.config.window_bytes / shards.div_ceil(WINDOWS_PER_PEER_MAX) / if route.is_copy { 2 } else { 1 }
    }

    /// Whether more may be sent to a peer, besides what is being read for it.
    pub(super) fn has_room(&self, route: Route) -> bool {
        self.windows.get(&route).is_none_or(|window| {
            let read_bytes = window.last_read_bytes.max(self.config.read_bytes.into());
            window.used_bytes() + window.reads as u64 * read_bytes < self.window_bytes_max(route)
        })
    }

    /// Whether a peer's window is full even without the reads in flight, as large batches can make it.
    pub(super) fn is_full(&self, route: Route) -> bool {
        self.windows.get(&route).is_some_and(|window| window.used_bytes() >= self.window_bytes_max(route))
    }

    /// Counts a large frame as queued until it is dropped.
    pub(super) fn track(&mut self, frame: &mut Frame) {
        let bytes: u64 = frame.messages.iter().map(|message| message.body.batch_bytes()).sum();
        if bytes > u64::from(self.config.read_bytes) {
            let (since, token) = (self.now, Arc::downgrade(frame.token.insert(Arc::new(()))));
            let route = Route { node: frame.to(), is_copy: frame.is_copy() };
            self.window(route).queued.push(QueuedFrame { since, bytes, token });
        }
    }

    pub(super) fn forget_sent_frames(&mut self) {
        for window in self.windows.values_mut() {
            window.queued.retain(|frame| frame.token.strong_count() > 0);
        }
    }

    /// Whether something that was sent at `since` should have had a response by now.
    pub(super) fn is_overdue(&self, since: Duration) -> bool {
        self.now.saturating_sub(since) >= self.config.retry_after
    }
}
