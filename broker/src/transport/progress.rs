//! Tells a stalled client from a slow one.

use std::time::{Duration, Instant};

/// Under a memory limit, a client that others wait for must transfer [`STEP_BYTES`] in this time.
pub(crate) const STALL_TIMEOUT: Duration = Duration::from_secs(2);
const STEP_BYTES: usize = 64 << 10;

/// When a transfer has last advanced by [`STEP_BYTES`].
#[derive(Default)]
pub(crate) struct Progress {
    bytes: usize,
    advanced_at: Option<Instant>,
}

impl Progress {
    pub(crate) fn add(&mut self, bytes: usize) {
        self.bytes += bytes;
        if self.bytes >= STEP_BYTES {
            (self.bytes, self.advanced_at) = (0, Some(Instant::now()));
        }
    }

    /// The time from which a transfer that began at `start` counts as stalled.
    pub(crate) fn stalls_at(&self, start: Instant) -> Instant {
        self.advanced_at.map_or(start, |at| at.max(start)) + STALL_TIMEOUT
    }
}
