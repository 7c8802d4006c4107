//! Chooses the batches of a response, reserves their memory, and only then reads them.
//!
//! Partitions are read in rounds, each with a strict limit: its share of the round's reservation. Most reads
//! end there. If a partition's next batch exceeds its share, the engine reports the size from its index
//! instead. That batch is read only if the response has room for it and its memory is reserved.
//!
//! Whatever may need an object store is left to a [job](super::job). The fetch waits for new records and
//! for its jobs together, in [`Plan::wait`].

use std::time::Duration;

use futures_util::future::Either;
use futures_util::stream::{FuturesOrdered, FuturesUnordered};
use futures_util::{FutureExt, StreamExt};
use kafka_protocol::ResponseError;
use thalweg::internal::record::BATCH_HEADER_BYTES;
use tokio::time::{Instant, timeout_at};

use crate::partition::ReadOutcome;
use crate::requests::Call;
use crate::requests::fetch::job::Kind;
use crate::requests::fetch::partition::{Budget, PartitionFetch};
use crate::requests::fetch::schedule::Scheduler;
use crate::transport::fetch_memory::{ALIGNMENT_BYTES, FetchMemory};
use crate::transport::pool::Held;

/// The partitions of a round.
const LOCAL_AT_ONCE: usize = 16;
/// When memory is short, a round has fewer partitions, each with at least this much.
const SHARE_BYTES_MIN: usize = 64 << 10;

/// Without a memory limit, new records of this size come with the end of a wait, and need no reservation.
const TAIL_BYTES: usize = 128 << 10;

/// How long a fetch may wait for an object store, however short its `max_wait_ms` is.
const STORE_TIMEOUT: Duration = Duration::from_millis(500);
/// How long a first batch may wait for memory, however short its `max_wait_ms` is.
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

/// How a fetch waits for its jobs, up to [`STORE_TIMEOUT`].
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
enum StoreWait {
    None,
    UnlessLocalRecords,
    Always,
    /// It also reads no local records meanwhile, so that a batch from the store can be the first.
    BeforeLocalReads,
}

pub(super) struct Plan<'a> {
    pub memory: FetchMemory<'a>,
    budget: Budget,
    deadline: Instant,
    memory_deadline: Instant,
    store_deadline: Instant,
    store_wait: StoreWait,
    /// Whether the consumer fetches so rarely that jobs expire in between. It gets their records only if the
    /// fetch that starts them waits for them.
    is_infrequent: bool,
    has_local_records: bool,
    /// [`TAIL_BYTES`], or 0.
    tail_bytes: usize,
    /// Whether another read waits for memory that this fetch holds.
    is_wanted: bool,
}

impl<'a> Plan<'a> {
    pub(super) fn new(call: &'a Call, min_bytes: i32, max_bytes: i32, max_wait_ms: i32) -> Plan<'a> {
        let (limits, now) = (&call.broker.config.limits, Instant::now());
        // A longer wait would keep an idle connection open.
        let wait = Duration::from_millis(u64::try_from(max_wait_ms).unwrap_or(0).min(limits.idle_ms));
        // A consumer that asks for 0 bytes still gets one batch (KIP-74).
        let bytes_max = max_bytes.clamp(1, limits.fetch_bytes_max as i32) as usize;
        let bytes_min = usize::try_from(min_bytes).unwrap_or(0).min(bytes_max);
        let limit_bytes = limits.fetch_bytes_max as usize;
        Plan {
            memory: FetchMemory::new(&call.broker.memory.fetch),
            budget: Budget { bytes_min, bytes_max, limit_bytes, ..Budget::default() },
            deadline: now + wait,
            memory_deadline: now + wait.max(MEMORY_TIMEOUT),
            store_deadline: now + STORE_TIMEOUT,
            store_wait: StoreWait::None,
            is_infrequent: call.fetch_jobs.take_expired(),
            has_local_records: false,
            tail_bytes: if call.broker.memory.shares.is_limited() { 0 } else { TAIL_BYTES },
            is_wanted: false,
        }
    }

    /// Until when the fetch should wait for more. None if it should respond now.
    pub(super) fn waits_until(&self, partitions: &[PartitionFetch]) -> Option<Instant> {
        let is_served = || partitions.iter().all(PartitionFetch::is_served);
        let waits_for_store = match self.store_wait {
            StoreWait::None => false,
            StoreWait::UnlessLocalRecords => !self.has_local_records && self.budget.left() > 0 && is_served(),
            StoreWait::Always | StoreWait::BeforeLocalReads => true,
        };
        if self.is_wanted {
            return None;
        } else if waits_for_store {
            return Some(self.store_deadline);
        }
        let waits = self.budget.taken < self.budget.bytes_min && !self.budget.is_cut;
        (waits && Instant::now() < self.deadline && is_served()).then_some(self.deadline)
    }

    /// Reads the records that are there, as far as the limits and the memory allow.
    pub(super) async fn read_available(&mut self, partitions: &mut [PartitionFetch]) {
        partitions.iter_mut().for_each(PartitionFetch::poll_job);
        let ready = Vec::from_iter(partitions.iter_mut().filter(|it| it.job.is_some() || it.has_more()));
        // The client or its session rotates the order, so that each partition's batch gets to be the first.
        let starts_slow = ready.first().is_some_and(|partition| partition.is_slow());
        let (mut slow, mut local): (Vec<_>, Vec<_>) = ready.into_iter().partition(|it| it.is_slow());
        let mut scheduler = Scheduler::new(&mut self.memory, &mut self.budget, &slow);
        scheduler.collect_first(&mut slow);
        if starts_slow {
            scheduler.advance(&mut slow, true);
        }
        if starts_slow && self.is_infrequent && self.store_wait_for(&slow) == StoreWait::Always {
            self.store_wait = StoreWait::BeforeLocalReads;
        } else {
            self.read_local(&mut local).await;
            if !starts_slow {
                Scheduler::new(&mut self.memory, &mut self.budget, &slow).advance(&mut slow, false);
            }
            self.store_wait = self.store_wait_for(&slow);
        }
    }

    async fn read_local(&mut self, queue: &mut Vec<&mut PartitionFetch>) {
        while let Some(round) = self.next_round(queue).await {
            let mut reads = FuturesOrdered::new();
            round.into_iter().for_each(|(read, partition)| reads.push_back(read.run(partition)));
            while let Some((read, partition, outcome)) = reads.next().await {
                let Some(mut retry) = self.complete(read, partition, outcome) else { continue };
                if !self.reserve_spare(&mut retry) {
                    if self.budget.taken + self.budget.promised > 0 {
                        (self.budget.is_full, self.budget.is_cut) = (true, true);
                        continue;
                    }
                    // A wait with memory could deadlock, so the rest of the round is read again afterwards.
                    let rest: Vec<_> = reads.by_ref().map(|(_, partition, _)| partition).collect().await;
                    queue.splice(..0, rest);
                    self.memory.release_unused();
                    let reserving = self.memory.pools.reserve(retry.bytes_max, false);
                    self.budget.is_cut = true;
                    let Ok(own) = Box::pin(timeout_at(self.memory_deadline, reserving)).await else {
                        continue;
                    };
                    retry.own = Some(own);
                }
                self.budget.promised += retry.promised;
                reads.push_back(retry.run(partition));
            }
        }
        self.memory.release_unused();
    }

    fn store_wait_for(&self, partitions: &[&mut PartitionFetch]) -> StoreWait {
        let running = partitions.iter().filter_map(|it| it.job.as_ref()).filter(|job| job.is_running());
        // A job of an earlier fetch has had its time, and may hang.
        let awaited = running.filter(|job| self.budget.taken == 0 || (job.is_new && job.kind != Kind::First));
        // A partition that is not loaded gets an error, after which clients back off.
        let waits = awaited.map(|job| match self.is_infrequent || (job.is_new && job.kind == Kind::Load) {
            true => StoreWait::Always,
            false => StoreWait::UnlessLocalRecords,
        });
        waits.max().filter(|_| Instant::now() < self.store_deadline).unwrap_or(StoreWait::None)
    }

    /// Waits until a partition has more records, its job ends, or another read needs this fetch's memory.
    pub(super) async fn wait(&mut self, partitions: &mut [PartitionFetch], deadline: Instant) {
        // A waiting read has no reservation, so it brings only small batches, from the tail cache. Any other
        // just ends the wait with its size.
        let bytes_max = self.tail_bytes.saturating_sub(self.budget.taken).min(self.budget.left());
        let mut events = FuturesUnordered::new();
        for partition in partitions.iter_mut().filter(|partition| partition.takes_more()) {
            if partition.is_slow() && partition.has_more() {
                events.extend(partition.job.as_mut().map(|job| Either::Left(job.join().map(|()| None))));
            } else if self.store_wait != StoreWait::BeforeLocalReads {
                let is_tailing = !partition.is_behind && !partition.is_cold();
                let bytes_max = if is_tailing { bytes_max.min(partition.bytes_left) } else { 0 };
                let read = Read { bytes_max, waits: true, ..Read::default() };
                events.push(Either::Right(read.run(partition).map(Some)));
            }
        }
        tokio::select! {
            biased;
            () = self.memory.wanted(), if self.budget.taken > 0 => self.is_wanted = true,
            Some(event) = events.next() => {
                if let Some((read, partition, outcome)) = event
                    && !matches!(outcome, Ok(ReadOutcome::TooLarge { .. }))
                {
                    self.complete(read, partition, outcome);
                }
            }
            () = tokio::time::sleep_until(deadline) => {}
        }
    }

    /// Takes the next partitions from `queue`, and divides a reservation among them.
    async fn next_round<'p>(
        &mut self,
        queue: &mut Vec<&'p mut PartitionFetch>,
    ) -> Option<Vec<(Read, &'p mut PartitionFetch)>> {
        let count = queue.len().min(LOCAL_AT_ONCE);
        let wanted = queue[..count].iter().map(|it| it.bytes_left).sum::<usize>().min(self.budget.left());
        if wanted == 0 {
            return None;
        }
        let wanted = wanted + count * ALIGNMENT_BYTES;
        let reserved = match self.budget.taken {
            0 => self.memory.reserve_assured(wanted).await,
            _ => self.memory.reserve(wanted),
        };
        // A share that holds no batch would only find the batch's size.
        let count = if (1..wanted).contains(&reserved) {
            (reserved / SHARE_BYTES_MIN).clamp(1, count)
        } else {
            count
        };
        let share = (reserved / count).saturating_sub(ALIGNMENT_BYTES);
        let plan = |partition: &'p mut PartitionFetch| {
            let bytes_max = share.min(partition.bytes_left);
            let reserved = if bytes_max > 0 { bytes_max + ALIGNMENT_BYTES } else { 0 };
            self.memory.begin_read(reserved);
            (Read { bytes_max, reserved, ..Read::default() }, partition)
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
        self.has_local_records |= kept > 0;
        match read.own.filter(|_| kept > 0) {
            Some(mut own) => {
                own.shrink(kept);
                self.memory.hold(own);
            }
            None => self.memory.end_read(read.reserved, kept),
        }
        let Ok(ReadOutcome::TooLarge { bytes, body_bytes_min }) = outcome else { return None };
        if !is_first && !partition.fits(body_bytes_min, &mut self.budget) {
            return None;
        }
        let promised = bytes.saturating_sub(BATCH_HEADER_BYTES).max(1);
        Some(Read { bytes_max: bytes, promised, is_first, ..Read::default() })
    }

    /// Sets spare memory aside for a read of known size, if there is enough.
    fn reserve_spare(&mut self, read: &mut Read) -> bool {
        let needed = read.bytes_max + ALIGNMENT_BYTES;
        if self.budget.may_share(read.bytes_max) && self.memory.reserve(needed) == needed {
            self.memory.begin_read(needed);
            read.reserved = needed;
        }
        read.reserved > 0
    }
}
