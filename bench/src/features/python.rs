//! Runs `features.py` with the `python3` on the path, in a new process for each trial.

use std::fs;
use std::process::{Command, Stdio};

use serde_json::{Map, Value, json};

use super::calls::starts;
use super::case::{Case, Missing, timed, timestamp_ms};
use super::commands::{not_started, output};
use super::small::{Metric, Paced};
use super::store::{Append, Read};
use crate::Result;

/// A function of `features.py`.
#[derive(Clone, Copy)]
pub(super) enum Work {
    Append(Append),
    /// Appends the input until the time is up.
    Repeat(Append),
    Lookup(Read),
    Small(Metric),
    Paced(Paced),
    Other(&'static str),
}

/// Runs `program` from a file: with `-c`, a checkout in the current directory would pass for the module.
fn python(case: &Case<'_>, name: &str, program: &str) -> Result<Command> {
    let path = case.bench.dir.join(format!("{name}.py"));
    fs::write(&path, program)?;
    let mut command = Command::new("python3");
    command.arg(path).stdin(Stdio::null());
    Ok(command)
}

fn import(case: &Case<'_>, module: &str) -> Result<Command> {
    python(case, "start", &format!("import {module}\n"))
}

/// Fails with [`Missing`] unless Python has the module. It asks once in a run.
pub(super) fn require(case: &Case<'_>, module: &str) -> Result<()> {
    let answer = case.bench.dir.join(format!("{module}.found"));
    if !answer.exists() {
        let mut command = import(case, module)?;
        let status = command.output().map_err(|error| not_started(&command, error))?.status;
        fs::write(&answer, status.success().to_string())?;
    }
    match fs::read_to_string(answer)?.parse()? {
        true => Ok(()),
        false => Err(Missing(format!("python3 cannot import {module}")).into()),
    }
}

/// Returns the nanoseconds that starting Python and importing the module take.
pub(super) fn start(case: &Case<'_>, module: &str) -> Result<f64> {
    require(case, module)?;
    let mut command = import(case, module)?;
    Ok(timed(|| output(&mut command))?.1)
}

/// The command that does `work` with `module`, which is `thalweg` or a peer.
pub(super) fn command(case: &Case<'_>, module: &str, work: Work) -> Result<Command> {
    require(case, module)?;
    let mut task = match work {
        Work::Append(kind) => json!({"work": "append", "kind": kind, "counts": kind.counts(case)}),
        Work::Repeat(kind) => json!({"work": "repeat_append", "kind": kind, "counts": kind.counts(case)}),
        Work::Lookup(kind) => {
            let starts = Vec::from_iter(starts(kind, case));
            json!({"work": "lookup", "kind": kind, "count": kind.count(case), "starts": starts})
        }
        Work::Small(metric) => json!({"work": "small", "metric": metric}),
        Work::Paced(paced) => json!({"work": "paced", "paced": paced}),
        Work::Other(name) => json!({"work": name}),
    };
    let input = match (module, work) {
        (_, Work::Append(_) | Work::Small(_) | Work::Paced(_)) => case.scratch("out"),
        (_, Work::Repeat(_)) => case.empty_log()?,
        ("thalweg", _) => case.log()?,
        ("json", _) => case.json()?,
        // The program writes these inputs itself.
        _ => case.path(module),
    };
    task["module"] = module.into();
    task["records"] = case.records.into();
    task["value_bytes"] = case.value_bytes.into();
    task["partitions"] = case.layout.partitions.into();
    task["first_timestamp_ms"] = timestamp_ms(0).into();
    task["seconds"] = case.bench.effort.seconds.into();
    task["settings"] = Value::Object(Map::from_iter(case.settings()?));
    let mut command = python(case, "features", include_str!("features.py"))?;
    command.arg(task.to_string()).arg(input).arg(case.scratch(""));
    command.args((!case.is_padded).then(|| case.text()).transpose()?);
    Ok(command)
}

/// Returns the trial's figure.
pub(super) fn run(case: &Case<'_>, module: &str, work: Work) -> Result<f64> {
    Ok(serde_json::from_slice(&output(&mut command(case, module, work)?)?)?)
}
