//! `thalweg recover`: a log from its history alone, when its disk is gone.

use std::fs;
use std::io::Write;
use std::path::Path;
use std::process::ExitCode;
use std::sync::Arc;

use anyhow::{Context, anyhow};
use serde::Serialize;
use thalweg::Engine;
use thalweg_broker::config::{BrokerConfig, fit_batch_limit};
use thalweg_broker::history::bring_metadata_home;
use thalweg_remote::store::ObjectStore;
use thalweg_remote::tier::{self, RecoverError, Recovered};

use crate::Global;
use crate::errors::WithHint;
use crate::log::size;
use crate::open;
use crate::output::Out;
use crate::progress::{Progress, ProgressKind, Unit};
use crate::tier::{FromArgs, catalog, copy_in, explain, runtime};

/// Arguments of `thalweg recover`.
#[derive(Debug, clap::Args)]
#[command(
    after_help = "The new directory takes ownership of the object store. The previous owner is fenced: \
                        it stops uploading and reports an error."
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
}

/// Makes a data directory with every partition of a history.
pub(crate) fn run(global: &Global, args: &RecoverArgs) -> anyhow::Result<ExitCode> {
    let mut config = open::config(global)?;
    // Topics have longer names, and larger batches, than an engine takes by itself.
    let broker = BrokerConfig::default().engine.limits;
    let limits = &mut config.limits;
    limits.name_bytes_max = limits.name_bytes_max.max(broker.name_bytes_max);
    limits.batch_bytes_max = limits.batch_bytes_max.max(broker.batch_bytes_max);
    config.cache.bytes = config.cache.bytes.max(config.cache_bytes_min());
    let config = fit_batch_limit(config);
    let data_dir = config.data_dir.clone();
    require_new(&data_dir)?;
    let (runtime, store) = (runtime()?, args.from.open()?);
    // Before a directory is made for nothing.
    runtime.block_on(catalog(&*store))?;
    let engine = open::open_or_make(config)?;
    let recovered = bring_back(&engine, store, &data_dir, args.progress, &runtime)?;
    if thalweg_broker::cluster::is_recovered_cluster(&engine)? {
        thalweg_cluster::node::mark_recovered(&engine, &data_dir)?;
        crate::output::remark(format_args!("this is the data of a cluster: run `thalweg cluster init` next"));
    }
    engine.close()?;
    let mut out = Out::new()?;
    if global.json {
        out.json(&JsonReport { data_dir: &data_dir, recovered })?;
    } else {
        let Recovered { partitions, offsets, bytes } = recovered;
        out.line(format_args!(
            "recovered {partitions} partitions with {offsets} offsets into {}; their {} stay in the store, \
             and are read from there",
            data_dir.display(),
            size(bytes)
        ))?;
    }
    out.flush()?;
    Ok(ExitCode::SUCCESS)
}

fn require_new(data_dir: &Path) -> anyhow::Result<()> {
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

/// Makes the partitions in an empty log.
fn bring_back(
    engine: &Engine,
    store: Arc<dyn ObjectStore>,
    data_dir: &Path,
    progress: ProgressKind,
    runtime: &tokio::runtime::Runtime,
) -> anyhow::Result<Recovered> {
    let mut progress = Progress::start(progress, Unit::Partitions, Some(0));
    let copy = copy_in(data_dir)?;
    let recovering = tier::recover(engine.log(), store.clone(), copy.clone(), |made, all| {
        progress.set_total(all);
        progress.show(made, || format!("{made} of {all} partitions"));
    });
    let recovered = runtime.block_on(recovering).map_err(|error| match error {
        RecoverError::Tier(error) => explain(error),
        other => anyhow!(other),
    });
    let not_whole = || format!("{} is incomplete: remove it and run the command again", data_dir.display());
    let recovered = recovered.with_context(not_whole)?;
    let metadata = runtime.block_on(bring_metadata_home(engine.log(), store, copy));
    metadata.context("cannot restore the broker's metadata").with_context(not_whole)?;
    progress.finish(|| format!("{} partitions recovered", recovered.partitions));
    Ok(recovered)
}
