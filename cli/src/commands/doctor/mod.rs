//! `thalweg doctor`: what this host should be set to, whether it is, and setting it.

#[cfg(feature = "etcd")]
mod etcd;
mod experiment;
mod fix;
mod guard;
mod measure;
mod noise;
mod report;
mod store;

use std::io::Write;
use std::path::PathBuf;
use std::process::ExitCode;

use anyhow::anyhow;
use thalweg::Config;
use thalweg::internal::auto::Auto;
use thalweg::internal::memory::{Memory, resolved};
use thalweg::internal::{adopt_directory, fit_log};
use thalweg_broker::broker::MemoryPlan;
use thalweg_tuning::{Answers, CHECKS, Check, Examined, Host, Log, Verdict};

use crate::config;
use crate::global::Global;
use crate::terminal::errors::WithHint;
use crate::terminal::output::Out;

/// Exit code when something fails; 2 is for a host that could not be looked at.
const FAILED_EXIT_CODE: u8 = 1;

/// Arguments of `thalweg doctor`.
#[derive(Debug, clap::Args)]
#[command(
    after_help = "Exit codes: 0 no check failed (there may be warnings); 1 a check failed, or a fix could \
                  not be applied; 2 the checks could not run."
)]
pub(crate) struct DoctorArgs {
    #[command(subcommand)]
    command: Option<DoctorCommand>,
    /// Also show the checks that pass
    #[arg(long)]
    all: bool,
    /// Run only these checks, named as in the report
    #[arg(long, value_name = "CHECK", value_delimiter = ',', value_parser = known)]
    only: Vec<&'static str>,
    /// Check the limits and cores of this process, such as a running broker, instead of the shell's
    #[arg(long, value_name = "PID")]
    pid: Option<u32>,
    /// The cores that the shards are pinned to, such as 2,3; by default those of --pid, or those that a log
    /// would take
    #[arg(long, value_name = "CORE", value_delimiter = ',')]
    cores: Vec<usize>,
    /// Also check the object store for tiered storage: reachability, latency, and conditional writes
    /// (put-if-absent)
    #[arg(long, value_name = "URL", conflicts_with_all = ["fix", "root"])]
    store: Option<String>,
    /// Also check an etcd cluster: reachability and latency of each member, and conditional writes; repeat
    /// for each member
    #[cfg(feature = "etcd")]
    #[arg(long, value_name = "URL", conflicts_with_all = ["fix", "root"])]
    etcd: Vec<String>,
    /// Also measure commit latency in the data directory (or its parent) and scheduling stalls on each core;
    /// takes up to a minute
    #[arg(long, conflicts_with_all = ["fix", "root", "pid"])]
    measure: bool,
    #[command(flatten)]
    root: RootArgs,
    /// Apply the recommended settings and make them persistent; `doctor undo` reverts them
    #[arg(long)]
    fix: bool,
    /// Print what --fix would do, as a shell script, and change nothing
    #[arg(long, requires = "fix")]
    dry_run: bool,
}

/// Which host it is about.
#[derive(Debug, clap::Args)]
struct RootArgs {
    /// Check another host, whose /proc, /sys and /etc were copied into this directory
    #[arg(long, value_name = "DIR")]
    root: Option<PathBuf>,
}

#[derive(Debug, clap::Subcommand)]
enum DoctorCommand {
    /// Revert every change that `doctor --fix` made
    Undo(RootArgs),
    /// Measure scheduling stalls: how long a busy thread is kept off its core
    Noise(noise::NoiseArgs),
    /// Measure a setting's effect on commit latency by alternating between two values
    Experiment(experiment::ExperimentArgs),
    /// Internal: wait for stdin to close, then revert the settings of an experiment that was killed
    #[command(hide = true)]
    Guard(RootArgs),
}

/// Looks, mends, takes back, or measures.
pub(crate) fn run(global: &Global, args: &DoctorArgs) -> anyhow::Result<ExitCode> {
    let DoctorArgs { command, all, only, pid, store, measure, root, fix, dry_run, .. } = args;
    // clap would refuse --json and --data-dir there as well.
    let about = pid.is_some() || !args.cores.is_empty() || store.is_some() || root.root.is_some();
    #[cfg(feature = "etcd")]
    let about = about || !args.etcd.is_empty();
    let looks = *all || !only.is_empty() || about || *measure || *fix || *dry_run;
    if command.is_some() && looks {
        return Err(anyhow!("the options of `thalweg doctor` cannot be combined with a subcommand"))
            .hint("see the subcommand's own options, for example `thalweg doctor undo --help`");
    }
    match command {
        Some(DoctorCommand::Undo(root)) => fix::undo(global, &host(global, root)?),
        Some(DoctorCommand::Noise(args)) => noise::run(global, args),
        Some(DoctorCommand::Experiment(args)) => experiment::run(global, args),
        Some(DoctorCommand::Guard(root)) => guard::run(global, root),
        None => look(global, args),
    }
}

fn look(global: &Global, args: &DoctorArgs) -> anyhow::Result<ExitCode> {
    let mut host = host(global, &args.root)?;
    if let Some(pid) = args.pid {
        if !host.place(format!("/proc/{pid}")).exists() {
            return Err(anyhow!("there is no process {pid}"));
        }
        host = host.for_process(pid);
    }
    host = as_started(global, host)?;
    if !args.cores.is_empty() {
        let is_missing = |core: &&usize| !host.place(format!("/sys/devices/system/cpu/cpu{core}")).exists();
        if let Some(core) = args.cores.iter().find(is_missing) {
            return Err(anyhow!("--cores: this host has no core {core}"));
        }
        host = host.with_shard_cores(args.cores.clone());
    }
    if args.fix && !args.dry_run {
        fix::end_killed_trial(&host)?;
    }
    let wanted = |check: &&Check| args.only.is_empty() || args.only.contains(&check.id);
    let mut found: Vec<Examined> = CHECKS.iter().filter(wanted).map(|check| check.examine(&host)).collect();
    if args.fix {
        return fix::run(global, &host, &found, args.dry_run);
    }
    if let Some(url) = &args.store {
        found.extend(store::examine(url)?);
    }
    #[cfg(feature = "etcd")]
    if !args.etcd.is_empty() {
        found.extend(etcd::examine(&args.etcd)?);
    }
    let measured = args.measure.then(|| measure::run(global, &host, &found)).transpose()?;
    let mut out = Out::new()?;
    if global.json {
        report::json(&mut out, &host, &found, measured.as_ref())?;
    } else {
        report::print(&mut out, &host, &found, args.all)?;
        if args.only.is_empty() {
            report::polling(&mut out, config::engine::as_given(global)?.threads.poll_us)?;
        }
        measured.map_or(Ok(()), |measured| measured.print(&mut out))?;
    }
    out.flush()?;
    let fails = found.iter().any(|found| found.finding.verdict == Verdict::Fail);
    Ok(if fails { ExitCode::from(FAILED_EXIT_CODE) } else { ExitCode::SUCCESS })
}

/// The host, and what the log of this configuration needs of it.
fn host(global: &Global, args: &RootArgs) -> anyhow::Result<Host> {
    let config = config::engine::as_given(global)?;
    // What a log was made with counts, not what a new one would be.
    let mut made = Config::new(&config.data_dir);
    adopt_directory(&mut made);
    let config = resolved(&config);
    let log = Log {
        data_dir: config.data_dir,
        shards: made.shards.or(config.shards).unwrap_or(1).into(),
        cache_bytes: config.cache.bytes,
        wal_file_bytes: made.wal.file_bytes.explicit().unwrap_or(config.wal.file_bytes),
    };
    match &args.root {
        None => Ok(Host::this(log)),
        Some(root) if root.join("proc").is_dir() => Ok(Host::copied(root, log, Answers::default())),
        Some(root) => Err(anyhow!("{} has no copy of a host's /proc", root.display()))
            .hint("copy /proc/self, /proc/sys, /sys and /etc of the other host into it"),
    }
}

/// Adds what a start would make of the settings on this host: the memory bounds, and whether it pins shards.
fn as_started(global: &Global, mut host: Host) -> anyhow::Result<Host> {
    let engine = config::engine::as_given(global)?;
    // `auto` was decided for this host, so it says nothing about the copy of another.
    if !engine.threads.pin && (host.is_live() || !config::engine::is_auto(global, "threads.pin")?) {
        host = host.with_unpinned_shards();
    }
    host = host.with_stated_memory_limit(engine.memory_limit_bytes.explicit());
    let Some(limit) = host.memory_limit().filter(|_| engine.validate().is_ok()) else { return Ok(host) };
    let (engine, bounds_bytes) = match config::load(global, &config::ConfigArgs::default()) {
        Ok(broker) => {
            let plan = MemoryPlan::new(&broker.config, broker.deployment(), limit);
            (plan.config.engine, plan.bounds_bytes)
        }
        // A file with only the engine's settings is a program's.
        Err(_) => {
            let fitted = fit_log(&engine, Memory(limit), 0);
            (fitted.config, fitted.bounds_bytes)
        }
    };
    host.log.cache_bytes = engine.cache.bytes;
    Ok(host.with_memory_bounds(bounds_bytes))
}

fn known(id: &str) -> Result<&'static str, String> {
    let ids = || CHECKS.iter().map(|check| check.id);
    ids().find(|known| known.eq_ignore_ascii_case(id.trim())).ok_or_else(|| {
        let all: Vec<_> = ids().collect();
        format!("no such check; the checks are {}", all.join(", "))
    })
}
