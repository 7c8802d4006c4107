//! Closes a log: on request, with its last reference, or after the interpreter has finished.
//!
//! An `atexit` handler would close it too early: earlier handlers, such as that of `logging`, run after it,
//! and so do destructors.

use std::io::Write;
use std::os::unix::fs::MetadataExt;
use std::path::Path;
use std::sync::{Arc, Mutex, Weak};
use std::time::{Duration, Instant};

use pyo3::exceptions::PyImportError;
use pyo3::prelude::*;
use thalweg::internal::EXIT_TIMEOUT;
use thalweg::{AppendError, Log};
use thalweg_c::handles::{LogHandle, OpenLog};
use thalweg_c::open::{THALWEG_GUEST, THALWEG_READ_ONLY, THALWEG_SHARED};
use thalweg_c::status::{Failure, Status, catch_panic};
use thalweg_io::fork::{ProcessLocal, ProcessMutex};
use thalweg_io::mutex::lock;
use thalweg_remote::leases::OpenError;
use thalweg_remote::subscriptions::Cursors;

use crate::background::spawn;
use crate::operation::Operation;

/// Python never frees what a daemon thread refers to.
static OWNERS: ProcessMutex<Vec<Weak<Owner>>> = ProcessMutex::new();

/// The directories that this process has open exclusively, and has not begun to close.
static WRITTEN: ProcessMutex<Vec<DirectoryId>> = ProcessMutex::new();

/// How long an opening waits for another thread to close the log, and how often it checks.
const OWN_LOCK_TIMEOUT: Duration = Duration::from_secs(1);
const OWN_LOCK_PAUSE: Duration = Duration::from_millis(5);

/// The device and the inode.
type DirectoryId = (u64, u64);

fn id_of(directory: &Path) -> Option<DirectoryId> {
    directory.metadata().ok().map(|it| (it.dev(), it.ino()))
}

/// The engine would wait much longer, and then name this process as if it were another one. A notebook gets
/// here when its cell runs again.
fn check_not_written(directory: &Path) -> Result<(), Failure> {
    let (id, start) = (id_of(directory), Instant::now());
    while id.is_some_and(|id| WRITTEN.lock().contains(&id)) {
        if start.elapsed() >= OWN_LOCK_TIMEOUT {
            let (directory, pid) = (directory.display(), std::process::id());
            let message = format!("{directory} is already open in this process ({pid}): close it first");
            return Err(Failure::new(Status::Locked, message));
        }
        std::thread::sleep(OWN_LOCK_PAUSE);
    }
    Ok(())
}

struct Open {
    /// Opened for the first subscription, because they take a thread and a partition.
    cursors: Option<Cursors>,
    log: OpenLog,
    /// Its entry in `WRITTEN`.
    written: Option<DirectoryId>,
}

struct State {
    open: Option<Open>,
    /// The error of the close, until it is reported. So an interrupted close does not lose it.
    failure: Option<Failure>,
}

pub(crate) struct Owner {
    state: ProcessLocal<Mutex<State>>,
    /// Outside the lock, which a close in progress holds.
    handle: ProcessLocal<LogHandle>,
}

pub(crate) fn open_cursors(log: &Log) -> Result<Cursors, Failure> {
    Cursors::in_log(log).map_err(|error| match error {
        OpenError::Create(error) => error.into(),
        error => Failure::new(Status::Storage, error),
    })
}

impl Owner {
    pub(crate) fn open(
        directory: &Path,
        flags: u32,
        settings: &str,
    ) -> Result<(Arc<Owner>, LogHandle), Failure> {
        let writes = flags & (THALWEG_READ_ONLY | THALWEG_SHARED | THALWEG_GUEST) == 0;
        if writes {
            check_not_written(directory)?;
        }
        let log = OpenLog::open(directory, flags, settings)?;
        Ok(Owner::new(log, id_of(directory).filter(|_| writes)))
    }

    pub(crate) fn new(log: OpenLog, written: Option<DirectoryId>) -> (Arc<Owner>, LogHandle) {
        let handle = log.handle.clone();
        WRITTEN.lock().extend(written);
        let state = State { open: Some(Open { cursors: None, log, written }), failure: None };
        let owner = Arc::new(Owner {
            state: ProcessLocal::new(Mutex::new(state)),
            handle: ProcessLocal::new(handle.clone()),
        });
        let mut owners = OWNERS.lock();
        owners.retain(|owner| owner.strong_count() > 0);
        owners.push(Arc::downgrade(&owner));
        (owner, handle)
    }

    pub(crate) fn cursors(&self) -> Result<(Cursors, Log), Failure> {
        if self.state.is_inherited() {
            return Err(AppendError::Forked.into());
        }
        let mut state = lock(&self.state);
        let Open { cursors, log, .. } = state.open.as_mut().ok_or(AppendError::Closed)?;
        let log = log.handle.writer()?;
        let opened = cursors.take().map_or_else(|| open_cursors(log), Ok)?;
        Ok((cursors.insert(opened).clone(), log.clone()))
    }

    pub(crate) fn start_close(self: &Arc<Self>) -> Option<Operation> {
        if self.state.is_inherited() {
            return None;
        }
        let (owner, closer) = (self.clone(), self.clone());
        let closing = spawn(move || {
            closer.shut_down();
            Ok(())
        });
        Some(Operation::start_deferred(async {
            // If no thread can start, the caller closes the log.
            let _ = closing.await;
            move || owner.close()
        }))
    }

    fn shut_down(&self) {
        let mut state = lock(&self.state);
        if let Some(open) = state.open.take() {
            WRITTEN.lock().retain(|id| Some(*id) != open.written);
            state.failure = catch_panic(|| open.log.close()).err();
        }
    }

    fn close(&self) -> Result<(), Failure> {
        if self.state.is_inherited() {
            return Ok(());
        }
        self.shut_down();
        lock(&self.state).failure.take().map_or(Ok(()), Err)
    }

    /// For a close that the program has not asked for, and that has no caller to raise an error to.
    fn close_or_report(&self) {
        self.handle.limit_close(EXIT_TIMEOUT);
        if let Err(Failure { message, .. }) = self.close() {
            let _ = writeln!(std::io::stderr(), "thalweg: error while closing a log: {message}");
        }
    }
}

impl Drop for Owner {
    fn drop(&mut self) {
        self.close_or_report();
    }
}

extern "C" fn close_all() {
    let owners = std::mem::take(&mut *OWNERS.lock());
    owners.iter().filter_map(Weak::upgrade).for_each(|owner| owner.close_or_report());
}

/// For a process that ends without finalizing its interpreter.
#[pyfunction]
pub(crate) fn close_all_logs(py: Python<'_>) {
    py.detach(|| close_all());
}

#[allow(unsafe_code, reason = "pyo3 has no wrapper for Py_AtExit")]
pub(crate) fn close_all_at_exit(_: Python<'_>) -> PyResult<()> {
    // SAFETY: the GIL is held, and `close_all` calls no Python.
    match unsafe { pyo3::ffi::Py_AtExit(Some(close_all)) } {
        0 => Ok(()),
        _ => Err(PyImportError::new_err("the interpreter has no room for another Py_AtExit function")),
    }
}
