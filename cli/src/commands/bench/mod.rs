//! `thalweg bench`: what an append, a read and a restart cost here, against the device in one run.

mod cluster;
mod fetcher;
mod figures;
mod load;
mod modes;
mod produce;

use std::path::PathBuf;
use std::process::ExitCode;
use std::time::Duration;

use anyhow::{Context as _, anyhow, bail};
use clap::Args;
use clap::builder::{PossibleValue, PossibleValuesParser, TypedValueParser};
use indicatif::{ProgressBar, ProgressStyle};
use thalweg_bench::result::Effort;
use thalweg_bench::suite::{self, Benchmark, Folder, Ran, Task};
use thalweg_bench::{aging, peers, recover, report};

use crate::config;
use crate::global::Global;
use crate::terminal::interrupt::Interrupt;
use crate::terminal::output::Out;
use crate::values::{duration, number};

/// Takes a benchmark by its name.
fn benchmark() -> impl TypedValueParser<Value = Task> {
    let names = Task::known().map(|each| PossibleValue::new(each.name()).help(each.about()));
    PossibleValuesParser::new(names).try_map(|name| {
        Task::known().find(|each| each.name().eq_ignore_ascii_case(&name)).ok_or("there is no such benchmark")
    })
}

#[derive(Debug, Args)]
#[command(args_conflicts_with_subcommands = true)]
pub(crate) struct BenchArgs {
    #[command(subcommand)]
    command: Option<BenchCommand>,
    /// The benchmarks to run
    #[arg(required_unless_present = "all", value_parser = benchmark())]
    what: Vec<Task>,
    /// Run all benchmarks except `peers`, `side-by-side`, `threads`, `latency`, `aging` and `backup`
    #[arg(long, conflicts_with = "what")]
    all: bool,
    /// Run fewer and shorter trials: good for an overview, too noisy to quote
    #[arg(long)]
    quick: bool,
    /// Measure on the device of this directory; the benchmark removes its files afterwards
    #[arg(long, value_name = "DIR", default_value = ".")]
    on: PathBuf,
    /// For `tier`: an empty object store to upload to; it is emptied afterwards [default: a local directory]
    #[arg(long, value_name = "URL")]
    store: Option<String>,
    /// Number of trials; each result is the median of its trials
    #[arg(long, value_name = "N", value_parser = number::count::<usize>)]
    rounds: Option<usize>,
    /// Duration of one measurement in a trial: seconds, or a duration such as 500ms
    #[arg(long, value_name = "S", value_parser = |text: &str| duration::real_of(duration::SECOND, text))]
    seconds: Option<f64>,
    /// How long each load of `catch-up`, `sustained`, `side-by-side`, `threads` and `latency` lasts: seconds,
    /// or a duration such as 2min [default: 10; 60 with --all; 2 for `threads`; 1 with --quick]. Without
    /// --all, also a trial of `waiting` and `raft` [default: 5]
    #[arg(long, value_name = "S", value_parser = |text: &str| duration::real_of(duration::SECOND, text))]
    duration: Option<f64>,
    /// For `peers`, `waiting`, `side-by-side`, `threads` and `latency`: run only these loads, such as
    /// burst,raft
    #[arg(long, value_name = "NAMES", value_delimiter = ',', conflicts_with = "all")]
    loads: Vec<String>,
    /// For `latency`: measure only these of thalweg, thalweg_without_io_uring, bare_log, okaywal and
    /// raft-engine
    #[arg(long, value_name = "NAMES", value_delimiter = ',')]
    engines: Vec<String>,
    /// For `threads`: the numbers of callers [default: 1,2,4,8,16,32,64]
    #[arg(long, value_name = "COUNTS", value_delimiter = ',', value_parser = number::count::<usize>)]
    threads: Vec<usize>,
    /// For `threads`: the size of a record [default: 1024]
    #[arg(long, value_name = "N", value_parser = number::count::<usize>)]
    record_bytes: Option<usize>,
    /// Write report.html, report.json, the charts and the percentile files to this directory
    #[arg(long, value_name = "DIR")]
    report: Option<PathBuf>,
}

#[derive(Debug, clap::Subcommand)]
enum BenchCommand {
    /// Compare two reports; exits with 1 if the second shows a regression
    Compare {
        /// The earlier report.json, or its directory
        before: PathBuf,
        /// The later report.json, or its directory
        after: PathBuf,
    },
    /// Measure the throughput and latency of producing to running brokers
    Produce(Box<produce::ProduceArgs>),
    /// Start three brokers on this machine, and measure replication, metadata changes and failover
    Cluster(figures::TrialArgs),
    /// Start a broker, and measure local, hybrid and diskless topics on an object store
    Modes(modes::ModesArgs),
    /// Internal: fill a WAL as specified on stdin and wait to be killed, for the `recover` benchmark
    #[command(hide = true)]
    FillWal { dir: PathBuf },
    /// Internal: open Raft logs as specified on stdin and print the cost, for the `raft` benchmark
    #[command(hide = true)]
    ReopenRaft { dir: PathBuf },
    /// Internal: open a large log as specified on stdin and print the cost, for the `aging` benchmark
    #[command(hide = true)]
    ReopenAged { dir: PathBuf },
    /// Internal: make a small log as specified on stdin and print its cost, for the `waiting` benchmark
    #[command(hide = true)]
    SmallLog { dir: PathBuf },
    /// Internal: follow a shared tail and print when each record came, for the `embed` benchmark
    #[command(hide = true)]
    Follow { dir: PathBuf, count: usize },
}

pub(crate) fn run(global: &Global, args: &BenchArgs) -> anyhow::Result<ExitCode> {
    match &args.command {
        Some(BenchCommand::Compare { before, after }) => return compare(global, before, after),
        Some(BenchCommand::Produce(args)) => return produce::run(global, args),
        Some(BenchCommand::Cluster(args)) => return cluster::run(global, args),
        Some(BenchCommand::Modes(args)) => return modes::run(global, args),
        Some(BenchCommand::FillWal { dir }) => {
            recover::load(dir, std::io::stdin().lock()).map_err(|error| anyhow!(error))?;
            return Ok(ExitCode::SUCCESS);
        }
        Some(BenchCommand::ReopenRaft { dir }) => {
            peers::reopen_raft(dir, std::io::stdin().lock()).map_err(|error| anyhow!(error))?;
            return Ok(ExitCode::SUCCESS);
        }
        Some(BenchCommand::ReopenAged { dir }) => {
            aging::reopen_aged(dir, std::io::stdin().lock()).map_err(|error| anyhow!(error))?;
            return Ok(ExitCode::SUCCESS);
        }
        Some(BenchCommand::SmallLog { dir }) => {
            peers::measure_small_log(dir, std::io::stdin().lock()).map_err(|error| anyhow!(error))?;
            return Ok(ExitCode::SUCCESS);
        }
        Some(BenchCommand::Follow { dir, count }) => {
            thalweg_bench::embed::follow(dir, *count).map_err(|error| anyhow!(error))?;
            return Ok(ExitCode::SUCCESS);
        }
        None => {}
    }
    let (effort, loads, benchmarks) = (effort(args)?, loads(args)?, benchmarks(args)?);
    let config = config::engine::for_benchmark(global)?;
    let folder = Folder::below(&args.on).map_err(|error| anyhow!(error))?;
    let interrupt = Interrupt::install_without(folder.path().to_owned())?;
    #[cfg(feature = "peers")]
    if benchmarks.contains(&Task::Benchmark(Benchmark::Peers))
        && let Some(status) = peers::run_again(folder.path()).map_err(|error| anyhow!(error))?
    {
        interrupt.end_if_set();
        let code = status.code().and_then(|code| u8::try_from(code).ok());
        return code.map(ExitCode::from).ok_or_else(|| anyhow!("the benchmark ended early: {status}"));
    }
    let bar = ProgressBar::new_spinner();
    bar.set_style(ProgressStyle::with_template("{spinner} {elapsed} {wide_msg}").expect("a fixed template"));
    let progress = |what: &str| {
        bar.set_message(what.to_owned());
        bar.tick();
    };
    let found =
        suite::run_loads(&folder, &config, args.store.as_deref(), effort, &loads, &benchmarks, &progress);
    bar.finish_and_clear();
    interrupt.end_if_set();
    let ran = found.map_err(|error| anyhow!(error)).context("the benchmark could not start")?;
    // The results from before an error are still shown.
    let shown = show(global, args, &ran);
    ran.ended.map_err(|error| anyhow!(error)).context("the benchmark ended early")?;
    shown.map(|()| ExitCode::SUCCESS)
}

/// Prints what was found, and writes the report.
fn show(global: &Global, args: &BenchArgs, ran: &Ran) -> anyhow::Result<()> {
    let mut out = Out::new()?;
    if global.json {
        out.json(&ran.report)?;
    } else {
        out.lines(&report::table(&ran.report))?;
    }
    if let Some(dir) = &args.report {
        let files = report::save(&ran.report, &ran.recorded, dir).map_err(|error| anyhow!(error))?;
        if !global.json {
            files.first().map_or(Ok(()), |page| out.line(format_args!("report: {}", page.display())))?;
        }
    }
    Ok(std::io::Write::flush(&mut out)?)
}

/// How much is measured, checked.
fn effort(args: &BenchArgs) -> anyhow::Result<Effort> {
    let mut effort = if args.quick { Effort::QUICK } else { Effort::FULL };
    effort.rounds = args.rounds.unwrap_or(effort.rounds);
    effort.seconds = args.seconds.unwrap_or(effort.seconds);
    if effort.rounds == 0 || !(0.001..=3600.0).contains(&effort.seconds) {
        bail!(
            "--rounds={} --seconds={}: --rounds must be at least 1, and --seconds 0.001 to 3600",
            effort.rounds,
            effort.seconds
        );
    }
    if let [task @ (Task::SideBySide | Task::Threads | Task::Latency)] = args.what[..] {
        if args.seconds.is_some() {
            bail!("`{}` takes the length of a trial from --duration, not from --seconds", task.name());
        }
        effort.rounds = args.rounds.unwrap_or(if args.quick { 1 } else { 5 });
        effort.seconds = load_duration(args)?.as_secs_f64();
    }
    Ok(effort)
}

fn loads(args: &BenchArgs) -> anyhow::Result<suite::Loads> {
    let has_loads =
        |task: &Task| ["peers", "waiting", "side-by-side", "threads", "latency"].contains(&task.name());
    if !args.loads.is_empty() && !args.what.iter().any(has_loads) {
        bail!("--loads applies only to `peers`, `waiting`, `side-by-side`, `threads` and `latency`");
    }
    if (!args.threads.is_empty() || args.record_bytes.is_some()) && !args.what.contains(&Task::Threads) {
        bail!("--threads and --record-bytes apply only to `threads`");
    }
    if !args.engines.is_empty() && !args.what.contains(&Task::Latency) {
        bail!("--engines applies only to `latency`");
    }
    let mut loads = suite::Loads::default();
    loads.duration = load_duration(args)?;
    if !args.all {
        loads.trial_time = args.duration.and(Some(loads.duration));
        loads.sustained_trials = args.rounds;
    }
    loads.selection.loads.clone_from(&args.loads);
    loads.selection.engines.clone_from(&args.engines);
    loads.selection.threads.clone_from(&args.threads);
    loads.selection.record_bytes = args.record_bytes;
    loads.selection.validate().map_err(|error| anyhow!(error))?;
    Ok(loads)
}

fn load_duration(args: &BenchArgs) -> anyhow::Result<Duration> {
    let seconds = match args.duration {
        Some(seconds) => seconds,
        None if args.quick => 1.0,
        None if args.all => 60.0,
        None if args.what == [Task::Threads] => 2.0,
        None => 10.0,
    };
    if !(0.1..=3600.0).contains(&seconds) {
        bail!("--duration={seconds}: must be 0.1 to 3600 seconds");
    }
    let timed = [
        Task::CatchUp,
        Task::Sustained,
        Task::SideBySide,
        Task::Threads,
        Task::Latency,
        Task::Waiting,
        Task::Raft,
    ];
    if args.duration.is_some() && !args.all && !args.what.iter().any(|task| timed.contains(task)) {
        bail!("--duration applies only to `{}`; others take --seconds", timed.map(Task::name).join("`, `"));
    }
    Ok(Duration::from_secs_f64(seconds))
}

/// Checks the paths and the store, and returns the benchmarks without duplicates.
fn benchmarks(args: &BenchArgs) -> anyhow::Result<Vec<Task>> {
    if !args.on.is_dir() {
        bail!("--on={}: there is no such directory", args.on.display());
    }
    if let Some(file) = args.report.as_ref().filter(|path| path.exists() && !path.is_dir()) {
        bail!("--report={}: this is a file; give a directory for the report", file.display());
    }
    if args.store.is_some() && !args.all && !args.what.contains(&Task::Benchmark(Benchmark::Tier)) {
        bail!("--store applies only to the `tier` benchmark");
    }
    if args.all {
        return Ok(Task::all().collect());
    }
    let mut once = Vec::new();
    for benchmark in &args.what {
        if !once.contains(benchmark) {
            once.push(*benchmark);
        }
    }
    #[cfg(feature = "peers")]
    if once.contains(&Task::Benchmark(Benchmark::Peers)) && once.len() > 1 {
        bail!("run `peers` on its own: the other benchmarks pin threads and leave some running");
    }
    Ok(once)
}

fn compare(global: &Global, before: &std::path::Path, after: &std::path::Path) -> anyhow::Result<ExitCode> {
    let comparison = report::compare(before, after).map_err(|error| anyhow!(error))?;
    let mut out = Out::new()?;
    if global.json {
        out.json(&comparison)?;
    } else {
        out.lines(&comparison.table())?;
    }
    std::io::Write::flush(&mut out)?;
    Ok(if comparison.regressed() { ExitCode::from(1) } else { ExitCode::SUCCESS })
}
