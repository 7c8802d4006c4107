//! The load: its shape, its records, and the loops that measure a call.

use std::fmt;
use std::num::NonZeroU64;
use std::sync::{Arc, Barrier, OnceLock};
use std::thread;
use std::time::{Duration, Instant};

use rustix::thread::set_current_timer_slack;

use super::Result;
use crate::load::{Loaded, histogram, note};

pub(super) use crate::load::RECORD_BYTES;

/// The most threads that call a peer.
pub(super) const WRITERS: usize = 64;
/// The records of an ordinary batch.
pub(super) const BATCH_RECORDS: usize = 64;

/// Different records; as many as a batch holds, few enough for the processor's cache.
pub(super) const RECORDS: usize = 512;
pub(super) const SEED: u64 = 0x7468_616c_7765_6721;
/// A thread cannot sleep between calls that are due more often.
pub(super) const SLEEP_MIN: Duration = Duration::from_micros(50);

/// Who appends what, and how often.
#[derive(Clone, Copy)]
pub(super) struct Shape {
    /// Each has one call in flight.
    pub callers: usize,
    /// The records of one call.
    pub records: usize,
    pub record_bytes: usize,
    /// The calls per second of all callers. Without it, each call follows the caller's last.
    pub per_s: Option<u32>,
    /// Whether records arrive at random times instead, however many are in flight.
    pub is_random: bool,
}

impl Shape {
    pub(super) fn threads(callers: usize) -> Shape {
        Shape { callers, records: 1, record_bytes: RECORD_BYTES, per_s: None, is_random: false }
    }

    pub(super) fn random(per_s: u32) -> Shape {
        Shape { is_random: true, ..Shape::threads(1).at(per_s) }
    }

    pub(super) fn batches(self, records: usize) -> Shape {
        Shape { records, ..self }
    }

    pub(super) fn at(self, per_s: u32) -> Shape {
        Shape { per_s: Some(per_s), ..self }
    }
}

impl fmt::Display for Shape {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self.is_random {
            true => f.write_str("random arrivals")?,
            false => write!(f, "{} thread{}", self.callers, if self.callers == 1 { "" } else { "s" })?,
        }
        if self.records > 1 {
            write!(f, ", batches of {}", self.records)?;
        }
        self.per_s.map_or(Ok(()), |per_s| write!(f, " at {per_s}/s"))
    }
}

/// The records, and how long to append them.
#[derive(Clone)]
pub(super) struct Load {
    pub shape: Shape,
    /// Of one measurement.
    pub time: Duration,
    bytes: Arc<[u8]>,
}

impl Load {
    pub(super) fn new(shape: Shape, time: Duration) -> Load {
        let mut state = SEED;
        let words = std::iter::repeat_with(|| split_mix(&mut state).to_le_bytes());
        Load { shape, time, bytes: words.flatten().take(RECORDS * shape.record_bytes).collect() }
    }

    /// Only for its records.
    pub(super) fn idle() -> Load {
        Load::new(Shape::threads(1), Duration::ZERO)
    }

    /// The `nth` record; they repeat.
    pub(super) fn record(&self, nth: usize) -> &[u8] {
        &self.bytes[nth % RECORDS * self.shape.record_bytes..][..self.shape.record_bytes]
    }

    /// A paced caller that is still behind after twice the time gives up. Its remaining calls count with
    /// their wait so far.
    pub(super) fn is_overdue(&self, start: Instant) -> bool {
        start.elapsed() >= 2 * self.time
    }

    /// Runs each caller on a thread, which repeats `append(caller, records)`.
    pub(super) fn on_threads(&self, append: impl Fn(usize, &[&[u8]]) -> Result<()> + Sync) -> Result<Loaded> {
        let (ready, start) = (Barrier::new(self.shape.callers), OnceLock::new());
        let run = &|caller| {
            ready.wait();
            self.as_caller(caller, *start.get_or_init(Instant::now), |records| append(caller, records))
        };
        thread::scope(|scope| {
            let threads = Vec::from_iter((0..self.shape.callers).map(|it| scope.spawn(move || run(it))));
            let mut all = Loaded { records: 0, time: Duration::ZERO, latency: histogram() };
            for thread in threads {
                let part = thread.join().map_err(|_| "a writer panicked")??;
                all.records += part.records;
                all.time = all.time.max(part.time);
                all.latency.add(part.latency)?;
            }
            Ok(all)
        })
    }

    /// Makes one caller's calls. In a paced load, a stall counts against every call that was due meanwhile.
    pub(super) fn as_caller(
        &self,
        caller: usize,
        start: Instant,
        mut append: impl FnMut(&[&[u8]]) -> Result<()>,
    ) -> Result<Loaded> {
        let all = Vec::from_iter((caller..caller + RECORDS).map(|nth| self.record(nth)));
        let batches = all.chunks_exact(self.shape.records).cycle();
        let (mut latency, mut records) = (histogram(), 0);
        if let Some(schedule) = Schedule::of(self, start)? {
            for (due, batch) in schedule.calls().skip(caller).step_by(self.shape.callers).zip(batches) {
                if !self.is_overdue(start) {
                    schedule.wait_until(due);
                    append(batch)?;
                    records += batch.len() as u64;
                }
                note(&mut latency, due.elapsed());
            }
        } else {
            let mut called = Instant::now();
            for batch in batches {
                append(batch)?;
                records += batch.len() as u64;
                let since = std::mem::replace(&mut called, Instant::now());
                note(&mut latency, called - since);
                if called >= start + self.time {
                    break;
                }
            }
        }
        Ok(Loaded { records, time: start.elapsed(), latency })
    }
}

/// When the calls of a paced load are due.
#[derive(Clone, Copy)]
pub(super) struct Schedule {
    start: Instant,
    end: Instant,
    interval: Duration,
}

impl Schedule {
    /// None if the load runs at full speed.
    pub(super) fn of(load: &Load, start: Instant) -> Result<Option<Schedule>> {
        let Some(per_s) = load.shape.per_s else { return Ok(None) };
        set_current_timer_slack(NonZeroU64::new(1))?; // it would sleep 50 µs longer than asked for
        Ok(Some(Schedule { start, end: start + load.time, interval: Duration::from_secs(1) / per_s }))
    }

    pub(super) fn calls(self) -> impl Iterator<Item = Instant> {
        (0..).map(move |nth| self.start + self.interval * nth).take_while(move |due| *due < self.end)
    }

    pub(super) fn wait_until(self, due: Instant) {
        while let Some(left) = due.checked_duration_since(Instant::now()) {
            if self.interval < SLEEP_MIN { thread::yield_now() } else { thread::sleep(left) }
        }
    }
}

/// The next number of a sequence that no compressor shortens.
/// Source: Steele, Lea, Flood, "Fast splittable pseudorandom number generators", 2014.
pub(crate) fn split_mix(state: &mut u64) -> u64 {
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
        let (load, mut is_first) = (Load::new(Shape::threads(1).at(1000), Duration::from_millis(100)), true);
        let stall_once = |_: &[&[u8]]| {
            thread::sleep(Duration::from_millis(if std::mem::take(&mut is_first) { 80 } else { 0 }));
            Ok(())
        };
        let latency = load.as_caller(0, Instant::now(), stall_once).unwrap().latency;
        assert_eq!(latency.len(), 100);
        assert!(latency.value_at_quantile(0.6) >= 30_000_000, "{} ns", latency.value_at_quantile(0.6));
    }
}
