//! The cold reader of `mixed` and `catch-up`, and how a load runs beside it or beside a backup.

use std::sync::atomic::{AtomicBool, Ordering};
use std::thread;
use std::time::{Duration, Instant};

use thalweg::{Engine, Partition, PartitionConfig, ReadFrom};

use crate::Result;
use crate::append::us;
use crate::bench::{Place, run_at};
use crate::load::{self, Loaded, RECORD_BYTES};

/// Records in each append that writes a backlog.
const FILL_RECORDS: usize = 64;

/// Creates the partition `name`, and writes `bytes` of records to it.
pub(crate) fn backlog(engine: &Engine, name: &str, bytes: u64) -> Result<Partition> {
    let partition = engine.create(name, PartitionConfig::default())?;
    load::fill(&partition, bytes, RECORD_BYTES, FILL_RECORDS)?;
    Ok(partition)
}

/// Appends alone and beside a reader. Each list has one entry for each trial.
#[derive(Default)]
pub(crate) struct Trials {
    pub(crate) alone: Vec<Loaded>,
    pub(crate) together: Vec<Loaded>,
    /// The reader's bytes per second.
    pub(crate) speeds: Vec<f64>,
}

impl Trials {
    /// Adds the result of [`during`].
    pub(crate) fn add(&mut self, (together, speed): (Loaded, f64)) {
        self.together.push(together);
        self.speeds.push(speed);
    }

    /// Each trial's latency at `quantile` in µs: alone, and beside the reader.
    pub(crate) fn latencies_us(&self, quantile: f64) -> [Vec<f64>; 2] {
        [&self.alone, &self.together].map(|loads| loads.iter().map(|it| us(&it.latency, quantile)).collect())
    }
}

/// Reads `cold` from its start, unless `is_done` is set first. Returns the bytes read.
fn read(cold: &Partition, is_done: &AtomicBool) -> Result<u64> {
    let batches = cold.read(ReadFrom::Earliest).to_end().take_while(|_| !is_done.load(Ordering::Relaxed));
    batches.map(|batch| Ok(batch?.bytes().len() as u64)).sum()
}

/// Reads `cold` repeatedly for `time`. Returns the bytes per second.
pub(crate) fn alone(cold: &Partition, time: Duration) -> Result<f64> {
    let sleep = || {
        thread::sleep(time);
        Ok(())
    };
    Ok(during(cold, sleep)?.1)
}

/// Reads `cold` repeatedly during `work`. Also returns the bytes read per second.
pub(crate) fn during<T>(cold: &Partition, work: impl FnOnce() -> Result<T>) -> Result<(T, f64)> {
    repeat_during(|is_done| read(cold, is_done), work)
}

/// Repeats `pass` on another thread during `work`. A pass ends early when its flag is set, and returns the
/// bytes that it has read. Returns the result of `work`, and those bytes per second.
pub(crate) fn repeat_during<T>(
    pass: impl Fn(&AtomicBool) -> Result<u64> + Sync,
    work: impl FnOnce() -> Result<T>,
) -> Result<(T, f64)> {
    let (is_done, begin) = (AtomicBool::new(false), Instant::now());
    thread::scope(|scope| {
        let reader = scope.spawn(|| {
            run_at(Place::Anywhere);
            let next = || (!is_done.load(Ordering::Relaxed)).then(|| pass(&is_done));
            std::iter::from_fn(next).sum::<Result<u64>>()
        });
        let (result, seconds) = (work(), begin.elapsed().as_secs_f64());
        is_done.store(true, Ordering::Relaxed);
        let bytes = reader.join().map_err(|_| "the background reader panicked")??;
        Ok((result?, bytes as f64 / seconds))
    })
}
