//! The load: the records, three workloads, and the loops that measure a call.

use std::num::NonZeroU64;
use std::sync::Barrier;
use std::thread;
use std::time::{Duration, Instant};

use rustix::thread::set_current_timer_slack;

use super::Result;
use crate::load::{Loaded, histogram, note};

pub(super) use crate::load::RECORD_BYTES;

/// Threads, or tickets, that keep one append each in flight in [`Workload::Many`].
pub(super) const WRITERS: usize = 64;
/// Records of a batch in [`Workload::Batch`].
pub(super) const BATCH_RECORDS: usize = 64;

/// Different records; more than a batch holds, few enough for the processor's cache.
const RECORDS: usize = 512;
const SEED: u64 = 0x7468_616c_7765_6721;

/// What is done to each subject.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Workload {
    /// One append of one record in flight.
    One,
    /// [`WRITERS`] appends of one record in flight.
    Many,
    /// One batch of [`BATCH_RECORDS`] records in flight.
    Batch,
}

impl Workload {
    pub(super) const ALL: [Workload; 3] = [Workload::One, Workload::Many, Workload::Batch];

    /// A word for the names of figures.
    pub(super) fn id(self) -> &'static str {
        match self {
            Workload::One => "one",
            Workload::Many => "many",
            Workload::Batch => "batch",
        }
    }

    /// Records that one append carries.
    pub(super) fn records_an_append(self) -> usize {
        if self == Workload::Batch { BATCH_RECORDS } else { 1 }
    }

    /// The same for people.
    pub(super) fn what(self) -> &'static str {
        match self {
            Workload::One => "1 in flight",
            Workload::Many => "64 in flight",
            Workload::Batch => "batches of 64",
        }
    }
}

const _: () = assert!(WRITERS == 64 && BATCH_RECORDS == 64, "as `what` says");

/// The records, and how long to append them.
pub(super) struct Load {
    records: Vec<[u8; RECORD_BYTES]>,
    /// Of one measurement.
    pub(super) time: Duration,
    /// Calls are due this far apart, and their latency counts from then. Without it each follows the last.
    interval: Option<Duration>,
}

impl Load {
    pub(super) fn new(time: Duration) -> Load {
        let mut state = SEED;
        let mut records = vec![[0; RECORD_BYTES]; RECORDS];
        for word in records.iter_mut().flat_map(|record| record.chunks_exact_mut(8)) {
            word.copy_from_slice(&split_mix(&mut state).to_le_bytes());
        }
        Load { records, time, interval: None }
    }

    /// An open loop of `per_s` calls a second.
    pub(super) fn paced(time: Duration, per_s: u32) -> Load {
        Load { interval: Some(Duration::from_secs(1) / per_s), ..Load::new(time) }
    }

    /// The `n`-th record; they repeat.
    pub(super) fn record(&self, n: usize) -> &[u8] {
        &self.records[n % RECORDS]
    }

    /// The `n`-th batch.
    pub(super) fn batch(&self, n: usize) -> Vec<&[u8]> {
        (0..BATCH_RECORDS).map(|at| self.record(n * BATCH_RECORDS + at)).collect()
    }

    /// When a loop that begins now ends.
    pub(super) fn deadline(&self) -> Instant {
        Instant::now() + self.time
    }

    /// One caller, one record at a time.
    pub(super) fn one_by_one(&self, mut append: impl FnMut(&[u8]) -> Result<()>) -> Result<Loaded> {
        self.repeat(1, |n| append(self.record(n)))
    }

    /// One caller, one batch at a time. Collecting it is not counted.
    pub(super) fn in_batches(&self, mut append: impl FnMut(&[&[u8]]) -> Result<()>) -> Result<Loaded> {
        let batches: Vec<_> = (0..RECORDS / BATCH_RECORDS).map(|n| self.batch(n)).collect();
        self.repeat(BATCH_RECORDS as u64, |n| append(&batches[n % batches.len()]))
    }

    /// [`WRITERS`] threads, each one record at a time.
    pub(super) fn by_threads(&self, append: impl Fn(usize, &[u8]) -> Result<()> + Sync) -> Result<Loaded> {
        self.on_threads(WRITERS, 1, |writer, n| append(writer, self.record(writer + n)))
    }

    /// Each of `threads` repeats `append(writer, n)`, which appends `records` records.
    pub(super) fn on_threads(
        &self,
        threads: usize,
        records: u64,
        append: impl Fn(usize, usize) -> Result<()> + Sync,
    ) -> Result<Loaded> {
        let ready = Barrier::new(threads);
        let (append, ready) = (&append, &ready);
        thread::scope(|scope| {
            let writers: Vec<_> = (0..threads)
                .map(|writer| {
                    scope.spawn(move || {
                        ready.wait();
                        let start = Instant::now();
                        let part = self.repeat(records, |n| append(writer, n))?;
                        Ok::<_, crate::Error>((start, Instant::now(), part))
                    })
                })
                .collect();
            let mut all = Loaded { records: 0, time: Duration::ZERO, latency: histogram() };
            // From the first to start to the last to end: this thread may get a core long after them.
            let mut span: Option<(Instant, Instant)> = None;
            for writer in writers {
                let (start, end, part) = writer.join().map_err(|_| "a writer panicked")??;
                all.records += part.records;
                all.latency.add(part.latency)?;
                span = Some(span.map_or((start, end), |span| (span.0.min(start), span.1.max(end))));
            }
            all.time = span.map_or(Duration::ZERO, |(start, end)| end - start);
            Ok(all)
        })
    }

    fn repeat(&self, records: u64, mut call: impl FnMut(usize) -> Result<()>) -> Result<Loaded> {
        if let Some(interval) = self.interval {
            return self.repeat_paced(interval, records, call);
        }
        let mut latency = histogram();
        let (start, deadline) = (Instant::now(), self.deadline());
        let mut called = start;
        while called < deadline {
            call(latency.len() as usize)?;
            let answered = Instant::now();
            note(&mut latency, answered - called);
            called = answered;
        }
        Ok(Loaded { records: latency.len() * records, time: called - start, latency })
    }

    /// A stall counts against every call that was due meanwhile. A caller that is still behind after twice
    /// the time gives up, and the remaining calls count with their wait so far.
    fn repeat_paced(
        &self,
        interval: Duration,
        records: u64,
        mut call: impl FnMut(usize) -> Result<()>,
    ) -> Result<Loaded> {
        set_current_timer_slack(NonZeroU64::new(1))?; // it would sleep 50 µs longer than asked for
        let (mut latency, start, mut made) = (histogram(), Instant::now(), 0);
        for due in (0..).map(|nth| interval * nth).take_while(|due| *due < self.time) {
            if start.elapsed() < 2 * self.time {
                thread::sleep(due.saturating_sub(start.elapsed()));
                call(made)?;
                made += 1;
            }
            note(&mut latency, start.elapsed().saturating_sub(due));
        }
        Ok(Loaded { records: made as u64 * records, time: start.elapsed(), latency })
    }
}

/// The next number of a sequence that no compressor shortens.
/// Source: Steele, Lea, Flood, "Fast splittable pseudorandom number generators", 2014.
fn split_mix(state: &mut u64) -> u64 {
    *state = state.wrapping_add(0x9e37_79b9_7f4a_7c15);
    let mixed = (*state ^ (*state >> 30)).wrapping_mul(0xbf58_476d_1ce4_e5b9);
    let mixed = (mixed ^ (mixed >> 27)).wrapping_mul(0x94d0_49bb_1331_11eb);
    mixed ^ (mixed >> 31)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_stall_of_a_paced_caller_counts_against_every_call_that_was_due() {
        let (load, mut is_first) = (Load::paced(Duration::from_millis(100), 1000), true);
        let stall_once = |_: &[u8]| {
            thread::sleep(Duration::from_millis(if std::mem::take(&mut is_first) { 80 } else { 0 }));
            Ok(())
        };
        let latency = load.one_by_one(stall_once).unwrap().latency;
        assert_eq!(latency.len(), 100);
        assert!(latency.value_at_quantile(0.6) >= 30_000_000, "{} ns", latency.value_at_quantile(0.6));
    }
}
