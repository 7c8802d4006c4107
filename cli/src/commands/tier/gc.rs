//! `thalweg tier gc`.

use std::io::Write;
use std::process::ExitCode;

use serde::Serialize;
use thalweg_broker::history::check_closed;
use thalweg_remote::internal::tier::{delete_unused, find_unused};

use super::owner;
use super::store::{FromArgs, catalog, explain, runtime};
use crate::global::Global;
use crate::open;
use crate::terminal::ask::Consent;
use crate::terminal::output::{Out, size};

/// Arguments of `thalweg tier gc`.
#[derive(Debug, clap::Args)]
pub(crate) struct GcArgs {
    #[command(flatten)]
    from: FromArgs,
    /// Print what would be deleted and change nothing
    #[arg(long)]
    dry_run: bool,
    #[command(flatten)]
    consent: Consent,
}

#[derive(Serialize)]
struct JsonReport {
    deleted: bool,
    objects: u64,
    bytes: u64,
}

/// Lists the unreferenced objects, asks for confirmation, and deletes them.
pub(super) fn run(global: &Global, args: &GcArgs) -> anyhow::Result<ExitCode> {
    let (runtime, store) = (runtime()?, args.from.open()?);
    // A running log's uploads in flight look unused too, so lock its directory before the listing.
    let catalog_before = runtime.block_on(catalog(&*store))?;
    let config = open::config(global)?;
    let data_dir = config.data_dir.clone();
    let open = if args.dry_run { open::open_read_only } else { open::open_existing };
    let engine = owner::open_as_owner(config, open, &*store, &catalog_before)?;
    let catalog = runtime.block_on(catalog(&*store))?;
    let unused = runtime.block_on(find_unused(&*store, &catalog)).map_err(explain)?;
    let (objects, bytes) = (unused.len() as u64, unused.iter().map(|each| each.bytes).sum());
    let what = format!("{objects} objects that no partition refers to, {}", size(bytes));
    let deletes = objects > 0 && !args.dry_run;
    if deletes {
        args.consent.require(&format!("Permanently delete {what}?"), "nothing was deleted")?;
        runtime.block_on(check_closed(&engine, &data_dir, &store))?;
        let copy = owner::copy_in(&data_dir)?;
        let deleting = delete_unused(engine.log(), store.clone(), copy, &unused, |_| {});
        runtime.block_on(deleting).map_err(explain)?;
    }
    let mut out = Out::new()?;
    match (global.json, deletes) {
        (true, _) => out.json(&JsonReport { deleted: deletes, objects, bytes })?,
        (_, true) => out.line(format_args!("deleted {what}"))?,
        (_, false) if objects == 0 => out.line("nothing to delete: a partition refers to every object")?,
        (_, false) => out.line(format_args!("would delete {what}"))?,
    }
    out.flush()?;
    engine.close()?;
    Ok(ExitCode::SUCCESS)
}
