//! Produce: admits a batch, appends it once, and decides when it is acknowledged.

use std::sync::Arc;
use std::time::{Duration, Instant};

use bytes::Bytes;
use kafka_protocol::ResponseError;
use thalweg::Ack;
use thalweg_remote::modes::Admission;

use crate::batch::BatchHeader;
use crate::partition::{Appending, Leader, Placed};
use crate::producers::{Stamp, Verdict};

/// An append that waits looks again after this long: the buffer that was full may have room by now.
pub(super) const RECHECK_AFTER: Duration = Duration::from_millis(100);

/// What an acknowledgement needs beyond the append.
pub(crate) struct Confirmation {
    leader: Arc<Leader>,
    needs_commit: bool,
    /// None unless the object store commits the batch.
    submitted_at: Option<Instant>,
}

impl Confirmation {
    /// Resolves when the appended records before `end` may be acknowledged. It has no timeout.
    pub(crate) async fn wait(&self, end: u64) -> Result<(), ResponseError> {
        if !self.needs_commit {
            return self.leader.check_leadership();
        }
        self.leader.committed(end).await?;
        if let Some((waits, submitted_at)) = self.leader.store_waits.as_ref().zip(self.submitted_at) {
            waits.record(submitted_at.elapsed());
        }
        Ok(())
    }
}

impl Leader {
    /// Refuses a write with `acks=all` that could not be committed.
    pub(crate) fn check_can_commit(&self) -> Result<(), ResponseError> {
        if self.wal().can_commit() { Ok(()) } else { Err(ResponseError::NotEnoughReplicas) }
    }

    /// None if the append is enough for these `acks`. Memory alone is not worth an acknowledgement.
    pub(crate) fn confirmation(self: &Arc<Self>, acks: i16) -> Option<Confirmation> {
        let needs_commit = acks == -1 || !self.is_on_disk();
        let is_needed = acks != 0 && !self.commits_locally();
        let submitted_at = self.store_waits.as_ref().map(|_| Instant::now());
        is_needed.then(|| Confirmation { leader: self.clone(), needs_commit, submitted_at })
    }

    /// Begins to append a validated batch. To open a transaction, it must be `verified` by the coordinator.
    pub(crate) fn append(
        self: &Arc<Self>,
        header: &BatchHeader,
        bytes: Bytes,
        ack: Ack,
        now_ms: i64,
        verified: Option<Stamp>,
    ) -> Appending {
        if self.wal().admission() == Admission::Wait {
            return Appending::Waiting;
        }
        // The engine gives offsets in the order in which appends arrive: the lock makes it that of sequences.
        let Ok(mut producers) = self.producers() else { return Appending::Waiting };
        if self.is_sealed() {
            return Appending::Waiting;
        }
        if let Err(error) = producers.check_transaction(header, verified) {
            return Appending::Done(Err(error));
        }
        match producers.begin(header, now_ms) {
            // After this error a client aborts and gets a new epoch. An out-of-order error would be fatal.
            verdict if producers.reuses_sequence(header, &verdict) => {
                Appending::Done(Err(ResponseError::UnknownProducerId))
            }
            Verdict::Append(place) => {
                if header.is_transactional() {
                    producers.open_transaction(header, &place, self.high_watermark() as u64);
                }
                let max_timestamp_ms =
                    if header.max_timestamp_ms < 0 { now_ms } else { header.max_timestamp_ms };
                let contents = (header.count.unsigned_abs(), max_timestamp_ms);
                Appending::UnderWay(self.submit(place, bytes, contents, ack))
            }
            Verdict::Duplicate { base_offset, appended_ms } => {
                Appending::Done(Ok(Placed { base_offset, appended_ms }))
            }
            Verdict::InFlight => Appending::Waiting,
            // A full buffer refuses every new batch alike, and may have refused this one's predecessor.
            Verdict::OutOfOrder { .. } if self.wal().admission() != Admission::Open => {
                Appending::Done(Err(ResponseError::KafkaStorageError))
            }
            refused @ (Verdict::OutOfOrder { .. } | Verdict::Fenced { .. }) => {
                Appending::Done(Err(refused.code().unwrap_or(ResponseError::UnknownServerError)))
            }
        }
    }

    /// As [`append`](Self::append), however long the batch has to wait.
    pub(crate) async fn append_later(
        self: &Arc<Self>,
        header: &BatchHeader,
        bytes: &Bytes,
        ack: Ack,
        verified: Option<Stamp>,
    ) -> Result<Placed, ResponseError> {
        self.load().await?;
        loop {
            self.wal().ready().await;
            // Asked for before the look, so that an end in between is not missed.
            let ended = self.ended.notified();
            // The response must carry the time that the batch was stamped with.
            let now = if header.has_append_time() { header.max_timestamp_ms } else { self.clock.now_ms() };
            match self.append(header, bytes.clone(), ack, now, verified) {
                Appending::UnderWay(under_way) => return under_way.await,
                Appending::Done(done) => return done,
                Appending::Waiting if self.is_sealed() && self.has_ended() => {
                    return Err(ResponseError::NotLeaderOrFollower);
                }
                Appending::Waiting if self.wal().admission() == Admission::Wait => {}
                Appending::Waiting => drop(tokio::time::timeout(RECHECK_AFTER, ended).await),
            }
        }
    }
}
