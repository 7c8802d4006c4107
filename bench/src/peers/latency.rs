//! The logs that take random arrivals. Each load opens its own, so that all engines keep their records, or
//! all discard old ones.
//!
//! An engine runs its warm-up and all its trials without a pause. If the engines took turns, a prepared log
//! would prewrite its files during the others' trials instead of its own.

use std::time::Duration;

use thalweg::config::BackendSetting;
use thalweg::{Engine, Partition, PartitionConfig};

#[cfg(feature = "peers")]
use super::Peer;
use super::arrivals::{in_batches, with_tickets};
#[cfg(feature = "peers")]
use super::engines::{maintained, warm_up};
use super::load::{Load, Shape};
use super::trials::{Row, trials};
use super::{About, Result, Subject, subject};
#[cfg(feature = "peers")]
use super::{okaywal::OkayWal, raft_engine::RaftEngine, trials::settle};
use crate::append::KEPT_BYTES;
use crate::bench::Bench;
use crate::floor::{Floor, FloorKind};
use crate::load::Loaded;
use crate::partitions;

const DIR: &str = "arrivals";
const PARTITIONS: usize = 100;
/// One record in so many goes to the kept partition, which puts a few into each segment.
const KEPT_EVERY: usize = 5000;
/// The lowest rate of Thalweg's warm-up, which bounds its time, records/s.
const WARM_UP_PER_S_MIN: u32 = 20_000;
/// The longest trial of [`Scenario::Prepared`].
const FIRST_SECONDS: Duration = Duration::from_secs(3);

#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Scenario {
    /// All engines keep all records.
    Growing,
    /// All engines discard what exceeds [`KEPT_BYTES`].
    Retaining,
    /// The same beside one small partition that is kept. The peers take no part.
    Mixed,
    /// Each trial is the start of a new, prepared log. The peers take no part.
    Prepared,
    /// The same without preparing, unless the settings ask for it.
    New,
    /// As `New`, but the log has had a short load, and was closed.
    Reopened,
}

impl Scenario {
    /// The start of a load's id, and the end of its label.
    pub(super) fn words(self) -> (&'static str, &'static str) {
        match self {
            Scenario::Growing => ("growing", "all kept"),
            Scenario::Retaining => ("retaining", "old ones discarded"),
            Scenario::Mixed => ("mixed", "one small partition kept"),
            Scenario::Prepared => ("prepared", "a new, prepared log"),
            Scenario::New => ("new", "a new log"),
            Scenario::Reopened => ("reopened", "a reopened log"),
        }
    }

    fn discards(self) -> bool {
        matches!(self, Scenario::Retaining | Scenario::Mixed)
    }
}

/// The names that `--engines` takes in this build, in the order of the report.
pub(super) const ENGINES: &[&str] = &[
    "thalweg",
    "thalweg_without_io_uring",
    "bare_log",
    #[cfg(feature = "peers")]
    "okaywal",
    #[cfg(feature = "peers")]
    "raft-engine",
];

/// Measures `load` on the engines in `wanted`, or on all if it is empty.
pub(super) fn measure(
    bench: &Bench<'_>,
    what: &str,
    scenario: Scenario,
    wanted: &[String],
    mut load: Load,
) -> Result<Vec<Row>> {
    if scenario == Scenario::Prepared {
        load.time = load.time.min(FIRST_SECONDS);
    }
    let mut rows = Vec::new();
    for name in ENGINES.iter().filter(|name| wanted.is_empty() || wanted.iter().any(|it| it == **name)) {
        let what = format!("{what}, {name}");
        (bench.progress)(&format!("{what}: warming up"));
        std::fs::create_dir(bench.dir.join(DIR))?;
        if let Some(subject) = open(bench, name, scenario, &load)? {
            rows.extend(trials(bench, &what, &mut [subject], &load)?);
        }
        bench.clear(DIR)?;
    }
    if rows.is_empty() {
        return Err(format!("--engines: the peers cannot run the load {:?}", scenario.words().0).into());
    }
    Ok(rows)
}

/// Opens one of [`ENGINES`] and brings it to its steady state. None if it takes no part in `scenario`.
fn open<'a>(
    bench: &'a Bench<'_>,
    name: &str,
    scenario: Scenario,
    load: &Load,
) -> Result<Option<Box<dyn Subject + 'a>>> {
    let dir = bench.dir.join(DIR);
    Ok(Some(match (name, scenario) {
        ("thalweg", _) => own(bench, About::THALWEG, bench.config.threads.backend, scenario, load)?,
        ("thalweg_without_io_uring", _) => {
            own(bench, About::own("thalweg without io_uring"), BackendSetting::Blocking, scenario, load)?
        }
        ("bare_log", _) => bare_log(Floor::open(&dir)?),
        #[cfg(feature = "peers")]
        ("okaywal", Scenario::Growing) => peer(OkayWal::keeping(&dir)?),
        #[cfg(feature = "peers")]
        ("okaywal", Scenario::Retaining) => peer(warm_up(bench, OkayWal::retaining(&dir, KEPT_BYTES)?)?),
        #[cfg(feature = "peers")]
        ("raft-engine", Scenario::Growing) => peer(RaftEngine::keeping(&dir)?),
        #[cfg(feature = "peers")]
        ("raft-engine", Scenario::Retaining) => {
            let engine = warm_up(bench, RaftEngine::retaining(&dir, KEPT_BYTES, load.shape.record_bytes)?)?;
            settle(bench)?;
            peer(engine)
        }
        _ => return Ok(None),
    }))
}

/// Writes whatever has arrived to a prewritten file, one write at a time, and does nothing else.
fn bare_log(mut floor: Floor) -> Box<dyn Subject> {
    subject(About { name: "bare log", package: None }, move |load| {
        let bytes = load.shape.record_bytes;
        in_batches(load, |records| Ok(floor.commit(FloorKind::Dsync, records.len() * bytes)?))
    })
}

#[cfg(feature = "peers")]
fn peer(peer: impl Peer + 'static) -> Box<dyn Subject> {
    subject(peer.about(), move |load| {
        maintained(&peer, || in_batches(load, |records| peer.append_batch(0, records)))
    })
}

fn own<'a>(
    bench: &'a Bench<'_>,
    about: About,
    backend: BackendSetting,
    scenario: Scenario,
    load: &Load,
) -> Result<Box<dyn Subject + 'a>> {
    let dir = format!("{DIR}/thalweg");
    if let Scenario::Prepared | Scenario::New | Scenario::Reopened = scenario {
        return Ok(subject(about, move |load| {
            if scenario == Scenario::Reopened {
                let log = OwnLog::open(bench, &dir, backend, scenario)?;
                log.run(&Load::new(load.shape, load.time / 5))?;
                log.engine.close()?;
            }
            let loaded = OwnLog::open(bench, &dir, backend, scenario)?.run(load)?;
            bench.clear(&dir).map(|()| loaded)
        }));
    }
    let log = OwnLog::open(bench, &dir, backend, scenario)?;
    if !bench.effort.quick {
        // A log that grows must use up its prepared files, and one that discards must recycle its files.
        let bytes = KEPT_BYTES as f64 * if scenario.discards() { 1.5 } else { 1.0 };
        let per_s = load.shape.per_s.unwrap_or(0).max(WARM_UP_PER_S_MIN);
        let seconds = bytes / load.shape.record_bytes as f64 / f64::from(per_s);
        log.run(&Load::new(Shape::random(per_s), Duration::from_secs_f64(seconds)))?;
    }
    Ok(subject(about, move |load| log.run(load)))
}

struct OwnLog {
    partitions: Vec<Partition>,
    /// Only in [`Scenario::Mixed`].
    kept: Option<Partition>,
    engine: Engine,
}

impl OwnLog {
    fn open(bench: &Bench<'_>, dir: &str, backend: BackendSetting, scenario: Scenario) -> Result<OwnLog> {
        let engine = bench.engine(dir, |config| config.threads.backend = backend)?;
        let config = PartitionConfig::default();
        let kept = (scenario == Scenario::Mixed).then(|| engine.create("kept", config)).transpose()?;
        let config =
            config.with_retention_bytes_max(scenario.discards().then_some(KEPT_BYTES / PARTITIONS as u64));
        let partitions = partitions::open_or_create(&engine, PARTITIONS, config)?;
        if !matches!(scenario, Scenario::New | Scenario::Reopened) {
            engine.prepare().wait()?;
        }
        Ok(OwnLog { partitions, kept, engine })
    }

    fn run(&self, load: &Load) -> Result<Loaded> {
        with_tickets(load, |nth| match &self.kept {
            Some(kept) if nth.is_multiple_of(KEPT_EVERY) => kept,
            _ => &self.partitions[nth % PARTITIONS],
        })
    }
}
