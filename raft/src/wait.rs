//! How this crate blocks: on a lock, or on a response of the engine.

use std::cell::RefCell;
use std::rc::Rc;
use std::sync::{Mutex, MutexGuard, PoisonError};

use thalweg::{OwnedShard, Ticket};

thread_local! {
    static SHARD: RefCell<Option<Rc<RefCell<OwnedShard>>>> = const { RefCell::new(None) };
}

/// Runs `work`, and turns `shard` whenever a call of this crate has to wait on this thread. A program that
/// drives an [`OwnedShard`] itself needs this, because no other thread would complete those calls.
pub fn with_shard<T>(shard: &Rc<RefCell<OwnedShard>>, work: impl FnOnce() -> T) -> T {
    /// Also restores after a panic.
    struct Restore(Option<Rc<RefCell<OwnedShard>>>);
    impl Drop for Restore {
        fn drop(&mut self) {
            SHARD.set(self.0.take());
        }
    }
    let _restore = Restore(SHARD.replace(Some(shard.clone())));
    work()
}

pub(crate) fn block_on<F: Future>(future: F) -> F::Output {
    match SHARD.with_borrow(Clone::clone) {
        Some(shard) => shard.borrow_mut().block_on(future),
        None => thalweg::block_on(future),
    }
}

/// As [`block_on`], but it spins first where the engine finds that worthwhile.
pub(crate) fn wait<T>(ticket: Ticket<T>) -> T {
    if SHARD.with_borrow(Option::is_some) { block_on(ticket) } else { ticket.wait() }
}

/// A panic that poisons a lock is reported by its own thread.
pub(crate) fn lock<T: ?Sized>(mutex: &Mutex<T>) -> MutexGuard<'_, T> {
    mutex.lock().unwrap_or_else(PoisonError::into_inner)
}
