//! Ctrl-C, SIGTERM and a terminal that has gone, for commands that have something to finish, or to remove.

use std::path::PathBuf;
use std::process::{self, ExitCode};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering};
use std::time::Duration;
use std::{fs, io, thread};

use signal_hook::consts::{SIGHUP, SIGINT, SIGTERM};
use signal_hook::iterator::Signals;

/// Shells have it that a command which a signal ended has this exit code, and the signal's number.
const SIGNALLED: u8 = 128;
/// How often a folder is tried to be removed, and the pause between.
const REMOVALS_MAX: u32 = 20;
const REMOVE_AGAIN: Duration = Duration::from_millis(10);

/// The signals that ask a command to end. A terminal that has gone is one, unless whoever started the command
/// has it ignore that, as `nohup` does.
pub(crate) fn ending() -> impl Iterator<Item = i32> {
    let status = fs::read_to_string("/proc/self/status").unwrap_or_default();
    let ignored = status.lines().find_map(|line| line.strip_prefix("SigIgn:"));
    let ignored = ignored.and_then(|set| u64::from_str_radix(set.trim(), 16).ok()).unwrap_or(0);
    let hangup = (ignored & 1 << (SIGHUP - 1) == 0).then_some(SIGHUP);
    [SIGINT, SIGTERM].into_iter().chain(hangup)
}

/// Whether somebody asked this process to stop.
#[derive(Clone, Debug)]
pub(crate) struct Interrupt(Arc<AtomicUsize>);

impl Interrupt {
    /// Takes over the signals. The first time it takes a note, the second time the process ends there and
    /// then: the log survives that too.
    pub(crate) fn install() -> io::Result<Interrupt> {
        let asked = Arc::new(AtomicBool::new(false));
        for signal in ending() {
            let code = i32::from(SIGNALLED) + signal;
            // In this order: the flag that the first one looks at is set by the second.
            signal_hook::flag::register_conditional_shutdown(signal, code, asked.clone())?;
            signal_hook::flag::register(signal, asked.clone())?;
        }
        Interrupt::install_patient()
    }

    /// The same for a command that leaves the host changed if it does not finish: it only takes notes.
    pub(crate) fn install_patient() -> io::Result<Interrupt> {
        let which = Arc::new(AtomicUsize::new(0));
        for signal in ending() {
            signal_hook::flag::register_usize(signal, which.clone(), signal.unsigned_abs() as usize)?;
        }
        Ok(Interrupt(which))
    }

    /// The same for a command that nothing finishes: the first time, `folder` is removed and the process
    /// ends.
    pub(crate) fn install_without(folder: PathBuf) -> io::Result<Interrupt> {
        let interrupt = Interrupt::install()?;
        let mut signals = Signals::new(ending())?;
        thread::Builder::new().name("interrupt".into()).spawn(move || {
            let Some(signal) = signals.forever().next() else { return };
            for _ in 0..REMOVALS_MAX {
                // Engines that are open may be making a file meanwhile, so once may not be enough.
                if fs::remove_dir_all(&folder).is_ok() || !folder.exists() {
                    break;
                }
                thread::sleep(REMOVE_AGAIN);
            }
            process::exit(i32::from(SIGNALLED) + signal);
        })?;
        Ok(interrupt)
    }

    /// After [`install_without`](Interrupt::install_without): if it was asked, an error is only that the
    /// folder is gone, and this waits for the end.
    pub(crate) fn end_if_set(&self) {
        while self.is_set() {
            thread::park();
        }
    }

    /// Whether it was asked.
    pub(crate) fn is_set(&self) -> bool {
        self.0.load(Ordering::Relaxed) != 0
    }

    /// How a command ends that finished what it had begun: 0, or 130 or 143 if it was asked to stop.
    pub(crate) fn exit_code(&self) -> ExitCode {
        match self.0.load(Ordering::Relaxed) {
            0 => ExitCode::SUCCESS,
            signal => ExitCode::from(SIGNALLED + signal as u8),
        }
    }
}
