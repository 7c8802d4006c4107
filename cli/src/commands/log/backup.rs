//! `thalweg log backup`.

use std::path::PathBuf;
use std::process::ExitCode;
use std::time::Duration;

use anyhow::Context;
use thalweg::BackupError;

use crate::commands::backup::summary;
use crate::global::Global;
use crate::open;
use crate::terminal::interrupt::Interrupt;
use crate::terminal::output::{print_result, size};
use crate::terminal::progress::{Progress, ProgressKind, Unit};

const POLL_INTERVAL: Duration = Duration::from_millis(10);

/// Arguments of `thalweg log backup`.
#[derive(Debug, clap::Args)]
pub(crate) struct BackupArgs {
    /// The backup's directory, which must be absent, empty, or an earlier backup of this log
    directory: PathBuf,
    /// How to show progress
    #[arg(long, value_enum, default_value_t)]
    progress: ProgressKind,
}

/// Backs the log up, and prints its size.
pub(crate) fn run(global: &Global, args: &BackupArgs) -> anyhow::Result<ExitCode> {
    let engine = open::join_existing(open::config(global)?)?;
    let (interrupt, backup) = (Interrupt::install()?, engine.backup(&args.directory));
    let mut progress = Progress::start(args.progress, Unit::Bytes, Some(0));
    let line =
        || format!("{} of {}", size(backup.progress().done_bytes()), size(backup.progress().total_bytes));
    while !backup.is_ready() {
        progress.set_total(backup.progress().total_bytes);
        progress.show(backup.progress().done_bytes(), line);
        if interrupt.is_set() {
            backup.cancel();
        }
        std::thread::sleep(POLL_INTERVAL);
    }
    progress.finish(line);
    let done = match backup.wait() {
        Err(BackupError::Cancelled) => return Ok(interrupt.exit_code()),
        done => done.context("the log was not backed up")?,
    };
    print_result(global, &done, summary(&args.directory.display().to_string(), done))?;
    engine.close_timeout(Duration::ZERO)?;
    Ok(ExitCode::SUCCESS)
}
