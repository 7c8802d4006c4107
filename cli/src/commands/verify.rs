//! `thalweg verify`.

use std::io::{self, Write};
use std::process::ExitCode;

use anyhow::anyhow;
use bytesize::ByteSize;
use serde::Serialize;
use thalweg::detail::LockError;
use thalweg::internal::inspect::{self, Damage, InspectError, VerifyReport};

use crate::global::Global;
use crate::open;
use crate::terminal::errors::{BEFORE_REPAIR, Hint};
use crate::terminal::output::Out;
use crate::terminal::progress::{Progress, ProgressKind, Unit};

/// Exit code for a directory that is damaged; 2 is for one that could not be looked at.
pub(crate) const DAMAGED_EXIT_CODE: u8 = 1;

/// Arguments of `thalweg verify`.
#[derive(Debug, clap::Args)]
#[command(
    after_help = "Exit codes: 0 the directory is intact, 1 corruption was found, 2 the check could not run."
)]
pub(crate) struct VerifyArgs {
    /// How to show progress
    #[arg(long, value_enum, default_value_t)]
    progress: ProgressKind,
}

#[derive(Serialize)]
struct JsonReport<'a> {
    clean: bool,
    #[serde(flatten)]
    report: &'a VerifyReport,
}

/// Reads everything and says what is damaged.
pub(crate) fn run(global: &Global, args: &VerifyArgs) -> anyhow::Result<ExitCode> {
    let data_dir = open::existing_dir(global)?;
    let mut progress = Progress::start(args.progress, Unit::Bytes, Some(0));
    let report = inspect::verify(&data_dir, &mut |at| {
        progress.set_total(at.bytes_total);
        progress.show(at.bytes_done, || at.path.display().to_string());
    })
    .map_err(explain)?;
    progress.finish(|| format!("{} bytes verified", report.bytes));
    let mut out = Out::new()?;
    if global.json {
        out.json(&JsonReport { clean: report.is_clean(), report: &report })?;
    } else {
        print(&mut out, &report)?;
    }
    out.flush()?;
    Ok(if report.is_clean() { ExitCode::SUCCESS } else { ExitCode::from(DAMAGED_EXIT_CODE) })
}

const IN_USE_HINT: &str = "stop the other process, or wait for it to exit";

/// Says what can be done about a directory that could not be looked at.
pub(crate) fn explain(error: InspectError) -> anyhow::Error {
    let hint = match &error {
        InspectError::Lock(LockError::Held { .. }) => IN_USE_HINT,
        InspectError::Superblock { .. } | InspectError::Manifest(_) => {
            "restore the directory from a backup that was taken while it was closed and intact"
        }
        _ => return anyhow!(error),
    };
    anyhow!(error).context(Hint(hint.to_owned()))
}

fn print(out: &mut Out, report: &VerifyReport) -> io::Result<()> {
    let VerifyReport { files, segments, groups, batches, partitions, .. } = report;
    let bytes = ByteSize(report.bytes).display().iec();
    out.line(format_args!(
        "read {files} files, {bytes}: \
         {partitions} partitions, {segments} segments, {groups} groups, {batches} batches"
    ))?;
    if report.unpacked_bytes > report.batch_bytes {
        let [stored, unpacked] =
            [report.batch_bytes, report.unpacked_bytes].map(|it| ByteSize(it).display().iec());
        out.line(format_args!("the batches take {stored}, and {unpacked} unpacked"))?;
    }
    for Damage { path, position, reason, .. } in &report.unfinished {
        let path = path.display();
        out.line(format_args!(
            "unfinished: {path}, byte {position}: {reason}; this write was never acknowledged, and recovery \
             discards it"
        ))?;
    }
    for Damage { path, position, reason, .. } in &report.damage {
        out.line(format_args!("DAMAGED: {}, byte {position}: {reason}", path.display()))?;
    }
    out.line(verdict(report))
}

/// The last line: what is to be done.
fn verdict(report: &VerifyReport) -> String {
    let count = report.damage.len();
    let hopeless: Vec<_> = report.damage.iter().filter(|damage| damage.copy_needed).collect();
    if let Some(Damage { path, .. }) = hopeless.first() {
        let path = path.display();
        return format!("{count} corrupt; restore {path} from a backup: `thalweg repair` cannot rebuild it");
    }
    match count {
        0 => "no corruption found".to_owned(),
        _ => format!(
            "{count} corrupt; {BEFORE_REPAIR}. If not, back up the directory, then run `thalweg repair \
             --dry-run`"
        ),
    }
}
