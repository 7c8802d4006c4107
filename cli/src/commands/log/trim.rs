//! `thalweg log trim`.

use std::io::Write;
use std::process::ExitCode;

use anyhow::anyhow;
use serde::Serialize;
use thalweg::{ControlError, Offset};

use crate::commands::log::info::JsonPartition;
use crate::commands::log::ownership::{self, Change};
use crate::commands::log::store::{self, StoreArgs};
use crate::global::Global;
use crate::open;
use crate::terminal::errors::Hint;
use crate::terminal::output::Out;
use crate::values::number;

/// Arguments of `thalweg log trim`.
#[derive(Debug, clap::Args)]
pub(crate) struct TrimArgs {
    /// The partition's name
    name: String,
    /// Delete the records before this offset, which becomes the log start offset
    #[arg(long, value_name = "OFFSET", value_parser = number::count::<u64>)]
    before: u64,
    /// Only free the disk of a tiered partition, and leave its object store as it is. If some of the records
    /// are not uploaded yet, those and all before them are lost
    #[arg(long, conflicts_with = "store")]
    local: bool,
    #[command(flatten)]
    store: StoreArgs,
}

/// For `--json`.
#[derive(Serialize)]
struct Trimmed<'a> {
    #[serde(flatten)]
    info: JsonPartition<'a>,
    /// Offsets by which the log start offset moved.
    dropped: u64,
}

/// Moves the log start offset forward.
pub(crate) fn run(global: &Global, args: &TrimArgs) -> anyhow::Result<ExitCode> {
    let config = open::config(global)?;
    let engine = open::join_existing(config.clone())?;
    let engine = if args.local { engine } else { args.store.attach(engine)? };
    ownership::check(&engine, &config.data_dir, &args.name, Change::Shrink)?;
    let partition = open::partition(&engine, &args.name)?;
    let before = open::describe(&engine, &partition)?;
    let to = Offset(args.before);
    if let Err(error) = if args.local { partition.trim_local(to) } else { partition.trim(to) }.wait() {
        let hint = match error {
            ControlError::BeyondEnd { .. } => {
                Some(format!("give an offset up to {}, which deletes all records", before.flushed))
            }
            ControlError::NoTieredStorage(_) => {
                let hint = "add --store URL, or use `thalweg topic trim` for a topic; \
                            to only free the disk, add --local";
                Some(hint.to_owned())
            }
            _ => None,
        };
        let error = anyhow!(error).context(format!("{:?} was not trimmed", args.name));
        return Err(hint.into_iter().fold(error, |error, hint| error.context(Hint(hint))));
    }
    let after = open::describe(&engine, &partition)?;
    let mut out = Out::new()?;
    let dropped = after.log_start.0 - before.log_start.0;
    if global.json {
        out.json(&Trimmed { info: (&after).into(), dropped })?;
    } else {
        let (name, log_start) = (&after.name, after.log_start);
        out.line(format_args!("{name:?}: dropped {dropped} offsets, log start offset is {log_start}"))?;
    }
    out.flush()?;
    store::close(engine)?;
    Ok(ExitCode::SUCCESS)
}
