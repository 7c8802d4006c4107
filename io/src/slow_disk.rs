//! Makes this process's disk seem slow, for the benchmark of a cluster with a failing disk.

use std::sync::atomic::AtomicU64;
use std::sync::atomic::Ordering::Relaxed;
use std::time::Duration;

static DELAY_MS: AtomicU64 = AtomicU64::new(0);

/// From now on, each write of a log first blocks its thread for this long.
pub fn set_write_delay_ms(ms: u64) {
    DELAY_MS.store(ms, Relaxed);
}

#[inline]
pub(crate) fn delay_write() {
    let ms = DELAY_MS.load(Relaxed);
    if ms > 0 {
        std::thread::sleep(Duration::from_millis(ms));
    }
}
