//! `thalweg log delete`.

use std::process::ExitCode;

use serde::Serialize;

use crate::commands::log::info::JsonPartition;
use crate::commands::log::ownership::{self, Change};
use crate::commands::log::store::{self, StoreArgs};
use crate::global::Global;
use crate::open;
use crate::terminal::ask::Consent;
use crate::terminal::output::{print_result, size};

/// Arguments of `thalweg log delete`.
#[derive(Debug, clap::Args)]
pub(crate) struct DeleteArgs {
    /// The partition's name
    name: String,
    #[command(flatten)]
    consent: Consent,
    #[command(flatten)]
    store: StoreArgs,
}

/// For `--json`: the partition as it was.
#[derive(Serialize)]
struct Deleted<'a> {
    #[serde(flatten)]
    info: JsonPartition<'a>,
    deleted: bool,
}

/// Deletes a partition.
pub(crate) fn run(global: &Global, args: &DeleteArgs) -> anyhow::Result<ExitCode> {
    let config = open::config(global)?;
    let engine = args.store.attach(open::join_existing(config.clone())?)?;
    ownership::check(&engine, &config.data_dir, &args.name, Change::Delete)?;
    let partition = open::partition(&engine, &args.name)?;
    let info = open::describe(&engine, &partition)?;
    let bytes = match info.store_bytes {
        0 => size(info.bytes),
        stored => format!("{} on disk, {} in the store", size(info.bytes), size(stored)),
    };
    let what = format!("{:?} with offsets {}..{} ({bytes})", info.name, info.log_start, info.flushed);
    args.consent
        .require(&format!("Permanently delete {what}?"), &format!("{:?} was not deleted", info.name))?;
    engine.delete(&args.name)?;
    print_result(global, &Deleted { info: (&info).into(), deleted: true }, format_args!("deleted {what}"))?;
    store::close(engine)?;
    Ok(ExitCode::SUCCESS)
}
