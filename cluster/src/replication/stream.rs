//! What a leader has sent to one follower of one partition, and what that has acknowledged.

use std::collections::VecDeque;
use std::time::Duration;

use thalweg::{BatchView, FetchError, FetchOptions, Fetched, LeaderEpoch, Offset, ReadLevel, Replica};

use crate::image::PartitionKey;
use crate::replication::context::{Completion, Context};
use crate::replication::frame::{Address, Body, Handshake, Message};

/// A leader's own log.
pub(super) struct Source {
    pub key: PartitionKey,
    pub epoch: LeaderEpoch,
    pub replica: Replica,
    /// As in a [`Handshake`].
    pub epochs: Vec<(LeaderEpoch, Offset)>,
    /// As of the start of the epoch, or of the last verification.
    pub log_start: Offset,
    /// The log end offset, including the writes in flight.
    pub log_end: Offset,
    pub high_watermark: Offset,
}

#[derive(Clone, Copy, PartialEq, Eq)]
enum Phase {
    /// A handshake is due.
    Closed,
    /// A handshake has had no response yet.
    Opening,
    Open,
    /// The leader is reading from `next` on.
    Reading,
    /// The partition is queued for the peer's window.
    Waiting,
}

pub(super) struct Stream {
    pub follower: Address,
    phase: Phase,
    handshakes: u64,
    /// None until the follower has responded.
    pub flushed: Option<Offset>,
    next: Offset,
    /// The end and the size of each message that is not acknowledged.
    in_flight: VecDeque<(Offset, u64)>,
    /// When the follower last made progress, or was first expected to.
    expected_since: Duration,
    /// When its oldest unacknowledged message was last seen waiting for the link. A retry would wait too.
    delayed_at: Duration,
    /// An earlier end of the log that the follower has not reached, and when it was the end.
    behind: Option<(Offset, Duration)>,
    /// The high watermark that the follower was told.
    committed: Offset,
}

impl Stream {
    pub(super) fn new(follower: Address, source: &Source, now: Duration) -> Stream {
        Stream {
            follower,
            phase: Phase::Closed,
            handshakes: 0,
            flushed: None,
            next: Offset(0),
            in_flight: VecDeque::new(),
            expected_since: now,
            delayed_at: now,
            behind: Some((source.log_end, now)),
            committed: Offset(0),
        }
    }

    /// For how long the follower has lacked a record.
    pub(super) fn lag(&self, now: Duration) -> Duration {
        self.behind.map_or(Duration::ZERO, |(_, since)| now.saturating_sub(since))
    }

    /// Whether the leader waits for nothing from the follower.
    pub(super) fn is_idle(&self) -> bool {
        self.phase == Phase::Open && self.behind.is_none()
    }

    pub(super) fn is_opening(&self) -> bool {
        self.phase == Phase::Opening
    }

    /// Gives up on what is in flight. The next handshake finds out where to continue.
    pub(super) fn close(&mut self, context: &mut Context) {
        self.release(context, Offset(u64::MAX));
        (self.phase, self.committed) = (Phase::Closed, Offset(0));
    }

    fn release(&mut self, context: &mut Context, flushed: Offset) {
        while let Some((_, bytes)) = self.in_flight.pop_front_if(|(end, _)| *end <= flushed) {
            context.window(self.follower.node).bytes -= bytes;
        }
    }

    pub(super) fn send(&self, context: &mut Context, source: &Source, body: Body) {
        context.outbox.push(self.follower, Message { key: source.key, epoch: source.epoch, body });
    }

    /// Sends a message that takes the follower's log to `end`.
    fn send_data(&mut self, context: &mut Context, source: &Source, body: Body, end: Offset) {
        let bytes = body.batch_bytes();
        if self.in_flight.is_empty() {
            self.expected_since = context.now;
        }
        context.window(self.follower.node).bytes += bytes;
        self.in_flight.push_back((end, bytes));
        self.next = end;
        self.send(context, source, body);
    }

    pub(super) fn acknowledged(&mut self, context: &mut Context, handshake: u64, flushed: Offset) {
        if handshake != self.handshakes || self.phase == Phase::Closed {
            return;
        }
        if self.phase == Phase::Opening {
            // A follower that was rebuilt may have fewer records than it acknowledged before.
            (self.phase, self.flushed, self.next) = (Phase::Open, None, flushed);
        }
        if Some(flushed) > self.flushed {
            (self.flushed, self.next) = (Some(flushed), self.next.max(flushed));
            self.expected_since = context.now;
            self.release(context, flushed);
        }
    }

    /// Sends a batch as the leader writes it, if the follower has been sent all before it.
    pub(super) fn offer(&mut self, context: &mut Context, source: &Source, batch: &BatchView) {
        if self.phase == Phase::Open
            && self.next == batch.base_offset()
            && context.has_room(self.follower.node)
        {
            self.send_data(context, source, Body::Batch(batch.clone()), batch.end_offset());
        }
    }

    /// Retries what is overdue, and sends what is due.
    pub(super) fn advance(&mut self, context: &mut Context, source: &Source) {
        if self.behind.is_none_or(|(end, _)| self.flushed >= Some(end)) {
            self.behind = (self.flushed < Some(source.log_end)).then_some((source.log_end, context.now));
        }
        let is_expecting = self.phase == Phase::Opening || !self.in_flight.is_empty();
        if is_expecting && context.window(self.follower.node).delays(self.expected_since) {
            self.delayed_at = context.now;
        } else if is_expecting && context.is_overdue(self.expected_since.max(self.delayed_at)) {
            self.close(context);
        }
        match self.phase {
            Phase::Closed if context.image.is_alive(self.follower.node) => self.open(context, source),
            Phase::Closed | Phase::Opening => return,
            Phase::Open if self.next < source.log_end => {
                context.window(self.follower.node).waiting.push_back(source.key);
                self.phase = Phase::Waiting;
            }
            _ => {}
        }
        if self.phase != Phase::Opening && source.high_watermark > self.committed {
            self.committed = source.high_watermark;
            self.send(context, source, Body::Commit(self.committed));
        }
    }

    fn open(&mut self, context: &mut Context, source: &Source) {
        (self.phase, self.handshakes, self.expected_since) =
            (Phase::Opening, self.handshakes + 1, context.now);
        let Source { log_start, log_end, .. } = *source;
        let handshake =
            Handshake { number: self.handshakes, log_start, log_end, epochs: source.epochs.clone() };
        self.send(context, source, Body::Handshake(handshake));
    }

    /// Reads what the follower lacks, now that it is this partition's turn in the peer's window.
    pub(super) fn start_read(&mut self, context: &mut Context, source: &Source) {
        if self.phase != Phase::Waiting {
            return;
        }
        let (follower, from, replica) = (self.follower.node, self.next, source.replica.clone());
        let (bytes_max, level) = (context.config.read_bytes, ReadLevel::Accepted);
        let options = FetchOptions { bytes_max, level, ..FetchOptions::default() };
        context.window(follower).reads += 1;
        self.phase = Phase::Reading;
        context.spawn(source.key, source.epoch, async move {
            let mut result = replica.fetch(from, options).await;
            while let Err(FetchError::BelowLogStart { log_start, .. }) = result {
                result = replica.fetch(log_start, options).await;
            }
            Completion::Read { follower, from, result }
        });
    }

    pub(super) fn finish_read(
        &mut self,
        context: &mut Context,
        source: &Source,
        from: Offset,
        result: &Result<Fetched, FetchError>,
    ) {
        if self.phase != Phase::Reading {
            return;
        }
        self.phase = Phase::Open;
        let fetched = match result {
            _ if from != self.next => return,
            // It is read again in its next turn, so that the link queues one large batch at a time.
            Ok(_) if context.is_full(self.follower.node) => return,
            Ok(fetched) => fetched,
            Err(error) => {
                tracing::warn!(partition = %source.key, %error, "a leader cannot read for a follower");
                // No handshake is outstanding, so this only delays the retry.
                self.close(context);
                (self.phase, self.handshakes) = (Phase::Opening, self.handshakes + 1);
                self.expected_since = context.now;
                return;
            }
        };
        let start = fetched
            .batches
            .first()
            .map_or(fetched.log_start, |first| fetched.log_start.min(first.base_offset()));
        if start > self.next {
            self.send_data(context, source, Body::Reset(start), start);
        }
        for batch in &fetched.batches {
            self.send_gaps(context, source, batch.base_offset());
            self.send_data(context, source, Body::Batch(batch.clone()), batch.end_offset());
        }
        self.send_gaps(context, source, fetched.next);
    }

    /// Sends the offsets up to `to` as gaps, one for each epoch, so that the follower gets the same epoch
    /// table.
    fn send_gaps(&mut self, context: &mut Context, source: &Source, to: Offset) {
        while self.next < to {
            let (begun, later) =
                source.epochs.split_at(source.epochs.partition_point(|(_, at)| *at <= self.next));
            let epoch = begun.last().map_or(LeaderEpoch(0), |(epoch, _)| *epoch);
            let end = later.first().map_or(to, |(_, start)| to.min(*start));
            self.send_data(context, source, Body::Gap { start: self.next, end, epoch }, end);
        }
    }
}
