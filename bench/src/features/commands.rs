//! The rows of the command line and of plain tools. Their times include the start of the process.

use std::ffi::OsString;
use std::fs::{self, File};
use std::io::{self, ErrorKind};
use std::process::{Command, Stdio};

use serde::Deserialize;

use super::calls::{check, starts};
use super::case::{Case, Expected, Missing, timed, timestamp_ms};
use super::rust::RUST;
use super::store::Read;
use crate::{Error, Result};

/// What a command must have done.
#[derive(Clone, Copy)]
pub(super) enum Outcome {
    /// It printed the values of such a read, which starts at `{at}`.
    Prints(Read),
    /// It printed all records as JSON Lines.
    PrintsJson,
    /// The log `{out}` has all records.
    Stores,
    /// The file `{out}` is a copy of `{text}`.
    Copies,
    /// The input has lost the records before `{half}`.
    Trims,
    Succeeds,
}

/// Makes a command of `line`, which has no quoting. A word may end in one of the placeholders below.
pub(super) fn command(case: &Case<'_>, line: &str, at: u64) -> Result<Command> {
    let mut words = line.split(' ').map(|word| {
        let (text, placeholder) = word.split_at(word.find('{').unwrap_or(word.len()));
        let mut word = OsString::from(text);
        word.push::<OsString>(match placeholder {
            "" => OsString::new(),
            "{thalweg}" => std::env::current_exe()?.into(),
            "{log}" => case.log()?.into(),
            "{text}" => case.text()?.into(),
            "{json}" => case.json()?.into(),
            "{out}" => case.scratch("out").into(),
            "{backup}" => case.input("backup", |to| back_up(case, to))?.into(),
            "{at}" => at.to_string().into(),
            "{end}" => (at + Read::Bounded.count(case)).to_string().into(),
            "{time}" => timestamp_ms(at).to_string().into(),
            "{half}" => (case.records / 2).to_string().into(),
            _ => return Err(format!("{placeholder} is not a placeholder").into()),
        });
        Result::Ok(word)
    });
    let mut command = Command::new(words.next().ok_or("an empty command")??);
    command.args(words.collect::<Result<Vec<_>>>()?).env_remove("THALWEG_CONFIG").stdin(Stdio::null());
    for (name, value) in case.settings()? {
        let text = value.as_str().map_or_else(|| value.to_string(), str::to_owned);
        command.env(format!("THALWEG_ENGINE__{}", name.replace('.', "__").to_uppercase()), text);
    }
    Ok(command)
}

fn back_up(case: &Case<'_>, to: &std::path::Path) -> Result<()> {
    let log = (RUST.open)(case, &case.log()?)?;
    log.backup(to)?;
    log.close()
}

/// The error of a command that did not start.
pub(super) fn not_started(command: &Command, error: io::Error) -> Error {
    match error.kind() {
        ErrorKind::NotFound => {
            Missing(format!("{} is not installed", command.get_program().display())).into()
        }
        _ => error.into(),
    }
}

/// Runs a command to its end. Returns its output, unless that is redirected.
pub(super) fn output(command: &mut Command) -> Result<Vec<u8>> {
    let output = command.output().map_err(|error| not_started(command, error))?;
    if !output.status.success() {
        let message = String::from_utf8_lossy(&output.stderr);
        return Err(format!("the command failed with {}: {}", output.status, message.trim_end()).into());
    }
    Ok(output.stdout)
}

/// Returns the nanoseconds that the command took. Its output goes to a file.
pub(super) fn run(case: &Case<'_>, line: &str, outcome: Outcome) -> Result<f64> {
    let kind = if let Outcome::Prints(kind) = outcome { kind } else { Read::Scan };
    let (at, printed) = (starts(kind, case).next().unwrap_or(0), case.scratch("printed"));
    let (mut command, all) = (command(case, line, at)?, 0..case.records);
    command.stdout(File::create(&printed)?);
    let (_, ns) = timed(|| output(&mut command))?;
    let compare = |path, records| match fs::read(path)? == case.lines(records) {
        true => Result::Ok(()),
        false => Err("the command wrote wrong records".into()),
    };
    match outcome {
        Outcome::Prints(kind) => compare(printed, at..at + kind.count(case))?,
        Outcome::PrintsJson => check_json(case, &fs::read_to_string(printed)?)?,
        Outcome::Stores => check(RUST, case, &case.scratch("out"), all)?,
        Outcome::Copies => compare(case.scratch("out"), all)?,
        Outcome::Trims => check(RUST, case, &case.log()?, case.records / 2..case.records)?,
        Outcome::Succeeds => {}
    }
    Ok(ns)
}

fn check_json(case: &Case<'_>, text: &str) -> Result<()> {
    #[derive(Deserialize)]
    struct Line<'a> {
        offset: u64,
        value: &'a str,
    }
    let mut expected = Expected::new(0..case.records, case.value_bytes);
    for line in text.lines() {
        let Line { offset, value } = serde_json::from_str(line)?;
        expected.see(offset, Some(value.as_bytes()))?;
    }
    expected.finish()
}
