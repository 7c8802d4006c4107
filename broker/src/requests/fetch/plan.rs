//! Chooses the batches of a response, reserves their memory, and only then reads them.
//!
//! Partitions are read in rounds, each with a strict limit: its share of the round's reservation. Most reads
//! end there. If a partition's next batch exceeds its share, the engine reports the size from its index
//! instead. That batch is read only if the response has room for it and its memory is reserved.

use std::time::Duration;

use futures_util::StreamExt;
use futures_util::stream::{FuturesOrdered, FuturesUnordered};
use kafka_protocol::ResponseError;
use thalweg::record::BATCH_HEADER_BYTES;
use tokio::time::{Instant, timeout_at};

use crate::partition::ReadOutcome;
use crate::requests::Call;
use crate::requests::fetch::partition::{Budget, PartitionFetch};
use crate::transport::fetch_memory::{FetchMemory, LARGE_BYTES, UNRESERVED_BYTES};
use crate::transport::outgoing::Held;

/// The partitions of a round.
const LOCAL_AT_ONCE: usize = 16;
/// The same for reads from an object store. Partitions that share an object share its requests.
pub(super) const COLD_AT_ONCE: usize = 64;

/// How long a fetch waits for an object store: longer than a healthy one takes, and less than clients wait.
pub(super) const STORE_TIMEOUT: Duration = Duration::from_secs(10);
/// The same, if it has other records to send.
const SHORT_STORE_TIMEOUT: Duration = Duration::from_millis(500);
/// How long a fetch without records may wait for memory, however short its `max_wait_ms` is.
const MEMORY_TIMEOUT: Duration = Duration::from_secs(5);

/// One read, and what is set aside for it.
#[derive(Default)]
struct Read {
    bytes_max: usize,
    waits: bool,
    /// Its part of [`Budget::promised`].
    promised: usize,
    /// Whether it brings the one batch that may exceed the consumer's limits.
    is_first: bool,
    /// Its part of the shared reservation.
    reserved: usize,
    /// A reservation of its own instead.
    own: Option<Held>,
}

type Completed<'p> = (Read, &'p mut PartitionFetch, Result<ReadOutcome, ResponseError>);

impl Read {
    async fn run(self, partition: &mut PartitionFetch) -> Completed<'_> {
        let outcome = partition.read(self.bytes_max, self.waits).await;
        (self, partition, outcome)
    }
}

pub(super) struct Plan<'a> {
    pub memory: FetchMemory<'a>,
    budget: Budget,
    bytes_min: usize,
    /// The largest batch that may use the shared pool.
    shared_bytes_max: usize,
    deadline: Instant,
    memory_deadline: Instant,
    /// Whether a partition waits for memory.
    is_blocked: bool,
}

impl<'a> Plan<'a> {
    pub(super) fn new(call: &'a Call, min_bytes: i32, max_bytes: i32, max_wait_ms: i32) -> Plan<'a> {
        let (limits, now) = (&call.broker.config.limits, Instant::now());
        // A longer wait would keep an idle connection open.
        let wait = Duration::from_millis(u64::try_from(max_wait_ms).unwrap_or(0).min(limits.idle_ms));
        // A consumer that asks for 0 bytes still gets one batch (KIP-74).
        let bytes_max = max_bytes.clamp(1, limits.fetch_bytes_max as i32) as usize;
        Plan {
            memory: FetchMemory::new(&call.broker.fetch_pools, &call.fetch_claim),
            budget: Budget { bytes_max, ..Budget::default() },
            bytes_min: usize::try_from(min_bytes).unwrap_or(0).min(bytes_max),
            shared_bytes_max: limits.fetch_bytes_max as usize,
            deadline: now + wait,
            memory_deadline: now + wait.max(MEMORY_TIMEOUT),
            is_blocked: false,
        }
    }

    /// Until when the fetch should wait for more. None if it should respond now.
    pub(super) fn waits_until(&self) -> Option<Instant> {
        let (waits, deadline) = match self.is_blocked {
            true => (self.budget.taken == 0, self.memory_deadline),
            false => (self.budget.taken < self.bytes_min && !self.budget.is_cut, self.deadline),
        };
        (waits && Instant::now() < deadline).then_some(deadline)
    }

    /// Reads the records that are there, as far as the limits and the memory allow.
    pub(super) async fn read_available(&mut self, partitions: &mut [PartitionFetch]) {
        let ready = Vec::from_iter(partitions.iter_mut().filter(|partition| partition.has_more()));
        // The client or its session rotates the order, so that each partition's batch gets to be the first.
        let starts_cold = ready.first().is_some_and(|partition| partition.is_cold());
        let (mut cold, mut local): (Vec<_>, Vec<_>) = ready.into_iter().partition(|it| it.is_cold());
        if starts_cold {
            Box::pin(self.read_cold(&mut cold, !local.is_empty())).await;
        }
        while let Some(round) = self.next_round(&mut local, LOCAL_AT_ONCE) {
            let mut reads = FuturesOrdered::new();
            round.into_iter().for_each(|(read, partition)| reads.push_back(read.run(partition)));
            while let Some((read, partition, outcome)) = reads.next().await {
                reads.extend(self.complete(read, partition, outcome).map(|retry| retry.run(partition)));
            }
        }
        if !starts_cold && !cold.is_empty() {
            Box::pin(self.read_cold(&mut cold, false)).await;
        }
        self.memory.release_unused();
    }

    async fn read_cold(&mut self, cold: &mut Vec<&mut PartitionFetch>, has_local: bool) {
        let start = Instant::now();
        while let Some(round) = self.next_round(cold, COLD_AT_ONCE) {
            let mut reads = FuturesUnordered::new();
            round.into_iter().for_each(|(read, partition)| reads.push(read.run(partition)));
            while !reads.is_empty() {
                let has_others = has_local || self.budget.taken > 0;
                let deadline = start + if has_others { SHORT_STORE_TIMEOUT } else { STORE_TIMEOUT };
                let Ok(Some((read, partition, outcome))) = timeout_at(deadline, reads.next()).await else {
                    // The downloads go on, and the next fetch finds them in the cache.
                    (self.budget.promised, self.budget.is_full) = (0, false);
                    return self.memory.release_unused();
                };
                reads.extend(self.complete(read, partition, outcome).map(|retry| retry.run(partition)));
            }
        }
    }

    /// Waits until a partition has more records, or gets its memory.
    pub(super) async fn wait(&mut self, partitions: &mut [PartitionFetch], deadline: Instant) {
        // A waiting read has no reservation, so it brings only small batches, from the tail cache. Any other
        // just ends the wait with its size.
        let bytes_max = UNRESERVED_BYTES.saturating_sub(self.budget.taken).min(self.budget.left());
        let mut reads = FuturesUnordered::new();
        for partition in partitions.iter_mut().filter(|partition| partition.takes_more()) {
            let is_tailing = !partition.is_behind && !partition.is_cold();
            let bytes_max = if is_tailing { bytes_max.min(partition.bytes_left) } else { 0 };
            reads.push(Read { bytes_max, waits: true, ..Read::default() }.run(partition));
        }
        tokio::select! {
            biased;
            () = self.memory.granted(), if self.is_blocked => self.is_blocked = false,
            Some((read, partition, outcome)) = reads.next() => {
                if !matches!(outcome, Ok(ReadOutcome::TooLarge { .. })) {
                    self.complete(read, partition, outcome);
                }
            }
            () = tokio::time::sleep_until(deadline) => {}
        }
        drop(reads);
        partitions.iter_mut().for_each(|partition| partition.is_blocked &= self.is_blocked);
    }

    /// Takes the next partitions from `queue`, and divides a reservation among them.
    fn next_round<'p>(
        &mut self,
        queue: &mut Vec<&'p mut PartitionFetch>,
        count_max: usize,
    ) -> Option<Vec<(Read, &'p mut PartitionFetch)>> {
        let count = queue.len().min(count_max);
        let wanted = queue[..count].iter().map(|it| it.bytes_left).sum::<usize>().min(self.budget.left());
        if wanted == 0 {
            return None;
        }
        let share = self.memory.reserve(wanted) / count;
        let plan = |partition: &'p mut PartitionFetch| {
            let bytes_max = share.min(partition.bytes_left);
            self.memory.begin_read(bytes_max);
            (Read { bytes_max, reserved: bytes_max, ..Read::default() }, partition)
        };
        Some(queue.drain(..count).map(plan).collect())
    }

    /// Adds a read's batches to the response. If it has only found a size, returns the read for that size.
    fn complete(
        &mut self,
        read: Read,
        partition: &mut PartitionFetch,
        outcome: Result<ReadOutcome, ResponseError>,
    ) -> Option<Read> {
        self.budget.promised -= read.promised;
        let is_first = read.is_first || self.budget.taken + self.budget.promised == 0;
        let mut kept = 0;
        match &outcome {
            Ok(ReadOutcome::Batches(fetched)) => kept = partition.take(fetched, &mut self.budget, is_first),
            Ok(ReadOutcome::TooLarge { .. }) => {}
            Err(error) => partition.fail(*error, &mut self.budget),
        }
        match read.own.filter(|_| kept > 0) {
            Some(mut own) => {
                own.shrink(kept);
                // Other fetches may wait for this memory, so this one must not wait for `min_bytes`.
                (self.memory.first, self.budget.is_cut) = (own, true);
            }
            None => self.memory.end_read(read.reserved, kept),
        }
        let Ok(ReadOutcome::TooLarge { bytes, body_bytes_min }) = outcome else { return None };
        if !is_first && !partition.fits(body_bytes_min, &mut self.budget) {
            return None;
        }
        self.reserve(partition, bytes, is_first)
    }

    /// Sets memory and room in the response aside for a read of known size.
    fn reserve(&mut self, partition: &mut PartitionFetch, bytes: usize, is_first: bool) -> Option<Read> {
        let promised = bytes.saturating_sub(BATCH_HEADER_BYTES).max(1);
        let mut read = Read { bytes_max: bytes, promised, is_first, ..Read::default() };
        // The download is a second copy, which the bounds of tiered storage cover only if it is small.
        let needed = if bytes > LARGE_BYTES && partition.is_cold() { 2 * bytes } else { bytes };
        if bytes <= self.shared_bytes_max.max(LARGE_BYTES) && self.memory.reserve(needed) == needed {
            self.memory.begin_read(needed);
            read.reserved = needed;
        } else if !is_first {
            (self.budget.is_full, self.budget.is_cut) = (true, true);
            return None;
        } else if let Some(own) = self.memory.reserve_first(needed) {
            read.own = Some(own);
        } else {
            (self.is_blocked, partition.is_blocked) = (true, true);
            return None;
        }
        self.budget.promised += promised;
        Some(read)
    }
}
