//! How a host waits for the engine: on a descriptor, or on its own thread.

use std::ffi::c_int;
use std::os::fd::{AsRawFd, RawFd};
use std::sync::Arc;
use std::task::{Context, Poll, Wake, Waker};
use std::time::Duration;

use thalweg::AppendError;
use thalweg::internal::poll_for;
use thalweg_io::fork::ProcessLocal;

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

/// Waits for a reader, and has the descriptor that the host's event loop polls for it.
#[derive(Default)]
pub(crate) struct Waiter(Option<Arc<Signal>>);

impl Waiter {
    pub(crate) fn fd(&mut self) -> Result<RawFd, Failure> {
        // Readable at first, because the reader has not asked to be woken yet.
        let new = || Signal::new().inspect(|signal| signal.notify());
        let own = self.0.take().filter(|signal| signal.check_process().is_ok());
        Ok(self.0.insert(own.map_or_else(new, Ok)?).fd())
    }

    /// Polls for `timeout_ms`, or without a limit if that is negative. If that gives nothing, the descriptor
    /// becomes readable when there may be more.
    #[inline]
    pub(crate) fn wait<T>(
        &self,
        timeout_ms: c_int,
        mut poll: impl FnMut(&mut Context<'_>) -> Poll<Result<T, Failure>>,
    ) -> Poll<Result<T, Failure>> {
        // Most records are there already, and need no waker or clock.
        let mut next = poll(&mut Context::from_waker(Waker::noop()));
        if next.is_pending() && timeout_ms != 0 {
            next =
                poll_for(u64::try_from(timeout_ms).map_or(Duration::MAX, Duration::from_millis), &mut poll);
        }
        if let Some(signal) = self.0.as_ref().filter(|_| next.is_pending()) {
            signal.reset()?;
            next = poll(&mut Context::from_waker(&Waker::from(signal.clone())));
        }
        next
    }
}
