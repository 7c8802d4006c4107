//! `thalweg tier verify`.

use std::io::{self, Write};
use std::process::ExitCode;

use serde::Serialize;
use thalweg_remote::internal::tier::{CorruptObject, verify};
use thalweg_remote::tier::Held;

use super::store::{FromArgs, explain, runtime};
use crate::commands::verify::DAMAGED_EXIT_CODE;
use crate::global::Global;
use crate::terminal::output::{Out, size};
use crate::terminal::progress::{Progress, ProgressKind, Unit};

/// Arguments of `thalweg tier verify`.
#[derive(Debug, clap::Args)]
#[command(
    after_help = "Exit codes: 0 all objects are intact, 1 corruption was found, 2 the check could not run."
)]
pub(crate) struct VerifyArgs {
    #[command(flatten)]
    from: FromArgs,
    /// How to show progress
    #[arg(long, value_enum, default_value_t)]
    progress: ProgressKind,
}

#[derive(Serialize)]
struct JsonReport<'a> {
    clean: bool,
    store: &'a str,
    objects: u64,
    bytes: u64,
    damage: &'a [CorruptObject],
}

/// Reads every object and reports the corrupt objects.
pub(super) fn run(global: &Global, args: &VerifyArgs) -> anyhow::Result<ExitCode> {
    let runtime = runtime()?;
    let (store, catalog) = args.from.find(&runtime)?;
    let bytes = catalog.object_bytes();
    let mut progress = Progress::start(args.progress, Unit::Bytes, Some(bytes));
    let verified = verify(&store, &catalog, |done| {
        progress.show(done, || format!("{} of {} verified", size(done), size(bytes)));
    });
    let damage = runtime.block_on(verified).map_err(explain)?;
    progress.finish(|| format!("{} verified", size(bytes)));
    let report = JsonReport {
        clean: damage.is_empty(),
        store: store.url(),
        objects: catalog.object_count(),
        bytes,
        damage: &damage,
    };
    let mut out = Out::new()?;
    if global.json {
        out.json(&report)?;
    } else {
        print(&mut out, &report)?;
    }
    out.flush()?;
    Ok(if damage.is_empty() { ExitCode::SUCCESS } else { ExitCode::from(DAMAGED_EXIT_CODE) })
}

fn print(out: &mut Out, report: &JsonReport<'_>) -> io::Result<()> {
    out.line(format_args!("read {} objects, {}", report.objects, size(report.bytes)))?;
    for CorruptObject { object, reason, holds } in report.damage {
        out.line(format_args!("DAMAGED: {}/{object}: {reason}", report.store))?;
        for Held { partition, from, to } in holds {
            out.line(format_args!("  it holds {partition:?}, offsets {from}..{to}"))?;
        }
    }
    match report.damage.len() {
        0 => out.line("no corruption found"),
        count => out.line(format_args!(
            "{count} corrupt; a running log replaces an object if its records are still on local disk"
        )),
    }
}
