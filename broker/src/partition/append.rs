//! Produce: admits a batch, appends it once, and decides when it is acknowledged.

use std::sync::Arc;
use std::time::{Duration, Instant};

use bytes::Bytes;
use kafka_protocol::ResponseError;
use thalweg::{Ack, FetchError, FetchOptions, Offset};
use thalweg_remote::modes::Admission;

use crate::batch::BatchHeader;
use crate::partition::{Guarded, Leader};
use crate::producers::{Arrival, Decision};

/// A waiting append is offered again after this long, because not every change wakes it.
const RECHECK_AFTER: Duration = Duration::from_millis(100);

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
        if !self.needs_commit && self.leader.try_acknowledge_early(Offset(end)) {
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

    /// Begins to append a validated batch, if it is admitted.
    pub(crate) fn append(
        self: &Arc<Self>,
        header: &BatchHeader,
        bytes: &Bytes,
        ack: Ack,
        now_ms: i64,
        arrival: Option<Arrival<'_>>,
    ) -> Decision<Guarded> {
        if self.wal().admission() == Admission::Wait {
            return Decision::Wait;
        }
        // The engine gives offsets in the order in which appends arrive: the lock makes it that of sequences.
        let Ok(mut producers) = self.producers() else { return Decision::Wait };
        if self.is_sealed() || self.has_stopped_writes() {
            return Decision::Wait;
        }
        producers.admit(header, arrival, now_ms, |producers, ticket| {
            if header.is_transactional() {
                producers.open_transaction(header, &ticket, self.high_watermark() as u64);
            }
            let max_timestamp_ms = if header.max_timestamp_ms < 0 { now_ms } else { header.max_timestamp_ms };
            self.submit(ticket, bytes.clone(), (header.count.unsigned_abs(), max_timestamp_ms), ack)
        })
    }

    /// Acknowledges the retry of a stored batch by its header alone, and refuses any other batch.
    pub(crate) fn append_oversized(&self, header: &BatchHeader) -> Decision<Guarded> {
        let decision = self.producers().map_or(Decision::Wait, |producers| producers.admit_oversized(header));
        match decision {
            // An earlier attempt may be waiting on an abandoned connection, and would then be stored.
            Decision::Refuse(_)
                if self.wal().admission() == Admission::Wait
                    || self.is_sealed()
                    || self.has_stopped_writes() =>
            {
                Decision::Hold(ResponseError::NotEnoughReplicas)
            }
            decision => decision,
        }
    }

    /// Repeats the `offer` of a batch or marker until that no longer has to wait. It has no timeout.
    pub(crate) async fn until_decided<T>(
        &self,
        mut offer: impl FnMut() -> Option<T>,
    ) -> Result<T, ResponseError> {
        self.load().await?;
        loop {
            self.wal().ready().await;
            // Created before the offer, so that an append that ends in between is not missed.
            let ended = self.ended.notified();
            if let Some(decided) = offer() {
                return Ok(decided);
            }
            self.check_leadership()?;
            if self.wal().admission() != Admission::Wait {
                _ = tokio::time::timeout(RECHECK_AFTER, ended).await;
            }
        }
    }

    /// The batch that a retry repeats, once it is committed. None if it is deleted. It has no timeout.
    pub(crate) async fn original(&self, base_offset: u64) -> Result<Option<Bytes>, ResponseError> {
        self.committed(base_offset + 1).await?;
        let options = FetchOptions { bytes_max: 1, wait: true, ..FetchOptions::default() };
        let fetched = match self.storage.segments.fetch(self.log(), Offset(base_offset), options).await {
            Err(FetchError::BelowLogStart { .. }) => return Ok(None),
            fetched => fetched.map_err(|error| match self.read_failed(&error) {
                // The producer would conclude that its own batch is corrupt, and was not stored.
                ResponseError::CorruptMessage => ResponseError::KafkaStorageError,
                code => code,
            })?,
        };
        self.check_leadership()?;
        let stored = fetched.batches.first().filter(|it| it.base_offset().0 == base_offset);
        Ok(stored.and_then(|it| self.kafka_batch(it)))
    }
}
