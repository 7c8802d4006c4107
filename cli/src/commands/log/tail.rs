//! `thalweg log tail`.

use std::collections::VecDeque;
use std::ops::ControlFlow;
use std::process::ExitCode;

use thalweg::Offset;

use crate::commands::log::follow::follow;
use crate::commands::log::origin::Origin;
use crate::global::Global;
use crate::open;
use crate::records::reading::{Printer, RecordFormat, Start};
use crate::records::trimmed::{Trimmed, require_on_disk};
use crate::terminal::errors::WithHint;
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
}

/// Prints the last records.
pub(crate) fn run(global: &Global, args: &TailArgs) -> anyhow::Result<ExitCode> {
    let config = open::config(global)?;
    let mut origin = Origin::open(config.clone(), &args.name, args.trimmed)?;
    let start = start_of_last(&mut origin, args.lines)?;
    let mut printer = Printer::new(RecordFormat::chosen(args.format, global.json), args.max)?;
    if args.follow {
        let partition = origin.info.clone();
        origin.close()?;
        follow(&config, &partition, start, args.trimmed, &mut printer)?;
    } else {
        origin.print(&mut printer, Start::Offset(start))?;
        origin.close()?;
    }
    Ok(ExitCode::SUCCESS)
}

/// The offset of the `count`-th record from the end. Compaction and repairs leave offsets empty,
/// so it may be further back than `count` offsets.
fn start_of_last(origin: &mut Origin, count: usize) -> anyhow::Result<Offset> {
    let info = origin.info.clone();
    let mut span = count as u64;
    while span > 0 {
        let from = Offset(info.flushed.0.saturating_sub(span)).max(info.log_start);
        let mut last = VecDeque::new();
        origin.visit(Start::Offset(from), &mut |record| {
            if last.len() == count {
                last.pop_front();
            }
            last.push_back(record.offset);
            Ok(ControlFlow::Continue(()))
        })?;
        if last.len() < count && from == info.log_start {
            require_on_disk(&info, Offset(0))
                .hint(format!("for those on this disk, give `-n {}`", last.len()))?;
        }
        if last.len() == count || from == info.log_start {
            return Ok(last.front().copied().unwrap_or(info.flushed));
        }
        span = span.saturating_mul(4);
    }
    Ok(info.flushed)
}
