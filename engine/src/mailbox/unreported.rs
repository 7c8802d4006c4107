//! Which flushes have yet to report a lost append.

use std::cell::Cell;
use std::collections::VecDeque;
use std::sync::atomic::{AtomicU64, Ordering};

/// A thread that ends without a flush leaves its entry, so only the latest are kept.
const THREADS_MAX: usize = 1024;

/// Identifies the thread that made a call. Unlike `std::thread::current`, it works while the thread exits.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct CallerThread(u64);

impl CallerThread {
    /// The calling thread.
    #[must_use]
    pub fn current() -> CallerThread {
        static NEXT: AtomicU64 = AtomicU64::new(1);
        thread_local! {
            static NUMBER: Cell<u64> = const { Cell::new(0) };
        }
        if NUMBER.get() == 0 {
            NUMBER.set(NEXT.fetch_add(1, Ordering::Relaxed));
        }
        CallerThread(NUMBER.get())
    }
}

/// A loss fails the partition's next flush, because one thread may flush for all. It also fails the next
/// flush of the thread that made the append, so that no other thread can take its report away.
#[derive(Debug, Default)]
#[non_exhaustive]
pub struct Unreported {
    /// The threads that have lost an append, and whether another thread's flush has reported that.
    threads: VecDeque<(CallerThread, bool)>,
}

impl Unreported {
    /// Records that an append of `thread` was lost.
    pub fn add(&mut self, thread: CallerThread) {
        self.forget(thread);
        self.threads.drain(..self.threads.len().saturating_sub(THREADS_MAX - 1));
        self.threads.push_back((thread, false));
    }

    /// Whether a flush of `thread` must fail.
    #[must_use]
    pub fn is_due(&self, thread: CallerThread) -> bool {
        self.threads.iter().any(|(other, is_reported)| *other == thread || !is_reported)
    }

    /// Records that a flush of `thread` has failed.
    pub fn reported_to(&mut self, thread: CallerThread) {
        self.forget(thread);
        self.threads.iter_mut().for_each(|(_, is_reported)| *is_reported = true);
    }

    /// Forgets the losses of `thread`, which knows of them.
    pub(crate) fn forget(&mut self, thread: CallerThread) {
        self.threads.retain(|(other, _)| *other != thread);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_the_latest_threads_are_kept() {
        let mut unreported = Unreported::default();
        (0..=THREADS_MAX as u64).for_each(|number| unreported.add(CallerThread(number)));
        unreported.reported_to(CallerThread(2));
        assert_eq!([0, 1, 2].map(|number| unreported.is_due(CallerThread(number))), [false, true, false]);
    }
}
