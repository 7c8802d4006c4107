//! `thalweg repair`.

use std::io::{self, Write};
use std::path::Path;
use std::process::ExitCode;

use bytesize::ByteSize;
use serde::Serialize;
use thalweg::internal::inspect::{self, Lost, RepairReport, Repaired};

use crate::commands::verify::{DAMAGED_EXIT_CODE, explain};
use crate::global::Global;
use crate::open;
use crate::terminal::ask::Consent;
use crate::terminal::output::{Out, line};

/// Arguments of `thalweg repair`.
#[derive(Debug, clap::Args)]
#[command(
    after_help = "Exit codes: 0 no repair was needed, or it succeeded; 1 a repair is needed (--dry-run); 2 \
                  the repair failed."
)]
pub(crate) struct RepairArgs {
    /// Print the repair plan and change nothing
    #[arg(long)]
    dry_run: bool,
    #[command(flatten)]
    consent: Consent,
}

#[derive(Serialize)]
struct JsonReport<'a> {
    needed: bool,
    #[serde(flatten)]
    report: &'a RepairReport,
}

/// Says what can be saved and what can't, asks, and does it.
pub(crate) fn run(global: &Global, args: &RepairArgs) -> anyhow::Result<ExitCode> {
    let data_dir = open::existing_dir(global)?;
    let plan = inspect::repair(&data_dir, false).map_err(explain)?;
    if plan.repairs.is_empty() || args.dry_run {
        report(global, &plan, &data_dir)?;
        let code = if plan.repairs.is_empty() { 0 } else { DAMAGED_EXIT_CODE };
        return Ok(ExitCode::from(code));
    }
    if !args.consent.yes {
        // The plan is for whoever answers, and so is not mixed with the report.
        describe(&mut io::stderr().lock(), &plan)?;
    }
    let question = format!("Repair {}{}?", data_dir.display(), price(&plan));
    args.consent.require(&question, &format!("{} was not repaired", data_dir.display()))?;
    thalweg_cluster::node::mark_repaired(&data_dir)?;
    let done = inspect::repair(&data_dir, true).map_err(explain)?;
    report(global, &done, &data_dir)?;
    Ok(ExitCode::SUCCESS)
}

fn report(global: &Global, report: &RepairReport, data_dir: &Path) -> io::Result<()> {
    let mut out = Out::new()?;
    if global.json {
        out.json(&JsonReport { needed: !report.repairs.is_empty(), report })?;
        return out.flush();
    }
    describe(&mut out, report)?;
    if report.applied && !report.repairs.is_empty() {
        let aside = data_dir.join("shard-*/quarantine");
        out.line(format_args!("repaired; the replaced files are in {}", aside.display()))?;
    }
    out.flush()
}

fn describe(out: &mut dyn Write, report: &RepairReport) -> io::Result<()> {
    if report.repairs.is_empty() {
        return line(out, "nothing needs repair");
    }
    for Repaired { path, what } in &report.repairs {
        line(out, format_args!("repair: {}: {what}", path.display()))?;
    }
    for Lost { partition, name, from, end, next_offset } in &report.lost {
        let whose = format!("{name:?} (partition {partition})");
        match (end, next_offset) {
            (Some(end), _) => {
                let count = end.0 - from.0;
                line(out, format_args!("LOST: {whose}, offsets {from}..{end}: {count} offsets stay empty"))?;
            }
            (None, Some(next)) => line(
                out,
                format_args!(
                    "MAY BE LOST: {whose}, everything from offset {from} on: the old end of the log is \
                     unknown; the next record gets offset {next}, above every offset that was ever assigned"
                ),
            )?,
            (None, None) => {
                line(out, format_args!("MAY BE LOST: {whose}, everything from offset {from} on"))?
            }
        }
    }
    if report.missing_bytes > 0 {
        let missing = ByteSize(report.missing_bytes).display().iec();
        line(out, format_args!("up to {missing} of the log are missing, and their contents are unknown"))?;
    }
    if report.is_lossless() {
        line(out, "no record is lost")?;
    }
    Ok(())
}

/// What a repair gives up, for the question.
fn price(plan: &RepairReport) -> String {
    let offsets: u64 = plan.lost.iter().filter_map(|lost| Some(lost.end?.0 - lost.from.0)).sum();
    match (offsets, plan.lost.iter().any(|lost| lost.end.is_none())) {
        (0, false) => String::new(),
        (offsets, false) => format!(" and give up {offsets} offsets"),
        (0, true) => " and give up the records that may be lost".to_owned(),
        (offsets, true) => format!(" and give up {offsets} offsets and the records that may be lost"),
    }
}
