//! `thalweg log read`.

use std::process::ExitCode;

use crate::commands::log::archive::ArchiveArgs;
use crate::commands::log::origin::Origin;
use crate::commands::log::subscription::SubscriptionArgs;
use crate::commands::log::times::TimeArgs;
use crate::global::Global;
use crate::open;
use crate::records::reading::{IsolationLevel, Place, Printer, RecordFormat};
use crate::records::trimmed::Trimmed;
use crate::values::number;

/// Arguments of `thalweg log read`.
#[derive(Debug, clap::Args)]
pub(crate) struct ReadArgs {
    /// The partition's name
    name: String,
    /// Where to start: earliest, latest, an offset, or -N for N offsets before the end
    #[arg(
        long, value_name = "OFFSET", default_value = "earliest", allow_hyphen_values = true,
        value_parser = Place::parse
    )]
    from: Place,
    #[command(flatten)]
    times: TimeArgs,
    /// Stop after this many records
    #[arg(long, value_name = "N", value_parser = number::count::<u64>)]
    max: Option<u64>,
    /// How to print a record [default: value, or json with --json]
    #[arg(long, value_enum)]
    format: Option<RecordFormat>,
    /// Which records of a topic's transactions to print
    #[arg(long, value_name = "LEVEL", value_enum, default_value_t, conflicts_with = "subscription")]
    isolation: IsolationLevel,
    #[command(flatten)]
    trimmed: Trimmed,
    #[command(flatten)]
    archive: ArchiveArgs,
    #[command(flatten)]
    cursor: SubscriptionArgs,
}

/// Prints records up to the end of the log.
pub(crate) fn run(global: &Global, args: &ReadArgs) -> anyhow::Result<ExitCode> {
    let config = open::config(global)?;
    let mut printer = Printer::new(RecordFormat::chosen(args.format, global.json), args.max)?;
    if args.cursor.subscription.is_some() {
        args.archive.read_through();
        return args
            .cursor
            .read(config, &args.archive.for_writer(), &args.name, args.trimmed, &mut printer)
            .map(|()| ExitCode::SUCCESS);
    }
    let mut origin = Origin::open(config, args.archive.open(global)?, &args.name, args.trimmed)?;
    origin.isolation = args.isolation;
    let start = args.times.apply(&mut origin, args.from)?;
    origin.print(&mut printer, start)?;
    origin.close()?;
    Ok(ExitCode::SUCCESS)
}
