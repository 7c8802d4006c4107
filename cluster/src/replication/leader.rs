//! The leader of one partition: it streams to its followers, moves the high watermark and proposes ISRs.

use std::collections::BTreeMap;

use thalweg::detail::ReplicaInfo;
use thalweg::{BatchView, FetchError, FetchOptions, Fetched, LeaderEpoch, Offset, Replica};
use tokio::sync::watch;

use crate::controller::Request;
use crate::image::{Assignment, NodeId, PartitionKey};
use crate::planted::{Planted, planted};
use crate::replication::context::{Completion, Context, Pending, Route};
use crate::replication::frame::{Address, Body};
use crate::replication::leadership::{Leadership, Status};
use crate::replication::stream::{Source, Stream};
use crate::replication::tombstones::Tombstones;
use crate::replication::verification::Verification;

pub(super) struct Leader {
    source: Source,
    epoch_start: Offset,
    flushed: Offset,
    /// Whether the engine will report the next flush.
    is_watching: bool,
    streams: BTreeMap<NodeId, Stream>,
    /// The change of the ISR that it has asked for.
    proposal: Pending,
    /// Whether a follower has committed records that this log lacks. It then commits nothing more.
    is_refused: bool,
    verification: Verification,
    status: watch::Sender<Status>,
}

impl Leader {
    pub(super) fn new(key: PartitionKey, epoch: LeaderEpoch, replica: Replica, info: ReplicaInfo) -> Leader {
        let ReplicaInfo { log_start, log_end, high_watermark, mut epochs, .. } = info;
        assert!(epochs.last().is_none_or(|(last, _)| *last <= epoch), "{key}: the leader epoch has fallen");
        if epochs.last().is_none_or(|(last, _)| *last < epoch) {
            epochs.push((epoch, log_end));
        }
        Leader {
            source: Source { key, epoch, replica, epochs, log_start, log_end, high_watermark },
            epoch_start: log_end,
            flushed: log_end,
            is_watching: false,
            streams: BTreeMap::new(),
            proposal: Pending::default(),
            is_refused: false,
            verification: Verification::default(),
            status: watch::Sender::new(Status { high_watermark, has_enough_replicas: false }),
        }
    }

    pub(super) fn replica(&self) -> &Replica {
        &self.source.replica
    }

    pub(super) fn leadership(&self) -> Leadership {
        let (replica, epoch) = (self.source.replica.clone(), self.source.epoch);
        Leadership { replica, epoch, epoch_start: self.epoch_start, status: self.status.subscribe() }
    }

    /// The records that each follower lacks, as far as it has responded in this epoch.
    pub(super) fn lag(&self) -> impl Iterator<Item = (NodeId, u64)> {
        self.streams.iter().map(|(node, stream)| {
            (*node, self.source.log_end.0.saturating_sub(stream.flushed.unwrap_or(self.epoch_start).0))
        })
    }

    /// Restarts the streams to one node, or to all.
    pub(super) fn close_streams(&mut self, context: &mut Context, only: Option<NodeId>) {
        let chosen = self.streams.iter_mut().filter(|(node, _)| only.is_none_or(|only| only == **node));
        chosen.for_each(|(_, stream)| stream.close(context));
    }

    pub(super) fn receive(
        &mut self,
        context: &mut Context,
        from: Address,
        body: &Body,
        tombstones: &Tombstones,
    ) {
        let Some(stream) = self.streams.get_mut(&from.node).filter(|stream| stream.follower == from) else {
            return;
        };
        match *body {
            Body::Ack { handshake, flushed } => {
                // Not sent with the handshake: a follower drops other messages until it knows the epoch.
                if stream.is_opening()
                    && let Some(offset) = tombstones.kept_for(context, self.source.key, from.node)
                {
                    stream.send(context, &self.source, Body::TombstonesFrom(offset));
                }
                stream.acknowledged(context, handshake, flushed.min(self.source.log_end))
            }
            Body::Refuse => self.is_refused = true,
            Body::Verify => self.verification.request(context, &self.source, from, self.flushed),
            _ => {}
        }
    }

    /// Takes a read of the verification. Followers hear of a failure only if it `is_final`, and otherwise ask
    /// again.
    pub(super) fn finish_verifying(&mut self, context: &mut Context, next: Option<Offset>, is_final: bool) {
        let waiting = self.verification.finish_read(context, &self.source, next);
        for stream in self.streams.values_mut().filter(|stream| waiting.contains(&stream.follower)) {
            if next.is_some() {
                stream.send(context, &self.source, Body::Verified(true));
                stream.close(context);
            } else if is_final {
                stream.send(context, &self.source, Body::Verified(false));
            }
        }
    }

    /// The engine has started to write a batch.
    pub(super) fn appended(&mut self, context: &mut Context, batch: &BatchView) {
        // The feed may still hold what this node wrote as a follower, and has truncated since.
        if batch.header().leader_epoch == self.source.epoch {
            self.source.log_end = self.source.log_end.max(batch.end_offset());
            self.streams.values_mut().for_each(|stream| stream.offer(context, &self.source, batch));
        }
    }

    /// Asks the engine where the log ends, because the feed has left out some batches.
    pub(super) fn refresh(&self, context: &mut Context) {
        let describing = self.source.replica.describe();
        context.spawn(self.source.key, self.source.epoch, async {
            Completion::Ends(describing.await.map(|info| (info.flushed, info.log_end)))
        });
    }

    /// Without `ends` the engine has stopped or the replica is gone, so asking again would not help.
    pub(super) fn learn_ends(&mut self, ends: Option<(Offset, Offset)>) {
        let Some((flushed, log_end)) = ends else { return };
        (self.flushed, self.source.log_end) = (self.flushed.max(flushed), self.source.log_end.max(log_end));
        self.is_watching = false;
    }

    /// A rebuilt replica starts here. Earlier records are in the object store, where epochs may fall.
    pub(super) fn learn_start(&mut self, log_start: Offset) {
        self.source.log_start = self.source.log_start.max(log_start.min(self.source.high_watermark));
    }

    pub(super) fn start_read(&mut self, context: &mut Context, route: Route) {
        if let Some(stream) = self.streams.get_mut(&route.node) {
            stream.start_read(context, &self.source, route);
        }
    }

    pub(super) fn finish_read(
        &mut self,
        context: &mut Context,
        follower: NodeId,
        from: Offset,
        result: &Result<Fetched, FetchError>,
    ) {
        self.source.log_end =
            self.source.log_end.max(result.as_ref().map_or(Offset(0), |fetched| fetched.next));
        if let Some(stream) = self.streams.get_mut(&follower) {
            stream.finish_read(context, &self.source, from, result);
        }
    }

    /// Acts on all that has happened since the last call. Returns whether a timeout may need another call.
    pub(super) fn advance(&mut self, context: &mut Context, assignment: &Assignment) -> bool {
        let is_proposing = self.proposal.advance(context, assignment);
        self.update_streams(context, assignment);
        self.watch_flush(context);
        self.commit(context, assignment);
        for (node, stream) in &mut self.streams {
            stream.advance(context, &self.source, assignment.isr.contains(node));
        }
        self.publish(context, assignment);
        if !is_proposing {
            self.propose(context, assignment);
        }
        let Source { key, log_start, high_watermark, log_end, .. } = self.source;
        assert!(log_start <= high_watermark && high_watermark <= log_end, "{key}");
        assert!(self.epoch_start <= self.flushed && self.flushed <= log_end, "{key}");
        let is_busy = |stream: &Stream| !stream.is_idle() && context.image.is_alive(stream.follower.node);
        self.proposal.request().is_some() || self.streams.values().any(is_busy)
    }

    /// Starts a stream to each new replica, and to each that has restarted: it may have a new disk.
    fn update_streams(&mut self, context: &mut Context, assignment: &Assignment) {
        for node in &assignment.replicas {
            let Some(follower) = context.address(*node).filter(|_| *node != context.own.node) else {
                continue;
            };
            if self.streams.get(node).is_none_or(|stream| stream.follower != follower) {
                let replaced = self.streams.insert(*node, Stream::new(follower, &self.source, context.now));
                replaced.into_iter().for_each(|mut stream| stream.close(context));
            }
        }
    }

    /// The leader learns of the flush from a waiting fetch, because the producers hold the appends' tickets.
    fn watch_flush(&mut self, context: &mut Context) {
        if self.flushed >= self.source.log_end || std::mem::replace(&mut self.is_watching, true) {
            return;
        }
        let (replica, options) = (self.source.replica.clone(), FetchOptions::default());
        let fetching = replica.fetch(self.flushed, FetchOptions { bytes_max: 1, wait: true, ..options });
        context.spawn(self.source.key, self.source.epoch, async move {
            Completion::Ends(match fetching.await {
                Ok(fetched) => Some((fetched.end, fetched.end)),
                Err(_) => replica.describe().await.map(|info| (info.flushed, info.log_end)),
            })
        });
    }

    /// The nodes that must have a record before it is committed: all that the controller could elect. A
    /// joiner therefore counts from the proposal, and a leaver until the new assignment.
    fn must_have<'a>(&'a self, assignment: &'a Assignment) -> impl Iterator<Item = NodeId> {
        let isr =
            if let Some(Request::AlterIsr { isr, .. }) = self.proposal.request() { &isr[..] } else { &[] };
        let proposed = move || isr.iter().map(|(node, _)| *node);
        let has_left = move |node: &NodeId| {
            planted(Planted::LeaverLeavesEarly) && !isr.is_empty() && proposed().all(|id| id != *node)
        };
        let members = assignment.isr.iter().copied().filter(move |node| !has_left(node));
        members.chain(proposed().filter(|_| !planted(Planted::JoinerCountsLate)))
    }

    fn commit(&mut self, context: &mut Context, assignment: &Assignment) {
        let own = if planted(Planted::LeaderFlushIgnored) { self.source.log_end } else { self.flushed };
        let followers = self.must_have(assignment).filter(|node| *node != context.own.node);
        let flushed = followers.map(|node| self.streams.get(&node).and_then(|stream| stream.flushed));
        let committed = flushed.fold(Some(own), Option::min);
        if let Some(committed) = committed.filter(|offset| *offset > self.source.high_watermark)
            && assignment.isr.len() >= assignment.isr_len_min()
            && !self.is_refused
        {
            self.source.high_watermark = committed;
            // Update the engine before notifying producers, so that a read after an acknowledgement finds the
            // record.
            drop(self.source.replica.set_high_watermark(committed));
            context.node.checkpoints().set(
                self.source.key,
                &self.source.replica,
                self.source.epoch,
                committed,
            );
        }
    }

    /// Publishes the leader's status to producers. Advance the streams first, or a follower that has caught
    /// up still seems to lag.
    fn publish(&self, context: &Context, assignment: &Assignment) {
        let is_live = |node: &&NodeId| **node == context.own.node || self.is_in_time(context, **node);
        let has_enough_replicas = assignment.isr.iter().filter(is_live).count() >= assignment.isr_len_min();
        let status = Status { high_watermark: self.source.high_watermark, has_enough_replicas };
        self.status.send_if_modified(|before| std::mem::replace(before, status) != status);
    }

    fn is_in_time(&self, context: &Context, node: NodeId) -> bool {
        let is_in_time = |stream: &Stream| stream.lag(context.now) < context.config.lag_max;
        context.image.is_alive(node) && self.streams.get(&node).is_some_and(is_in_time)
    }

    /// A joiner must have every committed record. A new leader's high watermark may be too low for that, but
    /// the start of its epoch is not.
    fn has_caught_up(&self, node: NodeId) -> bool {
        let watermark =
            if planted(Planted::JoinerBehindWatermark) { Offset(0) } else { self.source.high_watermark };
        let start = if planted(Planted::JoinerBehindEpoch) { Offset(0) } else { self.epoch_start };
        self.streams.get(&node).is_some_and(|stream| stream.flushed >= Some(watermark.max(start)))
    }

    fn propose(&mut self, context: &mut Context, assignment: &Assignment) {
        let (key, version) = (self.source.key, assignment.version);
        if let Some(node) = self.incomplete_member(context, assignment) {
            tracing::error!(partition = %key, node, "a replica lacks committed records, and leaves the ISR");
            self.proposal.send(context, assignment, Request::Disqualify { key, version, node });
        } else if let Some(isr) = self.better_isr(context, assignment) {
            self.proposal.send(context, assignment, Request::AlterIsr { key, version, isr });
        }
    }

    /// A member of the ISR that has turned out to lack committed records.
    fn incomplete_member(&self, context: &Context, assignment: &Assignment) -> Option<NodeId> {
        let is_short = |stream: &Stream| stream.flushed.is_some_and(|end| end < self.source.high_watermark);
        let follower =
            assignment.isr.iter().copied().find(|node| self.streams.get(node).is_some_and(is_short));
        self.is_refused.then_some(context.own.node).or(follower)
    }

    /// The ISR with the followers that have caught up, and without those that lag, down to its minimum.
    fn better_isr(&self, context: &Context, assignment: &Assignment) -> Option<Vec<(NodeId, u64)>> {
        let is_member = |node: &NodeId| assignment.isr.contains(node);
        let may_join = |node| !context.image.is_kept_out(node, assignment) && self.has_caught_up(node);
        let belongs = |node: &NodeId| {
            *node == context.own.node
                || (self.is_in_time(context, *node) && (is_member(node) || may_join(*node)))
        };
        if assignment.replicas.iter().all(|node| belongs(node) == is_member(node)) {
            return None;
        }
        let mut isr: Vec<_> = assignment.replicas.iter().copied().filter(belongs).collect();
        let lacking = assignment.isr_len_min().saturating_sub(isr.len());
        isr.extend(assignment.isr.iter().filter(|node| !belongs(node)).take(lacking));
        let is_same = isr.len() == assignment.isr.len() && isr.iter().all(is_member);
        let with_incarnation = |node| Some((node, context.image.incarnation(node)?));
        (!is_same).then(|| isr.into_iter().filter_map(with_incarnation).collect())
    }
}
