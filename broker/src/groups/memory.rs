//! Memory that all groups share. What a group has of it is given back when the group goes.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};

use tracing::warn;

/// What groups keep for clients of one kind, all together.
#[derive(Debug)]
pub(crate) struct Memory {
    used: AtomicU64,
    bytes_max: u64,
    /// Somebody was refused since there was last room for more.
    full: AtomicBool,
}

/// Members and offsets have half of it each: offsets stay for a week, and must not keep members out.
#[derive(Clone, Debug)]
pub(crate) struct Halves {
    pub members: Arc<Memory>,
    pub offsets: Arc<Memory>,
}

impl Halves {
    pub(crate) fn new(bytes_max: u64) -> Halves {
        let half = || Memory::new(bytes_max / 2);
        Halves { members: half(), offsets: half() }
    }
}

/// A part of it.
#[derive(Debug)]
pub(crate) struct Share {
    memory: Arc<Memory>,
    bytes: u64,
}

impl Memory {
    pub(crate) fn new(bytes_max: u64) -> Arc<Memory> {
        Arc::new(Memory { used: AtomicU64::new(0), bytes_max, full: AtomicBool::new(false) })
    }

    /// The bytes in use, and their limit.
    pub(crate) fn usage(&self) -> (u64, u64) {
        (self.used.load(Ordering::Relaxed), self.bytes_max)
    }

    /// A part without anything in it yet.
    pub(crate) fn share(self: &Arc<Self>) -> Share {
        Share { memory: self.clone(), bytes: 0 }
    }
}

impl Share {
    /// Another part of the same memory, without anything in it yet.
    pub(crate) fn another(&self) -> Share {
        self.memory.share()
    }

    /// What is in it.
    pub(crate) fn bytes(&self) -> u64 {
        self.bytes
    }

    /// Takes so much more, if there is room. Nothing more always has.
    pub(crate) fn grow(&mut self, bytes: u64) -> bool {
        let Memory { used, bytes_max, full } = &*self.memory;
        let grown = |used: u64| used.checked_add(bytes).filter(|used| used <= bytes_max);
        let fits = bytes == 0 || used.try_update(Ordering::Relaxed, Ordering::Relaxed, grown).is_ok();
        if fits {
            self.bytes += bytes;
        } else if !full.swap(true, Ordering::Relaxed) {
            warn!(
                limit = bytes_max,
                "consumer group memory is full: rejecting new members or offsets; raise groups.bytes_max"
            );
        }
        fits
    }

    /// Takes so much more in any case: it is there already.
    pub(crate) fn add(&mut self, bytes: u64) {
        self.bytes += bytes;
        self.memory.used.fetch_add(bytes, Ordering::Relaxed);
    }

    /// Gives so much back.
    pub(crate) fn give_back(&mut self, bytes: u64) {
        self.bytes -= bytes;
        let before = self.memory.used.fetch_sub(bytes, Ordering::Relaxed);
        // One warning each time it fills up, not one for each client that is refused then.
        if before - bytes < self.memory.bytes_max / 2 {
            self.memory.full.store(false, Ordering::Relaxed);
        }
    }
}

impl Drop for Share {
    fn drop(&mut self) {
        self.give_back(self.bytes);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn what_one_has_another_can_not_get_until_it_is_given_back() {
        let memory = Memory::new(100);
        let (mut one, mut other) = (memory.share(), memory.share());
        assert!(one.grow(60) && !other.grow(41) && other.grow(40));
        assert!(other.grow(0), "what is there may stay");
        one.give_back(10);
        assert!(!other.grow(11) && other.grow(10));
        drop(one);
        assert!(other.grow(50));
        assert_eq!(other.bytes(), 100);
    }

    #[test]
    fn what_is_there_already_counts_though_it_is_too_much() {
        let memory = Memory::new(100);
        let (mut found, mut new) = (memory.share(), memory.share());
        found.add(150);
        assert!(!new.grow(1));
        found.give_back(60);
        assert!(new.grow(10));
    }
}
