//! One partition of a fetch, and the batches that were read for it so far.

use kafka_protocol::ResponseError;
use thalweg::{FetchOptions, Fetched, Offset};

use crate::batch::{filler, transaction_part};
use crate::fetch_sessions::{FetchKey, Wanted};
use crate::metrics::Load;
use crate::partition::{FetchOffsets, Isolation, Leader, ReadReplica};
use crate::protocol::{FetchExtra, FetchedPartition, StoredBatch};

/// How much of the response's `max_bytes` is used.
pub(super) struct Budget {
    pub bytes_max: usize,
    pub taken: usize,
    /// A batch did not fit into the response.
    pub is_full: bool,
    /// A batch did not fit into the response or into its partition's limit: waiting would add nothing.
    pub is_cut: bool,
}

impl Budget {
    pub(super) fn left(&self) -> usize {
        if self.is_full { 0 } else { self.bytes_max.saturating_sub(self.taken) }
    }

    /// Takes a batch if it fits. The first of a response always does, so that consumers advance (KIP-74).
    fn take(&mut self, bytes: usize, partition_bytes_left: u32) -> bool {
        if self.taken > 0 && bytes > self.left().min(partition_bytes_left as usize) {
            self.is_full |= bytes > self.left();
            self.is_cut = true;
            return false;
        }
        self.taken += bytes;
        true
    }
}

pub(super) struct Place {
    pub key: FetchKey,
    /// That of the consumer's metadata.
    pub leader_epoch: i32,
    pub answer: FetchedPartition,
    pub extra: FetchExtra,
    pub partition: Option<ReadReplica>,
    pub bytes_max: u32,
    pub load: Load,
    next: Offset,
    isolation: Isolation,
    /// The last offset of a stable range without batches, which starts at the requested offset.
    skipped: Option<i64>,
}

impl Place {
    pub(super) fn new(
        wanted: Wanted,
        found: Result<ReadReplica, ResponseError>,
        preferred_replica: Option<i32>,
        isolation: Isolation,
    ) -> Place {
        let error = found.as_ref().err().map_or(0, ResponseError::code);
        Place {
            answer: FetchedPartition { index: wanted.key.index, error, ..FetchedPartition::default() },
            key: wanted.key,
            leader_epoch: wanted.leader_epoch,
            extra: FetchExtra { preferred_replica, ..FetchExtra::default() },
            partition: found.ok(),
            next: Offset(u64::try_from(wanted.offset).unwrap_or(0)),
            bytes_max: u32::try_from(wanted.bytes_max).unwrap_or(0).max(1),
            load: Load::default(),
            isolation,
            skipped: None,
        }
    }

    /// False after an error or a redirect, which the consumer should get without a wait.
    pub(super) fn is_served(&self) -> bool {
        self.answer.error == 0 && self.extra.preferred_replica.is_none()
    }

    /// The leader, if it does not know its open transactions yet.
    pub(super) fn unloaded_leader(&self) -> Option<&Leader> {
        self.partition.as_ref()?.leader().filter(|leader| !leader.is_loaded())
    }

    pub(super) fn has_transactions(&self) -> bool {
        self.isolation == Isolation::ReadCommitted
            && self.answer.batches.iter().any(|batch| transaction_part(&batch.bytes).is_some())
    }

    pub(super) fn has_more(&self) -> bool {
        let more = |partition: &ReadReplica| partition.has_more(self.next, self.isolation);
        self.is_served() && self.bytes_max > 0 && self.partition.as_ref().is_some_and(more)
    }

    pub(super) fn expected_bytes(&self) -> u64 {
        self.partition.as_ref().map_or(0, ReadReplica::expected_bytes)
    }

    pub(super) fn is_cold(&self) -> bool {
        self.partition.as_ref().is_some_and(|partition| partition.is_cold(self.next))
    }

    /// Reads about `most` bytes, and one batch at least. None if the partition has an error.
    pub(super) async fn read(
        &mut self,
        most: usize,
        wait: bool,
    ) -> (&mut Place, Option<Result<Fetched, ResponseError>>) {
        let Some(partition) = &self.partition else { return (self, None) };
        let bytes_max = self.bytes_max.min(u32::try_from(most).unwrap_or(u32::MAX)).max(1);
        let options = FetchOptions { bytes_max, wait, ..FetchOptions::default() };
        let read = partition.read(self.next, options, self.isolation).await;
        (self, Some(read))
    }

    /// Adds the batches that fit to the response; returns how many bytes they have.
    pub(super) fn take(
        &mut self,
        read: Option<Result<Fetched, ResponseError>>,
        budget: &mut Budget,
    ) -> usize {
        let (fetched, partition) = match read.zip(self.partition.as_ref()) {
            Some((Ok(fetched), partition)) => (fetched, partition),
            // Clients discard the batches that come with an error. The next request reports the corruption.
            Some((Err(ResponseError::CorruptMessage), _)) if !self.answer.batches.is_empty() => {
                (self.bytes_max, budget.is_cut) = (0, true);
                return 0;
            }
            Some((Err(error), _)) => {
                self.answer.error = error.code();
                return 0;
            }
            None => return 0,
        };
        partition.note_read(&fetched);
        let next = fetched.next;
        let is_first = self.answer.batches.is_empty() && self.bytes_max > 0;
        // A replica stores a range that its leader has compacted away as an empty batch.
        let is_gap = self.next < next && fetched.batches.iter().all(|batch| batch.body().is_empty());
        if self.isolation == Isolation::ReadCommitted && is_first && is_gap {
            self.skipped = Some(next.0 as i64 - 1);
        }
        self.next = next.max(self.next);
        let before = budget.taken;
        for batch in &fetched.batches {
            let Some((served, leader_epoch)) = partition.kafka_batch(batch) else { continue };
            let bytes = served.len();
            if !budget.take(bytes, self.bytes_max) {
                self.bytes_max = 0;
                break;
            }
            self.bytes_max = self.bytes_max.saturating_sub(u32::try_from(bytes).unwrap_or(u32::MAX));
            let base_offset = batch.base_offset().0 as i64;
            self.answer.batches.push(StoredBatch { base_offset, leader_epoch, bytes: served });
            let (records, cached) = (batch.header().record_count.into(), batch.is_cached().into());
            self.load += Load { records, bytes: bytes as u64, batches: 1, cached };
        }
        // A partition that has filled its limit has as much as it can give.
        budget.is_cut |= self.bytes_max == 0;
        budget.taken - before
    }

    /// Completes the answer. Returns the replica and its offsets, if it [is served](Self::is_served).
    pub(super) fn finish(&mut self) -> Option<(ReadReplica, FetchOffsets)> {
        // Compaction keeps the batch before the log's end, but not always that before the last stable offset.
        if let Some(last) = self.skipped.filter(|_| self.answer.error == 0 && self.answer.batches.is_empty())
        {
            self.answer.batches.push(StoredBatch { base_offset: last, leader_epoch: -1, bytes: filler() });
        }
        let has_records = !self.answer.batches.is_empty();
        let offsets =
            self.partition.as_ref().map_or(Ok(FetchOffsets::UNKNOWN), |it| it.fetch_offsets(has_records));
        if let Err(error) = offsets {
            (self.answer.error, self.answer.batches) = (error.code(), Vec::new());
        }
        if self.answer.error != 0 {
            self.extra.preferred_replica = None;
        }
        let offsets = offsets.unwrap_or(FetchOffsets::UNKNOWN);
        self.answer.log_start_offset = offsets.log_start;
        self.answer.last_stable_offset = offsets.last_stable;
        self.answer.high_watermark = offsets.high_watermark;
        self.partition.take().filter(|_| self.is_served()).map(|partition| (partition, offsets))
    }
}
