//! Adds the outcomes of a fetch's jobs to its response, and starts new jobs. Nothing here waits.

use std::future::ready;

use crate::partition::ReadOutcome;
use crate::requests::fetch::job::{Found, Job, Kind};
use crate::requests::fetch::partition::{Budget, PartitionFetch};
use crate::transport::fetch_memory::{FetchMemory, download_bytes};
use crate::transport::pool::Held;

/// The most reads of a fetch, and the most loads. Partitions that share an object share its requests.
pub(super) const JOBS_MAX: usize = 64;

/// What the jobs of a fetch add up to, until their batches are in a response.
#[derive(Default)]
struct Totals {
    bytes: usize,
    reads: usize,
    loads: usize,
    has_first: bool,
}

impl Totals {
    fn add(&mut self, job: &Job) {
        self.bytes += job.bytes_max;
        *(if job.kind == Kind::Load { &mut self.loads } else { &mut self.reads }) += 1;
        self.has_first |= job.kind == Kind::First;
    }

    fn remove(&mut self, job: &Job) {
        self.bytes -= job.bytes_max;
        *(if job.kind == Kind::Load { &mut self.loads } else { &mut self.reads }) -= 1;
        self.has_first &= job.kind != Kind::First;
    }
}

pub(super) struct Scheduler<'p, 'a> {
    memory: &'p mut FetchMemory<'a>,
    budget: &'p mut Budget,
    totals: Totals,
}

impl<'p, 'a> Scheduler<'p, 'a> {
    pub(super) fn new(
        memory: &'p mut FetchMemory<'a>,
        budget: &'p mut Budget,
        partitions: &[&mut PartitionFetch],
    ) -> Scheduler<'p, 'a> {
        let mut totals = Totals::default();
        partitions.iter().filter_map(|it| it.job.as_ref()).for_each(|job| totals.add(job));
        Scheduler { memory, budget, totals }
    }

    /// Collects the job for a first batch, whatever the order of the partitions: others may wait for its
    /// memory.
    pub(super) fn collect_first(&mut self, partitions: &mut [&mut PartitionFetch]) {
        let is_first = |it: &PartitionFetch| it.job.as_ref().is_some_and(|job| job.kind == Kind::First);
        if let Some(partition) = partitions.iter_mut().find(|it| is_first(it)) {
            self.collect(partition, true);
        }
    }

    /// Collects the jobs that have ended, and starts others. `leads` says whether the first of these
    /// partitions is also the first of the whole fetch.
    pub(super) fn advance(&mut self, partitions: &mut [&mut PartitionFetch], leads: bool) {
        for (at, partition) in partitions.iter_mut().enumerate() {
            self.collect(partition, leads && at == 0 && partition.answer.batches.is_empty());
        }
        let wants_more = self.budget.taken < self.budget.bytes_min;
        let mut reads = Vec::new();
        for partition in partitions.iter_mut().filter(|it| it.job.is_none() && it.has_more()) {
            if partition.is_unloaded() {
                if self.totals.loads < JOBS_MAX {
                    self.start(partition, Kind::Load, 0, ready(Held::default()));
                }
            } else if self.totals.reads + reads.len() < JOBS_MAX
                && partition.is_cold()
                && (wants_more || partition.answer.batches.is_empty())
            {
                reads.push(partition);
            }
        }
        let wanted = reads.iter().map(|it| it.bytes_left).sum::<usize>().min(self.room());
        if wanted == 0 {
            return;
        }
        let mut memory = self.memory.pools.store.take(wanted);
        let share = memory.bytes() / reads.len();
        for partition in reads {
            let bytes_max = share.min(partition.bytes_left);
            self.start(partition, Kind::Read, bytes_max, ready(memory.split(bytes_max)));
        }
    }

    /// What remains of the response for further jobs.
    fn room(&self) -> usize {
        self.budget.left().saturating_sub(self.totals.bytes)
    }

    fn start(
        &mut self,
        partition: &mut PartitionFetch,
        kind: Kind,
        bytes_max: usize,
        memory: impl Future<Output = Held> + Send + 'static,
    ) {
        let job = Job::start(kind, partition.position(), bytes_max, memory);
        self.keep(partition, job);
    }

    fn keep(&mut self, partition: &mut PartitionFetch, job: Box<Job>) {
        self.totals.add(&job);
        partition.job = Some(job);
    }

    /// Adds a job's batches to the response. A job that has to wait for a later response is kept.
    fn collect(&mut self, partition: &mut PartitionFetch, leads: bool) {
        let takes_more = partition.takes_more();
        let Some(mut job) = partition.job.take_if(|job| takes_more && !job.is_running()) else { return };
        self.totals.remove(&job);
        match job.outcome.as_mut().expect("the job has ended") {
            Err(error) => partition.fail(*error, self.budget),
            Ok(Found { read: ReadOutcome::TooLarge { bytes, body_bytes_min }, .. }) => {
                if !self.retry(partition, (*bytes, *body_bytes_min), leads) {
                    job.kind = Kind::Read;
                    self.keep(partition, job);
                }
            }
            Ok(Found { read: ReadOutcome::Batches(fetched), aborted, memory }) => {
                let kept = partition.take_searched(fetched, aborted.as_deref(), self.budget);
                if kept == 0 && partition.bytes_left == 0 {
                    return self.keep(partition, job);
                }
                self.budget.is_cut |= job.kind == Kind::First;
                self.memory.hold(memory.split(kept));
            }
        }
    }

    /// Starts a read of known size, if a response will take it. Only a first batch waits for memory.
    fn retry(
        &mut self,
        partition: &mut PartitionFetch,
        (bytes, body_bytes_min): (usize, usize),
        leads: bool,
    ) -> bool {
        let fits = body_bytes_min.max(1) <= self.room().min(partition.bytes_left);
        let may_be_first = !self.totals.has_first && (fits || leads || self.budget.taken == 0);
        let (pool, needed) = (self.memory.pools.store.clone(), download_bytes(bytes));
        if let Some(memory) = fits.then(|| pool.take(needed)).filter(|it| it.bytes() == needed) {
            self.start(partition, Kind::Read, bytes, ready(memory));
        } else if may_be_first {
            self.start(partition, Kind::First, bytes, async move { pool.reserve(needed).await });
        } else {
            // An empty response still waits for its first batch.
            partition.bytes_left = 0;
            self.budget.is_cut |= self.budget.taken > 0;
        }
        partition.job.is_some()
    }
}
