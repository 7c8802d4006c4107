//! Lets a node that was paused know that it may have been fenced.

use std::sync::atomic::{AtomicU64, Ordering};

use tokio::time::Instant;

/// The time until which a node may assume that it has not been fenced. Unlike ticks, it runs out while the
/// node is paused.
pub(super) struct Lease {
    origin: Instant,
    until_ms: AtomicU64,
}

impl Lease {
    pub(super) fn new() -> Lease {
        Lease { origin: Instant::now(), until_ms: u64::MAX.into() }
    }

    /// Without an end, it never runs out.
    pub(super) fn set(&self, until: Option<Instant>) {
        self.until_ms.store(
            until.map_or(u64::MAX, |until| (until - self.origin).as_millis() as u64),
            Ordering::Release,
        );
    }

    pub(super) fn has_expired(&self) -> bool {
        self.origin.elapsed().as_millis() as u64 >= self.until_ms.load(Ordering::Acquire)
    }
}
