//! The cold reader of `read`, `mixed` and `catch-up`, and how a load runs beside it or beside a backup.

use std::sync::atomic::{AtomicBool, Ordering};
use std::thread;
use std::time::{Duration, Instant};

use thalweg::{Engine, Partition, PartitionConfig, ReadFrom};

use crate::Result;
use crate::append::us;
use crate::bench::{Place, run_at};
use crate::load::{self, Loaded, RECORD_BYTES};

/// The bytes that a cold reader reads, in a full run and in a quick one.
pub(crate) const BACKLOG_BYTES: u64 = 1 << 30;
pub(crate) const BACKLOG_BYTES_QUICK: u64 = 64 << 20;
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
    /// Adds the result of [`during`] or [`repeat_during`].
    pub(crate) fn add(&mut self, (together, speed): (Loaded, f64)) {
        self.together.push(together);
        self.speeds.push(speed);
    }

    /// Each trial's latency at `quantile` in µs: alone, and beside the reader.
    pub(crate) fn latencies_us(&self, quantile: f64) -> [Vec<f64>; 2] {
        [&self.alone, &self.together].map(|loads| loads.iter().map(|it| us(&it.latency, quantile)).collect())
    }
}

/// Reads each partition from its start, unless `is_done` is set first. Returns the records and their bytes.
fn read(partitions: &[Partition], is_done: &AtomicBool) -> Result<(u64, u64)> {
    let (mut records, mut bytes) = (0, 0);
    let batches = partitions.iter().flat_map(|partition| partition.read(ReadFrom::Earliest).to_end());
    for batch in batches.take_while(|_| !is_done.load(Ordering::Relaxed)) {
        let batch = batch?;
        records += batch.end_offset().0 - batch.base_offset().0;
        bytes += batch.bytes().len() as u64;
    }
    Ok((records, bytes))
}

/// Reads partitions that hold `records` together. Returns the time taken and the bytes of the batches.
pub(crate) fn once(partitions: &[Partition], records: u64) -> Result<(Duration, u64)> {
    let begin = Instant::now();
    let (found, bytes) = read(partitions, &AtomicBool::new(false))?;
    if found != records {
        return Err(format!("read {found} records, expected {records}").into());
    }
    Ok((begin.elapsed(), bytes))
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
    repeat_during(|is_done| Ok(read(std::slice::from_ref(cold), is_done)?.1), work)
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
