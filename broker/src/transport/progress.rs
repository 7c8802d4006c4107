//! Tells fast, slow and stalled clients apart.

use std::time::{Duration, Instant};

/// Under a memory limit, a client that others wait for must transfer [`STEP_BYTES`] in this time.
pub(crate) const STALL_TIMEOUT: Duration = Duration::from_secs(2);
const STEP_BYTES: usize = 64 << 10;

/// A fast client sends at this rate, apart from [`DELAY_MAX`].
const FAST_BYTES_PER_MS: usize = 4000;
/// It allows for a connection's first round trips, and for a busy host.
const DELAY_MAX: Duration = Duration::from_millis(100);

/// Whether a client that has taken this time to send so many bytes is slow.
pub(crate) fn is_slow(bytes: usize, time: Duration) -> bool {
    time > DELAY_MAX + Duration::from_millis((bytes / FAST_BYTES_PER_MS) as u64)
}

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
