//! Refuses a second instance of a service that a log can have only once.

use std::collections::BTreeSet;
use std::io;
use std::sync::{Arc, Mutex, PoisonError};

use thalweg::Log;

/// The services that run on one log.
#[derive(Default)]
struct Running(Mutex<BTreeSet<&'static str>>);

/// The right to run a service on a log, until it is dropped.
pub(crate) struct Reservation {
    running: Arc<Running>,
    service: &'static str,
}

impl Reservation {
    pub(crate) fn new(log: &Log, service: &'static str) -> io::Result<Reservation> {
        let running = log.extension::<Running>();
        if !running.0.lock().unwrap_or_else(PoisonError::into_inner).insert(service) {
            let reason = format!("{service} already runs on this log; share its handle, or drop it first");
            return Err(io::Error::new(io::ErrorKind::AlreadyExists, reason));
        }
        Ok(Reservation { running, service })
    }
}

impl Drop for Reservation {
    fn drop(&mut self) {
        self.running.0.lock().unwrap_or_else(PoisonError::into_inner).remove(self.service);
    }
}
