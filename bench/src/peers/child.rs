//! Measures memory in a new process. In this one, the allocator would reuse what earlier engines have freed.

use std::io::{self, Read, Write};
use std::path::Path;
use std::process::{Command, Stdio};

use serde::Serialize;
use serde::de::DeserializeOwned;

use crate::Result;

/// Runs `bench COMMAND DIR` with `input` as JSON, and returns the JSON that it prints. `dir` is an argument
/// because JSON can't hold a path that is not UTF-8.
pub(super) fn ask<T: DeserializeOwned>(command: &str, dir: &Path, input: &impl Serialize) -> Result<T> {
    let input = serde_json::to_vec(input)?;
    let mut child = Command::new(std::env::current_exe()?);
    let mut child =
        child.args(["bench", command]).arg(dir).stdin(Stdio::piped()).stdout(Stdio::piped()).spawn()?;
    if let Some(mut stdin) = child.stdin.take() {
        // If the child has already exited, its status reports that below.
        let _ = stdin.write_all(&input);
    }
    let output = child.wait_with_output()?;
    if !output.status.success() {
        return Err(format!("`bench {command}` failed: {}", output.status).into());
    }
    Ok(serde_json::from_slice(&output.stdout)?)
}

/// The child's side of [`ask`].
pub(super) fn respond<I: DeserializeOwned, T: Serialize>(
    input: impl Read,
    measure: impl FnOnce(I) -> Result<T>,
) -> Result<()> {
    let input = serde_json::from_reader(input)
        .map_err(|error| format!("expected JSON on standard input: {error}"))?;
    Ok(writeln!(io::stdout(), "{}", serde_json::to_string(&measure(input)?)?)?)
}
