//! How a host waits for the engine: on a descriptor, or on its own thread.

use std::os::fd::{AsRawFd, RawFd};
use std::sync::Arc;
use std::task::{Context, Poll, Wake, Waker};
use std::time::{Duration, Instant};

use thalweg::AppendError;
use thalweg_io::fork::ProcessLocal;
use thalweg_io::parker::Parker;

use crate::status::{Failure, Status};

/// A waker that makes a descriptor readable, until the next [`reset`](Self::reset).
pub struct Signal(ProcessLocal<thalweg_io::Wake>);

impl Signal {
    pub fn new() -> Result<Arc<Signal>, Failure> {
        let failed = |error| Failure::new(Status::Storage, format!("eventfd: {error}"));
        let wake = thalweg_io::Wake::new().map_err(failed)?;
        wake.prepare();
        Ok(Arc::new(Signal(ProcessLocal::new(wake))))
    }

    pub fn fd(&self) -> RawFd {
        self.0.fd().as_raw_fd()
    }

    /// A forked child shares the descriptor, and would take its parent's wake-ups.
    pub fn check_process(&self) -> Result<(), Failure> {
        if self.0.is_inherited() { Err(AppendError::Forked.into()) } else { Ok(()) }
    }

    /// Call it before polling: then a result either is found, or signals the descriptor again.
    pub fn reset(&self) -> Result<(), Failure> {
        self.check_process()?;
        self.0.drain();
        self.0.prepare();
        Ok(())
    }

    pub fn notify(&self) {
        self.0.notify();
    }
}

impl Wake for Signal {
    fn wake(self: Arc<Self>) {
        self.notify();
    }
}

/// Polls until `timeout`, and sleeps in between: until it is woken, or for at most `pause`.
pub fn poll_for<T>(
    timeout: Duration,
    pause: Duration,
    mut poll: impl FnMut(&mut Context<'_>) -> Poll<T>,
) -> Poll<T> {
    poll_paced(timeout, |context| (poll(context), pause))
}

/// As [`poll_for`], with the pause that each poll returns.
pub fn poll_paced<T>(
    timeout: Duration,
    mut poll: impl FnMut(&mut Context<'_>) -> (Poll<T>, Duration),
) -> Poll<T> {
    let (start, parker) = (Instant::now(), Arc::new(Parker::default()));
    let waker = Waker::from(parker.clone());
    loop {
        let (polled, pause) = poll(&mut Context::from_waker(&waker));
        let left = timeout.saturating_sub(start.elapsed());
        if polled.is_ready() || left.is_zero() {
            return polled;
        }
        parker.park(Some(left.min(pause)));
    }
}
