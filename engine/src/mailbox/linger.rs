//! Ends the wait of `group.linger_us` early, for the callers that have asked for a commit or need one.

use std::sync::atomic::Ordering::Relaxed;
use std::sync::atomic::{AtomicBool, AtomicUsize};

use crate::mailbox::Mailbox;

/// How long a shard's queued requests wait for more.
///
/// Relaxed is enough: each change that shortens the wait is followed by a wake-up, whose fence ensures that a
/// shard which is about to sleep either sees the change or is woken.
#[derive(Default)]
pub(crate) struct Linger {
    configured_us: u32,
    /// The flushes that are waiting.
    flushes: AtomicUsize,
    /// Set until the shard's queue has been emptied.
    is_ended: AtomicBool,
}

impl Linger {
    pub(crate) fn new(configured_us: u32) -> Linger {
        Linger { configured_us, ..Linger::default() }
    }

    /// Lets later requests linger again. The shard calls it when a commit group has taken all queued ones.
    pub(crate) fn restart(&self) {
        if self.is_ended.load(Relaxed) {
            self.is_ended.store(false, Relaxed);
        }
    }
}

/// While it exists, the shard does not linger. A flush may need several commit groups.
pub(crate) struct Flushing<'a>(&'a Linger);

impl Drop for Flushing<'_> {
    fn drop(&mut self) {
        self.0.flushes.fetch_sub(1, Relaxed);
    }
}

impl Mailbox {
    /// The linger that applies now, µs.
    pub(crate) fn linger_us(&self) -> u32 {
        let Linger { configured_us, flushes, is_ended } = &self.linger;
        let is_urgent = || flushes.load(Relaxed) > 0 || is_ended.load(Relaxed) || self.is_closing();
        if *configured_us == 0 || is_urgent() { 0 } else { *configured_us }
    }

    /// Ends the linger of the requests that the shard has queued.
    pub(crate) fn end_linger(&self) {
        if self.linger.configured_us > 0 && !self.linger.is_ended.swap(true, Relaxed) {
            self.wake();
        }
    }

    /// Suspends the linger until the result is dropped.
    #[must_use]
    pub(crate) fn begin_flush(&self) -> Option<Flushing<'_>> {
        (self.linger.configured_us > 0).then(|| {
            self.linger.flushes.fetch_add(1, Relaxed);
            self.wake();
            Flushing(&self.linger)
        })
    }
}
