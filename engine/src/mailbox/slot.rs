//! A one-shot slot for a response, filled by a shard and taken by the caller. It needs no async runtime.

use std::cell::Cell;
use std::future::Future;
use std::pin::Pin;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex, MutexGuard};
use std::task::{Context, Poll, Waker};
use std::thread::ThreadId;
use std::time::Duration;

use crossbeam_queue::ArrayQueue;
use thalweg_io::monotonic;
use thalweg_io::mutex::{lock, unpoisoned};
use thalweg_io::parker::Parker;
use thalweg_io::sim::Process;
use thalweg_io::spin::SpinWait;

use crate::mailbox::burst;

/// Tracks whether a caller took a response. If not, the receipt is dropped without a call to `received`.
pub(crate) trait Receipt: Send {
    /// Called when the caller takes the response.
    fn received(&mut self);
}

struct Inside<T> {
    value: Option<T>,
    /// Only a refusal has one.
    receipt: Option<Box<dyn Receipt>>,
    waker: Option<Waker>,
}

/// Passes one response from a shard to a caller.
pub(crate) struct Slot<T> {
    ready: AtomicBool,
    inside: Mutex<Inside<T>>,
}

impl<T> Slot<T> {
    pub(crate) fn new() -> Slot<T> {
        let inside = Inside { value: None, receipt: None, waker: None };
        Slot { ready: AtomicBool::new(false), inside: Mutex::new(inside) }
    }

    fn lock(&self) -> MutexGuard<'_, Inside<T>> {
        // Nothing panics while it holds the lock, and the contents are always consistent.
        lock(&self.inside)
    }

    /// Gives the response a receipt. Called before the slot is filled.
    pub(crate) fn track(&self, receipt: impl Receipt + 'static) {
        self.lock().receipt = Some(Box::new(receipt));
    }

    /// Stores the response and wakes the caller. Called once per use of the slot.
    pub(crate) fn fill(&self, value: T) {
        if let Some(waker) = self.fill_quietly(value) {
            waker.wake();
        }
    }

    /// As [`fill`](Self::fill), but returns the waker instead of calling it.
    #[must_use]
    pub(crate) fn fill_quietly(&self, value: T) -> Option<Waker> {
        let mut inside = self.lock();
        debug_assert!(inside.value.is_none(), "a slot is filled once");
        inside.value = Some(value);
        let waker = inside.waker.take();
        drop(inside);
        self.ready.store(true, Ordering::Release);
        waker
    }

    /// Whether the response has been stored.
    pub(crate) fn is_ready(&self) -> bool {
        self.ready.load(Ordering::Acquire)
    }

    /// Takes the response, or registers the waker to call when it arrives.
    pub(crate) fn poll(&self, context: &mut Context<'_>) -> Poll<T> {
        let mut inside = self.lock();
        match inside.value.take() {
            Some(value) => {
                inside.receipt.take().into_iter().for_each(|mut receipt| receipt.received());
                Poll::Ready(value)
            }
            None => {
                inside.waker = Some(context.waker().clone());
                Poll::Pending
            }
        }
    }

    /// As [`poll`](Self::poll), but leaves the response in the slot.
    pub(crate) fn poll_ready(&self, context: &mut Context<'_>) -> Poll<()> {
        let mut inside = self.lock();
        if inside.value.is_some() {
            return Poll::Ready(());
        }
        inside.waker = Some(context.waker().clone());
        Poll::Pending
    }

    fn reset(&mut self) {
        *self.ready.get_mut() = false;
        let inside = unpoisoned(self.inside.get_mut());
        (inside.value, inside.waker) = (None, None);
    }
}

/// Reusable slots, so that an append allocates nothing in the steady state.
pub(crate) struct SlotPool<T> {
    free: ArrayQueue<Arc<Slot<T>>>,
    /// For the callers that block on these slots.
    pub spin: SpinWait,
}

impl<T> SlotPool<T> {
    pub(crate) fn new(kept_max: usize, spin_us: u32) -> SlotPool<T> {
        SlotPool { free: ArrayQueue::new(kept_max), spin: SpinWait::new(spin_us) }
    }

    pub(crate) fn take(&self) -> Arc<Slot<T>> {
        if let Some(mut slot) = self.free.pop() {
            if let Some(unshared) = Arc::get_mut(&mut slot) {
                unshared.reset();
                return slot;
            }
            // A caller that spins can be back before the shard has dropped its reference.
            self.give_back(slot);
        }
        Arc::new(Slot::new())
    }

    pub(crate) fn give_back(&self, slot: Arc<Slot<T>>) {
        let _ = self.free.push(slot);
    }
}

/// The thread that drives an owned shard.
#[derive(Clone, Copy)]
pub(crate) struct Driver(ThreadId);

impl Driver {
    pub(crate) fn here() -> Driver {
        Driver(std::thread::current().id())
    }

    pub(crate) fn is_here(self) -> bool {
        self.0 == Driver::here().0
    }

    /// Whether the driving thread is polling with `waker` inside [`block_on`], where it would deadlock.
    pub(crate) fn would_sleep(self, waker: &Waker) -> bool {
        is_blocking_with(waker) && self.is_here()
    }
}

/// Whether this thread is polling with `waker` inside [`block_on`], and so has nothing else to do.
pub(crate) fn is_blocking_with(waker: &Waker) -> bool {
    BLOCKING_WITH.get() == Some(waker.data())
}

thread_local! {
    static PARKER: Arc<Parker> = Arc::default();
    /// The waker of the [`block_on`] in progress. Without a destructor, it lasts while the thread exits.
    static BLOCKING_WITH: Cell<Option<*const ()>> = const { Cell::new(None) };
}

/// Runs a future on this thread, which sleeps while there is nothing to do. No runtime is needed. It also
/// works in an exit handler and in the destructor of a thread-local value.
pub fn block_on<F: Future>(future: F) -> F::Output {
    block_with(&PARKER.try_with(Arc::clone).unwrap_or_default(), future)
}

/// As [`block_on`], on the caller's own parker.
pub(crate) fn block_with<F: Future>(parker: &Arc<Parker>, future: F) -> F::Output {
    /// Restores the previous waker, even after a panic.
    struct Restore(Option<*const ()>);
    impl Drop for Restore {
        fn drop(&mut self) {
            BLOCKING_WITH.set(self.0);
        }
    }
    // Read in every call: a thread-local value that a pthread key's destructor uses first is leaked.
    let process = Process::current();
    let waker = Waker::from(parker.clone());
    let _restore = Restore(BLOCKING_WITH.replace(Some(waker.data())));
    let mut context = Context::from_waker(&waker);
    let mut future = std::pin::pin!(future);
    loop {
        match Pin::as_mut(&mut future).poll(&mut context) {
            Poll::Ready(value) => return value,
            Poll::Pending => {
                burst::flush();
                process.as_ref().map_or_else(|| parker.park(None), |process| process.block());
            }
        }
    }
}

/// Polls on this thread until the result is ready, or `timeout` has passed. It sleeps in between.
pub fn poll_for<T>(timeout: Duration, mut poll: impl FnMut(&mut Context<'_>) -> Poll<T>) -> Poll<T> {
    let (start, parker) = (monotonic(), Arc::new(Parker::default()));
    let waker = Waker::from(parker.clone());
    loop {
        let polled = poll(&mut Context::from_waker(&waker));
        let left = timeout.saturating_sub(Duration::from_nanos(monotonic().since(start)));
        if polled.is_ready() || left.is_zero() {
            return polled;
        }
        burst::flush();
        parker.park(Some(left));
    }
}

/// Submits this thread's burst, and sleeps.
pub(crate) fn sleep(duration: Duration) {
    let _ = poll_for(duration, |_| Poll::<()>::Pending);
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_answer_reaches_a_sleeping_thread() {
        let slot = Arc::new(Slot::new());
        let filler = slot.clone();
        let thread = std::thread::spawn(move || filler.fill(7));
        assert_eq!(block_on(std::future::poll_fn(|context| slot.poll(context))), 7);
        thread.join().unwrap();
    }

    #[test]
    fn a_pooled_slot_is_reset_and_not_reused_while_it_is_shared() {
        let pool = SlotPool::new(4, 0);
        let slot = pool.take();
        slot.fill(1);
        let (shared, address) = (slot.clone(), Arc::as_ptr(&slot));
        pool.give_back(slot);
        assert!(!Arc::ptr_eq(&pool.take(), &shared) && shared.is_ready());
        drop(shared);
        let again = pool.take();
        assert!(Arc::as_ptr(&again) == address && !again.is_ready());
    }
}
