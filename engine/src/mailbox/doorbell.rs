//! Lets appenders wake their shard only when it would not look at their buffers anyway. A model checks the
//! interleavings.
//!
//! A shard with a write in flight looks when the next commit may start, and a shard that polls looks on each
//! turn. Before it sleeps with neither, it arms the doorbell and then looks once more. An appender publishes
//! its record and then reads the doorbell. The two fences ensure that at least one sees the other's store.

use std::sync::atomic::Ordering::{Relaxed, SeqCst};

use super::{AtomicBool, fence};

/// Whether a shard needs to be woken for its appenders' next record.
#[derive(Default)]
pub(crate) struct Doorbell(AtomicBool);

impl Doorbell {
    /// Asks for a wake-up, and returns `has_records`, which sees every record that brings none.
    pub(crate) fn arm(&self, has_records: impl FnOnce() -> bool) -> bool {
        self.0.store(true, Relaxed);
        fence(SeqCst);
        has_records()
    }

    /// The caller must look at the buffers, or arm it again, before the shard sleeps without a write.
    pub(crate) fn disarm(&self) {
        // Every append reads this cache line, so write to it only for a change.
        if self.0.load(Relaxed) {
            self.0.store(false, Relaxed);
        }
    }

    /// Whether the appender that has just published a record must wake the shard.
    #[inline]
    pub(crate) fn ring(&self) -> bool {
        fence(SeqCst);
        self.0.load(Relaxed) && self.0.swap(false, Relaxed)
    }
}
