//! The context of a benchmark, and helpers that several benchmarks use.

use std::cell::RefCell;
use std::path::PathBuf;
use std::time::Duration;

use hdrhistogram::Histogram;
use thalweg::{Config, Engine, Log};
use thalweg_io::{interrupts, pin};

use crate::Result;
use crate::report::Recorded;
use crate::result::{Effort, Loop, Report};

/// Where and how much to measure, and where the results go.
pub struct Bench<'a> {
    /// A folder of its own on the device to be measured.
    pub dir: PathBuf,
    /// How long and how often.
    pub effort: Effort,
    /// The caller's settings; `data_dir` is not among them.
    pub config: Config,
    /// The URL of an empty object store to upload to; if none, a folder in `dir`.
    pub store: Option<&'a str>,
    /// The results so far.
    pub report: RefCell<Report>,
    /// Distributions of the report's curves, over all rounds.
    pub recorded: RefCell<Vec<Recorded>>,
    /// Receives progress messages.
    pub progress: &'a dyn Fn(&str),
}

impl Bench<'_> {
    /// Time of one measurement within a round.
    #[must_use]
    pub fn time(&self) -> Duration {
        Duration::from_secs_f64(self.effort.seconds)
    }

    /// Time of one trial beside peers: long enough for each engine's background work to show.
    pub(crate) fn time_beside_peers(&self) -> Duration {
        self.if_quick(self.time(), self.time().max(Duration::from_secs(5)))
    }

    /// `quick` in a quick run, and otherwise `full`.
    pub(crate) fn if_quick<T>(&self, quick: T, full: T) -> T {
        if self.effort.quick { quick } else { full }
    }

    /// Waits for background work: to its end ([`settle`]), or in a quick run to its first pause ([`quiet`]).
    pub(crate) fn settle(&self, engine: &Log) -> Result<()> {
        if self.effort.quick { quiet(engine) } else { settle(engine) }
    }

    /// Iterates over the trials, and reports each as progress.
    pub fn rounds<'a>(&'a self, what: &'a str) -> impl Iterator<Item = usize> + 'a {
        let rounds = self.effort.rounds;
        (0..rounds).inspect(move |round| (self.progress)(&format!("{what}: trial {} of {rounds}", round + 1)))
    }

    /// The caller's settings on the folder `name`.
    #[must_use]
    pub fn config(&self, name: &str) -> Config {
        self.config.clone().with_data_dir(self.dir.join(name))
    }

    /// Like [`config`](Bench::config), with one shard and the smallest tail cache of at least
    /// `cache_bytes`, so that reads go to the disk.
    #[must_use]
    pub(crate) fn config_with_little_cache(&self, name: &str, cache_bytes: u64) -> Config {
        let mut config = self.config(name).with_shards(None);
        config.cache.bytes = config.cache_bytes_min().max(cache_bytes);
        config
    }

    /// Opens an engine in the folder `name`, after `change` has adjusted its settings.
    ///
    /// # Errors
    /// If the engine fails.
    pub fn engine(&self, name: &str, change: impl FnOnce(&mut Config)) -> Result<Engine> {
        let mut config = self.config(name);
        change(&mut config);
        run_at(Place::Anywhere); // the engine chooses among the calling thread's cores
        // The first shard is at `Place::Shard`, whichever other engines are open.
        let cores = CORES.get().filter(|cores| config.threads.pin && !cores.is_empty());
        Ok(match cores {
            Some(cores) => Engine::open_on_cores(config, cores),
            None => Engine::open(config),
        }?)
    }

    /// Removes the folder of an engine that is closed.
    ///
    /// # Errors
    /// If a system call fails.
    pub fn clear(&self, name: &str) -> Result<()> {
        Ok(std::fs::remove_dir_all(self.dir.join(name))?)
    }

    /// Keeps a distribution, as a curve of the chart `group`.
    pub(crate) fn curve(&self, id: &str, what: &str, group: &str, load: Loop, histogram: Histogram<u64>) {
        let recorded = Recorded::new(id, what, group, load, histogram);
        self.report.borrow_mut().curves.push(recorded.curve.clone());
        self.recorded.borrow_mut().push(recorded);
    }
}

/// Where a thread of a measurement runs.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Place {
    /// The first shard's core, which baselines use too.
    Shard,
    /// The core that shards take last, for threads that call the shard.
    Caller,
    /// Any allowed core. New threads inherit this.
    Anywhere,
}

/// Gives [`Place::Shard`] the core that a log in `dir` takes by default.
pub(crate) fn choose_cores(dir: &std::path::Path) {
    CORES.get_or_init(|| pin::preferred_cores(&interrupts::cores_for_directory(dir)));
}

/// Moves the calling thread. Where the process has one core all places are the same.
pub(crate) fn run_at(place: Place) {
    let cores = CORES.get_or_init(|| pin::allowed_cores().unwrap_or_default());
    let some = match place {
        Place::Shard => cores.get(..1),
        Place::Caller => cores.len().checked_sub(1).and_then(|last| cores.get(last..)),
        Place::Anywhere => Some(&cores[..]),
    };
    // The measurement is still valid if pinning fails.
    let _ = some.map(pin::pin_to_any);
}

/// The cores of the process before any of its threads was moved.
static CORES: std::sync::OnceLock<Vec<usize>> = std::sync::OnceLock::new();

/// What all shards of an engine have counted so far.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) struct Counted {
    /// Groups written.
    pub groups: u64,
    /// Bytes of those, padding included.
    pub group_bytes: u64,
    /// Bytes read and written in the background.
    pub background_bytes: u64,
    /// WAL files sealed.
    pub files_sealed: u64,
    /// Dead segments that became WAL files again.
    pub files_recycled: u64,
    /// Segments rewritten.
    pub segments_merged: u64,
    /// Files in the WAL rings.
    pub wal_files: u64,
    /// Bytes of groups not yet in segments.
    pub unsealed_bytes: u64,
}

/// Asks every shard what it has counted.
///
/// # Errors
/// The engine is closed.
pub(crate) fn counted(engine: &Log) -> Result<Counted> {
    let mut all = Counted::default();
    for shard in 0..engine.shards() {
        let stats = engine.stats(shard).wait().ok_or("the engine is closed")?;
        all.groups += stats.groups;
        all.group_bytes += stats.group_bytes;
        all.background_bytes += stats.background_bytes;
        all.files_sealed += stats.files_sealed;
        all.files_recycled += stats.files_recycled;
        all.segments_merged += stats.segments_merged;
        all.wal_files += stats.wal_files;
        all.unsealed_bytes += stats.unsealed_bytes;
    }
    Ok(all)
}

/// Waits until the background has had nothing to do for a while, however long that takes.
///
/// # Errors
/// The engine is closed.
pub(crate) fn settle(engine: &Log) -> Result<()> {
    const WHILE: Duration = Duration::from_millis(1500);
    /// Regrouping starts a few seconds after a load.
    const WHILE_SCATTERED: Duration = Duration::from_secs(4);
    while !background_rests(engine, if has_scattered(engine) { WHILE_SCATTERED } else { WHILE })? {}
    Ok(())
}

fn has_scattered(engine: &Log) -> bool {
    (0..engine.shards()).filter_map(|shard| engine.stats(shard).wait()).any(|it| it.scattered_segments > 0)
}

/// Waits for the regrouping that a load of `time` has left, which would otherwise disturb the next engine's
/// trial. It does not wait after the short loads of a quick run.
pub(crate) fn await_regrouping(engine: &Log, time: Duration) -> Result<()> {
    if time >= Duration::from_secs(1) && has_scattered(engine) { settle(engine) } else { Ok(()) }
}

/// Waits up to 2 s for a pause in background work, so that it does not disturb the next measurement.
///
/// # Errors
/// The engine is closed.
pub(crate) fn quiet(engine: &Log) -> Result<()> {
    const WHILE: Duration = Duration::from_millis(50);
    const WAITS_MAX: u32 = 40;
    for _ in 0..WAITS_MAX {
        if background_rests(engine, WHILE)? {
            break;
        }
    }
    Ok(())
}

/// Whether nothing is done in the background for so long.
fn background_rests(engine: &Log, time: Duration) -> Result<bool> {
    let work = || counted(engine).map(|all| (all.background_bytes, all.files_sealed, all.segments_merged));
    let before = work()?;
    std::thread::sleep(time);
    Ok(work()? == before)
}
