//! A follower of one partition: it appends what the leader sends, and acknowledges what is flushed.

use thalweg::detail::{ReplicaInfo, WriteResult};
use thalweg::{AppendError, BatchView, LeaderEpoch, Offset, Replica, ReplicaError, ReplicaWrite};

use crate::image::PartitionKey;
use crate::planted::{Planted, planted};
use crate::replication::context::{Completion, Context};
use crate::replication::frame::{Address, Body, Handshake, Message};
use crate::replication::position::Shape;
use crate::replication::shortage::Shortage;

/// While its disk lags, a replicator buffers at most this many windows of batches from all leaders together.
const WINDOWS_UNFLUSHED_MAX: u64 = 8;

/// How the replica has to be prepared before the follower continues.
pub(super) enum Need {
    Position,
    Reconcile,
    Rebuild(Option<BatchView>),
}

/// A replica that is a prefix of the leader's log.
struct Copy {
    replica: Replica,
    /// The log end offset once all submitted writes have finished.
    end: Offset,
    flushed: Offset,
    high_watermark: Offset,
    /// The end of the last offsets that it has skipped.
    skipped_to: Offset,
    restore: Restore,
}

/// The last call of [`Replicas::restore`](super::Replicas::restore).
#[derive(Clone, Copy, PartialEq, Eq)]
enum Restore {
    Due,
    Running,
    /// The call is repeated after the next handshake.
    Failed,
    /// The call succeeded. It began when the log was flushed up to this offset.
    Done(Offset),
}

impl Copy {
    fn is_restored(&self) -> bool {
        matches!(self.restore, Restore::Done(end) if end >= self.skipped_to)
    }
}

pub(super) struct Follower {
    key: PartitionKey,
    epoch: LeaderEpoch,
    leader: Option<Address>,
    /// The number of the latest handshake.
    handshake: u64,
    /// The leader's log, as of that handshake.
    pub leader_shape: Option<Shape>,
    /// Where the leader's log ended when this replica began to follow it.
    catch_up_to: Offset,
    /// Whether the leader has verified its copy for the rebuild that is needed.
    is_leader_verified: bool,
    leader_high_watermark: Offset,
    /// See [`Body::TombstonesFrom`].
    leader_tombstones_from: Option<Offset>,
    /// None until the first handshake is complete, and after a failure.
    copy: Option<Copy>,
    generation: u64,
    pub need: Option<Need>,
    owes_ack: bool,
    is_probed: bool,
    shortage: Option<Shortage>,
}

impl Follower {
    pub(super) fn new(key: PartitionKey, epoch: LeaderEpoch) -> Follower {
        let (leader_high_watermark, generation, owes_ack) = (Offset(0), 0, false);
        Follower {
            key,
            epoch,
            leader: None,
            handshake: 0,
            leader_shape: None,
            catch_up_to: Offset(0),
            is_leader_verified: false,
            leader_high_watermark,
            leader_tombstones_from: None,
            copy: None,
            generation,
            need: None,
            is_probed: false,
            owes_ack,
            shortage: None,
        }
    }

    /// Handles a message from the leader. `may_be_outdated` says that this replica may be an old copy, which
    /// has missed tombstones that the leader has since compacted away. It is then rebuilt if compaction has
    /// removed any of the records that it lacks, unless the leader has kept all tombstones among them.
    pub(super) fn receive(
        &mut self,
        context: &mut Context,
        from: Address,
        body: Body,
        may_be_outdated: bool,
    ) {
        match body {
            Body::Probe if self.handshake == 0 => {
                self.leader = Some(from);
                self.is_probed = true;
            }
            Body::Verified(true) => self.is_leader_verified = self.needs_rebuild(),
            Body::Verified(false) => {
                tracing::error!(partition = %self.key, "cannot copy the replica: its leader is corrupt");
            }
            // The missing records may include the tombstone of a key that this replica still has.
            body if may_be_outdated
                && self.may_skip_tombstone(&body)
                && !planted(Planted::MissedTombstonesIgnored) =>
            {
                tracing::info!(partition = %self.key, "the replica may have missed a tombstone");
                self.rebuild(None);
            }
            Body::TombstonesFrom(offset) => self.leader_tombstones_from = Some(offset),
            Body::Handshake(handshake) => self.take_handshake(from, handshake),
            Body::Commit(offset) => self.leader_high_watermark = self.leader_high_watermark.max(offset),
            body => self.append(context, body),
        }
    }

    fn take_handshake(&mut self, from: Address, handshake: Handshake) {
        // An older handshake may describe a log that ends before what this follower has acknowledged.
        if handshake.number <= self.handshake {
            return;
        }
        (self.leader, self.handshake, self.owes_ack) = (Some(from), handshake.number, true);
        if self.copy.is_none() {
            self.catch_up_to = handshake.log_end;
        }
        if let Some(copy) = self.copy.as_mut().filter(|copy| copy.restore == Restore::Failed) {
            copy.restore = Restore::Due;
        }
        self.leader_shape = Some(handshake.into());
        if self.copy.is_none() && !self.needs_rebuild() {
            self.need = Some(Need::Reconcile);
        }
    }

    /// Whether a message continues the log with offsets from which compaction may have removed a tombstone.
    fn may_skip_tombstone(&self, body: &Body) -> bool {
        let (Some(copy), Some(offsets)) = (&self.copy, body.compacted_offsets()) else { return false };
        offsets.contains(&copy.end) && self.leader_tombstones_from.is_none_or(|from| copy.end < from)
    }

    /// Stops following until the replica has been replaced.
    pub(super) fn rebuild(&mut self, first: Option<BatchView>) {
        (self.copy, self.need) = (None, Some(Need::Rebuild(first)));
        (self.is_leader_verified, self.owes_ack) = (false, true);
    }

    fn needs_rebuild(&self) -> bool {
        matches!(self.need, Some(Need::Rebuild(_)))
    }

    /// What has to be done to the replica now.
    pub(super) fn take_need(&mut self, context: &Context) -> Option<Need> {
        if std::mem::take(&mut self.is_probed) {
            return Some(Need::Position);
        }
        let may_delete = self.is_leader_verified && !context.is_in_sync(self.key);
        self.need.take_if(|need| may_delete || !matches!(need, Need::Rebuild(_)))
    }

    pub(super) fn send(&self, context: &mut Context, body: Body) {
        if let Some(leader) = self.leader {
            context.outbox.push(leader, Message { key: self.key, epoch: self.epoch, body });
        }
    }

    pub(super) fn refuse(&self, context: &mut Context) {
        let leader = self.leader.map(|it| it.node);
        tracing::error!(partition = %self.key, leader, "not following a leader that lacks committed records");
        self.send(context, Body::Refuse);
    }

    /// Drops what does not continue the log. The leader then gets no acknowledgement, and starts over.
    fn append(&mut self, context: &mut Context, body: Body) {
        if let (Some(shortage), Body::Batch(batch)) = (&mut self.shortage, &body) {
            shortage.note(context, self.key, self.epoch, batch);
        }
        let has_room = context.unflushed_bytes < WINDOWS_UNFLUSHED_MAX * context.config.window_bytes;
        let Some(copy) = self.copy.as_ref().filter(|_| has_room) else { return };
        let (write, own_end) = (copy.replica.write(self.epoch), copy.end);
        match body {
            Body::Batch(batch) if batch.base_offset() == own_end => {
                let is_gap = batch.header().record_count == 0;
                self.submit(context, write.append_copy(&batch), batch.end_offset(), is_gap);
            }
            // A gap that the leader stored as a follower may span more offsets than this replica lacks.
            Body::Batch(batch)
                if batch.header().record_count == 0
                    && (batch.base_offset()..batch.end_offset()).contains(&own_end)
                    && !planted(Planted::GapDropsPrefix) =>
            {
                let (end, epoch) = (batch.end_offset(), batch.header().leader_epoch);
                self.append(context, Body::Gap { start: own_end, end, epoch });
            }
            // The replica was reset to a log start inside this batch.
            Body::Batch(batch) if (batch.base_offset()..batch.end_offset()).contains(&own_end) => {
                self.rebuild(Some(batch));
            }
            Body::Gap { start, end, epoch } if (start..end).contains(&own_end) => {
                let span = u32::try_from(end.0 - own_end.0).unwrap_or(u32::MAX);
                self.submit(context, write.append_gap(own_end, epoch, span), own_end.plus(span.into()), true);
            }
            Body::Reset(start) if start > own_end => self.submit(context, write.reset(start), start, true),
            _ => {}
        }
    }

    fn submit(&mut self, context: &mut Context, mut write: ReplicaWrite, end: Offset, skips: bool) {
        let Some(copy) = &mut self.copy else { return };
        copy.end = end;
        if skips {
            copy.skipped_to = end;
        }
        if planted(Planted::AckBeforeFlush) {
            (copy.flushed, self.owes_ack) = (end, true);
        }
        if let Some(priority) = self.shortage.as_ref().and_then(|it| it.priority(context, self.key, end)) {
            write = write.with_priority(priority);
        }
        // A batch may exceed its leader's window. It must not take the room of the other leaders too.
        let (generation, bytes) = (self.generation, write.encoded_len_max().min(context.config.window_bytes));
        context.unflushed_bytes += bytes;
        let ticket = write.submit();
        context.spawn(self.key, self.epoch, async move {
            Completion::Written { generation, bytes, result: ticket.await }
        });
    }

    /// Whether the leader may know how far this follower's log reaches.
    pub(super) fn has_responded(&self) -> bool {
        self.generation > 0
    }

    /// Whether the replica is flushed up to where the leader's log ended when this process began to follow
    /// it. It then has every record that this node acknowledged before its restart.
    pub(super) fn has_caught_up(&self) -> bool {
        self.copy.as_ref().is_some_and(|copy| copy.flushed >= self.catch_up_to)
    }

    /// The replica, while it is a prefix of the leader's log.
    pub(super) fn replica(&self) -> Option<&Replica> {
        self.copy.as_ref().map(|copy| &copy.replica)
    }

    pub(super) fn restored(&mut self, generation: u64, end: Option<Offset>) {
        if let Some(copy) = self.copy.as_mut().filter(|_| generation == self.generation) {
            copy.restore = end.map_or(Restore::Failed, Restore::Done);
        }
    }

    pub(super) fn prepared(&mut self, replica: Replica, info: &ReplicaInfo) {
        let (end, high_watermark) = (info.log_end, info.high_watermark);
        self.copy =
            Some(Copy { replica, end, flushed: end, high_watermark, skipped_to: end, restore: Restore::Due });
        (self.generation, self.need, self.owes_ack) = (self.generation + 1, None, true);
    }

    pub(super) fn written(&mut self, generation: u64, bytes: u64, result: WriteResult) {
        let Some(copy) = self.copy.as_mut().filter(|_| generation == self.generation) else { return };
        match result {
            Ok(offsets) => {
                copy.flushed = offsets.iter().fold(copy.flushed, |flushed, range| flushed.max(range.end));
                self.shortage = self.shortage.take().and_then(|it| it.after_write(copy.flushed, bytes));
                self.owes_ack = true;
            }
            // An unclean leader has older epochs where this replica has trimmed newer ones.
            Err(ReplicaError::BatchEpoch { .. }) => self.rebuild(None),
            Err(error) => {
                tracing::warn!(partition = %self.key, %error, "a follower cannot append");
                if matches!(error, ReplicaError::Append(AppendError::OutOfSpace { .. })) {
                    self.shortage.get_or_insert_default();
                }
                self.copy = None;
            }
        }
    }

    /// Acknowledges once for all that has happened since the last call, and passes on the high watermark.
    pub(super) fn advance(&mut self, context: &mut Context) {
        if self.needs_rebuild() && self.handshake > 0 && std::mem::take(&mut self.owes_ack) {
            self.ask_to_rebuild(context);
        }
        let (Some(copy), Some(leader)) = (&mut self.copy, self.leader) else { return };
        let committed = self.leader_high_watermark.min(copy.flushed);
        if committed > copy.high_watermark {
            copy.high_watermark = committed;
            drop(copy.replica.set_high_watermark(committed));
            context.node.checkpoints().set(self.key, &copy.replica, self.epoch, committed);
        }
        assert!(copy.high_watermark <= copy.flushed && copy.flushed <= copy.end, "{}", self.key);
        let (flushed, generation) = (copy.flushed, self.generation);
        if copy.is_restored() {
            if std::mem::take(&mut self.owes_ack) {
                self.send(context, Body::Ack { handshake: self.handshake, flushed });
            }
        } else if flushed >= copy.skipped_to && matches!(copy.restore, Restore::Due | Restore::Done(_)) {
            copy.restore = Restore::Running;
            let restoring = context.replicas.restore(self.key, &copy.replica, leader.node, self.epoch);
            context.spawn(self.key, self.epoch, async move {
                Completion::Restored { generation, end: restoring.await.then_some(flushed) }
            });
        }
    }

    /// Asks the leader to verify its copy before a rebuild. The request is sent instead of an
    /// acknowledgement, so each repeated handshake retries it.
    fn ask_to_rebuild(&self, context: &mut Context) {
        if context.is_in_sync(self.key) {
            context.disqualify_self(self.key);
        }
        if !self.is_leader_verified {
            self.send(context, Body::Verify);
        }
    }
}
