//! The state machine that a node drives: metadata, frames and time go in; frames and requests come out.

use std::collections::{BTreeMap, BTreeSet, HashMap};
use std::sync::{Arc, Mutex};
use std::task::{self, Poll};
use std::time::Duration;

use futures_util::StreamExt;
use futures_util::future::BoxFuture;
use thalweg::config::PartitionSettings;
use thalweg::internal::FeedItem;
use thalweg::{Log, PartitionId};
use thalweg_io::mutex::lock;

use crate::controller::Request;
use crate::image::{Change, Image, NodeId, PartitionKey, Registration};
use crate::planted::{Planted, planted};
use crate::replication::context::{Completion, Context, Route};
use crate::replication::feeds::Feeds;
use crate::replication::frame::{Address, Body, Frame, Message};
use crate::replication::leader::Leader;
use crate::replication::node_state::NodeState;
use crate::replication::setup::Replicas;
use crate::replication::slot::{Proof, Role, Slot};
use crate::replication::{Leadership, ReplicationConfig};

/// Timeouts are checked this many times within `retry_after`.
const CHECKS_PER_RETRY: u32 = 8;
/// Handshakes that may wait for their metadata. Further ones are dropped, and their leaders retry.
const EARLY_HANDSHAKES_MAX: usize = 100_000;

/// What the caller of [`Replicator::poll`] has to do.
#[derive(Debug, Default)]
#[non_exhaustive]
pub struct Output {
    /// To send to other nodes.
    pub frames: Vec<Frame>,
    /// To send to the controller. They need no response, and are repeated if they have no effect.
    pub requests: Vec<Request>,
    /// When to poll again if nothing happens before.
    pub deadline: Option<Duration>,
    /// The partitions that this node has started or stopped to lead.
    pub leaderships: Vec<(PartitionKey, Option<Leadership>)>,
}

/// How far this start of a node has come.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub enum Standing {
    /// It has not applied its own registration yet.
    Registering,
    /// It leads and follows.
    Registered,
    /// Another process has registered with its id. It does nothing more, and should exit.
    Replaced,
}

/// Leads and follows the partitions that the metadata assigns to one node.
///
/// It first registers the node, and touches no replica until it has applied that registration: earlier
/// metadata may be outdated, however it was obtained.
pub struct Replicator {
    context: Context,
    standing: Standing,
    feeds: Feeds,
    slots: BTreeMap<PartitionKey, Slot>,
    /// The partitions that this node leads, by their id in the engine.
    led: HashMap<PartitionId, PartitionKey>,
    /// Handshakes and probes of epochs that this node has not applied yet.
    early: BTreeMap<PartitionKey, (Address, Message)>,
    /// Partitions to which something has happened since the last poll.
    touched: BTreeSet<PartitionKey>,
    /// Partitions that wait for something with a timeout, and when they are checked next.
    timed: BTreeSet<PartitionKey>,
    check_at: Duration,
    commits_at: Option<Duration>,
    /// Partitions whose leadership has changed since the last poll.
    handovers: BTreeSet<PartitionKey>,
    /// Reads for reassignments that wait for the throttle.
    throttled: Vec<(Route, PartitionKey)>,
}

impl Replicator {
    /// A replicator for this start of `node`. `locate` gives the name and settings of a replica in `log`.
    pub fn new(
        config: ReplicationConfig,
        node: NodeId,
        registration: Registration,
        log: Log,
        locate: impl Fn(PartitionKey) -> (String, PartitionSettings) + Send + 'static,
    ) -> Replicator {
        let locate = Mutex::new(locate);
        let replicas = move |key| lock(&locate)(key);
        Replicator::with_replicas(config, node, registration, log, Arc::new(replicas))
    }

    /// As [`new`](Self::new), for an owner that also prepares replicas when they are opened.
    pub(crate) fn with_replicas(
        config: ReplicationConfig,
        node: NodeId,
        registration: Registration,
        log: Log,
        replicas: Arc<dyn Replicas>,
    ) -> Replicator {
        let own = Address { node, incarnation: registration.incarnation };
        let state = NodeState::open(&log, &config, registration);
        Replicator::of(Context::new(config, own, log, replicas, state))
    }

    /// Divides a new replicator into one for each shard. Each must get the same clock, all changes of nodes
    /// before any of them is polled again, and partitions that no other gets.
    pub(crate) fn into_shards(self) -> impl Iterator<Item = Replicator> {
        (0..self.context.log.shards()).map(move |shard| Replicator::of(self.context.for_shard(shard)))
    }

    fn of(context: Context) -> Replicator {
        Replicator {
            context,
            standing: Standing::Registering,
            feeds: Feeds::default(),
            slots: BTreeMap::new(),
            led: HashMap::new(),
            early: BTreeMap::new(),
            touched: BTreeSet::new(),
            timed: BTreeSet::new(),
            check_at: Duration::ZERO,
            commits_at: None,
            handovers: BTreeSet::new(),
            throttled: Vec::new(),
        }
    }

    /// The metadata that this node has applied.
    #[must_use]
    pub fn image(&self) -> &Image {
        &self.context.image
    }

    /// Whether the cluster knows this start of the node.
    #[must_use]
    pub fn standing(&self) -> Standing {
        self.standing
    }

    /// The handle for producers, if this node leads the partition and its replica is ready.
    #[must_use]
    pub fn leadership(&self, key: PartitionKey) -> Option<Leadership> {
        let Role::Leader(leader) = &self.slots.get(&key)?.role else { return None };
        Some(leader.leadership())
    }

    /// The records that each follower lacks, over all partitions that this node leads.
    #[must_use]
    pub fn lag(&self) -> BTreeMap<NodeId, u64> {
        let mut total = BTreeMap::new();
        for slot in self.slots.values() {
            if let Role::Leader(leader) = &slot.role {
                leader.lag().for_each(|(node, records)| *total.entry(node).or_default() += records);
            }
        }
        total
    }

    /// Whether this node's replica is known not to be an outdated copy, such as one from a restored disk.
    pub(crate) fn is_proven(&self, key: PartitionKey) -> bool {
        self.slots.get(&key).is_some_and(|slot| slot.proof == Proof::Complete)
    }

    /// Stops, and stores the high watermarks with the mark of a clean shutdown. The next start of the node
    /// then leads without comparing logs.
    pub async fn close(mut self) {
        let closing = Replicator::close_shards(&mut [&mut self]);
        closing.await;
    }

    /// As [`close`](Self::close), for all shards of a node. They must not be polled again.
    pub(crate) fn close_shards(shards: &mut [&mut Replicator]) -> BoxFuture<'static, ()> {
        let slots = shards.iter_mut().flat_map(|it| std::mem::take(&mut it.slots));
        let proven = BTreeSet::from_iter(slots.filter(|it| it.1.proof == Proof::Complete).map(|it| it.0));
        match shards.first().filter(|it| it.stores_checkpoints()) {
            Some(first) => first.context.node.checkpoints().close(first.context.own.incarnation, &proven),
            None => Box::pin(async {}),
        }
    }

    /// Before the registration, new checkpoints would hide from the controller that some are missing.
    fn stores_checkpoints(&self) -> bool {
        self.standing == Standing::Registered
    }

    /// Changes [`ReplicationConfig::move_bytes_per_s`].
    pub(crate) fn set_move_rate(&mut self, bytes_per_s: Option<u64>) {
        self.context.config.move_bytes_per_s = bytes_per_s;
        *self.context.node.throttled_until() = Duration::ZERO;
    }

    /// Reports that a read found this node's replica corrupt. If another replica is in sync, this one leaves
    /// the ISR, and is copied again unless the other is corrupt too.
    pub fn report_corrupt(&mut self, key: PartitionKey) {
        if let Some(slot) = self.slots.get_mut(&key) {
            slot.report_corrupt(&mut self.context);
            self.touched.insert(key);
        }
    }

    /// Applies the committed changes of the controller's next decision. Call [`poll`](Self::poll) afterwards.
    pub fn apply(&mut self, changes: &[Change]) {
        let mut keys = BTreeSet::new();
        for change in changes {
            match change {
                Change::Partition(key, _) => drop(keys.insert(*key)),
                Change::Node(id, node)
                    if self.context.image.nodes.get(id).is_some_and(|it| it.is_same_peer(node)) => {}
                Change::Node(..) | Change::NodeRemoved(_) => keys.extend(self.slots.keys()),
            }
            self.context.image.apply(change);
        }
        let is_current = self.context.address(self.context.own.node) == Some(self.context.own);
        if self.standing == Standing::Registered && !is_current {
            self.standing = Standing::Replaced;
            self.handovers.extend(self.led.drain().map(|(_, key)| key));
            self.slots.clear();
        } else if self.standing != Standing::Registered && is_current {
            self.standing = Standing::Registered;
            self.adopt_replicas();
            keys.extend(self.slots.keys());
        }
        if self.standing == Standing::Registered || planted(Planted::ActsBeforeRegistration) {
            keys.into_iter().for_each(|key| self.follow_metadata(key));
        }
    }

    /// Takes over the replicas of earlier starts. A clean shutdown counts only if the node has not run since.
    fn adopt_replicas(&mut self) {
        let Context { image, node, own, .. } = &self.context;
        for (key, _) in image.partitions.iter().filter(|(_, it)| it.replicas.contains(&own.node)) {
            let closed_by = node.checkpoints().adopt(*key).and_then(|it| it.closed_by);
            let is_proven = closed_by.is_some() && closed_by == node.registrar().predecessor();
            let proof = if is_proven { Proof::Complete } else { Proof::Missing };
            self.slots.entry(*key).or_insert_with(|| Slot::new(*key, proof));
        }
    }

    fn follow_metadata(&mut self, key: PartitionKey) {
        let slot = self.slots.entry(key).or_insert_with(|| Slot::new(key, Proof::Complete));
        let led =
            |slot: &Slot| if let Role::Leader(leader) = &slot.role { Some(engine_id(leader)) } else { None };
        let (before, epoch) = (led(slot), slot.epoch);
        slot.follow_metadata(&mut self.context);
        if let Some(id) = before.filter(|_| led(slot).is_none()) {
            self.led.remove(&id);
            self.handovers.insert(key);
        }
        // A partition that has been external in between has a replica of another name.
        if (slot.name.is_none() || slot.epoch != epoch) && !matches!(slot.role, Role::Removed | Role::Deleted)
        {
            slot.name = Some(self.context.replicas.locate(key).0)
                .filter(|name| !name.is_empty())
                .or(slot.name.take());
        }
        self.touched.insert(key);
        if let Some((from, message)) = self.early.remove(&key) {
            self.take_message(from, message);
        }
    }

    /// Takes a frame from another node. Call [`poll`](Self::poll) afterwards.
    pub fn receive(&mut self, frame: Frame) {
        if frame.to == self.context.own {
            let messages = frame.messages.into_iter();
            thalweg::internal::burst(|| messages.for_each(|message| self.take_message(frame.from, message)));
        }
    }

    /// Removes the message that waits for a partition's metadata, to pass it to another shard's replicator.
    pub(crate) fn take_early(&mut self, key: PartitionKey) -> Option<Frame> {
        let (from, message) = self.early.remove(&key)?;
        Some(Frame::new(from, self.context.own, vec![message]))
    }

    fn take_message(&mut self, from: Address, message: Message) {
        let Message { key, epoch, .. } = message;
        let Some(slot) = self.slots.get_mut(&key).filter(|slot| slot.epoch >= epoch) else {
            if matches!(message.body, Body::Handshake(_) | Body::Probe)
                && self.early.len() < EARLY_HANDSHAKES_MAX
            {
                self.early.insert(key, (from, message));
            }
            return;
        };
        if slot.epoch == epoch {
            slot.receive(&mut self.context, from, message.body);
            self.touched.insert(key);
        }
    }

    /// Reports that frames to `peer` may have been lost, so that its streams restart without a timeout.
    pub fn reconnected(&mut self, peer: NodeId) {
        for (key, slot) in &mut self.slots {
            if slot.reconnected(&mut self.context, peer) {
                self.touched.insert(*key);
            }
        }
    }

    /// Takes what the engine has done, and acts on everything since the last call. `waker` is woken when the
    /// engine has more. `now` is the time on a monotonic clock.
    pub fn poll(&mut self, waker: &mut task::Context<'_>, now: Duration) -> Output {
        self.context.now = now;
        self.context.forget_sent_frames();
        self.context.node.checkpoints().poll(waker);
        if self.standing == Standing::Registering {
            self.context.node.clone().registrar().register(&mut self.context);
        }
        if now >= self.check_at {
            self.touched.append(&mut self.timed);
            self.check_at = now + self.context.config.retry_after / CHECKS_PER_RETRY;
        }
        self.drain_feeds(waker);
        // Acting may start requests to the engine, which must be polled before the caller sleeps.
        loop {
            self.drain_completions(waker);
            let pending = self.context.pending.len();
            self.advance_touched();
            self.start_reads();
            if self.context.pending.len() == pending {
                return self.output(waker);
            }
        }
    }

    fn drain_feeds(&mut self, waker: &mut task::Context<'_>) {
        while let Some(item) = self.feeds.take(waker) {
            let FeedItem::Group { batches, .. } = item else {
                for slot in self.slots.values() {
                    if let Role::Leader(leader) = &slot.role {
                        leader.refresh(&mut self.context);
                    }
                }
                continue;
            };
            for batch in batches {
                let Some(key) = self.led.get(&batch.header().partition) else { continue };
                if let Some(Slot { role: Role::Leader(leader), .. }) = self.slots.get_mut(key) {
                    leader.appended(&mut self.context, &batch);
                    self.touched.insert(*key);
                }
            }
        }
    }

    fn drain_completions(&mut self, waker: &mut task::Context<'_>) {
        while let Poll::Ready(Some((key, epoch, completion))) = self.context.pending.poll_next_unpin(waker) {
            match completion {
                Completion::Read { route, ref result, .. } => {
                    let batches = result.iter().flat_map(|fetched| &fetched.batches);
                    let bytes: usize = batches.map(|batch| batch.bytes().len()).sum();
                    let window = self.context.window(route);
                    (window.reads, window.last_read_bytes) = (window.reads - 1, bytes as u64);
                    if !self.context.is_full(route) {
                        self.count_move(key, route.node, bytes);
                    }
                }
                Completion::Written { bytes, .. } => self.context.unflushed_bytes -= bytes,
                _ => {}
            }
            let Some(slot) = self.slots.get_mut(&key) else { continue };
            let may_lead_now = matches!(slot.role, Role::Elected);
            slot.complete(&mut self.context, epoch, completion);
            if may_lead_now && let Role::Leader(leader) = &slot.role {
                self.led.insert(engine_id(leader), key);
                self.handovers.insert(key);
                let shard = leader.replica().partition().shard();
                if self.feeds.subscribe(&self.context.log, shard, self.context.config.feed_bytes) {
                    self.drain_feeds(waker);
                }
            }
            self.touched.insert(key);
        }
    }

    fn advance_touched(&mut self) {
        for key in std::mem::take(&mut self.touched) {
            let Some(slot) = self.slots.get_mut(&key) else { continue };
            if slot.advance(&mut self.context) {
                self.timed.insert(key);
            } else if slot.is_gone() {
                self.slots.remove(&key);
            }
        }
    }

    /// Serves the partitions that are behind in turn, as far as each route's window has room.
    fn start_reads(&mut self) {
        let is_throttled = self.context.now < *self.context.node.throttled_until();
        for (route, key) in self.throttled.extract_if(.., |_| !is_throttled) {
            self.context.window(route).waiting.push_back(key);
        }
        let waiting = self.context.windows.iter().filter(|(_, window)| !window.waiting.is_empty());
        for route in Vec::from_iter(waiting.map(|(route, _)| *route)) {
            while self.context.has_room(route)
                && let Some(key) = self.context.window(route).waiting.pop_front()
            {
                let is_move =
                    self.context.config.move_bytes_per_s.is_some() && self.context.is_moving(key, route.node);
                if is_move && is_throttled {
                    self.throttled.push((route, key));
                } else if let Some(Slot { role: Role::Leader(leader), .. }) = self.slots.get_mut(&key) {
                    leader.start_read(&mut self.context, route);
                }
            }
        }
    }

    fn count_move(&mut self, key: PartitionKey, follower: NodeId, bytes: usize) {
        let rate = self.context.config.move_bytes_per_s.filter(|_| self.context.is_moving(key, follower));
        if let Some(rate) = rate {
            let time = Duration::from_secs_f64(bytes as f64 / rate.max(1) as f64);
            let mut until = self.context.node.throttled_until();
            *until = self.context.now.max(*until) + time;
        }
    }

    /// Stores and reports checkpoints. Returns when that is due next.
    fn checkpoint(&mut self, waker: &mut task::Context<'_>) -> Option<Duration> {
        let store_at = self.context.node.checkpoints().store(waker, self.context.now);
        store_at.into_iter().chain(self.context.node.clone().registrar().report(&mut self.context)).min()
    }

    fn output(&mut self, waker: &mut task::Context<'_>) -> Output {
        let checkpoint_at = if self.stores_checkpoints() { self.checkpoint(waker) } else { None };
        let (now, outbox) = (self.context.now, &mut self.context.outbox);
        let commits_at = self.commits_at.unwrap_or(now + self.context.config.commit_delay);
        let mut frames: Vec<_> = outbox.take(self.context.own, now >= commits_at).collect();
        self.commits_at = outbox.has_commits().then_some(commits_at);
        frames.iter_mut().for_each(|frame| self.context.track(frame));
        let check_at =
            (!self.timed.is_empty() || self.standing == Standing::Registering).then_some(self.check_at);
        let throttle = (!self.throttled.is_empty()).then(|| *self.context.node.throttled_until());
        let deadline = check_at.into_iter().chain(self.commits_at).chain(throttle).chain(checkpoint_at).min();
        let handovers = std::mem::take(&mut self.handovers).into_iter();
        let leaderships = handovers.map(|key| (key, self.leadership(key))).collect();
        Output { frames, requests: std::mem::take(&mut self.context.requests), deadline, leaderships }
    }
}

fn engine_id(leader: &Leader) -> PartitionId {
    leader.replica().partition().id()
}
