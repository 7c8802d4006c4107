//! The time and the memory that reopening takes.
//!
//! A new process measures them. In this one, the allocator would reuse memory that earlier engines freed, so
//! resident memory would not grow by what an engine needs.

use std::io::{self, Read, Write};
use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};
use std::time::Instant;

use serde::{Deserialize, Serialize};

use super::setup::Setup;
use crate::Result;
use crate::meter::resident_bytes;

/// One reopening.
#[derive(Serialize, Deserialize)]
pub(super) struct Reopened {
    pub seconds: f64,
    /// How much the resident memory of the process grew.
    pub resident_bytes: u64,
    entries: u64,
}

/// Reopens a closed directory in a child process, and checks that its groups have `entries` entries in all.
pub(super) fn measure(setup: &Setup, entries: u64) -> Result<Reopened> {
    let mut setup = setup.clone();
    // JSON can't hold a path that is not UTF-8.
    let dir: PathBuf = std::mem::take(&mut setup.config.data_dir);
    let input = serde_json::to_vec(&setup)?;
    let mut command = Command::new(std::env::current_exe()?);
    command.args(["bench", "reopen-raft"]).arg(dir).stdin(Stdio::piped()).stdout(Stdio::piped());
    let mut child = command.spawn()?;
    if let Some(mut stdin) = child.stdin.take() {
        // If the child has already exited, its status reports that below.
        let _ = stdin.write_all(&input);
    }
    let (output, name) = (child.wait_with_output()?, setup.kind.about().name);
    if !output.status.success() {
        return Err(format!("the process that reopens {name} failed: {}", output.status).into());
    }
    let reopened: Reopened = serde_json::from_slice(&output.stdout)?;
    if reopened.entries != entries {
        return Err(format!("{name} has {} entries after reopening, not {entries}", reopened.entries).into());
    }
    Ok(reopened)
}

/// The child process of the `raft` benchmark, which runs as `bench reopen-raft DIR`. It opens `dir` as the
/// JSON in `input` specifies, and prints the time and the memory that this took as JSON.
///
/// # Errors
/// `input` is invalid, or the engine can't be opened.
pub fn reopen_raft(dir: &Path, input: impl Read) -> Result<()> {
    let mut setup: Setup = serde_json::from_reader(input)
        .map_err(|error| format!("expected JSON on standard input: {error}"))?;
    setup.config.data_dir = dir.to_owned();
    let (before, start) = (resident_bytes(), Instant::now());
    let reopened = setup.reopen(|entries| Reopened {
        seconds: start.elapsed().as_secs_f64(),
        resident_bytes: resident_bytes().saturating_sub(before),
        entries,
    })?;
    Ok(writeln!(io::stdout(), "{}", serde_json::to_string(&reopened)?)?)
}
