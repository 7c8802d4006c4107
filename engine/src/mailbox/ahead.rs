//! Read-ahead for lagging readers: its memory budget, and the predicted start of the next fetch.
//!
//! A reader reserves a share for fetches of the usual size. A fetch always returns a whole batch, so it may
//! be larger. The reader then gets no prediction, and so sends no further fetch, unless the budget also has
//! room for the excess.

use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, OnceLock};

use crate::ids::Offset;

/// The size of one read-ahead fetch. It takes a single device request while no commits are active.
pub(crate) const AHEAD_FETCH_BYTES: u32 = 1 << 20;
/// The most fetches that one reader has in flight.
pub(crate) const AHEAD_FETCHES_MAX: usize = 4;
/// The fetches that a reader holds in total: those in flight, and the one that it is processing.
const AHEAD_HELD: u64 = AHEAD_FETCHES_MAX as u64 + 1;
/// The smallest share of the budget.
pub(crate) const AHEAD_BYTES_MIN: usize = AHEAD_HELD as usize * AHEAD_FETCH_BYTES as usize;

/// Bytes that a shard's readers may still use to read ahead.
#[derive(Debug)]
pub(crate) struct AheadBudget {
    free: AtomicU64,
    /// The usual size of a fetch.
    fetch_bytes: u64,
}

impl AheadBudget {
    /// All readers share `bytes_max`. A fetch counts as `fetch_bytes` or `AHEAD_FETCH_BYTES`, whichever is
    /// larger.
    pub(crate) fn new(bytes_max: u64, fetch_bytes: u32) -> Arc<AheadBudget> {
        let fetch_bytes = fetch_bytes.max(AHEAD_FETCH_BYTES).into();
        Arc::new(AheadBudget { free: AtomicU64::new(bytes_max), fetch_bytes })
    }

    /// Reserves one reader's share, or returns `None` if too little is left.
    pub(crate) fn take(self: &Arc<AheadBudget>) -> Option<Ahead> {
        self.reserve(AHEAD_HELD * self.fetch_bytes).map(Box::new)
    }

    fn reserve(self: &Arc<AheadBudget>, bytes: u64) -> Option<Reservation> {
        self.free.try_update(Ordering::Relaxed, Ordering::Relaxed, |free| free.checked_sub(bytes)).ok()?;
        Some(Reservation { budget: self.clone(), bytes })
    }
}

/// One reader's share of the budget. It is boxed, because most readers have none.
pub(crate) type Ahead = Box<Reservation>;

/// A part of the budget. Dropping it releases that part.
#[derive(Debug)]
pub(crate) struct Reservation {
    budget: Arc<AheadBudget>,
    bytes: u64,
}

impl Drop for Reservation {
    fn drop(&mut self) {
        let free = self.budget.free.fetch_add(self.bytes, Ordering::Relaxed);
        assert!(free.checked_add(self.bytes).is_some(), "only reserved bytes are released");
    }
}

/// The predicted end offset of a fetch, set before its bytes are read so that the next fetch can start early.
/// The reader must check the prediction against the response.
#[derive(Debug)]
pub(crate) struct Promise {
    next: AtomicU64,
    /// What the fetch takes beyond the usual size, until the reader has its response.
    excess: OnceLock<Reservation>,
}

impl Promise {
    pub(crate) fn new() -> Promise {
        Promise { next: AtomicU64::new(u64::MAX), excess: OnceLock::new() }
    }

    /// Predicts the end of a fetch of `bytes`, if `budget` has room for them.
    pub(crate) fn set(&self, next: Offset, bytes: u64, budget: &Arc<AheadBudget>) {
        if bytes > budget.fetch_bytes {
            let Some(excess) = budget.reserve(bytes - budget.fetch_bytes) else { return };
            // A repeated read of the same batch has its reservation already.
            drop(self.excess.set(excess));
        }
        self.next.store(next.0, Ordering::Release);
    }

    pub(crate) fn get(&self) -> Option<Offset> {
        Some(self.next.load(Ordering::Acquire)).filter(|next| *next != u64::MAX).map(Offset)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_budget_is_given_back_with_the_reader() {
        let budget = AheadBudget::new(2 * AHEAD_HELD * u64::from(AHEAD_FETCH_BYTES) - 1, 4096);
        let first = budget.take().unwrap();
        assert!(budget.take().is_none());
        drop(first);
        assert!(budget.take().is_some());
    }

    #[test]
    fn a_large_batch_is_followed_by_a_fetch_only_while_the_budget_holds_it() {
        let budget = AheadBudget::new(11 << 20, 0);
        let _reader = budget.take().unwrap();
        let promised = |bytes| {
            let promise = Promise::new();
            promise.set(Offset(7), bytes, &budget);
            promise.get().map(|_| promise)
        };
        let in_flight = [promised(4 << 20).unwrap(), promised(4 << 20).unwrap()];
        assert!(promised(4 << 20).is_none() && promised(1 << 20).is_some());
        drop(in_flight);
        assert!(promised(8 << 20).is_none() && promised(7 << 20).is_some());
    }

    #[test]
    fn larger_fetches_take_more_of_the_budget() {
        let budget = AheadBudget::new(5 * (64 << 20), 64 << 20);
        let first = budget.take().unwrap();
        assert!(budget.take().is_none());
        drop(first);
        assert!(budget.take().is_some());
    }
}
