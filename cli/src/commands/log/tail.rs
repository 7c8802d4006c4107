//! `thalweg log tail`.

use std::collections::VecDeque;
use std::ops::ControlFlow;
use std::process::ExitCode;

use thalweg::Offset;

use crate::commands::log::archive::ArchiveArgs;
use crate::commands::log::follow::{follow, follow_uploads};
use crate::commands::log::origin::Origin;
use crate::global::Global;
use crate::open;
use crate::records::reading::{Printer, RecordFormat, Start};
use crate::records::trimmed::Trimmed;
use crate::terminal::errors::WithHint;
use crate::terminal::output::exit_when_reader_is_gone;
use crate::values::number;

/// Arguments of `thalweg log tail`.
#[derive(Debug, clap::Args)]
pub(crate) struct TailArgs {
    /// The partition's name
    name: String,
    /// Start this many records before the end
    #[arg(short = 'n', long, value_name = "N", default_value_t = 10, value_parser = number::count::<usize>)]
    lines: usize,
    /// Keep printing records as they are appended
    #[arg(long, short)]
    follow: bool,
    /// Stop after this many records
    #[arg(long, value_name = "N", value_parser = number::count::<u64>)]
    max: Option<u64>,
    /// How to print a record [default: value, or json with --json]
    #[arg(long, value_enum)]
    format: Option<RecordFormat>,
    #[command(flatten)]
    trimmed: Trimmed,
    #[command(flatten)]
    archive: ArchiveArgs,
}

/// Prints the last records.
pub(crate) fn run(global: &Global, args: &TailArgs) -> anyhow::Result<ExitCode> {
    let config = open::config(global)?;
    let archive = args.archive.open(global)?;
    let _view = archive.is_none().then(|| open::for_few_reads(&config.data_dir));
    let mut origin = Origin::open(config.clone(), archive.clone(), &args.name, args.trimmed)?;
    let start = start_of_last(&mut origin, args.lines)?;
    let mut printer = Printer::new(RecordFormat::chosen(args.format, global.json), args.max)?;
    if args.follow {
        exit_when_reader_is_gone()?;
        let partition = origin.info.clone();
        origin.close()?;
        match archive {
            Some(archive) => follow_uploads(&archive, &partition, start, args.trimmed, &mut printer)?,
            None => follow(&config, &partition, start, args.trimmed, &mut printer)?,
        }
    } else {
        origin.print(&mut printer, Start::Offset(start))?;
        origin.close()?;
    }
    Ok(ExitCode::SUCCESS)
}

/// The offset of the `count`-th record from the end. Compaction and repairs leave offsets empty,
/// so it may be further back than `count` offsets.
fn start_of_last(origin: &mut Origin, count: usize) -> anyhow::Result<Offset> {
    let (end, mut span) = (origin.info.flushed, count as u64);
    while span > 0 {
        let from = (end - span).max(origin.info.log_start);
        let mut last = VecDeque::new();
        origin.visit(Start::Offset(from), &mut |record| {
            if last.len() == count {
                last.pop_front();
            }
            last.push_back(record.offset);
            Ok(ControlFlow::Continue(()))
        })?;
        if last.len() < count && from == origin.info.log_start {
            origin.reach(Offset(0)).hint(format!("for those on this disk, give `-n {}`", last.len()))?;
        }
        if last.len() == count || from <= origin.info.log_start {
            return Ok(last.front().copied().unwrap_or(end));
        }
        span = span.saturating_mul(4);
    }
    Ok(end)
}
