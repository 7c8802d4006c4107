//! `thalweg recover`: rebuilds a log from its object store after the disk is lost.

use std::fs;
use std::io::Write;
use std::path::Path;
use std::process::ExitCode;
use std::sync::Arc;

use anyhow::{Context, anyhow};
use serde::Serialize;
use thalweg::Engine;
use thalweg_broker::history::{self, Recovery, RecoveryError};
use thalweg_remote::store::ObjectStore;
use thalweg_remote::tier::{RecoverError, Recovered, TierError};

use crate::commands::tier::{FromArgs, catalog, explain, runtime};
use crate::global::Global;
use crate::open;
use crate::terminal::errors::WithHint;
use crate::terminal::output::{Out, remark, size};
use crate::terminal::progress::{Progress, ProgressKind, Unit};

/// Arguments of `thalweg recover`.
#[derive(Debug, clap::Args)]
#[command(
    after_help = "The new directory takes ownership of the object store. The previous owner is fenced: \
                        a broker that still runs exits with an error."
)]
pub(crate) struct RecoverArgs {
    #[command(flatten)]
    from: FromArgs,
    /// How to show progress
    #[arg(long, value_enum, default_value_t)]
    progress: ProgressKind,
}

#[derive(Serialize)]
struct JsonReport<'a> {
    data_dir: &'a Path,
    #[serde(flatten)]
    recovered: Recovered,
    aborted_transactions: usize,
    unreadable_partitions: Vec<String>,
}

/// Makes a data directory with every partition in the store.
pub(crate) fn run(global: &Global, args: &RecoverArgs) -> anyhow::Result<ExitCode> {
    let config = super::tier::broker_config(global)?;
    let data_dir = config.data_dir.clone();
    require_new(&data_dir)?;
    let (runtime, store) = (runtime()?, args.from.open()?);
    // Before a directory is made for nothing.
    if let Err(error) = runtime.block_on(catalog(&*store)) {
        if !error.is::<TierError>() && runtime.block_on(history::has_stateless_broker(&*store))? {
            return Err(anyhow!("{} belongs to a stateless broker, which needs no recovery", store.url()))
                .hint("run `thalweg serve --stateless` on it");
        }
        return Err(error);
    }
    let engine = open::open_or_make(config)?;
    let recovery = runtime.block_on(recover(&engine, store, &data_dir, args.progress));
    let Recovery { recovered, is_cluster, aborted_transactions, unreadable, .. } =
        recovery.with_context(|| {
            format!("{} is incomplete: remove it and run the command again", data_dir.display())
        })?;
    for (name, error) in &unreadable {
        remark(format_args!(
            "{name} has lost records, so transactions may hang or offsets be older: {error}"
        ));
    }
    if is_cluster {
        remark(format_args!("this is the data of a cluster: run `thalweg cluster init` next"));
    }
    super::tier::record_store(&engine, &data_dir, &args.from.from)?;
    engine.close()?;
    let mut out = Out::new()?;
    if global.json {
        let unreadable_partitions = unreadable.into_iter().map(|(name, _)| name).collect();
        out.json(&JsonReport {
            data_dir: &data_dir,
            recovered,
            aborted_transactions,
            unreadable_partitions,
        })?;
    } else {
        let Recovered { partitions, offsets, bytes } = recovered;
        out.line(format_args!(
            "recovered {partitions} partitions with {offsets} offsets into {}; their {} stay in the store, \
             and are read from there",
            data_dir.display(),
            size(bytes)
        ))?;
        if aborted_transactions > 0 {
            out.line(format_args!("open transactions that were aborted: {aborted_transactions}"))?;
        }
    }
    out.flush()?;
    Ok(ExitCode::SUCCESS)
}

pub(crate) fn require_new(data_dir: &Path) -> anyhow::Result<()> {
    let is_new = match fs::read_dir(data_dir) {
        Ok(mut entries) => entries.next().is_none(),
        Err(error) if error.kind() == std::io::ErrorKind::NotFound => true,
        Err(error) => return Err(error).with_context(|| data_dir.display().to_string()),
    };
    if is_new {
        return Ok(());
    }
    Err(anyhow!("{} is not empty", data_dir.display())).hint("recover into a new --data-dir")
}

async fn recover(
    engine: &Engine,
    store: Arc<dyn ObjectStore>,
    data_dir: &Path,
    progress: ProgressKind,
) -> anyhow::Result<Recovery> {
    let mut progress = Progress::start(progress, Unit::Partitions, Some(0));
    let recovering = history::recover(engine, data_dir, store, |made, all| {
        progress.set_total(all);
        progress.show(made, || format!("{made} of {all} partitions"));
    });
    let recovery = recovering.await.map_err(|error| match error {
        RecoveryError::Partitions(RecoverError::Tier(error)) => explain(error),
        other => anyhow!(other),
    })?;
    progress.finish(|| format!("{} partitions recovered", recovery.recovered.partitions));
    Ok(recovery)
}
