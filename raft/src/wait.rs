//! How this crate blocks: on a lock, or on a response of the engine.

use std::cell::RefCell;
use std::mem::ManuallyDrop;
use std::rc::Rc;

use thalweg::{OwnedShard, Ticket};

type Driven = Option<Rc<RefCell<OwnedShard>>>;

thread_local! {
    /// Without a destructor, so that it lasts while the thread exits. It is empty outside [`with_shard`].
    static SHARD: ManuallyDrop<RefCell<Driven>> = const { ManuallyDrop::new(RefCell::new(None)) };
}

fn driven() -> Driven {
    SHARD.with(|it| it.borrow().clone())
}

/// Runs `work`, and turns `shard` whenever a call of this crate has to wait on this thread. A program that
/// drives an [`OwnedShard`] itself needs this, because no other thread would complete those calls.
pub fn with_shard<T>(shard: &Rc<RefCell<OwnedShard>>, work: impl FnOnce() -> T) -> T {
    /// Also restores after a panic.
    struct Restore(Driven);
    impl Drop for Restore {
        fn drop(&mut self) {
            SHARD.with(|it| it.replace(self.0.take()));
        }
    }
    let _restore = Restore(SHARD.with(|it| it.replace(Some(shard.clone()))));
    work()
}

pub(crate) fn block_on<F: Future>(future: F) -> F::Output {
    match driven() {
        Some(shard) => shard.borrow_mut().block_on(future),
        None => thalweg::internal::block_on(future),
    }
}

/// As [`block_on`], but it spins first where the engine finds that worthwhile.
pub(crate) fn wait<T>(ticket: Ticket<T>) -> T {
    if driven().is_some() { block_on(ticket) } else { ticket.wait() }
}
