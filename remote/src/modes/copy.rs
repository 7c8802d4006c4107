//! Copies a partition into the segments of another storage mode, from where that mode can open it.

use std::ops::Range;
use std::sync::{Arc, Mutex};
use std::time::Duration;

use futures_util::future::{BoxFuture, try_join_all};
use thalweg::internal::{DerivedState, PartitionExt, StateSnapshot};
use thalweg::{
    Batch, BatchView, FetchError, FetchOptions, LeaderEpoch, Offset, Partition, Replica, ReplicaWrite,
};
use thalweg_io::mutex::lock;

use crate::tier::{Tier, TierError, TierExt};
use crate::wal::WalError;

/// A copy waits for its upload when the engine has so much of it.
const UPLOAD_BYTES: usize = 8 << 20;
/// Writes to the engine that are in flight.
const WRITES_MAX: usize = 256;
const RETRY_AFTER: Duration = Duration::from_secs(1);

/// The source's derived state, which the copy gets at its end instead of deriving its own.
#[derive(Default)]
struct GivenState(Mutex<Option<StateSnapshot>>);

impl DerivedState for GivenState {
    fn appended(&self, _: Range<Offset>, _: &[u8]) {}

    fn truncated(&self, _: Offset) {}

    fn deleted(&self) {}

    fn removable_to(&self, wanted: Offset) -> Offset {
        wanted
    }

    fn save(&self, _: Offset) -> BoxFuture<'_, bool> {
        Box::pin(async { true })
    }

    fn snapshot(&self) -> Option<StateSnapshot> {
        lock(&self.0).clone()
    }
}

/// A partition that [`Storage::start_copy`](super::Storage::start_copy) has created, while it is filled.
///
/// Its futures wait out an outage of the store, and may be dropped and called again. After an error, delete
/// the copy.
pub struct PartitionCopy {
    replica: Replica,
    tier: Arc<Tier>,
    state: Arc<GivenState>,
    end: Offset,
    epoch: LeaderEpoch,
    /// Bytes that were appended since the last upload.
    bytes: usize,
}

impl PartitionCopy {
    pub(super) async fn new(replica: Replica, tier: Arc<Tier>) -> PartitionCopy {
        let state = Arc::new(GivenState::default());
        replica.partition().set_derived_state(state.clone()).await;
        tier.attach(replica.partition()).await;
        tier.set_adopted(replica.partition().name(), true);
        PartitionCopy { replica, tier, state, end: Offset(0), epoch: LeaderEpoch(0), bytes: 0 }
    }

    /// The offset up to which it has the source's records.
    #[must_use]
    pub fn end(&self) -> Offset {
        self.end
    }

    /// Copies the source's committed records up to at least `to`, and uploads them. Returns their bytes.
    ///
    /// # Errors
    /// [`WalError`].
    pub async fn extend(&mut self, source: &Partition, to: Offset) -> Result<usize, WalError> {
        let (options, mut bytes) = (FetchOptions { wait: true, ..FetchOptions::default() }, 0);
        let mut from = self.end;
        while from < to {
            let fetched = match source.fetch(from, options).await {
                Err(FetchError::BelowLogStart { log_start, .. }) => {
                    from = log_start;
                    continue;
                }
                Err(error) if error.is_retryable() => {
                    tokio::time::sleep(RETRY_AFTER).await;
                    continue;
                }
                fetched => fetched?,
            };
            if from > self.end {
                // The source's start may be inside its first batch.
                self.restart_at(
                    fetched.batches.first().map_or(from, |it| it.base_offset().clamp(self.end, from)),
                )
                .await?;
            }
            for some in fetched.batches.chunks(WRITES_MAX) {
                let writes = Vec::from_iter(some.iter().flat_map(|batch| self.writes_for(batch)));
                try_join_all(writes.into_iter().map(ReplicaWrite::submit)).await?;
            }
            try_join_all(self.gap_to(fetched.next).into_iter().map(ReplicaWrite::submit)).await?;
            let more: usize = fetched.batches.iter().map(|batch| batch.bytes().len()).sum();
            (from, bytes, self.bytes) = (self.end, bytes + more, self.bytes + more);
            drop(fetched);
            if self.bytes >= UPLOAD_BYTES {
                self.upload().await?;
            }
        }
        if from > self.end {
            self.restart_at(from).await?;
        }
        self.upload().await.map(|()| bytes)
    }

    async fn restart_at(&mut self, start: Offset) -> Result<(), WalError> {
        self.end = start;
        Ok(self.replica.write(self.epoch).reset(start).submit().await.map(drop)?)
    }

    /// The writes for offsets that compaction has emptied.
    fn gap_to(&mut self, end: Offset) -> Vec<ReplicaWrite> {
        let mut writes = Vec::new();
        while self.end < end {
            let span = u32::try_from(end.0 - self.end.0).unwrap_or(u32::MAX);
            writes.push(self.replica.write(self.epoch).append_gap(self.end, self.epoch, span));
            self.end = self.end.plus(span.into());
        }
        writes
    }

    fn writes_for(&mut self, batch: &BatchView) -> Vec<ReplicaWrite> {
        let header = batch.header();
        let mut writes = self.gap_to(batch.base_offset());
        (self.epoch, self.end) = (self.epoch.max(header.leader_epoch), batch.end_offset());
        let write = self.replica.write(self.epoch);
        writes.push(if header.leader_epoch == self.epoch {
            write.append_copy(batch)
        } else {
            // In a store that an earlier release has recovered, epochs fall. In a replica they must not.
            let (count, max_timestamp_ms, bytes) =
                (header.offset_span, header.max_timestamp_ms, batch.body_bytes());
            write.append_at(batch.base_offset(), self.epoch, Batch::Opaque { count, max_timestamp_ms, bytes })
        });
        writes
    }

    fn stored(&self) -> Option<Range<Offset>> {
        self.tier.remote_range(self.replica.partition().id())
    }

    /// Moves all records from the engine to the store.
    async fn upload(&mut self) -> Result<(), WalError> {
        self.replica.write(self.epoch).set_high_watermark(self.end).submit().await?;
        let info = self.replica.describe().await.ok_or(WalError::Closed)?;
        if info.log_end != self.end {
            return Err(WalError::Invalid(format!(
                "the copy ends at {}, and not at {}",
                info.log_end, self.end
            )));
        }
        while info.log_start < self.end && self.stored().is_none_or(|stored| stored.end < self.end) {
            // Another partition may be the one that cannot be read.
            self.retry(self.tier.flush().await, |copy| copy.stored().is_some_and(|it| it.end >= copy.end))
                .await?;
        }
        self.bytes = 0;
        Ok(self.replica.partition().trim_local(self.end).await.map(drop)?)
    }

    /// Pauses after a step that has not reached its goal, unless a retry cannot help.
    async fn retry(&self, step: Result<(), TierError>, is_done: fn(&Self) -> bool) -> Result<(), WalError> {
        match step {
            _ if is_done(self) => return Ok(()),
            Err(error) if !error.is_retryable() && !matches!(error, TierError::Conflict(_)) => {
                return Err(error.into());
            }
            _ => tokio::time::sleep(RETRY_AFTER).await,
        }
        self.replica.describe().await.map(drop).ok_or(WalError::Closed)
    }

    /// Makes the copy start at `start`, and stores the source's `state`. That must end where the copy does.
    ///
    /// # Errors
    /// [`WalError`].
    pub async fn finish(&mut self, start: Offset, state: StateSnapshot) -> Result<(), WalError> {
        // A source that has become a follower goes on growing.
        if start > self.end || state.end != self.end {
            let reason = format!("the copy has {start}..{}, but its state ends at {}", self.end, state.end);
            return Err(WalError::Invalid(reason));
        }
        if self.end == Offset(0) {
            return Ok(());
        }
        *lock(&self.state.0) = Some(state);
        let id = self.replica.partition().id();
        let storing = || async {
            if start > self.stored().map_or(Offset(0), |stored| stored.start) {
                self.tier.trim(id, start).await?;
            }
            self.tier.store_state(id, self.end).await
        };
        while let Err(error) = storing().await {
            self.retry(Err(error), |_| false).await?;
        }
        match self.stored() {
            Some(stored)
                if stored == (start..self.end)
                    && self.tier.state_end(self.replica.partition()) == self.end =>
            {
                Ok(())
            }
            stored => Err(WalError::Invalid(format!(
                "the store has {stored:?} of the copy, and not {start}..{}",
                self.end
            ))),
        }
    }
}

impl Drop for PartitionCopy {
    fn drop(&mut self) {
        self.tier.set_adopted(self.replica.partition().name(), false);
    }
}
