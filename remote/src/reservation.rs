//! Refuses a second instance of a service that a log can have only once.

use std::collections::BTreeSet;
use std::io;
use std::sync::{Arc, Mutex};
use std::time::Duration;

use thalweg::Log;
use thalweg::internal::LogExt;
use thalweg_io::mutex::lock;

/// Together, two seconds.
const ATTEMPTS: u32 = 200;
const RETRY_INTERVAL: Duration = Duration::from_millis(10);

/// The services that run on one log.
#[derive(Default)]
struct Running(Mutex<BTreeSet<&'static str>>);

/// The right to run a service on a log, until it is dropped.
pub(crate) struct Reservation {
    running: Arc<Running>,
    service: &'static str,
}

impl Reservation {
    /// Waits briefly for a predecessor: the tasks of one that was just dropped end in the background.
    pub(crate) async fn acquire(log: &Log, service: &'static str) -> io::Result<Reservation> {
        let running = log.extension::<Running>();
        for _ in 0..ATTEMPTS {
            let is_free = lock(&running.0).insert(service);
            if is_free {
                return Ok(Reservation { running, service });
            }
            tokio::time::sleep(RETRY_INTERVAL).await;
        }
        let reason = format!("{service} already runs on this log; share its handle, or drop it first");
        Err(io::Error::new(io::ErrorKind::AlreadyExists, reason))
    }
}

impl Drop for Reservation {
    fn drop(&mut self) {
        lock(&self.running.0).remove(self.service);
    }
}
