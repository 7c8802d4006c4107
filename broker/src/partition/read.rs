//! Fetch: what a consumer may read, and the batches there.

use std::sync::Arc;
use std::sync::atomic::Ordering::Relaxed;

use bytes::Bytes;
use kafka_protocol::ResponseError;
use thalweg::internal::PartitionExt;
use thalweg::{BatchView, FetchError, FetchOptions, Fetched, Offset, Partition};

use crate::batch::{HEADER_BYTES, is_kafka_batch};
use crate::partition::state::ReplicaState;
use crate::partition::{Follower, Leader, offsets_records};
use crate::protocol::StoredBatch;

/// Which records a consumer sees.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Isolation {
    /// Those before the high watermark.
    ReadUncommitted,
    /// Those before the last stable offset.
    ReadCommitted,
}

impl Isolation {
    pub(crate) fn of_level(level: i8) -> Isolation {
        if level == 1 { Isolation::ReadCommitted } else { Isolation::ReadUncommitted }
    }
}

/// What a fetch response says about a partition.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct FetchOffsets {
    pub log_start: i64,
    pub last_stable: i64,
    pub high_watermark: i64,
}

impl FetchOffsets {
    pub(crate) const UNKNOWN: FetchOffsets =
        FetchOffsets { log_start: -1, last_stable: -1, high_watermark: -1 };

    pub(crate) fn visible_end(self, isolation: Isolation) -> i64 {
        match isolation {
            Isolation::ReadUncommitted => self.high_watermark,
            Isolation::ReadCommitted => self.last_stable,
        }
    }
}

impl Leader {
    /// The end of what a consumer may see.
    pub(crate) fn visible_end(&self, isolation: Isolation) -> i64 {
        match isolation {
            Isolation::ReadUncommitted => self.high_watermark(),
            Isolation::ReadCommitted => self.stable_offset(),
        }
    }

    /// A consumer may be ahead of the high watermark, because that of a new leader lags at first.
    fn check_fetch_offset(&self, offset: i64) -> Result<(), ResponseError> {
        // This comes first, because another thread lowers the log start as it becomes known.
        let is_start_known = self.knows_log_start();
        match (self.log_start()..=self.marks.flushed().0 as i64).contains(&offset) {
            true => Ok(()),
            false if !is_start_known => Err(ResponseError::NotLeaderOrFollower),
            false => self.check_leadership().and(Err(ResponseError::OffsetOutOfRange)),
        }
    }

    /// The Kafka batch that clients get for a stored one, if it has anything for them.
    pub(crate) fn kafka_batch(&self, stored: &BatchView) -> Option<Bytes> {
        match &self.state {
            Some(state) => producers_batch(state, stored),
            None => Some(offsets_records::translate(stored)).filter(|batch| batch.len() > HEADER_BYTES),
        }
    }
}

/// None for a batch that no producer has sent. It would stop every consumer.
fn producers_batch(replica: &ReplicaState, stored: &BatchView) -> Option<Bytes> {
    if is_kafka_batch(stored) {
        return Some(stored.body_bytes());
    }
    if !replica.has_reported_foreign.swap(true, Relaxed) {
        tracing::warn!(
            partition = replica.log.name(),
            offset = stored.base_offset().0,
            "consumers skip records that are not in Kafka's format, here and at any other offset; \
             `thalweg log import`, `thalweg log append` or another program has appended them"
        );
    }
    None
}

/// The result of a read with a strict limit.
pub(crate) enum ReadOutcome {
    Batches(Fetched),
    /// Nothing was read: see [`FetchError::TooLarge`].
    TooLarge {
        bytes: usize,
        body_bytes_min: usize,
    },
}

/// The replica that a consumer reads from.
#[derive(Clone)]
pub(crate) enum ReadReplica {
    Leader(Arc<Leader>),
    Follower(Arc<Follower>),
}

impl ReadReplica {
    pub(crate) fn leader(&self) -> Option<&Leader> {
        match self {
            ReadReplica::Leader(leader) => Some(leader),
            ReadReplica::Follower(_) => None,
        }
    }

    /// Whether both are the same replica, in the same role and epoch.
    pub(crate) fn is(&self, other: &ReadReplica) -> bool {
        match (self, other) {
            (ReadReplica::Leader(a), ReadReplica::Leader(b)) => Arc::ptr_eq(a, b),
            (ReadReplica::Follower(a), ReadReplica::Follower(b)) => {
                Arc::ptr_eq(&a.state, &b.state) && a.epoch == b.epoch
            }
            _ => false,
        }
    }

    pub(super) fn log(&self) -> &Partition {
        match self {
            ReadReplica::Leader(leader) => leader.log(),
            ReadReplica::Follower(follower) => &follower.state.log,
        }
    }

    pub(super) fn read_failed(&self, error: &FetchError) -> ResponseError {
        match self {
            ReadReplica::Leader(leader) => leader.read_failed(error),
            ReadReplica::Follower(follower) => follower.read_failed(error),
        }
    }

    pub(crate) fn check_position(&self, client_epoch: i32, offset: i64) -> Result<(), ResponseError> {
        match self {
            ReadReplica::Leader(leader) => {
                leader.check_epoch(client_epoch).and(leader.check_fetch_offset(offset))
            }
            ReadReplica::Follower(follower) => follower.check_position(client_epoch, offset),
        }
    }

    /// Whether a read from `offset` has something to return without waiting.
    pub(crate) fn has_more(&self, offset: Offset, isolation: Isolation) -> bool {
        let end = match self {
            ReadReplica::Leader(leader) => leader.visible_end(isolation),
            ReadReplica::Follower(follower) => {
                follower.offsets().map_or(i64::MAX, |it| it.visible_end(isolation))
            }
        };
        end > offset.0 as i64
    }

    /// Whether a read from `offset` may take long, so that others should not wait for it.
    pub(crate) fn is_cold(&self, offset: Offset) -> bool {
        match self {
            ReadReplica::Leader(leader) => offset < leader.marks.local_start(),
            ReadReplica::Follower(follower) => offset < follower.state.marks.local_start(),
        }
    }

    /// Whatever was read from the log before this succeeds belongs to this epoch.
    fn offsets(&self) -> Result<FetchOffsets, ResponseError> {
        let offsets = match self {
            ReadReplica::Leader(leader) => {
                let (log_start, last_stable) = (leader.reported_start(), leader.stable_offset());
                let offsets =
                    FetchOffsets { log_start, last_stable, high_watermark: leader.high_watermark() };
                leader.check_leadership().map(|()| offsets)?
            }
            ReadReplica::Follower(follower) => follower.offsets()?,
        };
        assert!(offsets.last_stable <= offsets.high_watermark, "{offsets:?}");
        Ok(offsets)
    }

    /// The offsets for a fetch response. One without records tells the consumer that it is at the end, which
    /// a new leader does not know yet.
    pub(crate) fn fetch_offsets(&self, has_records: bool) -> Result<FetchOffsets, ResponseError> {
        if !has_records && self.leader().is_some_and(|leader| leader.wal().high_watermark().is_none()) {
            return Err(ResponseError::NotLeaderOrFollower);
        }
        self.offsets()
    }

    /// Resolves when the high watermark or the last stable offset may differ from `known`. It has no timeout.
    pub(crate) async fn changed(&self, known: FetchOffsets) -> Result<(), ResponseError> {
        let end = Offset(known.high_watermark as u64);
        match self {
            ReadReplica::Leader(leader) => {
                // A marker counts only once its append has ended, which may be after its commit.
                let appended = leader.ended.notified();
                if self.offsets()? != known {
                    return Ok(());
                }
                tokio::select! { () = appended => Ok(()), advanced = leader.committed(end.0 + 1) => advanced }
            }
            ReadReplica::Follower(follower) => {
                let options = FetchOptions { bytes_max: 0, wait: true, ..FetchOptions::default() };
                let reading = self.log().fetch_within(end, options);
                tokio::select! {
                    read = reading => match read {
                        Ok(_) | Err(FetchError::TooLarge { .. }) => Ok(()),
                        Err(error) => Err(self.read_failed(&error)),
                    },
                    () = follower.node.isolated() => Err(ResponseError::NotLeaderOrFollower),
                }
            }
        }
    }

    /// Resolves when no open transaction holds back the record at `next`. It has no timeout.
    async fn stable(&self, next: Offset) -> Result<(), ResponseError> {
        loop {
            let offsets = self.offsets()?;
            if !(offsets.last_stable..offsets.high_watermark).contains(&(next.0 as i64)) {
                return Ok(());
            }
            self.changed(offsets).await?;
        }
    }

    /// The visible batches from `from` on. With `options.wait` it waits for one, without a timeout.
    pub(crate) async fn read(
        &self,
        from: Offset,
        options: FetchOptions,
        isolation: Isolation,
    ) -> Result<ReadOutcome, ResponseError> {
        if options.wait && isolation == Isolation::ReadCommitted {
            Box::pin(self.stable(from)).await?;
        }
        // The engine would go on waiting after the end of the leadership.
        if let Some(leader) = self.leader().filter(|leader| options.wait && !leader.commits_locally()) {
            leader.committed(from.0 + 1).await?;
        }
        let fetching = match self.leader() {
            Some(leader) => leader.storage.segments.fetch_within(self.log(), from, options),
            None => self.log().fetch_within(from, options),
        };
        let mut fetched = match fetching.await {
            Err(FetchError::TooLarge { bytes, body_bytes_min, .. }) => {
                let (bytes, body_bytes_min) = (bytes as usize, body_bytes_min as usize);
                return self.offsets().map(|_| ReadOutcome::TooLarge { bytes, body_bytes_min });
            }
            fetched => fetched.map_err(|it| self.read_failed(&it))?,
        };
        // Taken after the read. Without an open transaction it is the high watermark, which covers it.
        let stable = Offset(self.offsets()?.last_stable as u64);
        if isolation == Isolation::ReadCommitted {
            fetched.batches.retain(|batch| batch.base_offset() < stable);
            fetched.next = fetched.next.min(stable);
        }
        if let Some(wal) = self.leader().and_then(|leader| leader.storage.object_wal())
            && !fetched.batches.is_empty()
        {
            wal.count_read(!self.is_cold(from));
        }
        Ok(ReadOutcome::Batches(fetched))
    }

    /// What clients get for a stored batch, if anything.
    pub(crate) fn kafka_batch(&self, stored: &BatchView) -> Option<StoredBatch> {
        let (bytes, leader_epoch) = match self {
            ReadReplica::Leader(leader) => (leader.kafka_batch(stored)?, leader.epoch_of_batch(stored)),
            ReadReplica::Follower(follower) => {
                (producers_batch(&follower.state, stored)?, stored.header().leader_epoch.0.cast_signed())
            }
        };
        Some(StoredBatch { base_offset: stored.base_offset().0 as i64, leader_epoch, bytes })
    }
}
