//! Read-ahead for lagging readers: its memory budget, and the predicted start of the next fetch.

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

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
    /// The bytes that one reader reserves.
    each: u64,
}

impl AheadBudget {
    /// All readers share `bytes_max`. A fetch counts as `fetch_bytes` or `AHEAD_FETCH_BYTES`, whichever is
    /// larger.
    pub(crate) fn new(bytes_max: u64, fetch_bytes: u32) -> Arc<AheadBudget> {
        let each = AHEAD_HELD * u64::from(fetch_bytes.max(AHEAD_FETCH_BYTES));
        Arc::new(AheadBudget { free: AtomicU64::new(bytes_max), each })
    }

    /// Reserves one reader's share, or returns `None` if too little is left.
    pub(crate) fn take(self: &Arc<AheadBudget>) -> Option<Ahead> {
        let less = |free: u64| free.checked_sub(self.each);
        self.free.try_update(Ordering::Relaxed, Ordering::Relaxed, less).ok()?;
        Some(Ahead(self.clone()))
    }
}

/// One reader's share of the budget. Dropping it releases the share.
#[derive(Debug)]
pub(crate) struct Ahead(Arc<AheadBudget>);

impl Drop for Ahead {
    fn drop(&mut self) {
        self.0.free.fetch_add(self.0.each, Ordering::Relaxed);
    }
}

/// The predicted end offset of a fetch, set before its bytes are read so that the next fetch can start early.
/// The reader must check the prediction against the response.
#[derive(Debug)]
pub(crate) struct Promise(AtomicU64);

impl Promise {
    pub(crate) fn new() -> Promise {
        Promise(AtomicU64::new(u64::MAX))
    }

    pub(crate) fn set(&self, next: Offset) {
        self.0.store(next.0, Ordering::Release);
    }

    pub(crate) fn get(&self) -> Option<Offset> {
        Some(self.0.load(Ordering::Acquire)).filter(|next| *next != u64::MAX).map(Offset)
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
    fn larger_fetches_take_more_of_the_budget() {
        let budget = AheadBudget::new(5 * (64 << 20), 64 << 20);
        let first = budget.take().unwrap();
        assert!(budget.take().is_none());
        drop(first);
        assert!(budget.take().is_some());
    }
}
