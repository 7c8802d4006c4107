//! Runs a benchmark that starts brokers, and prints its figures.

use std::io::Write;
use std::path::Path;
use std::process::ExitCode;
use std::time::Duration;

use anyhow::anyhow;
use serde::Serialize;
use thalweg_bench::suite::Folder;

use crate::Global;
use crate::interrupt::Interrupt;
use crate::output::Out;

#[derive(Serialize)]
struct Figure<'a> {
    name: &'a str,
    value: f64,
    unit: &'a str,
}

/// Prints each figure as it is measured.
pub(super) struct Report {
    out: Out,
    is_json: bool,
}

impl Report {
    pub(super) fn add(&mut self, name: &str, value: f64, unit: &str) -> anyhow::Result<()> {
        let decimals = if value < 100.0 { 2 } else { 0 };
        match self.is_json {
            true => self.out.json(&Figure { name, value, unit })?,
            false => self.out.line(format_args!("{name:<64} {value:>9.decimals$} {unit}"))?,
        }
        Ok(self.out.flush()?)
    }

    /// The median, and the slowest of a hundred.
    pub(super) fn add_times(&mut self, name: &str, mut times: Vec<Duration>) -> anyhow::Result<()> {
        times.sort_unstable();
        let tail = if times.len() < 100 { "max" } else { "p99" };
        for (label, rank) in [("p50", times.len() / 2), (tail, times.len() * 99 / 100)] {
            self.add(&format!("{name}, {label}"), times[rank].as_secs_f64() * 1e3, "ms")?;
        }
        Ok(())
    }
}

/// Runs `measure` in a temporary folder below `on`, until it ends or is interrupted.
pub(super) fn run(
    global: &Global,
    on: &Path,
    measure: impl AsyncFnOnce(&Path, &mut Report) -> anyhow::Result<()>,
) -> anyhow::Result<ExitCode> {
    let folder = Folder::below(on).map_err(|error| anyhow!(error))?;
    let mut report = Report { out: Out::new()?, is_json: global.json };
    // The brokers must be stopped before their directories are removed.
    let interrupt = Interrupt::install_patient()?;
    let interrupted = async {
        while !interrupt.is_set() {
            tokio::time::sleep(Duration::from_millis(100)).await;
        }
    };
    let run = async {
        tokio::select! {
            () = interrupted => Ok(()),
            done = measure(folder.path(), &mut report) => done,
        }
    };
    let done = tokio::runtime::Builder::new_current_thread().enable_all().build()?.block_on(run);
    if interrupt.is_set() { Ok(interrupt.exit_code()) } else { done.map(|()| ExitCode::SUCCESS) }
}
