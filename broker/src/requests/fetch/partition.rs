//! One partition of a fetch, and the batches that were read for it so far.

use bytes::Bytes;
use kafka_protocol::ResponseError;
use thalweg::{FetchOptions, Fetched, Offset};

use crate::batch::{filler, transaction_part};
use crate::fetch_sessions::{FetchKey, Wanted};
use crate::metrics::Load;
use crate::partition::{AbortedTransaction, FetchOffsets, Isolation, ReadOutcome, ReadReplica};
use crate::protocol::{FetchExtra, FetchedPartition, StoredBatch};
use crate::requests::fetch::job::{Job, Kind, Position};
use crate::transport::fetch_memory::LARGE_BYTES;
use crate::transport::unsent::Cursor;

/// How much of the response's `max_bytes` is used.
#[derive(Default)]
pub(super) struct Budget {
    pub bytes_min: usize,
    pub bytes_max: usize,
    /// The broker's limit for a response.
    pub limit_bytes: usize,
    pub taken: usize,
    /// Set aside for batches of known size that are being read.
    pub promised: usize,
    /// A batch did not fit into the response.
    pub is_full: bool,
    /// A batch did not fit into the response or into its partition's limit: waiting would add nothing.
    pub is_cut: bool,
}

impl Budget {
    fn free(&self) -> usize {
        self.bytes_max.saturating_sub(self.taken + self.promised)
    }

    /// Whether a batch of this size may use the shared pool.
    pub(super) fn may_share(&self, bytes: usize) -> bool {
        bytes <= self.limit_bytes.max(LARGE_BYTES)
    }

    /// The bytes for which further reads may begin.
    pub(super) fn left(&self) -> usize {
        if self.is_full { 0 } else { self.free() }
    }
}

pub(super) struct PartitionFetch {
    pub key: FetchKey,
    /// The leader epoch in the consumer's metadata.
    pub leader_epoch: i32,
    pub answer: FetchedPartition,
    pub extra: FetchExtra,
    pub replica: Option<ReadReplica>,
    /// What remains of its `partition_max_bytes`.
    pub bytes_left: usize,
    /// Whether its last read has left records unread, which may be on disk.
    pub is_behind: bool,
    pub load: Load,
    pub job: Option<Box<Job>>,
    /// Whether the leader must know its open transactions before the consumer gets anything.
    pub needs_transactions: bool,
    /// Whether a job has found the aborted transactions among its batches.
    is_searched: bool,
    /// The size of the filler among its batches, and the offset from which the others were read.
    start: (usize, Offset),
    next: Offset,
    isolation: Isolation,
}

impl PartitionFetch {
    pub(super) fn new(
        wanted: Wanted,
        found: Result<ReadReplica, ResponseError>,
        preferred_replica: Option<i32>,
        isolation: Isolation,
    ) -> PartitionFetch {
        let error = found.as_ref().err().map_or(0, ResponseError::code);
        let next = Offset(u64::try_from(wanted.offset).unwrap_or(0));
        PartitionFetch {
            answer: FetchedPartition { index: wanted.key.index, error, ..FetchedPartition::default() },
            key: wanted.key,
            leader_epoch: wanted.leader_epoch,
            extra: FetchExtra { preferred_replica, ..FetchExtra::default() },
            replica: found.ok(),
            start: (0, next),
            next,
            bytes_left: usize::try_from(wanted.bytes_max).unwrap_or(0).max(1),
            is_behind: false,
            load: Load::default(),
            job: None,
            needs_transactions: false,
            is_searched: false,
            isolation,
        }
    }

    /// False after an error or a redirect, which the consumer should get without a wait.
    pub(super) fn is_served(&self) -> bool {
        self.answer.error == 0 && self.extra.preferred_replica.is_none()
    }

    /// Whether its leader does not know its open transactions yet, and has to.
    pub(super) fn is_unloaded(&self) -> bool {
        self.needs_transactions
            && self.replica.as_ref().and_then(ReadReplica::leader).is_some_and(|leader| !leader.is_loaded())
    }

    /// Whether its batches have transactions whose outcomes are still to be found.
    pub(super) fn needs_search(&self) -> bool {
        self.isolation == Isolation::ReadCommitted
            && !self.is_searched
            && self.answer.batches.iter().any(|batch| transaction_part(&batch.bytes).is_some())
    }

    pub(super) fn takes_more(&self) -> bool {
        self.is_served() && self.bytes_left > 0
    }

    /// Whether there is anything to do for it but to wait for new records.
    pub(super) fn has_more(&self) -> bool {
        self.takes_more()
            && (self.job.is_some()
                || self.is_unloaded()
                || self.served_by().has_more(self.next, self.isolation))
    }

    /// Whether its next step may need an object store, and so is left to a job.
    pub(super) fn is_slow(&self) -> bool {
        self.job.is_some() || self.is_unloaded() || self.is_cold()
    }

    pub(super) fn position(&self) -> Position {
        Position { replica: self.served_by().clone(), offset: self.next, isolation: self.isolation }
    }

    /// Continues the job of an earlier fetch, unless the consumer or the partition has moved since.
    pub(super) fn adopt(&mut self, job: Option<Box<Job>>) {
        self.job = job.filter(|job| self.is_served() && job.is_at(&self.position()));
    }

    /// Notes whether its job has ended, and drops a load that has served its purpose.
    pub(super) fn poll_job(&mut self) {
        let Some(job) = &mut self.job else { return };
        job.poll();
        if job.kind == Kind::Load && !self.is_unloaded() {
            self.job = None;
        }
    }

    pub(super) fn is_cold(&self) -> bool {
        self.replica.as_ref().is_some_and(|replica| replica.is_cold(self.next))
    }

    fn served_by(&self) -> &ReadReplica {
        self.replica.as_ref().expect("a partition without an error has a replica")
    }

    pub(super) async fn read(&self, bytes_max: usize, wait: bool) -> Result<ReadOutcome, ResponseError> {
        let options = FetchOptions { bytes_max: bytes_max as u32, wait, ..FetchOptions::default() };
        self.served_by().read(self.next, options, self.isolation).await
    }

    pub(super) fn fail(&mut self, error: ResponseError, budget: &mut Budget) {
        // Clients discard the batches that come with an error. The next request reports the corruption.
        if error == ResponseError::CorruptMessage && !self.answer.batches.is_empty() {
            (self.bytes_left, budget.is_cut) = (0, true);
        } else {
            self.answer.error = error.code();
        }
    }

    /// Whether its next batch is within both limits. If not, the partition takes no more.
    pub(super) fn fits(&mut self, bytes: usize, budget: &mut Budget) -> bool {
        let fits = bytes.max(1) <= budget.free().min(self.bytes_left);
        if !fits {
            budget.is_full |= bytes > budget.free();
            (self.bytes_left, budget.is_cut) = (0, true);
        }
        fits
    }

    /// Adds a batch to the response, if it fits or is exempt from the limits.
    fn push(&mut self, batch: StoredBatch, budget: &mut Budget, is_exempt: bool) -> bool {
        let bytes = batch.bytes.len();
        let is_taken = is_exempt || self.fits(bytes, budget);
        if is_taken {
            budget.taken += bytes;
            self.bytes_left = self.bytes_left.saturating_sub(bytes);
            self.answer.batches.push(batch);
        }
        is_taken
    }

    /// Adds the batches that fit to the response, and returns the memory that they keep. With `is_first` it
    /// takes one batch whatever its size, so that the consumer advances (KIP-74).
    pub(super) fn take(&mut self, fetched: &Fetched, budget: &mut Budget, is_first: bool) -> usize {
        let (from, count_before) = (self.next, self.answer.batches.len());
        (self.next, self.is_behind) = (fetched.next.max(from), fetched.next < fetched.end);
        let taken_before = budget.taken;
        for stored in &fetched.batches {
            let Some(batch) = self.served_by().kafka_batch(stored) else { continue };
            let (bytes, is_exempt) = (batch.bytes.len() as u64, is_first && budget.taken == taken_before);
            if !self.push(batch, budget, is_exempt) {
                break;
            }
            let (records, cached) = (stored.header().record_count.into(), stored.is_cached().into());
            self.load += Load { records, bytes, batches: 1, cached };
        }
        // The read has passed offsets with nothing for a consumer, which would ask for them again.
        if from < self.next && self.answer.batches.is_empty() && self.bytes_left > 0 {
            let last = self.next.0 as i64 - 1;
            self.push(StoredBatch { base_offset: last, leader_epoch: -1, bytes: filler() }, budget, is_first);
            self.start = (budget.taken - taken_before, self.next);
        }
        let taken = budget.taken - taken_before;
        budget.is_cut |= self.bytes_left == 0;
        let memory_bytes = fetched.memory_bytes();
        if memory_bytes <= 2 * taken {
            return memory_bytes.max(taken);
        }
        // A few small batches would keep large buffers allocated.
        for batch in &mut self.answer.batches[count_before..] {
            batch.bytes = Bytes::copy_from_slice(&batch.bytes);
        }
        taken
    }

    /// As [`take`](Self::take), for the batches of a job and the aborted transactions among them.
    pub(super) fn take_searched(
        &mut self,
        fetched: &Fetched,
        aborted: Option<&[AbortedTransaction]>,
        budget: &mut Budget,
    ) -> usize {
        let aborted = aborted.filter(|_| !self.needs_search());
        let kept = self.take(fetched, budget, budget.taken == 0);
        if let Some((aborted, last)) = aborted.zip(self.answer.batches.last()).filter(|_| kept > 0) {
            self.extra.aborted =
                aborted.iter().copied().filter(|(_, first)| *first <= last.base_offset).collect();
            // The list of another read could name the same transaction again, which clients take for two.
            (self.is_searched, self.bytes_left, budget.is_cut) = (true, 0, true);
        }
        kept
    }

    /// The size of its filler, and where its stored batches can be read again. None if it has no batches.
    pub(super) fn cursor(&self) -> Option<(usize, Cursor)> {
        let (filler_bytes, offset) = self.start;
        let replica = self.replica.as_ref().filter(|_| !self.answer.batches.is_empty())?.clone();
        Some((filler_bytes, Cursor { replica, offset, skip: 0 }))
    }

    /// Completes its response. Returns the replica and its offsets, if it [is served](Self::is_served).
    pub(super) fn finish(&mut self) -> Option<(ReadReplica, FetchOffsets)> {
        if self.is_served() && self.is_unloaded() {
            self.answer.error = ResponseError::NotLeaderOrFollower.code();
        }
        let has_records = !self.answer.batches.is_empty();
        let offsets =
            self.replica.as_ref().map_or(Ok(FetchOffsets::UNKNOWN), |it| it.fetch_offsets(has_records));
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
        self.replica.take().filter(|_| self.is_served()).map(|replica| (replica, offsets))
    }
}
