//! Thalweg, okaywal and raft-engine under sustained load. Each has one log, which stays open for all loads,
//! discards records once it holds [`KEPT_BYTES`], and reuses its files. The loads with many partitions or
//! Raft groups open logs of their own.

use std::fs::File;
use std::path::Path;
use std::sync::atomic::{AtomicBool, Ordering};
use std::thread;
use std::time::{Duration, Instant};

use ::thalweg::{Partition, Record};

use super::load::{Load, RECORD_BYTES, WRITERS, Workload};
use super::run::{Row, trials_of};
use super::thalweg::{Spread, Wait};
use super::waiting::{SETTLE, best_peer, rate};
use super::{About, Peer, Result, Subject, raft};
use crate::append::{KEPT_BYTES, kept};
use crate::bench::Bench;
use crate::load::{Loaded, histogram, note};
use crate::meter::{space_limit, used_bytes};
use crate::result::{Loop, Unit, over};
use crate::sustained::{IN_FLIGHT, flat_out};

const NAME: &str = "side-by-side";
/// The largest power of two that fits Thalweg's default batch limit.
const BATCH_RECORDS: usize = 512;
/// Enough for every engine to have filled its files once, so that the loads measure the steady state.
const WARM_UP_BYTES: u64 = 6 * KEPT_BYTES;
const MAINTENANCE_INTERVAL: Duration = Duration::from_millis(100);
/// The Raft logs are not compacted, so this bounds their size.
const RAFT_TRIAL_MAX: Duration = Duration::from_secs(10);
const RAFT_GROUPS: usize = 100;
/// The id, the label, the threads and the records per append of each load that waits for its appends.
const LOADS: [(&str, &str, usize, usize); 5] = [
    ("one", "1 waiting thread", 1, 1),
    ("two", "2 waiting threads", 2, 1),
    ("many", "64 waiting threads", WRITERS, 1),
    ("batch", "1 thread, batches of 512", 1, BATCH_RECORDS),
    ("batches", "4 threads, batches of 512", 4, BATCH_RECORDS),
];

/// Runs each load in trials of `duration`, in which the engines take turns.
pub(crate) fn run(bench: &Bench<'_>, duration: Duration) -> Result<()> {
    appends(bench, duration)?;
    bench.clear(NAME)?;
    let load = Load::new(duration.min(RAFT_TRIAL_MAX));
    let rows = raft::saves(bench, RAFT_GROUPS, Workload::One, &load)?;
    report(bench, "raft", &format!("1 thread, Raft saves to {RAFT_GROUPS} groups"), rows);
    Ok(())
}

fn appends(bench: &Bench<'_>, duration: Duration) -> Result<()> {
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
    let trials = &Trials { dir: &dir, limit: space_limit(&dir)?, stop: AtomicBool::new(false) };
    let load = Load::new(duration);
    let batch = &Vec::from_iter((0..BATCH_RECORDS).map(|nth| load.record(nth)));
    if !bench.effort.quick {
        let batches = WARM_UP_BYTES / (BATCH_RECORDS * RECORD_BYTES) as u64;
        for engine in engines.iter().map(Box::as_ref) {
            trials.maintained(engine, || (0..batches).try_for_each(|_| trials.append(engine, 0, batch)))?;
        }
        rustix::fs::syncfs(File::open(&dir)?)?;
        thread::sleep(SETTLE);
    }
    let waiting = |threads, records| {
        Vec::from_iter(engines.iter().map(Box::as_ref).map(|engine| {
            let append = move |writer: usize, nth: usize| {
                let first = (writer + nth) * records % BATCH_RECORDS;
                trials.append(engine, writer, &batch[first..first + records])
            };
            trials.subject(engine, move |load| load.on_threads(threads, records as u64, append))
        }))
    };
    let compare = |id, what: &str, mut subjects: Vec<Box<dyn Subject + '_>>| {
        trials_of(bench, what, &mut subjects, Workload::Batch, &load)
            .map(|rows| report(bench, id, what, rows))
    };
    for (id, what, threads, records) in LOADS {
        compare(id, what, waiting(threads, records))?;
    }
    // The peers have no call that returns before the sync and reports it later.
    let pipelined =
        trials.subject(engines[0].as_ref(), |load| trials.pipelined(&partition, batch, load.time));
    compare("pipelined", &format!("1 thread, {IN_FLIGHT} pipelined appends"), vec![pipelined])?;
    // The peers write the same records as one batch to one log.
    let mut bursts = waiting(1, Workload::Batch.records_an_append());
    bursts[0] = Box::new(Spread::open(bench, &format!("{NAME}/spread"), Some(KEPT_BYTES))?);
    compare("burst", "1 thread, 64 records over 1,000 partitions", bursts)
}

/// Adds the results of one load. Thalweg's row is the first.
fn report(bench: &Bench<'_>, id: &str, load: &str, rows: Vec<Row>) {
    if let Some(best) = best_peer(&rows) {
        let (id, what) =
            (format!("{NAME}.{id}.of_peer"), format!("{load}: throughput / {}", best.about.name));
        let ratios = over(&rows[0].each(rate), &best.each(rate));
        bench.report.borrow_mut().figure(&id, &what, Unit::RateRatio, &ratios);
    }
    for row in rows {
        let (id, name) = (format!("{NAME}.{id}.{}", row.about.name.replace(' ', "_")), row.about.versioned());
        for (key, what, unit, trials) in [
            ("rate", "throughput", Unit::RecordsPerS, row.each(rate)),
            ("p50", "p50", Unit::Us, row.each(|trial| trial.p50_us)),
            ("p99", "p99", Unit::Us, row.each(|trial| trial.p99_us)),
            ("steal", "steal time", Unit::CorePercent, row.each(|trial| trial.stolen_percent)),
        ] {
            let what = format!("{load}, {name}: {what}");
            bench.report.borrow_mut().figure(&format!("{id}.{key}"), &what, unit, &trials);
        }
        bench.curve(&id, &name, &format!("{load}, synced 1 KiB records"), Loop::Closed, row.latency);
    }
}

/// An engine with one fixed load, whichever workload it is asked for.
struct Fixed<F>(About, F);

impl<F: Fn(&Load) -> Result<Loaded>> Subject for Fixed<F> {
    fn about(&self) -> About {
        self.0
    }

    fn takes(&self, _: Workload) -> bool {
        true
    }

    fn run(&mut self, _: Workload, load: &Load) -> Result<Loaded> {
        self.1(load)
    }
}

struct Trials<'a> {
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

    fn pipelined(&self, partition: &Partition, values: &[&[u8]], duration: Duration) -> Result<Loaded> {
        let records: Vec<_> = values.iter().map(|value| Record::new(value.to_vec())).collect();
        let (mut latency, start) = (histogram(), Instant::now());
        let go_on = |_, now| now < start + duration && !self.stop.load(Ordering::Relaxed);
        let records = flat_out(std::slice::from_ref(partition), &records, go_on, |sent, now| {
            note(&mut latency, now - sent)
        })?;
        Ok(Loaded { records, time: start.elapsed(), latency })
    }

    fn subject<'a>(
        &'a self,
        engine: &'a dyn Peer,
        run: impl Fn(&Load) -> Result<Loaded> + 'a,
    ) -> Box<dyn Subject + 'a> {
        Box::new(Fixed(engine.about(), move |load: &Load| self.maintained(engine, || run(load))))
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
