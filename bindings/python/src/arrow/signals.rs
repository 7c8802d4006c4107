//! Lets Ctrl-C end a stream. Its consumer returns to Python only after the last batch.
//!
//! This is the one place where Python code runs below Rust frames. Only the main thread runs signal handlers,
//! and the interpreter never ends that thread.

use std::thread::{self, ThreadId};
use std::time::{Duration, Instant};

use pyo3::prelude::*;
use thalweg_c::status::{Failure, Status};

/// The least time between two checks.
pub(crate) const CHECK_INTERVAL: Duration = Duration::from_millis(10);
/// Busy threads make the GIL slow to get, so the next check waits this many times as long as the last took.
const PAUSE_FACTOR: u32 = 20;

pub(crate) struct Signals {
    /// The thread that has asked for the stream. The consumer's own threads have no handlers to run.
    thread: ThreadId,
    check_at: Instant,
}

impl Signals {
    pub(crate) fn new() -> Signals {
        Signals { thread: thread::current().id(), check_at: Instant::now() + CHECK_INTERVAL }
    }

    /// Runs the handlers of the signals that have arrived, and fails if one raises. Hold no lock.
    pub(crate) fn check(&mut self) -> Result<(), Failure> {
        let start = Instant::now();
        if start < self.check_at || thread::current().id() != self.thread {
            return Ok(());
        }
        let raised = Python::try_attach(|py| py.check_signals().err().map(|error| error.to_string()));
        self.check_at =
            Instant::now() + CHECK_INTERVAL.max(start.elapsed().min(CHECK_INTERVAL) * PAUSE_FACTOR);
        match raised.flatten() {
            Some(error) => Err(Failure::new(Status::Closed, format!("the read was interrupted by {error}"))),
            None => Ok(()),
        }
    }
}
