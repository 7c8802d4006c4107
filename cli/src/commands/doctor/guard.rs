//! Sets back what an experiment has set, if that is killed: a process that waits for the end of another.
//!
//! The experiment has one end of a pipe, and the guard reads the other. However the experiment ends, the
//! kernel closes the pipe.

use std::os::unix::process::CommandExt;
use std::process::{Child, Command, ExitCode, Stdio};
use std::time::Duration;
use std::{env, io, thread};

use anyhow::Context;
use thalweg_tuning::Host;
use thalweg_tuning::undo::{self, UndoError};

use super::{RootArgs, host};
use crate::global::Global;
use crate::terminal::interrupt::Interrupt;

/// How often the record is asked for while somebody has it, and the pause between.
const TRIES_MAX: u32 = 500;
const TRY_AGAIN: Duration = Duration::from_millis(10);

/// The guard, as the experiment has it. Dropped, it looks for what is left to set back, and ends.
pub(super) struct Guard(Child);

impl Guard {
    /// Starts it. From now on this process may be killed.
    ///
    /// # Errors
    /// There can be no other process.
    pub(super) fn post(host: &Host) -> anyhow::Result<Guard> {
        let start = || {
            Command::new(env::current_exe()?)
                .args(["doctor", "guard", "--root"])
                .arg(host.place("/"))
                // What a terminal or a shell sends to the experiment and all its children does not reach it.
                .process_group(0)
                .stdin(Stdio::piped())
                .stdout(Stdio::null())
                .stderr(Stdio::null())
                .spawn()
        };
        start().map(Guard).context("cannot start the process that reverts the settings if this one is killed")
    }

    /// Ends it: everything is set back. It has done nothing yet, as the pipe is open.
    ///
    /// # Errors
    /// The kernel's.
    pub(super) fn dismiss(mut self) -> io::Result<()> {
        self.0.kill()?;
        self.0.wait()?;
        Ok(())
    }
}

/// What the guard does: waits until standard input ends, and takes back what is noted of an experiment.
pub(super) fn run(global: &Global, args: &RootArgs) -> anyhow::Result<ExitCode> {
    // Whoever ends a service asks all its processes at once, and this one has to be the last.
    Interrupt::install_patient()?;
    io::copy(&mut io::stdin(), &mut io::sink())?;
    // No configuration: it may be gone by now, and says nothing of what was set.
    let host = host(&Global { config: None, ..global.clone() }, args)?;
    for _ in 0..TRIES_MAX {
        match undo::end_killed_trial(&host) {
            // The kernel may close the pipe before it gives the record free. Any other doctor that has the
            // record takes the experiment back itself, before all else.
            Err(UndoError::Busy) => thread::sleep(TRY_AGAIN),
            done => {
                done?;
                break;
            }
        }
    }
    Ok(ExitCode::SUCCESS)
}
