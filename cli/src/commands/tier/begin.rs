//! `thalweg tier begin`.

use std::collections::BTreeMap;
use std::io::Write;
use std::process::ExitCode;

use anyhow::anyhow;
use serde::Serialize;
use thalweg::Engine;
use thalweg_broker::history::{begin_store_of_node, has_stateless_broker};
use thalweg_cluster::node::is_node;
use thalweg_remote::internal::modes::Positions;
use thalweg_remote::internal::tier::catalog::Catalog;
use thalweg_remote::internal::tier::read_catalog_root;
use thalweg_remote::tier::{Held, Tier, TierConfig, TierStatus};

use super::owner::{attachment, copy_in, is_program};
use super::store::{explain, explain_opening, open_retrying, runtime};
use super::watch::watched;
use crate::global::Global;
use crate::open;
use crate::terminal::errors::WithHint;
use crate::terminal::output::{Out, remark, size};
use crate::terminal::progress::{Progress, ProgressKind, Unit};

/// Arguments of `thalweg tier begin`.
#[derive(Debug, clap::Args)]
#[command(
    after_help = "Use this when the object store is lost or must change. Records on local disk are uploaded \
                  to the new store. The log can no longer read records that exist only in the old one. In a \
                  cluster, stop all nodes and run it on each."
)]
pub(crate) struct BeginArgs {
    /// The new, empty object store: a directory, s3://bucket/prefix, gs://bucket/prefix or
    /// azblob://container/prefix
    #[arg(long, value_name = "URL")]
    to: String,
    /// How to show progress
    #[arg(long, value_enum, default_value_t)]
    progress: ProgressKind,
}

#[derive(Serialize)]
struct JsonReport {
    uploaded_objects: u64,
    uploaded_bytes: u64,
    /// Offsets that only the previous store had, by partition.
    left_behind: BTreeMap<String, u64>,
}

/// Gives a closed log a new store.
pub(super) fn run(global: &Global, args: &BeginArgs) -> anyhow::Result<ExitCode> {
    let (runtime, store) = (runtime()?, open_retrying(&args.to)?);
    let config = open::config(global)?;
    let (data_dir, is_node) = (config.data_dir.clone(), is_node(&config.data_dir));
    if !is_node && runtime.block_on(read_catalog_root(&*store)).map_err(explain)?.number > 0 {
        return Err(anyhow!("{} already contains a tiered log", store.url())).hint(
            "give a new prefix, or run `thalweg tier accept` if this is an older copy of the log's store",
        );
    }
    if runtime.block_on(has_stateless_broker(&*store)).map_err(|error| explain(error.into()))? {
        return Err(anyhow!("{} belongs to a stateless broker", store.url())).hint("give a new prefix");
    }
    let engine = open::open_existing(config)?;
    let mut left_behind = BTreeMap::<String, u64>::new();
    let tier = if is_program(&engine, &data_dir) {
        let attachment = attachment(&data_dir, &args.to, store.clone())?;
        Positions::forget(&data_dir)?;
        attachment.take(&engine, |_| Ok(())).map_err(explain_opening)?;
        for Held { partition, from, to } in attachment.take_loss()? {
            *left_behind.entry(partition).or_default() += to.0 - from.0;
        }
        Tier::start(engine.log(), store, copy_in(&data_dir)?, TierConfig::default(), false)?
    } else {
        let before = runtime.block_on(read_catalog_root(&*copy_in(&data_dir)?)).map_err(explain)?;
        left_behind = only_in_store(&engine, &before, is_node);
        thalweg_broker::history::heal_metadata(&engine, &data_dir)?;
        if is_node {
            runtime.block_on(begin_store_of_node(&engine, &data_dir, store))?
        } else {
            // This comes first, because the command cannot be repeated after the takeover.
            Positions::forget(&data_dir)?;
            Tier::start(engine.log(), store, copy_in(&data_dir)?, TierConfig::default(), true)?
        }
    };
    let mut progress = Progress::start(args.progress, Unit::Bytes, None);
    let mut look = |status: &TierStatus| {
        progress.show(status.uploaded_bytes, || format!("{} objects uploaded", status.uploaded_objects));
    };
    runtime.block_on(watched(&tier, tier.flush(), &mut look)).map_err(explain)?;
    let status = tier.status();
    drop(tier);
    engine.close()?;
    progress.finish(|| format!("{} objects uploaded", status.uploaded_objects));
    let TierStatus { uploaded_objects, uploaded_bytes, .. } = status;
    report(global, &JsonReport { uploaded_objects, uploaded_bytes, left_behind })?;
    if is_node && !global.json {
        remark(format_args!("run this on every node, and then start them all with the new store.url"));
    }
    Ok(ExitCode::SUCCESS)
}

/// How many offsets of each of a broker's partitions have left the disk.
fn only_in_store(engine: &Engine, before: &Catalog, is_node: bool) -> BTreeMap<String, u64> {
    let mut counts = BTreeMap::new();
    for kept in before.partitions.values() {
        let known = engine.partition(&kept.meta.name).ok().and_then(|found| found.describe().wait());
        // Other nodes have the partitions that this one lacks.
        if is_node && known.is_none() {
            continue;
        }
        let first = known.map_or(kept.end(), |info| info.local_start);
        let (from, to) = (kept.meta.start, first.min(kept.end()));
        if from < to {
            counts.insert(kept.meta.name.clone(), to.0 - from.0);
        }
    }
    counts
}

fn report(global: &Global, report: &JsonReport) -> std::io::Result<()> {
    let mut out = Out::new()?;
    if global.json {
        out.json(report)?;
        return out.flush();
    }
    let JsonReport { uploaded_objects, uploaded_bytes, left_behind } = report;
    out.line(format_args!("uploaded {uploaded_objects} objects, {}", size(*uploaded_bytes)))?;
    for (name, offsets) in left_behind {
        out.line(format_args!(
            "{name}: {offsets} offsets exist only in the previous object store and are no longer readable"
        ))?;
    }
    out.flush()
}
