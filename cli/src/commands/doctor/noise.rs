//! `thalweg doctor noise`.

use std::io::Write;
use std::process::ExitCode;
use std::time::Duration;

use anyhow::Context;
use thalweg_io::pin::allowed_cores;
use thalweg_tuning::noise::{Noise, Stalls, measure};

use crate::global::Global;
use crate::terminal::output::{Out, table};
use crate::values::{duration, number};

/// Characters of a bar for each tenfold number of stalls.
const BAR: f64 = 8.0;

/// How long `doctor --measure` takes for a core, and for all: of many cores each gets less.
const CORE_TIME: Duration = Duration::from_secs(1);
const CORES_TIME: Duration = Duration::from_secs(20);

/// Arguments of `thalweg doctor noise`.
#[derive(Debug, clap::Args)]
#[command(
    after_help = "The measuring thread never yields: do not run this while a log is in use on the same cores."
)]
pub(super) struct NoiseArgs {
    /// The core to measure; may be given more than once [default: every allowed core, in turn]
    #[arg(long, value_name = "N", value_delimiter = ',', value_parser = number::count::<usize>)]
    core: Vec<usize>,
    /// How long to measure each core, in seconds
    #[arg(long, value_name = "N", default_value_t = 5,
          value_parser = duration::seconds_in(1..=600))]
    seconds: u64,
}

/// Measures one core after the other.
pub(super) fn run(global: &Global, args: &NoiseArgs) -> anyhow::Result<ExitCode> {
    let cores = if args.core.is_empty() { allowed_cores()? } else { args.core.clone() };
    let mut out = Out::new()?;
    let mut measured = Vec::new();
    for core in cores {
        let noise =
            measure(core, Duration::from_secs(args.seconds)).context("cannot measure scheduling stalls")?;
        if global.json {
            out.json(&noise)?;
            out.flush()?;
        }
        measured.push(noise);
    }
    if !global.json {
        print(&mut out, &measured)?;
    }
    out.flush()?;
    Ok(ExitCode::SUCCESS)
}

/// Measures all cores that may be used, one after the other and shortly. `progress` hears what part is done.
pub(super) fn glance(progress: &mut dyn FnMut(f64)) -> anyhow::Result<Vec<Noise>> {
    let cores = allowed_cores()?;
    let time = CORE_TIME.min(CORES_TIME.div_f64(cores.len().max(1) as f64));
    let mut measured = Vec::new();
    for core in &cores {
        measured.push(measure(*core, time).context("cannot measure scheduling stalls")?);
        progress(measured.len() as f64 / cores.len() as f64);
    }
    Ok(measured)
}

/// A line for each core.
pub(super) fn print_cores(out: &mut Out, measured: &[Noise]) -> anyhow::Result<()> {
    out.line("delay before a busy thread notices an event, µs")?;
    out.line("")?;
    let rows: Vec<_> = measured.iter().map(row).collect();
    table(out, ["CORE", "P50", "P99", "P99.9", "P99.99", "LONGEST", "LOST %"], &rows)?;
    Ok(())
}

fn print(out: &mut Out, measured: &[Noise]) -> anyhow::Result<()> {
    print_cores(out, measured)?;
    for noise in measured {
        out.paragraph(format_args!(
            "stalls of core {} in {:.1} s",
            noise.core,
            noise.measured_ns as f64 / 1e9
        ))?;
        let rows: Vec<_> = noise.stalls.iter().map(bar).collect();
        table(out, ["FROM", "COUNT", ""], &rows)?;
    }
    Ok(())
}

fn row(noise: &Noise) -> [String; 7] {
    let micros = |ns: u64| format!("{:.1}", ns as f64 / 1000.0);
    [
        noise.core.to_string(),
        micros(noise.p50_ns),
        micros(noise.p99_ns),
        micros(noise.p999_ns),
        micros(noise.p9999_ns),
        micros(noise.longest_ns.first().copied().unwrap_or(0)),
        format!("{:.2}", noise.lost_percent()),
    ]
}

fn bar(range: &Stalls) -> [String; 3] {
    let from = match range.from_ns {
        ns @ 0..1_000_000 => format!("{} µs", ns / 1000),
        ns => format!("{:.1} ms", ns as f64 / 1e6),
    };
    let length = if range.count == 0 { 0.0 } else { 1.0 + BAR * (range.count as f64).log10() };
    [from, range.count.to_string(), "█".repeat(length as usize)]
}
