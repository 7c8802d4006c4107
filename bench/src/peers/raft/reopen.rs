//! The time and the memory that reopening takes, in a new process.

use std::io::Read;
use std::path::{Path, PathBuf};
use std::time::Instant;

use serde::{Deserialize, Serialize};

use super::setup::Setup;
use crate::Result;
use crate::meter::resident_bytes;
use crate::peers::child;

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
    let dir: PathBuf = std::mem::take(&mut setup.config.data_dir);
    let (reopened, name): (Reopened, _) = (child::ask("reopen-raft", &dir, &setup)?, setup.kind.about().name);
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
    child::respond(input, |mut setup: Setup| {
        setup.config.data_dir = dir.to_owned();
        let (before, start) = (resident_bytes(), Instant::now());
        setup.reopen(|entries| Reopened {
            seconds: start.elapsed().as_secs_f64(),
            resident_bytes: resident_bytes().saturating_sub(before),
            entries,
        })
    })
}
