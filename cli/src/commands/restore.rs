//! `thalweg restore`: makes a data directory from a backup. `cluster/restore.rs` does that for a cluster.

use std::ops::ControlFlow;
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};
use std::process::ExitCode;

use anyhow::anyhow;
use serde::Serialize;
use thalweg::RestoreError;
use thalweg_cluster::node::BackupLabel;

use crate::global::Global;
use crate::open;
use crate::terminal::errors::WithHint;
use crate::terminal::interrupt::Interrupt;
use crate::terminal::output::{print_result, remark, size};
use crate::terminal::progress::{Progress, ProgressKind, Unit};

#[derive(Debug, clap::Args)]
pub(crate) struct RestoreArgs {
    /// The backup, such as backups/nightly. The data directory must be absent or empty
    #[arg(value_name = "DIR")]
    backup: PathBuf,
    /// How to show progress
    #[arg(long, value_enum, default_value_t)]
    progress: ProgressKind,
}

#[derive(Serialize)]
struct JsonReport<'a> {
    data_dir: &'a str,
    total_bytes: u64,
}

pub(crate) fn run(global: &Global, args: &RestoreArgs) -> anyhow::Result<ExitCode> {
    let (backup, data_dir) = (&args.backup, open::config(global)?.data_dir);
    if has_parts(backup) {
        return Err(anyhow!("{} is the backup of a cluster", backup.display()))
            .hint("give its parts to `thalweg cluster restore`");
    }
    let interrupt = Interrupt::install()?;
    let mut progress = Progress::start(args.progress, Unit::Bytes, Some(0));
    let restored = thalweg::internal::restore_with_progress(backup, &data_dir, &mut |at| {
        progress.set_total(at.total_bytes);
        progress.show(at.done_bytes(), || format!("{} of {}", size(at.done_bytes()), size(at.total_bytes)));
        if interrupt.is_set() { ControlFlow::Break(()) } else { ControlFlow::Continue(()) }
    });
    let total_bytes = match restored {
        Err(error @ RestoreError::Cancelled) => {
            remark(format_args!("{error}"));
            return Ok(interrupt.exit_code());
        }
        restored => restored?.total_bytes,
    };
    progress.finish(|| format!("{} restored", size(total_bytes)));
    if let Ok(label) = BackupLabel::load(backup) {
        label.save(&data_dir)?;
        remark(format_args!(
            "this is the part of node {}, which can only rejoin its running cluster; if the cluster is lost, \
             run `thalweg cluster restore`",
            label.node
        ));
    }
    let owner_note = owner_note(&data_dir);
    let data_dir = &data_dir.display().to_string();
    let text = format!("restored {} to {data_dir}{owner_note}; no corruption found", size(total_bytes));
    print_result(global, &JsonReport { data_dir, total_bytes }, text)?;
    Ok(ExitCode::SUCCESS)
}

/// The words that follow the name of a new data directory if no user but root can open its log.
pub(super) fn owner_note(data_dir: &Path) -> &'static str {
    if data_dir.metadata().is_ok_and(|found| found.uid() == 0) {
        " (owned by root: use `chown -R` if another user runs the service)"
    } else {
        ""
    }
}

fn has_parts(backup: &Path) -> bool {
    let entries = std::fs::read_dir(backup).into_iter().flatten().flatten();
    entries.map(|entry| entry.path()).any(|path| BackupLabel::load(&path).is_ok())
}
