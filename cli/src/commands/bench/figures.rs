//! Runs a benchmark that starts brokers, and prints its figures.

use std::io::Write;
use std::path::{Path, PathBuf};
use std::process::ExitCode;
use std::time::Duration;

use anyhow::{anyhow, ensure};
use serde::Serialize;
use thalweg_bench::result::median;
use thalweg_bench::suite::Folder;

use crate::global::Global;
use crate::terminal::interrupt::Interrupt;
use crate::terminal::output::Out;
use crate::values::{duration, number};

#[derive(Debug, clap::Args)]
pub(super) struct TrialArgs {
    /// Run small, short trials: too noisy to quote
    #[arg(long)]
    pub(super) quick: bool,
    /// Measure on the device of this directory; the benchmark removes its files afterwards
    #[arg(long, value_name = "DIR", default_value = ".")]
    on: PathBuf,
    /// Number of trials, each on new brokers; the last one prints the medians and ranges
    #[arg(long, value_name = "N", default_value_t = 1, value_parser = number::count_in(1..=1000_usize))]
    pub(super) rounds: usize,
    /// How long the main loads last; the others scale with it [default: 30s for `cluster`, 9s for `modes`]
    #[arg(long, value_name = "S", value_parser = |text: &str| duration::real_of(duration::SECOND, text))]
    duration: Option<f64>,
}

impl TrialArgs {
    pub(super) fn duration_or(&self, default: Duration) -> anyhow::Result<Duration> {
        let Some(seconds) = self.duration else { return Ok(default) };
        ensure!((0.4..=3600.0).contains(&seconds), "--duration={seconds}: must be 0.4 to 3600 seconds");
        Ok(Duration::from_secs_f64(seconds))
    }
}

#[derive(Serialize)]
struct Figure<'a> {
    name: &'a str,
    /// The median of `rounds`.
    value: f64,
    unit: &'a str,
    rounds: &'a [f64],
}

impl Figure<'_> {
    fn line(&self) -> String {
        let Figure { name, value, unit, rounds } = *self;
        let decimals = if value < 100.0 { 2 } else { 0 };
        let line = format!("{name:<64} {value:>9.decimals$} {unit}");
        let [min, max] = [f64::min, f64::max].map(|pick| rounds.iter().copied().fold(value, pick));
        if rounds.len() == 1 { line } else { format!("{line} ({min:.decimals$}..{max:.decimals$})") }
    }
}

/// Prints each figure as soon as its last trial is measured.
pub(super) struct Report {
    out: Out,
    is_json: bool,
    rounds: usize,
    /// Each figure's values so far. Names repeat, so a figure is known by its position in a trial.
    values: Vec<Vec<f64>>,
    position: usize,
}

impl Report {
    pub(super) fn add(&mut self, name: &str, value: f64, unit: &str) -> anyhow::Result<()> {
        if self.position == self.values.len() {
            self.values.push(Vec::new());
        }
        let rounds = &mut self.values[self.position];
        rounds.push(value);
        self.position += 1;
        if rounds.len() == self.rounds {
            let figure = Figure { name, value: median(rounds), unit, rounds };
            if self.is_json { self.out.json(&figure) } else { self.out.line(figure.line()) }?;
        }
        Ok(self.out.flush()?)
    }

    /// Adds the p50, and the p99 or, of fewer than 100 times, the maximum.
    pub(super) fn add_times(&mut self, name: &str, mut times: Vec<Duration>) -> anyhow::Result<()> {
        times.sort_unstable();
        let tail = if times.len() < 100 { "max" } else { "p99" };
        for (label, rank) in [("p50", times.len() / 2), (tail, times.len() * 99 / 100)] {
            self.add(&format!("{name}, {label}"), times[rank].as_secs_f64() * 1e3, "ms")?;
        }
        Ok(())
    }
}

/// Runs `measure` once for each trial, in a new temporary folder, unless it is interrupted.
pub(super) fn run(
    global: &Global,
    args: &TrialArgs,
    measure: impl AsyncFn(&Path, &mut Report) -> anyhow::Result<()>,
) -> anyhow::Result<ExitCode> {
    let mut report = Report {
        out: Out::new()?,
        is_json: global.json,
        rounds: args.rounds,
        values: Vec::new(),
        position: 0,
    };
    // The brokers must be stopped before their directories are removed.
    let interrupt = Interrupt::install_patient()?;
    let interrupted = async {
        while !interrupt.is_set() {
            tokio::time::sleep(Duration::from_millis(100)).await;
        }
    };
    let trials = async {
        for _ in 0..args.rounds {
            let folder = Folder::below(&args.on).map_err(|error| anyhow!(error))?;
            report.position = 0;
            measure(folder.path(), &mut report).await?;
        }
        anyhow::Ok(())
    };
    let run = async {
        tokio::select! {
            () = interrupted => Ok(()),
            done = trials => done,
        }
    };
    let done = tokio::runtime::Builder::new_current_thread().enable_all().build()?.block_on(run);
    if interrupt.is_set() { Ok(interrupt.exit_code()) } else { done.map(|()| ExitCode::SUCCESS) }
}
