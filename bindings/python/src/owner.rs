//! Closes a log: on request, with its last reference, or after the interpreter has finished.
//!
//! An `atexit` handler would close it too early: earlier handlers, such as that of `logging`, run after it,
//! and so do destructors.

use std::io::Write;
use std::sync::{Arc, Mutex, Weak};

use pyo3::exceptions::PyImportError;
use pyo3::prelude::*;
use thalweg::{AppendError, Log};
use thalweg_c::open::OpenLog;
use thalweg_c::status::{Failure, Status, catch_panic};
use thalweg_io::fork::{ProcessLocal, ProcessMutex};
use thalweg_remote::leases::OpenError;
use thalweg_remote::subscriptions::Cursors;

use crate::operation::lock;

/// Python never frees what a daemon thread refers to.
static OWNERS: ProcessMutex<Vec<Weak<Owner>>> = ProcessMutex::new();

struct Open {
    /// Opened for the first subscription, because they take a thread and a partition.
    cursors: Option<Cursors>,
    log: OpenLog,
}

pub(crate) struct Owner(ProcessLocal<Mutex<Option<Open>>>);

pub(crate) fn open_cursors(log: &Log) -> Result<Cursors, Failure> {
    Cursors::in_log(log).map_err(|error| match error {
        OpenError::Create(error) => error.into(),
        error => Failure::new(Status::Storage, error),
    })
}

impl Owner {
    pub(crate) fn new(log: OpenLog) -> Arc<Owner> {
        let owner = Arc::new(Owner(ProcessLocal::new(Mutex::new(Some(Open { cursors: None, log })))));
        let mut owners = OWNERS.lock();
        owners.retain(|owner| owner.strong_count() > 0);
        owners.push(Arc::downgrade(&owner));
        owner
    }

    pub(crate) fn cursors(&self) -> Result<(Cursors, Log), Failure> {
        if self.0.is_inherited() {
            return Err(AppendError::Forked.into());
        }
        let mut open = lock(&self.0);
        let Open { cursors, log } = open.as_mut().ok_or(AppendError::Closed)?;
        let log = log.handle.writer()?;
        let opened = cursors.take().map_or_else(|| open_cursors(log), Ok)?;
        Ok((cursors.insert(opened).clone(), log.clone()))
    }

    /// Does nothing in a forked child, which leaves its parent's `with` blocks when it exits.
    pub(crate) fn close(&self) -> Result<(), Failure> {
        if self.0.is_inherited() {
            return Ok(());
        }
        lock(&self.0).take().map_or(Ok(()), |open| open.log.close())
    }

    /// For a close that has no caller to raise an error to.
    fn close_or_report(&self) {
        if let Err(Failure { message, .. }) = catch_panic(|| self.close()) {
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

#[allow(unsafe_code, reason = "pyo3 has no wrapper for Py_AtExit")]
pub(crate) fn close_all_at_exit(_: Python<'_>) -> PyResult<()> {
    // SAFETY: the GIL is held, and `close_all` calls no Python.
    match unsafe { pyo3::ffi::Py_AtExit(Some(close_all)) } {
        0 => Ok(()),
        _ => Err(PyImportError::new_err("the interpreter has no room for another Py_AtExit function")),
    }
}
