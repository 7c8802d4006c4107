//! `thalweg tier compact`.

use std::io::Write;
use std::process::ExitCode;

use serde::Serialize;
use thalweg_broker::history::check_closed;
use thalweg_remote::internal::tier::{delete_unused, find_unused, read_catalog};
use thalweg_remote::tier::{Tier, TierConfig, TierError, TierStatus};

use super::owner;
use super::store::{FromArgs, catalog, explain, runtime};
use super::watch::watched;
use crate::global::Global;
use crate::terminal::output::{Out, size};
use crate::terminal::progress::{Progress, ProgressKind, Unit};

/// Arguments of `thalweg tier compact`.
#[derive(Debug, clap::Args)]
pub(crate) struct CompactArgs {
    #[command(flatten)]
    from: FromArgs,
    /// Merge each partition into one object of up to 16 GiB; if interrupted, run it again to resume
    #[arg(long)]
    single_object: bool,
    /// How to show progress
    #[arg(long, value_enum, default_value_t)]
    progress: ProgressKind,
}

#[derive(Serialize)]
struct JsonReport {
    uploaded_objects: u64,
    uploaded_bytes: u64,
    merged_objects: u64,
    objects: u64,
    object_bytes: u64,
}

/// Uploads the remaining records, merges small objects, and deletes the objects that were merged.
pub(super) fn run(global: &Global, args: &CompactArgs) -> anyhow::Result<ExitCode> {
    let (runtime, store) = (runtime()?, args.from.open()?);
    let known = runtime.block_on(catalog(&*store))?;
    let (engine, copy) = owner::open(global, &*store, &known)?;
    runtime.block_on(check_closed(&engine, &crate::open::config(global)?.data_dir, &store))?;
    // Garbage collection would abort a multipart upload that this command should resume.
    let config = TierConfig { check_interval_ms: u64::MAX, ..TierConfig::default() };
    let tier = Tier::start(engine.log(), store.clone(), copy.clone(), config, false)?;
    let mut progress = Progress::start(args.progress, Unit::Bytes, None);
    let mut look = |status: &TierStatus| {
        progress.show(status.uploaded_bytes + status.copied_bytes, || {
            format!("{} objects uploaded, {} merged", status.uploaded_objects, status.merged_objects)
        });
    };
    runtime.block_on(watched(&tier, tier.flush(), &mut look)).map_err(explain)?;
    let before = match runtime.block_on(read_catalog(&*store)) {
        // A lost index page is reported below, after the rest has been merged.
        Err(TierError::Store(error)) if error.is_loss() => Err(TierError::Store(error)),
        read => Ok(read.map_err(explain)?),
    };
    let merging = async {
        if args.single_object { tier.make_single_objects().await } else { tier.compact_objects().await }
    };
    let merged = match runtime.block_on(watched(&tier, merging, &mut look)) {
        // The other objects were merged, and the next run would not know which objects they replaced.
        Err(TierError::Store(error)) if error.is_loss() => Err(TierError::Store(error)),
        merged => Ok(merged.map_err(explain)?),
    };
    let (after, status) = (runtime.block_on(read_catalog(&*store)), tier.status());
    drop(tier);
    progress.finish(|| format!("{} objects merged", status.merged_objects));
    let (before, after) = (before.map_err(explain)?, after.map_err(explain)?);
    let mut replaced = runtime.block_on(find_unused(&*store, &after)).map_err(explain)?;
    replaced
        .retain(|each| before.objects.contains_key(&each.file) && !after.objects.contains_key(&each.file));
    if !replaced.is_empty() {
        let deleting = delete_unused(engine.log(), store.clone(), copy, &replaced, |_| {});
        runtime.block_on(deleting).map_err(explain)?;
    }
    engine.close()?;
    merged.map_err(explain)?;
    report(global, &status)?;
    Ok(ExitCode::SUCCESS)
}

fn report(global: &Global, status: &TierStatus) -> std::io::Result<()> {
    let report = JsonReport {
        uploaded_objects: status.uploaded_objects,
        uploaded_bytes: status.uploaded_bytes,
        merged_objects: status.merged_objects,
        objects: status.objects,
        object_bytes: status.object_bytes,
    };
    let mut out = Out::new()?;
    if global.json {
        out.json(&report)?;
    } else {
        let JsonReport { uploaded_objects, uploaded_bytes, merged_objects, objects, object_bytes } = report;
        out.line(format_args!(
            "uploaded {uploaded_objects} objects, {}; merged {merged_objects}; the store has {objects} \
             objects, {}",
            size(uploaded_bytes),
            size(object_bytes)
        ))?;
    }
    out.flush()
}
