//! `thalweg backup`: has a running broker, or every node of its cluster, back its data directory up.

use std::process::ExitCode;
use std::time::Duration;

use anyhow::{Context, anyhow};
use serde::Serialize;
use thalweg::BackupProgress;
use thalweg_broker::backup::{BackupStatus, RESOURCE_TYPE};
use thalweg_broker::client::Cluster;

use crate::broker::{BrokerArgs, Resource};
use crate::global::Global;
use crate::terminal::interrupt::Interrupt;
use crate::terminal::output::{print_result, size, warn};
use crate::terminal::progress::{Progress, ProgressKind, Unit};

const POLL_INTERVAL: Duration = Duration::from_millis(100);

#[derive(Debug, clap::Args)]
pub(crate) struct BackupArgs {
    /// The backup's directory in the broker's `backup_dir`; an earlier backup of this name is replaced
    name: String,
    /// Cancel the backup of this name that is in progress, as Ctrl-C does
    #[arg(long)]
    cancel: bool,
    /// How to show progress
    #[arg(long, value_enum, default_value_t)]
    progress: ProgressKind,
    #[command(flatten)]
    broker: BrokerArgs,
}

#[derive(Serialize)]
struct JsonReport<'a> {
    path: &'a str,
    complete: bool,
    skipped_nodes: Vec<i32>,
    #[serde(flatten)]
    progress: BackupProgress,
}

pub(crate) fn run(global: &Global, args: &BackupArgs) -> anyhow::Result<ExitCode> {
    let context = &format!("backup {:?}", args.name);
    let backup = Resource { kind: RESOURCE_TYPE, name: &args.name, context };
    args.broker.run(async |cluster| {
        let interrupt = Interrupt::install()?;
        backup.operate(cluster, if args.cancel { "cancel" } else { "start" }).await?;
        let BackupStatus { path, progress, result, skipped_nodes, .. } =
            follow(cluster, &backup, args.progress, &interrupt).await.with_context(|| {
                format!(
                    "{context} was {}, but its outcome is unknown",
                    if args.cancel { "cancelled" } else { "started" }
                )
            })?;
        let complete = result == Some(Ok(()));
        if complete && !skipped_nodes.is_empty() {
            warn(format_args!("nodes {skipped_nodes:?} are down; the others have all acknowledged records"));
        }
        let report = JsonReport { path: &path, complete, skipped_nodes, progress };
        let text = match result {
            Some(Err(error)) if args.cancel || interrupt.is_set() => error,
            Some(Err(error)) => return Err(anyhow!("{context} failed: {error}")),
            _ => summary(&path, progress),
        };
        print_result(global, &report, text)?;
        Ok(interrupt.exit_code())
    })
}

/// The line that reports a complete backup.
pub(super) fn summary(path: &str, progress: BackupProgress) -> String {
    let BackupProgress { total_bytes, copied_bytes, linked_bytes, reused_bytes, .. } = progress;
    let [total, copied, linked, reused] = [total_bytes, copied_bytes, linked_bytes, reused_bytes].map(size);
    format!("backed up {total} to {path}: {copied} copied, {linked} linked, {reused} reused")
}

/// Shows a backup's progress until it ends.
async fn follow(
    cluster: &mut Cluster,
    backup: &Resource<'_>,
    kind: ProgressKind,
    interrupt: &Interrupt,
) -> anyhow::Result<BackupStatus> {
    let mut progress = Progress::start(kind, Unit::Bytes, Some(0));
    loop {
        let (_, json) =
            backup.describe(cluster).await?.pop().context("the broker's response has no status")?;
        let status: BackupStatus = serde_json::from_str(&json)?;
        let (done, total) = (status.progress.done_bytes(), status.progress.total_bytes);
        let line = || format!("{} of {}", size(done), size(total));
        if status.result.is_some() {
            progress.finish(line);
            return Ok(status);
        }
        progress.set_total(total);
        progress.show(done, line);
        if interrupt.is_set() {
            backup.operate(cluster, "cancel").await?;
        }
        tokio::time::sleep(POLL_INTERVAL).await;
    }
}
