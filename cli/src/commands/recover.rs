//! `thalweg recover`: rebuilds a log from its object store after the disk is lost.

use std::fs;
use std::io::{IsTerminal, Write};
use std::path::Path;
use std::process::ExitCode;
use std::sync::Arc;
use std::time::Duration;

use anyhow::{Context, anyhow};
use serde::Serialize;
use thalweg::internal::superblock::SUPERBLOCK_NAME;
use thalweg::internal::{RECOVERY_NAME, StoreRecord, StoreRole, ViewExt};
use thalweg::{Config, Engine};
use thalweg_broker::history::{self, Recovery, RecoveryError};
use thalweg_cluster::node::{METADATA_NAME, is_node};
use thalweg_remote::internal::tier::catalog::Catalog;
use thalweg_remote::internal::tiered::absolute_url;
use thalweg_remote::store::ObjectStore;
use thalweg_remote::tier::{RecoverError, Recovered, TierError};

use crate::commands::restore::owner_note;
use crate::commands::tier::{FromArgs, attachment, catalog, explain, explain_opening, runtime};
use crate::global::Global;
use crate::open;
use crate::terminal::ask::Consent;
use crate::terminal::errors::{Hint, WithHint};
use crate::terminal::output::{Out, remark, size};
use crate::terminal::progress::{Progress, ProgressKind, Unit};
use crate::terminal::times::rfc3339;
use crate::values::duration;

/// Arguments of `thalweg recover`.
#[derive(Debug, clap::Args)]
#[command(
    after_help = "The new directory takes ownership of the object store. The previous owner is fenced, and a \
                  broker that still runs exits with an error. A program that has not closed its log first \
                  gets the time to upload its last records."
)]
pub(crate) struct RecoverArgs {
    #[command(flatten)]
    from: FromArgs,
    /// Leave the store and its owner as they are, and make a directory that can only be read
    #[arg(long)]
    drill: bool,
    /// How long to wait for a program that has not closed its log, and uploads nothing; 0 skips the wait
    /// [default: two of its checks of the store, usually 2m]
    #[arg(long, value_name = "DURATION", value_parser = duration::parse, conflicts_with = "drill")]
    wait: Option<Duration>,
    #[command(flatten)]
    consent: Consent,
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
    let data_dir = open::config(global)?.data_dir;
    require_unused(global, &data_dir, args.drill)?;
    let (runtime, store) = (runtime()?, args.from.open()?);
    // Before a directory is made for nothing.
    let root = runtime.block_on(catalog(&*store)).or_else(|error| {
        if !error.is::<TierError>() && runtime.block_on(history::has_stateless_broker(&*store))? {
            return Err(anyhow!("{} belongs to a stateless broker, which needs no recovery", store.url()))
                .hint("run `thalweg serve --stateless` on it");
        }
        Err(error)
    })?;
    let is_broker = root.partitions.values().any(|it| it.meta.name == METADATA_NAME);
    name_what_is_missing(&root, is_broker);
    // A fenced broker exits at once, so its scripts need no consent. A fenced program keeps running.
    if !args.drill && (!is_broker || std::io::stdin().is_terminal()) {
        let question = "Take the store from its owner? To only test a recovery, use --drill.";
        args.consent.require(question, "nothing was changed")?;
    }
    let config = super::tier::broker_config(global)?;
    let recovery = if is_broker || args.drill {
        let engine = open::open_or_make(config)?;
        let recovery = runtime.block_on(recover(&engine, store, &data_dir, args)).with_context(|| {
            format!("{} is incomplete: remove it and run the command again", data_dir.display())
        })?;
        engine.close().map(|()| recovery)?
    } else {
        resume_program(config, args, store)?
    };
    let Recovery { recovered, is_cluster, aborted_transactions, unreadable, .. } = recovery;
    for (name, error) in &unreadable {
        remark(format_args!(
            "{name} has lost records, so transactions may hang or offsets be older: {error}"
        ));
    }
    if is_cluster {
        remark(format_args!("this is the data of a cluster: run `thalweg cluster init` next"));
    }
    if args.drill {
        StoreRecord { url: absolute_url(&args.from.from)?, role: StoreRole::Copy }.write(&data_dir)?;
        remark(format_args!("the store is unchanged; check the directory with `thalweg log read`"));
    }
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
            "recovered {partitions} partitions with {offsets} offsets into {}{}; their {} stay in the \
             store, and are read from there",
            data_dir.display(),
            owner_note(&data_dir),
            size(bytes)
        ))?;
        if aborted_transactions > 0 {
            out.line(format_args!("open transactions that were aborted: {aborted_transactions}"))?;
        }
    }
    out.flush()?;
    Ok(ExitCode::SUCCESS)
}

fn name_what_is_missing(root: &Catalog, is_broker: bool) {
    let last_ms = root.objects.values().map(|it| it.meta.created_ms).max();
    let when = last_ms.and_then(rfc3339).map(|time| format!(", at {time}")).unwrap_or_default();
    let local = if is_broker { "local topics without tiering" } else { "partitions that are not tiered" };
    remark(format_args!(
        "the store lacks what was written after its last upload{when}, and the records of {local}"
    ));
}

/// Recovers as a program's own opening does.
fn resume_program(
    config: Config,
    args: &RecoverArgs,
    store: Arc<dyn ObjectStore>,
) -> anyhow::Result<Recovery> {
    let mut attachment = attachment(&config.data_dir, &args.from.from, store)?;
    if let Some(wait) = args.wait {
        attachment.config.recovery_wait_ms = wait.as_millis().try_into().unwrap_or(u64::MAX);
    }
    let engine = attachment.open_or_recover(|| Engine::open(config)).map_err(explain_opening)?;
    if !thalweg_remote::status(&engine).is_some_and(|it| it.is_owner) {
        return Err(not_empty(&attachment.data_dir));
    }
    let mut recovery = Recovery::default();
    for info in engine.partitions().iter().filter_map(|it| it.describe().wait()) {
        recovery.recovered.partitions += u64::from(info.config.tiered || info.store_bytes > 0);
        recovery.recovered.offsets += info.local_start.0 - info.log_start.0;
        recovery.recovered.bytes += info.store_bytes;
    }
    Ok(engine.close().map(|()| recovery)?)
}

/// Also accepts what a refused start or a program's interrupted recovery has left.
fn require_unused(global: &Global, data_dir: &Path, is_drill: bool) -> anyhow::Result<()> {
    if is_drill || is_node(data_dir) || !data_dir.join(SUPERBLOCK_NAME).exists() {
        return require_new(data_dir);
    }
    let is_unused = data_dir.join(RECOVERY_NAME).exists()
        || open::view(global, |view| view.local_partitions())?.0.is_empty();
    is_unused.ok_or_else(|| not_empty(data_dir))
}

pub(crate) fn require_new(data_dir: &Path) -> anyhow::Result<()> {
    let is_new = match fs::read_dir(data_dir) {
        Ok(mut entries) => entries.all(|entry| entry.is_ok_and(|it| it.file_name() == "lost+found")),
        Err(error) if error.kind() == std::io::ErrorKind::NotFound => true,
        Err(error) => return Err(error).with_context(|| data_dir.display().to_string()),
    };
    is_new.ok_or_else(|| not_empty(data_dir))
}

fn not_empty(data_dir: &Path) -> anyhow::Error {
    anyhow!("{} is not empty", data_dir.display()).context(Hint("recover into a new --data-dir".to_owned()))
}

async fn recover(
    engine: &Engine,
    store: Arc<dyn ObjectStore>,
    data_dir: &Path,
    args: &RecoverArgs,
) -> anyhow::Result<Recovery> {
    let mut progress = Progress::start(args.progress, Unit::Partitions, Some(0));
    let show = |made, all| {
        progress.set_total(all);
        progress.show(made, || format!("{made} of {all} partitions"));
    };
    let recovery = match args.drill {
        true => history::drill(engine, data_dir, store, show).await,
        false => history::recover(engine, data_dir, store, show).await,
    };
    let recovery = recovery.map_err(|error| match error {
        RecoveryError::Partitions(RecoverError::Tier(error)) => explain(error),
        other => anyhow!(other),
    })?;
    progress.finish(|| format!("{} partitions recovered", recovery.recovered.partitions));
    Ok(recovery)
}
