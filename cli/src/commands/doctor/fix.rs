//! `thalweg doctor --fix` and `thalweg doctor undo`.

use std::io::{ErrorKind, Write};
use std::process::ExitCode;

use anyhow::{Context, anyhow};
use thalweg_tuning::undo::{self, Done, Outcome, UndoError};
use thalweg_tuning::{Examined, Host, Plan};

use super::FAILED_EXIT_CODE;
use crate::global::Global;
use crate::terminal::errors::Hint;
use crate::terminal::output::{Out, table};

/// Takes back what an experiment has left that was killed, so that the host is judged as it was set.
pub(super) fn end_killed_trial(host: &Host) -> anyhow::Result<()> {
    const LOG_TARGET: &str = "thalweg::doctor::fix";
    for Outcome { path, done } in undo::end_killed_trial(host).map_err(explain)? {
        let (path, done) = (path.display(), words(&done));
        tracing::info!(target: LOG_TARGET, "reverting {path} after an experiment was killed: {done}");
    }
    Ok(())
}

/// Sets what the findings ask for, or shows it.
pub(super) fn run(
    global: &Global,
    host: &Host,
    found: &[Examined],
    dry_run: bool,
) -> anyhow::Result<ExitCode> {
    let plan = Plan::of(host, found).context("cannot read the host's configuration files")?;
    let mut out = Out::new()?;
    if dry_run {
        match global.json {
            true => out.json(&plan)?,
            false => out.write_all(plan.script(host).as_bytes())?,
        }
        out.flush()?;
        return Ok(ExitCode::SUCCESS);
    }
    let outcomes = match plan.is_empty() {
        true => Vec::new(),
        false => undo::apply(host, &plan).map_err(explain)?.collect(),
    };
    let code = show(global, &mut out, &outcomes, "no settings to change")?;
    if !global.json {
        for path in &plan.not_kept {
            out.line(format_args!("not persistent: the directory of {} does not exist", path.display()))?;
        }
        for left in &plan.by_hand {
            out.line(format_args!("manual step: see `thalweg doctor --only {}`", left.id))?;
        }
    }
    out.flush()?;
    Ok(code)
}

/// Takes back what was set.
pub(super) fn undo(global: &Global, host: &Host) -> anyhow::Result<ExitCode> {
    let outcomes = undo::undo(host).map_err(explain)?;
    let mut out = Out::new()?;
    let code = show(global, &mut out, &outcomes, "nothing to revert")?;
    out.flush()?;
    Ok(code)
}

fn show(global: &Global, out: &mut Out, outcomes: &[Outcome], nothing: &str) -> anyhow::Result<ExitCode> {
    if global.json {
        out.json(&outcomes)?;
    } else if outcomes.is_empty() {
        out.line(nothing)?;
    } else {
        let row = |each: &Outcome| [words(&each.done), each.path.display().to_string()];
        let rows: Vec<_> = outcomes.iter().map(row).collect();
        table(out, ["DONE", "FILE"], &rows)?;
    }
    let failed = outcomes.iter().any(|outcome| matches!(outcome.done, Done::Failed(_)));
    Ok(if failed { ExitCode::from(FAILED_EXIT_CODE) } else { ExitCode::SUCCESS })
}

fn words(done: &Done) -> String {
    match done {
        Done::Written => "set".to_owned(),
        Done::Restored => "restored".to_owned(),
        Done::Unchanged => "unchanged".to_owned(),
        Done::ChangedSince => "skipped: changed since the fix".to_owned(),
        Done::OtherDisk => "skipped: the disk was removed".to_owned(),
        Done::Failed(why) => format!("failed: {why}"),
    }
}

/// Says what to do about an error before anything was changed.
pub(super) fn explain(error: UndoError) -> anyhow::Error {
    let hint = match &error {
        UndoError::Io { source, .. } => match source.kind() {
            ErrorKind::PermissionDenied => Some("only root may change a host's settings: run it with sudo"),
            ErrorKind::ReadOnlyFilesystem => Some("this may be a container: run the command on the host"),
            _ => None,
        },
        UndoError::Damaged { .. } => {
            Some("the file records the original settings: restore them manually, then delete it")
        }
        UndoError::Busy => None,
    };
    let error = anyhow!(error).context("nothing was changed");
    match hint {
        Some(hint) => error.context(Hint(hint.to_owned())),
        None => error,
    }
}
