//! `thalweg probe`.

mod reading;
mod sizes;

use std::io::{self, Write};
use std::path::PathBuf;
use std::process::ExitCode;
use std::time::Duration;

use anyhow::anyhow;
use serde::Serialize;
use thalweg::probe::{self, Budget, CommitStrategy, Device, Figures, ProbeError, ProbeReport, Sampler};

use self::reading::Reading;
use self::sizes::Sizes;
use crate::global::Global;
use crate::open;
use crate::terminal::errors::Hint;
use crate::terminal::output::{Out, table};
use crate::terminal::progress::{Progress, ProgressKind, Unit};
use crate::terminal::times::rfc3339;
use crate::values::duration;

/// Times as long as before at which a device is called slower, and so many times as short faster.
const CHANGED: f64 = 1.25;

/// Arguments of `thalweg probe`.
#[derive(Debug, clap::Args)]
pub(crate) struct ProbeArgs {
    /// The directory to measure in; it need not be a data directory yet [default: the data directory]
    dir: Option<PathBuf>,
    /// Approximate time to measure, in seconds: commits for two thirds of it, then reads [default: 6,
    /// extended up to 27 until the trials agree]
    #[arg(long, value_name = "N", value_parser = duration::seconds_in(1..=600))]
    seconds: Option<u64>,
    /// Also measure commit groups of every size up to 1 MiB, and writes to newly allocated blocks
    #[arg(long)]
    sizes: bool,
    /// How to show progress
    #[arg(long, value_enum, default_value_t)]
    progress: ProgressKind,
}

#[derive(Serialize)]
struct JsonReport<'a> {
    device: JsonDevice<'a>,
    backend: String,
    backend_reason: Option<&'a str>,
    poll_us: u32,
    strategy: String,
    polls: bool,
    in_flight: u8,
    why: &'a str,
    stored: bool,
    /// Whether the strategy has won by more than chance, so that `auto` uses it.
    clear: bool,
    /// Whether the machine does too much else for the figures to be trusted.
    noisy: bool,
    /// What the rounds leave open about the median that decided, as a part of it.
    spread: Option<f64>,
    before: Option<JsonBefore>,
    figures: Vec<JsonFigures>,
    reading: &'a Reading,
    sizes: Option<&'a Sizes>,
}

#[derive(Serialize)]
struct JsonBefore {
    measured_ms: i64,
    /// What a commit takes now, over what it took then; none if that way can't be compared this time.
    times: Option<f64>,
}

#[derive(Serialize)]
struct JsonDevice<'a> {
    major: u32,
    minor: u32,
    file_system: String,
    kernel: &'a str,
    write_cache: String,
    fua: Option<bool>,
}

#[derive(Serialize)]
struct JsonFigures {
    strategy: String,
    polls: bool,
    starved: bool,
    bytes: u32,
    in_flight: u8,
    commits: u64,
    p50_us: f64,
    p99_us: f64,
    p999_us: f64,
    commits_per_s: f64,
}

/// Measures, and shows what was measured and what follows from it.
pub(crate) fn run(global: &Global, args: &ProbeArgs) -> anyhow::Result<ExitCode> {
    let data_dir = args.dir.clone().or_else(|| global.data_dir.clone());
    let config = open::config(&Global { data_dir, ..global.clone() })?;
    let budget = args.seconds.map_or(Budget::THOROUGH, |seconds| {
        // Reads take half as long again.
        let total = Duration::from_secs(seconds) * 2 / 3;
        Budget { total, total_max: total, ..Budget::THOROUGH }
    });
    let mut progress = Progress::start(args.progress, Unit::Percent, Some(100));
    let parts = if args.sizes { 2.5 } else { 1.5 };
    let mut show = |done: f64| {
        let percent = (done / parts * 100.0) as u64;
        progress.show(percent, || format!("{percent}% measured"));
    };
    let report = probe::probe(&config, budget, &mut show).map_err(explain)?;
    let sampler = Sampler::open(&config).map_err(explain)?;
    let reading = reading::measure(&sampler, budget, &mut |part| show(1.0 + part / 2.0)).map_err(explain)?;
    let sizes_time = args.seconds.map_or(budget.total, Duration::from_secs);
    let sizes = args.sizes.then(|| sizes::measure(&sampler, sizes_time, &mut |part| show(1.5 + part)));
    let sizes = sizes.transpose().map_err(explain)?;
    progress.finish(|| "measured".to_owned());
    let mut out = Out::new()?;
    if global.json {
        out.json(&json(&report, &reading, sizes.as_ref()))?;
    } else {
        print(&mut out, &report, &reading)?;
        sizes.map_or(Ok(()), |sizes| sizes::print(&mut out, &sizes))?;
    }
    out.flush()?;
    Ok(ExitCode::SUCCESS)
}

/// Says what to do about an error.
pub(crate) fn explain(error: ProbeError) -> anyhow::Error {
    let hint = match &error {
        ProbeError::Lock(thalweg::LockError::Held { .. }) => {
            Some("stop the process that has the directory open: it and the probe would slow each other down")
        }
        ProbeError::Io { source, .. } => match source.kind() {
            io::ErrorKind::NotFound => Some("create the directory first, or give another one"),
            io::ErrorKind::StorageFull | io::ErrorKind::QuotaExceeded => {
                Some("the probe needs 100 MiB of free space")
            }
            io::ErrorKind::ReadOnlyFilesystem | io::ErrorKind::PermissionDenied => {
                Some("the probe needs permission to write a file in the directory")
            }
            _ => None,
        },
        _ => None,
    };
    let error = anyhow!(error).context("cannot measure the device");
    match hint {
        Some(hint) => error.context(Hint(hint.to_owned())),
        None => error,
    }
}

fn json<'a>(report: &'a ProbeReport, reading: &'a Reading, sizes: Option<&'a Sizes>) -> JsonReport<'a> {
    let profile = &report.profile;
    let Device { major, minor, write_cache, fua, ref kernel, .. } = profile.device;
    let starved = probe::starved(&report.figures);
    let micros = |ns: u64| ns as f64 / 1000.0;
    let figures = report.figures.iter().map(|each| JsonFigures {
        strategy: each.way.strategy.to_string(),
        polls: each.way.polls,
        starved: starved.contains(&each.way),
        bytes: each.load.bytes,
        in_flight: each.load.in_flight,
        commits: each.commits,
        p50_us: micros(each.p50_ns),
        p99_us: micros(each.p99_ns),
        p999_us: micros(each.p999_ns),
        commits_per_s: each.commits_per_s.round(),
    });
    JsonReport {
        device: JsonDevice {
            major,
            minor,
            file_system: profile.device.file_system_name(),
            kernel,
            write_cache: write_cache.to_string(),
            fua,
        },
        backend: profile.backend.to_string(),
        backend_reason: report.backend.reason.as_deref(),
        poll_us: profile.poll_us,
        strategy: profile.way.strategy.to_string(),
        polls: profile.way.polls,
        in_flight: profile.in_flight,
        why: &report.why,
        stored: report.stored,
        clear: report.is_clear(),
        noisy: report.doubt().is_some(),
        spread: report.deciding().map(|figures| figures.spread),
        before: report
            .before
            .as_ref()
            .map(|before| JsonBefore { measured_ms: before.measured_ms, times: report.times_before() }),
        figures: figures.collect(),
        reading,
        sizes,
    }
}

fn print(out: &mut Out, report: &ProbeReport, reading: &Reading) -> anyhow::Result<()> {
    let profile = &report.profile;
    let Device { major, minor, write_cache, fua, ref kernel, .. } = profile.device;
    let fua = match fua {
        Some(true) => "yes",
        Some(false) => "no",
        None => "unknown",
    };
    let file_system = profile.device.file_system_name();
    out.line(format_args!("device   {major}:{minor}, {file_system}, write cache {write_cache}, FUA {fua}"))?;
    let reason = report.backend.reason.as_ref().map_or(String::new(), |reason| format!(" ({reason})"));
    out.line(format_args!("backend  {}{reason}, kernel {kernel}", profile.backend))?;
    let (way, in_flight) = (profile.way, profile.in_flight);
    let waits =
        if way.polls { format!("polls for {} µs, then sleeps", profile.poll_us) } else { "sleeps".into() };
    out.line(format_args!(
        "chosen   {}; the thread {waits}; useful commit groups in flight: {in_flight}",
        way.strategy
    ))?;
    out.line(format_args!("because  {}", report.why))?;
    out.line(format_args!("kept     {}", profile_file(report)))?;
    if let Some((before, times)) = report.before.as_ref().zip(report.times_before()) {
        let date = rfc3339(before.measured_ms).unwrap_or_default();
        let changed = change(times);
        out.line(format_args!("before   {changed}: a commit takes {times:.2} times as long as on {date}"))?;
    }
    reading::print(out, reading)?;
    if let Some(doubt) = report.doubt() {
        out.line(format_args!("noisy    the machine is too noisy for these results to be trusted: {doubt}"))?;
        out.line("         stop other workloads, or measure for longer (--seconds)")?;
    }
    out.line("")?;
    let mut figures: Vec<&Figures> = report.figures.iter().collect();
    figures.sort_by_key(|each| (each.load.bytes, each.load.in_flight, each.p50_ns));
    let starved = probe::starved(&report.figures);
    let rows: Vec<_> = figures.iter().map(|each| row(each, starved.contains(&each.way))).collect();
    let heads =
        ["STRATEGY", "WAITS", "KiB", "IN FLIGHT", "COMMITS", "P50 µs", "P99 µs", "P99.9 µs", "COMMITS/S"];
    table(out, heads, &rows)?;
    Ok(())
}

/// What has become of a device whose commits take so many times as long.
fn change(times: f64) -> &'static str {
    match times {
        slower if slower > CHANGED => "the device is slower",
        faster if faster < 1.0 / CHANGED => "the device is faster",
        _ => "about as fast",
    }
}

fn profile_file(report: &ProbeReport) -> String {
    let auto = match (report.is_clear(), report.profile.way.strategy) {
        (false, _) => "keeps its default, because there is no clear winner".to_owned(),
        (true, blocks @ (CommitStrategy::Hybrid | CommitStrategy::Blocking)) => {
            format!("now uses {blocks}, with which commit.io_timeout_ms has no effect")
        }
        (true, strategy) => format!("uses {strategy}"),
    };
    match report.stored {
        true => format!("in {}; the strategy auto {auto}", probe::DEVICE_NAME),
        false => "nowhere: this is not a data directory yet".to_owned(),
    }
}

fn row(each: &Figures, starved: bool) -> [String; 9] {
    let micros = |ns: u64| format!("{:.1}", ns as f64 / 1000.0);
    let waits = match (each.way.polls, starved) {
        (true, true) => "starved",
        (true, false) => "polls",
        (false, _) => "sleeps",
    };
    [
        each.way.strategy.to_string(),
        waits.to_owned(),
        (each.load.bytes / 1024).to_string(),
        each.load.in_flight.to_string(),
        each.commits.to_string(),
        micros(each.p50_ns),
        micros(each.p99_ns),
        micros(each.p999_ns),
        format!("{:.0}", each.commits_per_s),
    ]
}
