//! Runs code while the process, or a thread, exits.

use std::cell::Cell;
use std::sync::atomic::{AtomicPtr, Ordering};

/// A `fn()`, or null. Not a `OnceLock`, which a fork could leave locked.
static LAST_WORK: AtomicPtr<()> = AtomicPtr::new(std::ptr::null_mut());

// SAFETY: the section holds pointers to C functions without arguments. Its number is the priority: this
// function runs after the destructors that have none.
#[unsafe(link_section = ".fini_array.00101")]
#[used]
static DESTRUCTOR: extern "C" fn() = run_last_work;

extern "C" fn run_last_work() {
    // SAFETY: only `at_process_exit` stores a pointer, and an `Option<fn()>` is `None` if it is null.
    let work = unsafe { std::mem::transmute::<*mut (), Option<fn()>>(LAST_WORK.load(Ordering::Acquire)) };
    if let Some(work) = work {
        drop(std::panic::catch_unwind(work));
    }
}

/// Sets the one function that runs when the process calls `exit` or returns from `main`, also in a forked
/// child. Unlike an `atexit` handler, it runs after all of the program's own, whenever those were registered.
pub fn at_process_exit(work: fn()) {
    // A linker takes from a static library only the objects that something refers to.
    std::hint::black_box(&DESTRUCTOR);
    LAST_WORK.store(work as *mut (), Ordering::Release);
}

struct AtExit(Cell<Option<Box<dyn FnOnce()>>>);

impl Drop for AtExit {
    fn drop(&mut self) {
        self.0.take().into_iter().for_each(|work| work());
    }
}

thread_local! {
    static AT_EXIT: AtExit = const { AtExit(Cell::new(None)) };
}

/// For tests: runs `work` on a new thread, and the closure that it returns in that thread's last destructor.
/// The thread-local values are then gone, as they are in an `atexit` handler. A panic aborts.
pub fn run_then_at_exit<F: FnOnce() + 'static>(work: impl FnOnce() -> F + Send + 'static) {
    // The value that is used first is destroyed last.
    let thread = std::thread::spawn(|| AT_EXIT.with(|last| last.0.set(Some(Box::new(work())))));
    thread.join().unwrap_or_else(|panic| std::panic::resume_unwind(panic));
}
