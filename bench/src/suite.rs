//! The benchmarks by name, and running some of them.

use std::cell::RefCell;
use std::path::Path;
use std::time::{Duration, Instant};

use tempfile::TempDir;
use thalweg::{Config, Engine};

use crate::bench::{Bench, Place, run_at};
use crate::machine::{Machine, stolen_s};
use crate::peers::{Preset, Selection};
use crate::report::Recorded;
use crate::result::{Effort, Report, Unit};
use crate::{
    Result, aging, append, backup, catch_up, embed, kafka, mixed, partitions, peers, read, recover,
    strategies, sustained, tail, tier,
};

/// A benchmark.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Benchmark {
    /// The durable append, one at a time and many in flight.
    Append,
    /// Reading one big partition from its start.
    Read,
    /// Reading at the end.
    Tail,
    /// Opening, after a crash and after a clean end.
    Recover,
    /// One partition and 100,000.
    Partitions,
    /// Appends beside a cold scan.
    Mixed,
    /// The strategy `auto` against every strategy that can be asked for.
    Strategies,
    /// The broker, by its clients.
    Kafka,
    /// Tiered storage in an object store.
    Tier,
    /// Other embedded engines under the same load; not among [`Benchmark::ALL`], and by itself only.
    #[cfg(feature = "peers")]
    Peers,
}

/// A folder of a run, on the device that is measured; removed when it is dropped.
pub struct Folder(TempDir);

impl Folder {
    /// Makes one below `dir`.
    ///
    /// # Errors
    /// If a system call fails.
    pub fn below(dir: &Path) -> Result<Folder> {
        Ok(Folder(tempfile::Builder::new().prefix("thalweg-bench-").tempdir_in(std::path::absolute(dir)?)?))
    }

    /// Where it is.
    #[must_use]
    pub fn path(&self) -> &Path {
        self.0.path()
    }
}

impl Benchmark {
    /// All that can be asked for by name.
    pub fn known() -> impl Iterator<Item = Benchmark> {
        #[cfg(feature = "peers")]
        return Benchmark::ALL.into_iter().chain([Benchmark::Peers]);
        #[cfg(not(feature = "peers"))]
        return Benchmark::ALL.into_iter();
    }

    /// Its name on the command line.
    #[must_use]
    pub fn name(self) -> &'static str {
        self.words().0
    }

    /// What it measures, for people.
    #[must_use]
    pub fn about(self) -> &'static str {
        self.words().1
    }

    fn words(self) -> (&'static str, &'static str) {
        match self {
            Benchmark::Append => {
                ("append", "Durable appends: one at a time, many in flight, and at fixed rates")
            }
            Benchmark::Read => ("read", "Reading one large partition from disk"),
            Benchmark::Tail => ("tail", "Reading at the end of a partition"),
            Benchmark::Recover => ("recover", "Startup after a crash and after a clean shutdown"),
            Benchmark::Partitions => ("partitions", "The same load on 1, 10,000 and 100,000 partitions"),
            Benchmark::Mixed => ("mixed", "Appends during a scan from disk"),
            Benchmark::Strategies => ("strategies", "The default commit strategy, compared with the others"),
            Benchmark::Kafka => {
                ("kafka", "The broker with Kafka clients on loopback, compared with the engine alone")
            }
            Benchmark::Tier => {
                ("tier", "Tiered storage: uploads compared with a plain copy, and remote reads")
            }
            #[cfg(feature = "peers")]
            Benchmark::Peers => (
                "peers",
                "Other embedded engines under the same load, with every append synced; runs on its own",
            ),
        }
    }

    /// All of them, in the order in which they run.
    pub const ALL: [Benchmark; 9] = [
        Benchmark::Append,
        Benchmark::Read,
        Benchmark::Tail,
        Benchmark::Recover,
        Benchmark::Partitions,
        Benchmark::Mixed,
        Benchmark::Strategies,
        Benchmark::Kafka,
        Benchmark::Tier,
    ];

    fn run(self, bench: &Bench<'_>) -> Result<()> {
        match self {
            Benchmark::Append => append::run(bench),
            Benchmark::Read => read::run(bench),
            Benchmark::Tail => tail::run(bench),
            Benchmark::Recover => recover::run(bench),
            Benchmark::Partitions => partitions::run(bench),
            Benchmark::Mixed => mixed::run(bench),
            Benchmark::Strategies => strategies::run(bench),
            Benchmark::Kafka => kafka::run(bench),
            Benchmark::Tier => tier::run(bench),
            #[cfg(feature = "peers")]
            Benchmark::Peers => peers::run(bench),
        }
    }
}

/// Anything that `thalweg bench` runs by name. New benchmarks go here, because [`Benchmark`] is exhaustive.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub enum Task {
    /// A [`Benchmark`].
    Benchmark(Benchmark),
    /// Readers that catch up from disk during appends.
    CatchUp,
    /// Appends at full speed for many seconds.
    Sustained,
    /// Callers that wait for each append.
    Waiting,
    /// Raft storage.
    Raft,
    /// Readers in other processes, deadlines, the C API and tokio-uring.
    Embed,
    /// Sustained load on Thalweg and, with the `peers` feature, on other engines; not among [`Task::all`].
    SideBySide,
    /// The memory and CPU that a log of terabytes costs; not among [`Task::all`].
    Aging,
    /// Throughput and latency against the number of callers; not among [`Task::all`].
    Threads,
    /// Appends during a backup to `/dev/shm`; not among [`Task::all`].
    Backup,
    /// Latency against the offered load, with random arrivals; not among [`Task::all`].
    Latency,
}

impl Task {
    const OWN: [Task; 5] = [Task::CatchUp, Task::Sustained, Task::Waiting, Task::Raft, Task::Embed];

    /// The tasks of a full run, in order.
    pub fn all() -> impl Iterator<Item = Task> {
        Benchmark::ALL.into_iter().map(Task::Benchmark).chain(Task::OWN)
    }

    /// All tasks that can be named.
    pub fn known() -> impl Iterator<Item = Task> {
        Benchmark::known().map(Task::Benchmark).chain(Task::OWN).chain([
            Task::SideBySide,
            Task::Threads,
            Task::Aging,
            Task::Backup,
            Task::Latency,
        ])
    }

    /// Its name on the command line.
    #[must_use]
    pub fn name(self) -> &'static str {
        self.words().0
    }

    /// What it measures, in one line.
    #[must_use]
    pub fn about(self) -> &'static str {
        self.words().1
    }

    fn words(self) -> (&'static str, &'static str) {
        match self {
            Task::Benchmark(benchmark) => benchmark.words(),
            Task::CatchUp => {
                ("catch-up", "Readers and Kafka consumers that catch up from disk during appends")
            }
            Task::Sustained => {
                ("sustained", "Appends at full speed: stalls, write amplification and disk use")
            }
            Task::Waiting => {
                ("waiting", "Callers that wait for each append, compared with write and fdatasync")
            }
            Task::Raft => ("raft", "Raft storage: synced saves to 1, 100 and 10,000 groups, and reopening"),
            Task::Embed => ("embed", "Readers in other processes, deadlines, the C API and tokio-uring"),
            Task::Backup => ("backup", "Appends during a backup that copies the log to /dev/shm"),
            Task::Aging => ("aging", "Opening, idling and scraping with the index of 0.4 TB and of 4 TB"),
            Task::Threads => ("threads", "1 to 64 threads or tokio tasks, with and without a tailing reader"),
            Task::Latency => {
                ("latency", "Records that arrive at random: p50 and p99 against the offered load")
            }
            Task::SideBySide => {
                ("side-by-side", "Sustained load, beside okaywal and raft-engine in a build with `peers`")
            }
        }
    }

    fn run(self, bench: &Bench<'_>, loads: &Loads) -> Result<()> {
        let (duration, selection) = (loads.duration, &loads.selection);
        match self {
            #[cfg(feature = "peers")]
            Task::Benchmark(Benchmark::Peers) => {
                peers::compare(bench, &Preset::peers(), selection, bench.time())
            }
            Task::Benchmark(benchmark) => benchmark.run(bench),
            Task::CatchUp => catch_up::run(bench, duration),
            Task::Sustained => sustained::run(bench, duration, loads.sustained_trials.unwrap_or(1)),
            Task::Waiting => peers::waiting(bench, selection, loads.trial_time),
            Task::Raft => peers::raft::run(bench, loads.trial_time.unwrap_or(bench.time_beside_peers())),
            Task::Embed => embed::run(bench),
            Task::Backup => backup::run(bench),
            Task::Aging => aging::run(bench),
            Task::SideBySide => peers::compare(bench, &Preset::side_by_side(), selection, duration),
            Task::Latency => peers::compare(bench, &Preset::latency(), selection, duration),
            Task::Threads => peers::compare(bench, &Preset::threads(selection), selection, duration),
        }
    }
}

impl Effort {
    /// An overview of everything in a few minutes.
    pub const QUICK: Effort = Effort { rounds: 5, seconds: 0.2, quick: true };
    /// Figures to quote.
    pub const FULL: Effort = Effort { rounds: 9, seconds: 1.0, quick: false };
}

/// Which loads the tasks run, and for how long.
#[derive(Clone, Debug, Default)]
#[non_exhaustive]
pub struct Loads {
    /// Of each load of [`Task::CatchUp`], [`Task::Sustained`], [`Task::SideBySide`], [`Task::Threads`]
    /// and [`Task::Latency`].
    pub duration: Duration,
    /// The length of a trial of [`Task::Waiting`] and [`Task::Raft`]. A full run defaults to at least 5 s.
    pub trial_time: Option<Duration>,
    /// The number of trials of [`Task::Sustained`]. The default is one, because they are long.
    pub sustained_trials: Option<usize>,
    /// For the comparisons with other engines.
    pub selection: Selection,
}

/// The outcome of a run.
pub struct Ran {
    /// The results up to the end of the run, or up to its failure.
    pub report: Report,
    /// The distributions of its curves.
    pub recorded: Vec<Recorded>,
    /// The error of a benchmark that failed. Later benchmarks did not run.
    pub ended: Result<()>,
}

/// Runs `benchmarks` in `folder`, with the settings of `config`. `store` is as [`Bench::store`]. `progress`
/// is told what is being measured.
///
/// # Errors
/// If the setup fails. Later errors are in [`Ran::ended`].
pub fn run(
    folder: &Folder,
    config: &Config,
    store: Option<&str>,
    effort: Effort,
    benchmarks: &[Benchmark],
    progress: &dyn Fn(&str),
) -> Result<Ran> {
    let tasks: Vec<_> = benchmarks.iter().copied().map(Task::Benchmark).collect();
    run_tasks(folder, config, store, effort, Duration::ZERO, &tasks, progress)
}

/// Like [`run`], for any tasks. `duration` is [`Loads::duration`].
///
/// # Errors
/// As for [`run`].
pub fn run_tasks(
    folder: &Folder,
    config: &Config,
    store: Option<&str>,
    effort: Effort,
    duration: Duration,
    tasks: &[Task],
    progress: &dyn Fn(&str),
) -> Result<Ran> {
    run_loads(folder, config, store, effort, &Loads { duration, ..Loads::default() }, tasks, progress)
}

/// Like [`run_tasks`], with a choice of loads.
///
/// # Errors
/// As for [`run`].
pub fn run_loads(
    folder: &Folder,
    config: &Config,
    store: Option<&str>,
    effort: Effort,
    loads: &Loads,
    tasks: &[Task],
    progress: &dyn Fn(&str),
) -> Result<Ran> {
    let mut machine = Machine::below(folder.path());
    let engine = Engine::open(Config { data_dir: folder.path().join("conditions"), ..config.clone() })?;
    machine.backend = engine.backend().kind.to_string();
    let commit = engine.commit();
    let polls = if commit.polls && config.threads.poll_us > 0 { "polling" } else { "sleeping" };
    machine.strategy = format!("{} ({polls})", commit.strategy);
    engine.close()?;
    let bench = Bench {
        dir: folder.path().to_owned(),
        effort,
        config: config.clone(),
        store,
        report: RefCell::new(Report::new(machine, effort)),
        recorded: RefCell::default(),
        progress,
    };
    let ended = tasks.iter().try_for_each(|task| {
        run_at(Place::Anywhere);
        let (stolen_before, start) = (stolen_s(), Instant::now());
        task.run(&bench, loads).map_err(|error| format!("{}: {error}", task.name()))?;
        let stolen = 100.0 * (stolen_s() - stolen_before) / start.elapsed().as_secs_f64();
        let (id, what) = (format!("{}.steal", task.name()), format!("steal time during `{}`", task.name()));
        bench.report.borrow_mut().figure(&id, &what, Unit::CorePercent, &[stolen]);
        Ok(())
    });
    Ok(Ran { report: bench.report.into_inner(), recorded: bench.recorded.into_inner(), ended })
}
