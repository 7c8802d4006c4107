//! `thalweg probe`.

mod reading;
mod sizes;

use std::io::{self, Write};
use std::path::PathBuf;
use std::process::ExitCode;
use std::time::Duration;

use anyhow::anyhow;
use serde::Serialize;
use thalweg::internal::probe::{Budget, Measurement, ProbeError, ProbeReport, Sampler};
use thalweg_io::Device;

use self::reading::Reading;
use self::sizes::Sizes;
use crate::global::Global;
use crate::open;
use crate::terminal::errors::Hint;
use crate::terminal::output::{Out, table};
use crate::terminal::progress::{Progress, ProgressKind, Unit};
use crate::values::duration;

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
    /// Whether other load on the host makes the figures unreliable.
    noisy: bool,
    /// The width of the confidence interval of the smallest load's median, as a fraction of that median.
    spread: f64,
    figures: Vec<JsonFigures>,
    reading: &'a Reading,
    sizes: Option<&'a Sizes>,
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

/// Measures the device, and prints the results.
pub(crate) fn run(global: &Global, args: &ProbeArgs) -> anyhow::Result<ExitCode> {
    let data_dir = args.dir.clone().or_else(|| global.data_dir.clone());
    let config = open::config(&Global { data_dir, ..global.clone() })?;
    let budget = args.seconds.map_or(Budget::DEFAULT, |seconds| {
        // Reads take half as long again.
        let total = Duration::from_secs(seconds) * 2 / 3;
        Budget { total, total_max: total }
    });
    let mut progress = Progress::start(args.progress, Unit::Percent, Some(100));
    let parts = if args.sizes { 2.5 } else { 1.5 };
    let mut show = |done: f64| {
        let percent = (done / parts * 100.0) as u64;
        progress.show(percent, || format!("{percent}% measured"));
    };
    let sampler = Sampler::open(&config).map_err(explain)?;
    let report = sampler.probe(budget, &mut show).map_err(explain)?;
    let reading = reading::measure(&sampler, budget, &mut |part| show(1.0 + part / 2.0)).map_err(explain)?;
    let sizes_time = args.seconds.map_or(budget.total, Duration::from_secs);
    let sizes = args.sizes.then(|| sizes::measure(&sampler, sizes_time, &mut |part| show(1.5 + part)));
    let sizes = sizes.transpose().map_err(explain)?;
    progress.finish(|| "measured".to_owned());
    let mut out = Out::new()?;
    if global.json {
        out.json(&json(&sampler, config.threads.poll_us, &report, &reading, sizes.as_ref()))?;
    } else {
        print(&mut out, &sampler, &report, &reading)?;
        sizes.map_or(Ok(()), |sizes| sizes::print(&mut out, &sizes))?;
    }
    out.flush()?;
    Ok(ExitCode::SUCCESS)
}

/// Says what to do about an error.
pub(crate) fn explain(error: ProbeError) -> anyhow::Error {
    let hint = match &error {
        ProbeError::Lock(thalweg::detail::LockError::Held { .. }) => {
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

fn json<'a>(
    sampler: &'a Sampler<'_>,
    poll_us: u32,
    report: &ProbeReport,
    reading: &'a Reading,
    sizes: Option<&'a Sizes>,
) -> JsonReport<'a> {
    let Device { major, minor, write_cache, fua, ref kernel, .. } = sampler.device;
    let micros = |ns: u64| ns as f64 / 1000.0;
    let figures = report.measurements().map(|each| JsonFigures {
        strategy: sampler.commit.strategy.to_string(),
        polls: each.polls,
        starved: each.polls && report.is_starved(),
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
            file_system: sampler.device.file_system_name(),
            kernel,
            write_cache: write_cache.to_string(),
            fua,
        },
        backend: sampler.backend.kind.to_string(),
        backend_reason: sampler.backend.reason.as_deref(),
        poll_us,
        strategy: sampler.commit.strategy.to_string(),
        polls: report.smallest.polls,
        in_flight: report.useful_in_flight(),
        why: &sampler.commit.why,
        noisy: report.doubt().is_some(),
        spread: report.smallest.spread,
        figures: figures.collect(),
        reading,
        sizes,
    }
}

fn print(
    out: &mut Out,
    sampler: &Sampler<'_>,
    report: &ProbeReport,
    reading: &Reading,
) -> anyhow::Result<()> {
    let Sampler { device, backend, commit, .. } = sampler;
    let Device { major, minor, write_cache, fua, kernel, .. } = device;
    let fua = match fua {
        Some(true) => "yes",
        Some(false) => "no",
        None => "unknown",
    };
    let file_system = device.file_system_name();
    out.line(format_args!("device   {major}:{minor}, {file_system}, write cache {write_cache}, FUA {fua}"))?;
    let reason = backend.reason.as_ref().map_or(String::new(), |reason| format!(" ({reason})"));
    out.line(format_args!("backend  {}{reason}, kernel {kernel}", backend.kind))?;
    out.line(format_args!("commits  {}: {}", commit.strategy, commit.why))?;
    out.line(format_args!("overlap  useful commit groups in flight: {}", report.useful_in_flight()))?;
    reading::print(out, reading)?;
    if report.is_starved() {
        out.line("starved  polling delays commits by whole scheduler ticks; set threads.poll_us = 0")?;
    }
    if let Some(doubt) = report.doubt() {
        out.line(format_args!("noisy    the machine is too noisy for these results to be trusted: {doubt}"))?;
        out.line("         stop other workloads, or measure for longer (--seconds)")?;
    }
    out.line("")?;
    let heads = ["WAITS", "KiB", "IN FLIGHT", "COMMITS", "P50 µs", "P99 µs", "P99.9 µs", "COMMITS/S"];
    table(out, heads, &Vec::from_iter(report.measurements().map(row)))?;
    Ok(())
}

fn row(each: &Measurement) -> [String; 8] {
    let micros = |ns: u64| format!("{:.1}", ns as f64 / 1000.0);
    [
        if each.polls { "polls" } else { "sleeps" }.to_owned(),
        (each.load.bytes / 1024).to_string(),
        each.load.in_flight.to_string(),
        each.commits.to_string(),
        micros(each.p50_ns),
        micros(each.p99_ns),
        micros(each.p999_ns),
        format!("{:.0}", each.commits_per_s),
    ]
}
