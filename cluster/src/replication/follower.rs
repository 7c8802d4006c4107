//! A follower of one partition: it appends what the leader sends, and acknowledges what is flushed.

use thalweg::{
    BatchView, LeaderEpoch, Offset, Replica, ReplicaError, ReplicaInfo, ReplicaWrite, WriteResult,
};

use crate::image::PartitionKey;
use crate::planted::{Planted, planted};
use crate::replication::context::{Completion, Context};
use crate::replication::frame::{Address, Body, Handshake, Message};

/// A node takes this many windows from all its leaders together while its disk is behind.
const WINDOWS_UNFLUSHED_MAX: u64 = 8;

/// How the replica has to be prepared before the follower continues.
pub(super) enum Need {
    Reconcile(Handshake),
    Rebuild(Option<BatchView>),
}

/// A replica that is a prefix of the leader's log.
struct Copy {
    replica: Replica,
    /// After the writes that are submitted.
    end: Offset,
    flushed: Offset,
    high_watermark: Offset,
}

pub(super) struct Follower {
    key: PartitionKey,
    epoch: LeaderEpoch,
    /// The sender and the number of the latest handshake.
    leader: Option<(Address, u64)>,
    leader_high_watermark: Offset,
    /// None until the first handshake is complete, and after a failure.
    copy: Option<Copy>,
    generation: u64,
    pub need: Option<Need>,
    owes_ack: bool,
}

impl Follower {
    pub(super) fn new(key: PartitionKey, epoch: LeaderEpoch) -> Follower {
        let (leader_high_watermark, generation, owes_ack) = (Offset(0), 0, false);
        Follower {
            key,
            epoch,
            leader: None,
            leader_high_watermark,
            copy: None,
            generation,
            need: None,
            owes_ack,
        }
    }

    pub(super) fn receive(&mut self, context: &mut Context, from: Address, body: Body) {
        match body {
            Body::Handshake(handshake) => self.take_handshake(from, handshake),
            Body::Commit(offset) => self.leader_high_watermark = self.leader_high_watermark.max(offset),
            body => self.append(context, body),
        }
    }

    fn take_handshake(&mut self, from: Address, handshake: Handshake) {
        // An older one may describe a log that ends before what this follower has acknowledged.
        if self.leader.is_some_and(|(_, number)| handshake.number <= number) {
            return;
        }
        (self.leader, self.owes_ack) = (Some((from, handshake.number)), true);
        if self.copy.is_none() && !matches!(self.need, Some(Need::Rebuild(_))) {
            self.need = Some(Need::Reconcile(handshake));
        }
    }

    /// Drops what does not continue the log. The leader then gets no acknowledgement, and starts over.
    fn append(&mut self, context: &mut Context, body: Body) {
        let has_room = context.unflushed_bytes < WINDOWS_UNFLUSHED_MAX * context.config.window_bytes;
        let Some(copy) = self.copy.as_ref().filter(|_| has_room) else { return };
        let (write, own_end) = (copy.replica.write(self.epoch), copy.end);
        match body {
            Body::Batch(batch) if batch.base_offset() == own_end => {
                self.submit(context, write.append_copy(&batch), batch.end_offset());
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
                (self.copy, self.need) = (None, Some(Need::Rebuild(Some(batch))));
            }
            Body::Gap { start, end, epoch } if (start..end).contains(&own_end) => {
                let span = u32::try_from(end.0 - own_end.0).unwrap_or(u32::MAX);
                self.submit(context, write.append_gap(own_end, epoch, span), own_end.plus(span.into()));
            }
            Body::Reset(start) if start > own_end => self.submit(context, write.reset(start), start),
            _ => {}
        }
    }

    fn submit(&mut self, context: &mut Context, write: ReplicaWrite, end: Offset) {
        let Some(copy) = &mut self.copy else { return };
        copy.end = end;
        if planted(Planted::AckBeforeFlush) {
            (copy.flushed, self.owes_ack) = (end, true);
        }
        let (generation, bytes) = (self.generation, write.encoded_len_max());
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

    pub(super) fn prepared(&mut self, replica: Replica, info: &ReplicaInfo) {
        let (end, high_watermark) = (info.log_end, info.high_watermark);
        self.copy = Some(Copy { replica, end, flushed: end, high_watermark });
        (self.generation, self.need, self.owes_ack) = (self.generation + 1, None, true);
    }

    pub(super) fn written(&mut self, generation: u64, result: WriteResult) {
        let Some(copy) = self.copy.as_mut().filter(|_| generation == self.generation) else { return };
        match result {
            Ok(offsets) => {
                copy.flushed = offsets.iter().fold(copy.flushed, |flushed, range| flushed.max(range.end));
                self.owes_ack = true;
            }
            // An unclean leader has older epochs where this replica has trimmed newer ones.
            Err(ReplicaError::BatchEpoch { .. }) => {
                (self.copy, self.need) = (None, Some(Need::Rebuild(None)))
            }
            Err(error) => {
                tracing::warn!(partition = %self.key, %error, "a follower cannot append");
                self.copy = None;
            }
        }
    }

    /// Acknowledges once for all that has happened since the last call, and passes on the high watermark.
    pub(super) fn advance(&mut self, context: &mut Context) {
        let (Some(copy), Some((leader, handshake))) = (&mut self.copy, self.leader) else { return };
        let committed = self.leader_high_watermark.min(copy.flushed);
        if committed > copy.high_watermark {
            copy.high_watermark = committed;
            drop(copy.replica.set_high_watermark(committed));
        }
        if std::mem::take(&mut self.owes_ack) {
            let body = Body::Ack { handshake, flushed: copy.flushed };
            context.outbox.push(leader, Message { key: self.key, epoch: self.epoch, body });
        }
    }
}
