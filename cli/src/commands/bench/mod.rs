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
use thalweg_bench::suite::{self, Benchmark, Folder, Ran};
use thalweg_bench::{aging, features, peers, report};

use crate::config;
use crate::global::Global;
use crate::terminal::interrupt::Interrupt;
use crate::terminal::output::Out;
use crate::values::{duration, number};

/// Takes a benchmark by its name.
fn benchmark() -> impl TypedValueParser<Value = Benchmark> {
    let names = Benchmark::known().map(|each| PossibleValue::new(each.name()).help(each.about()));
    PossibleValuesParser::new(names).try_map(|name| {
        Benchmark::known()
            .find(|each| each.name().eq_ignore_ascii_case(&name))
            .ok_or("there is no such benchmark")
    })
}

#[derive(Debug, Args)]
#[command(args_conflicts_with_subcommands = true)]
pub(crate) struct BenchArgs {
    #[command(subcommand)]
    command: Option<BenchCommand>,
    /// The benchmarks to run
    #[arg(required_unless_present = "all", value_parser = benchmark())]
    what: Vec<Benchmark>,
    /// Run all benchmarks except `features`, `compression`, `peers`, `side-by-side`, `threads`, `latency`,
    /// `small`, `processes` and `aging`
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
    /// How long each load of `catch-up`, `sustained`, `side-by-side`, `threads`, `latency` and `small` lasts:
    /// seconds, or a duration such as 2min [default: 10; 60 with --all; 2 for `threads`; 1 with --quick].
    /// Without --all, also a trial of `waiting` and `raft` [default: 5]
    #[arg(long, value_name = "S", value_parser = |text: &str| duration::real_of(duration::SECOND, text))]
    duration: Option<f64>,
    /// For `features`, `compression`, `peers`, `waiting`, `side-by-side`, `threads` and `latency`: run only
    /// these loads, such as get,scan.sealed or burst,raft
    #[arg(long, value_name = "NAMES", value_delimiter = ',', conflicts_with = "all")]
    loads: Vec<String>,
    /// For `latency`: measure only these of thalweg, thalweg_without_io_uring, bare_log, okaywal and
    /// raft-engine
    #[arg(long, value_name = "NAMES", value_delimiter = ',')]
    engines: Vec<String>,
    /// For `threads`: the numbers of callers [default: 1,2,4,8,16,32,64]
    #[arg(long, value_name = "COUNTS", value_delimiter = ',', value_parser = number::count::<usize>)]
    threads: Vec<usize>,
    /// For `features` and `compression`: measure only these interfaces
    #[arg(long, value_name = "NAMES", value_delimiter = ',', value_parser = features::INTERFACES)]
    interfaces: Vec<String>,
    /// For `features`: the records of the large input; the small one has a tenth [default: 250000]
    #[arg(long, value_name = "N", value_parser = number::count::<u64>)]
    records: Option<u64>,
    /// For `compression`: cut the records from this file of at least 1 MiB [default: generated records]
    #[arg(long, value_name = "FILE")]
    input: Option<PathBuf>,
    /// For `features`, `threads` and --input: the size of a record [default: 100, 1024 and 430]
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
    /// Internal: open Raft logs as specified on stdin and print the cost, for the `raft` benchmark
    #[command(hide = true)]
    ReopenRaft { dir: PathBuf },
    /// Internal: open a large log as specified on stdin and print the cost, for the `aging` benchmark
    #[command(hide = true)]
    ReopenAged { dir: PathBuf },
    /// Internal: make a small log as specified on stdin and print its cost, for the `waiting` benchmark
    #[command(hide = true)]
    SmallLog { dir: PathBuf },
    /// Internal: join a shared log and run the loads specified on stdin, for the `processes` benchmark
    #[command(hide = true)]
    Member { dir: PathBuf, index: usize },
    /// Internal: follow a log from an offset and print its values, for the `features` benchmark
    #[command(hide = true)]
    Follow {
        dir: PathBuf,
        from: u64,
        /// Print only one value in this many
        #[arg(long, default_value_t = 1)]
        step: u64,
        /// Read through the C API
        #[arg(long)]
        c: bool,
    },
}

pub(crate) fn run(global: &Global, args: &BenchArgs) -> anyhow::Result<ExitCode> {
    match &args.command {
        Some(BenchCommand::Compare { before, after }) => return compare(global, before, after),
        Some(BenchCommand::Produce(args)) => return produce::run(global, args),
        Some(BenchCommand::Cluster(args)) => return cluster::run(global, args),
        Some(BenchCommand::Modes(args)) => return modes::run(global, args),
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
        Some(BenchCommand::Member { dir, index }) => {
            thalweg_bench::processes::serve_member(dir, *index).map_err(|error| anyhow!(error))?;
            return Ok(ExitCode::SUCCESS);
        }
        Some(BenchCommand::Follow { dir, from, step, c }) => {
            features::follow(dir, *c, *from, *step).map_err(|error| anyhow!(error))?;
            return Ok(ExitCode::SUCCESS);
        }
        None => {}
    }
    let (effort, loads, benchmarks) = (effort(args)?, loads(args)?, benchmarks(args)?);
    let config = config::engine::for_benchmark(global)?;
    let folder = Folder::below(&args.on).map_err(|error| anyhow!(error))?;
    let interrupt = Interrupt::install_without(folder.path().to_owned())?;
    let bar = ProgressBar::new_spinner();
    bar.set_style(ProgressStyle::with_template("{spinner} {elapsed} {wide_msg}").expect("a fixed template"));
    let progress = |what: &str| {
        bar.set_message(what.to_owned());
        bar.tick();
    };
    let found = suite::run(&folder, &config, args.store.as_deref(), effort, &loads, &benchmarks, &progress);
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
    if args.what == [Benchmark::Features] {
        (effort.rounds, effort.seconds) = if args.quick { (1, 0.02) } else { (3, 0.1) };
    } else if args.what == [Benchmark::Compression] {
        (effort.rounds, effort.seconds) = if args.quick { (1, 0.02) } else { (3, 2.0) };
    }
    effort.rounds = args.rounds.unwrap_or(effort.rounds);
    effort.seconds = args.seconds.unwrap_or(effort.seconds);
    if effort.rounds == 0 || !(0.001..=3600.0).contains(&effort.seconds) {
        bail!(
            "--rounds={} --seconds={}: --rounds must be at least 1, and --seconds 0.001 to 3600",
            effort.rounds,
            effort.seconds
        );
    }
    if let [
        benchmark @ (Benchmark::SideBySide | Benchmark::Threads | Benchmark::Latency | Benchmark::Small),
    ] = args.what[..]
    {
        if args.seconds.is_some() {
            bail!("`{}` takes the length of a trial from --duration, not from --seconds", benchmark.name());
        }
        effort.rounds = args.rounds.unwrap_or(if args.quick { 1 } else { 5 });
        effort.seconds = load_duration(args)?.as_secs_f64();
    }
    Ok(effort)
}

fn loads(args: &BenchArgs) -> anyhow::Result<suite::Loads> {
    let with_loads = ["features", "compression", "peers", "waiting", "side-by-side", "threads", "latency"];
    if !args.loads.is_empty() && !args.what.iter().any(|it| with_loads.contains(&it.name())) {
        bail!("--loads applies only to `{}`", with_loads.join("`, `"));
    }
    let [has_threads, has_features, has_compression] =
        [Benchmark::Threads, Benchmark::Features, Benchmark::Compression].map(|it| args.what.contains(&it));
    if !args.threads.is_empty() && !has_threads {
        bail!("--threads applies only to `threads`");
    }
    if args.input.is_some() && !has_compression {
        bail!("--input applies only to `compression`");
    }
    if args.record_bytes.is_some() && !has_threads && !has_features && args.input.is_none() {
        bail!("--record-bytes applies only to `features`, `threads` and --input");
    }
    if !args.interfaces.is_empty() && !has_features && !has_compression {
        bail!("--interfaces applies only to `features` and `compression`");
    }
    if args.records.is_some() && !has_features {
        bail!("--records applies only to `features`");
    }
    if !args.engines.is_empty() && !args.what.contains(&Benchmark::Latency) {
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
    loads.selection.interfaces.clone_from(&args.interfaces);
    loads.selection.input.clone_from(&args.input);
    loads.selection.records = args.records;
    loads.selection.record_bytes = args.record_bytes;
    loads.selection.validate().map_err(|error| anyhow!(error))?;
    Ok(loads)
}

fn load_duration(args: &BenchArgs) -> anyhow::Result<Duration> {
    let seconds = match args.duration {
        Some(seconds) => seconds,
        None if args.quick => 1.0,
        None if args.all => 60.0,
        None if args.what == [Benchmark::Threads] => 2.0,
        None => 10.0,
    };
    if !(0.1..=3600.0).contains(&seconds) {
        bail!("--duration={seconds}: must be 0.1 to 3600 seconds");
    }
    let timed = [
        Benchmark::CatchUp,
        Benchmark::Sustained,
        Benchmark::SideBySide,
        Benchmark::Threads,
        Benchmark::Latency,
        Benchmark::Small,
        Benchmark::Waiting,
        Benchmark::Raft,
    ];
    if args.duration.is_some() && !args.all && !args.what.iter().any(|benchmark| timed.contains(benchmark)) {
        bail!(
            "--duration applies only to `{}`; others take --seconds",
            timed.map(Benchmark::name).join("`, `")
        );
    }
    Ok(Duration::from_secs_f64(seconds))
}

/// Checks the paths and the store, and returns the benchmarks without duplicates.
fn benchmarks(args: &BenchArgs) -> anyhow::Result<Vec<Benchmark>> {
    if !args.on.is_dir() {
        bail!("--on={}: there is no such directory", args.on.display());
    }
    if let Some(file) = args.report.as_ref().filter(|path| path.exists() && !path.is_dir()) {
        bail!("--report={}: this is a file; give a directory for the report", file.display());
    }
    if args.store.is_some() && !args.all && !args.what.contains(&Benchmark::Tier) {
        bail!("--store applies only to the `tier` benchmark");
    }
    if args.all {
        return Ok(Benchmark::FULL_RUN.to_vec());
    }
    let mut once = Vec::new();
    for benchmark in &args.what {
        if !once.contains(benchmark) {
            once.push(*benchmark);
        }
    }
    if once.contains(&Benchmark::Peers) && once.len() > 1 {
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
