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
    Result, aging, append, catch_up, features, kafka, mixed, partitions, peers, small, sustained, tier,
};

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

/// Anything that `thalweg bench` runs by name. [`about`](Self::about) describes each.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[allow(missing_docs)]
pub enum Benchmark {
    Append,
    Partitions,
    Mixed,
    Kafka,
    Tier,
    CatchUp,
    Sustained,
    Waiting,
    Raft,
    Features,
    Peers,
    SideBySide,
    Threads,
    Aging,
    Latency,
    Small,
    Compression,
    Processes,
}

impl Benchmark {
    /// The benchmarks of a full run, in order.
    pub const FULL_RUN: [Benchmark; 9] = {
        use Benchmark::*;
        [Append, Partitions, Mixed, Kafka, Tier, CatchUp, Sustained, Waiting, Raft]
    };

    /// All that can be named in this build.
    pub fn known() -> impl Iterator<Item = Benchmark> {
        use Benchmark::*;
        let peers = cfg!(feature = "peers").then_some(Peers);
        Benchmark::FULL_RUN.into_iter().chain(peers).chain([
            Features,
            Compression,
            SideBySide,
            Threads,
            Aging,
            Latency,
            Small,
            Processes,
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
            Self::Append => ("append", "Durable appends: one at a time, many in flight, and at fixed rates"),
            Self::Partitions => ("partitions", "The same load on 1, 10,000 and 100,000 partitions"),
            Self::Mixed => ("mixed", "Appends during a scan from disk"),
            Self::Kafka => {
                ("kafka", "The broker with Kafka clients on loopback, compared with the engine alone")
            }
            Self::Tier => ("tier", "Tiered storage: uploads compared with a plain copy, and remote reads"),
            Self::CatchUp => {
                ("catch-up", "Readers and Kafka consumers that catch up from disk during appends")
            }
            Self::Sustained => {
                ("sustained", "Appends at full speed: stalls, write amplification and disk use")
            }
            Self::Waiting => {
                ("waiting", "Callers that wait for each append, compared with write and fdatasync")
            }
            Self::Raft => ("raft", "Raft storage: synced saves to 1, 100 and 10,000 groups, and reopening"),
            Self::Features => (
                "features",
                "Every feature through Rust, C, Python and the command line, beside SQLite or a plain tool",
            ),
            Self::Compression => {
                ("compression", "Appends, reads, sizes and uploads, with compression and without it")
            }
            Self::Peers => (
                "peers",
                "Other embedded engines under the same load, with every append synced; runs on its own",
            ),
            Self::SideBySide => {
                ("side-by-side", "Sustained load, beside okaywal and raft-engine in a build with `peers`")
            }
            Self::Threads => ("threads", "1 to 64 threads or tokio tasks, with and without a tailing reader"),
            Self::Aging => ("aging", "Opening, idling and scraping with the index of 0.4 TB and of 4 TB"),
            Self::Latency => {
                ("latency", "Records that arrive at random: p50 and p99 against the offered load")
            }
            Self::Processes => {
                ("processes", "A shared log: guests beside its owner, a takeover, and an early reader")
            }
            Self::Small => ("small", "Records of 40 bytes from one thread: the appender beside a bare log"),
        }
    }

    fn run(self, bench: &Bench<'_>, loads: &Loads) -> Result<()> {
        let (duration, selection) = (loads.duration, &loads.selection);
        match self {
            Self::Append => append::run(bench),
            Self::Partitions => partitions::run(bench),
            Self::Mixed => mixed::run(bench),
            Self::Kafka => kafka::run(bench),
            Self::Tier => tier::run(bench),
            Self::CatchUp => catch_up::run(bench, duration),
            Self::Sustained => sustained::run(bench, duration, loads.sustained_trials.unwrap_or(1)),
            Self::Waiting => peers::waiting(bench, selection, loads.trial_time),
            Self::Raft => peers::raft::run(bench, loads.trial_time.unwrap_or(bench.time_beside_peers())),
            Self::Features => features::run(bench, selection),
            Self::Compression => features::compression(bench, selection),
            Self::Peers => peers::compare(bench, &Preset::peers(), selection, bench.time()),
            Self::SideBySide => peers::compare(bench, &Preset::side_by_side(), selection, duration),
            Self::Threads => peers::compare(bench, &Preset::threads(selection), selection, duration),
            Self::Aging => aging::run(bench),
            Self::Latency => peers::compare(bench, &Preset::latency(), selection, duration),
            Self::Processes => crate::processes::run(bench),
            Self::Small => small::run(bench, duration),
        }
    }
}

impl Effort {
    /// An overview of everything in a few minutes.
    pub const QUICK: Effort = Effort { rounds: 5, seconds: 0.2, quick: true };
    /// Figures to quote.
    pub const FULL: Effort = Effort { rounds: 9, seconds: 1.0, quick: false };
}

/// Which loads the benchmarks run, and for how long.
#[derive(Clone, Debug, Default)]
#[non_exhaustive]
pub struct Loads {
    /// The length of each load of `catch-up`, `sustained`, `side-by-side`, `threads`, `latency` and `small`.
    pub duration: Duration,
    /// The length of a trial of `waiting` and `raft`. A full run defaults to at least 5 s.
    pub trial_time: Option<Duration>,
    /// The number of trials of `sustained`. The default is one, because they are long.
    pub sustained_trials: Option<usize>,
    /// For `features`, `compression` and the comparisons with other engines.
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
    loads: &Loads,
    benchmarks: &[Benchmark],
    progress: &dyn Fn(&str),
) -> Result<Ran> {
    crate::bench::choose_cores(folder.path());
    let mut machine = Machine::below(folder.path());
    let engine = Engine::open(config.clone().with_data_dir(folder.path().join("conditions")))?;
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
    let ended = benchmarks.iter().try_for_each(|benchmark| {
        run_at(Place::Anywhere);
        let (stolen_before, start) = (stolen_s(), Instant::now());
        let name = benchmark.name();
        benchmark.run(&bench, loads).map_err(|error| format!("{name}: {error}"))?;
        let stolen = 100.0 * (stolen_s() - stolen_before) / start.elapsed().as_secs_f64();
        let (id, what) = (format!("{name}.steal"), format!("steal time during `{name}`"));
        bench.report.borrow_mut().figure(&id, &what, Unit::CorePercent, &[stolen]);
        Ok(())
    });
    Ok(Ran { report: bench.report.into_inner(), recorded: bench.recorded.into_inner(), ended })
}
