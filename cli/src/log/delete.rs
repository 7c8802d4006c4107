//! `thalweg log delete`.

use std::process::ExitCode;

use serde::Serialize;

use crate::Global;
use crate::ask::Consent;
use crate::log::info::{JsonPartition, size};
use crate::log::ownership::{self, Change};
use crate::open;
use crate::output::print_result;

/// Arguments of `thalweg log delete`.
#[derive(Debug, clap::Args)]
pub(crate) struct DeleteArgs {
    /// The partition's name
    name: String,
    #[command(flatten)]
    consent: Consent,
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
    let engine = open::open_existing(config.clone())?;
    ownership::check(&engine, &config.data_dir, &args.name, Change::Delete)?;
    let partition = open::partition(&engine, &args.name)?;
    let info = open::describe(&engine, &partition)?;
    let bytes = size(info.bytes);
    let what = format!("{:?} with offsets {}..{} ({bytes})", info.name, info.log_start, info.flushed);
    args.consent
        .require(&format!("Permanently delete {what}?"), &format!("{:?} was not deleted", info.name))?;
    engine.delete(&args.name)?;
    print_result(global, &Deleted { info: (&info).into(), deleted: true }, format_args!("deleted {what}"))?;
    engine.close()?;
    Ok(ExitCode::SUCCESS)
}
