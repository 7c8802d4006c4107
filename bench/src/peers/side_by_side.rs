//! Thalweg, okaywal and raft-engine under sustained load. Each has one log, which stays open for all loads,
//! discards records once it holds [`KEPT_BYTES`], and reuses its files.

use std::fs::File;
use std::path::Path;
use std::sync::atomic::{AtomicBool, Ordering};
use std::thread;
use std::time::{Duration, Instant};

use ::thalweg::{Partition, Record};

use super::load::{Load, RECORD_BYTES, WRITERS};
use super::thalweg::Wait;
use super::waiting::SETTLE;
use super::{Peer, Result};
use crate::append::{KEPT_BYTES, kept};
use crate::bench::Bench;
use crate::load::{Loaded, histogram, note};
use crate::machine::stolen_s;
use crate::meter::{Device, space_limit, used_bytes};
use crate::result::{Loop, Unit};
use crate::sustained::{IN_FLIGHT, flat_out};

const NAME: &str = "side-by-side";
/// The largest power of two that fits Thalweg's default batch limit.
const BATCH_RECORDS: usize = 512;
/// Enough for every engine to have filled its files once, so that the loads measure the steady state.
const WARM_UP_BYTES: u64 = 6 * KEPT_BYTES;
const MAINTENANCE_INTERVAL: Duration = Duration::from_millis(100);
/// The id, the label, the threads and the records per append of each load that waits for its appends.
const LOADS: [(&str, &str, usize, usize); 4] = [
    ("one", "1 waiting thread", 1, 1),
    ("many", "64 waiting threads", WRITERS, 1),
    ("batch", "1 thread, batches of 512", 1, BATCH_RECORDS),
    ("batches", "4 threads, batches of 512", 4, BATCH_RECORDS),
];

/// Runs each load once on each engine, for `duration`.
pub(crate) fn run(bench: &Bench<'_>, duration: Duration) -> Result<()> {
    (bench.progress)("opening and filling the engines to compare");
    let dir = bench.dir.join(NAME);
    std::fs::create_dir(&dir)?;
    let own = Wait::open(bench, &format!("{NAME}/thalweg"), kept())?;
    let partition = own.partition.clone();
    let engines: Vec<Box<dyn Peer>> = vec![
        Box::new(own),
        #[cfg(feature = "peers")]
        Box::new(super::okaywal::OkayWal::retaining(&dir, KEPT_BYTES)?),
        #[cfg(feature = "peers")]
        Box::new(super::raft_engine::RaftEngine::retaining(&dir, KEPT_BYTES)?),
    ];
    let trials = Trials { duration, dir: &dir, limit: space_limit(&dir)?, stop: AtomicBool::new(false) };
    let load = Load::new(duration);
    let batch: Vec<_> = (0..BATCH_RECORDS).map(|nth| load.record(nth)).collect();
    if !bench.effort.quick {
        let batches = WARM_UP_BYTES / (BATCH_RECORDS * RECORD_BYTES) as u64;
        for engine in engines.iter().map(Box::as_ref) {
            trials.maintained(engine, || (0..batches).try_for_each(|_| trials.append(engine, 0, &batch)))?;
        }
        rustix::fs::syncfs(File::open(&dir)?)?;
        thread::sleep(SETTLE);
    }
    for (id, what, threads, records) in LOADS {
        for engine in engines.iter().map(Box::as_ref) {
            let append = |writer: usize, nth: usize| {
                let first = (writer + nth) * records % BATCH_RECORDS;
                trials.append(engine, writer, &batch[first..first + records])
            };
            trials.measure(bench, engine, id, what, || load.on_threads(threads, records as u64, append))?;
        }
    }
    // The peers have no call that returns before the sync and reports it later.
    let what = format!("1 thread, {IN_FLIGHT} pipelined appends");
    let pipelined = || trials.pipelined(partition, &batch);
    trials.measure(bench, engines[0].as_ref(), "pipelined", &what, pipelined)?;
    drop(engines);
    bench.clear(NAME)
}

struct Trials<'a> {
    /// Of each load.
    duration: Duration,
    /// Holds the logs of all engines.
    dir: &'a Path,
    /// The most bytes that they may take together.
    limit: u64,
    /// Ends the load when maintenance fails, and maintenance when the load ends.
    stop: AtomicBool,
}

impl Trials<'_> {
    fn append(&self, engine: &dyn Peer, writer: usize, records: &[&[u8]]) -> Result<()> {
        match records {
            _ if self.stop.load(Ordering::Relaxed) => Err("maintenance has failed".into()),
            [record] => engine.append(writer, record),
            _ => engine.append_batch(writer, records),
        }
    }

    fn pipelined(&self, partition: Partition, values: &[&[u8]]) -> Result<Loaded> {
        let records: Vec<_> = values.iter().map(|value| Record::new(value.to_vec())).collect();
        let (mut latency, start) = (histogram(), Instant::now());
        let go_on = |_, now| now < start + self.duration && !self.stop.load(Ordering::Relaxed);
        let records = flat_out(&[partition], &records, go_on, |sent, now| note(&mut latency, now - sent))?;
        Ok(Loaded { records, time: start.elapsed(), latency })
    }

    fn measure(
        &self,
        bench: &Bench<'_>,
        engine: &dyn Peer,
        id: &str,
        load: &str,
        run: impl FnOnce() -> Result<Loaded>,
    ) -> Result<()> {
        let (about, name) = (engine.about(), engine.about().versioned());
        (bench.progress)(&format!("{load}: {name}"));
        if let Some(device) = Device::start(self.dir) {
            device.wait_until_quiet();
        }
        let stolen_before = stolen_s();
        let loaded = self.maintained(engine, run)?;
        let stolen = 100.0 * (stolen_s() - stolen_before) / loaded.time.as_secs_f64();
        let id = format!("{NAME}.{id}.{}", about.name.replace(' ', "_"));
        for (key, what, unit, value) in [
            ("rate", "throughput", Unit::RecordsPerS, loaded.per_s()),
            ("steal", "steal time", Unit::CorePercent, stolen),
        ] {
            let what = format!("{load}, {name}: {what}");
            bench.report.borrow_mut().figure(&format!("{id}.{key}"), &what, unit, &[value]);
        }
        let group = format!("{load}, synced 1 KiB records for {} s", self.duration.as_secs_f64());
        bench.curve(&id, &name, &group, Loop::Closed, loaded.latency);
        Ok(())
    }

    /// Runs `load` while another thread maintains `engine` and checks the disk use.
    fn maintained<T>(&self, engine: &dyn Peer, load: impl FnOnce() -> Result<T>) -> Result<T> {
        self.stop.store(false, Ordering::Relaxed);
        thread::scope(|scope| {
            let maintenance = scope.spawn(|| {
                let _stop = SetOnDrop(&self.stop);
                self.maintain(engine)
            });
            let loaded = {
                let _stop = SetOnDrop(&self.stop);
                load()
            };
            maintenance.join().map_err(|_| "the maintenance thread panicked")?.and(loaded)
        })
    }

    fn maintain(&self, engine: &dyn Peer) -> Result<()> {
        while !self.stop.load(Ordering::Relaxed) {
            engine.maintain()?;
            let (used, limit) = (used_bytes(self.dir), self.limit);
            if used > limit {
                let rule = "16 GiB, or half of the free space";
                return Err(format!("the logs take {used} B, over the limit of {limit} B ({rule})").into());
            }
            thread::sleep(MAINTENANCE_INTERVAL);
        }
        Ok(())
    }
}

/// Stops the other thread even after a panic.
struct SetOnDrop<'a>(&'a AtomicBool);

impl Drop for SetOnDrop<'_> {
    fn drop(&mut self) {
        self.0.store(true, Ordering::Relaxed);
    }
}
