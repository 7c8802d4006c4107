//! Keeps a forked child away from its parent's log.
//!
//! A child has copies of the parent's handles and descriptors, but none of its threads, which may have held
//! any lock. A `pthread_atfork` handler marks all of that as inherited, so a check costs one load. A raw
//! `clone(2)` or `_Fork` runs no handler, and is not detected.

use std::cell::Cell;
use std::mem::ManuallyDrop;
use std::ops::{Deref, DerefMut};
use std::os::fd::{AsRawFd, RawFd};
use std::sync::atomic::{AtomicBool, AtomicPtr, AtomicU32, Ordering};
use std::sync::{Mutex, MutexGuard, RwLock, RwLockWriteGuard};

use crate::descriptors::reserve_stdio;
use crate::mutex::{lock, unpoisoned};

/// Incremented in the child at each fork.
static GENERATION: AtomicU32 = AtomicU32::new(0);
/// The descriptors of every [`CloseOnFork`]. Locked only inside [`GATE`].
static DESCRIPTORS: Mutex<Vec<RawFd>> = Mutex::new(Vec::new());
/// Shared while such a descriptor is opened or closed, and exclusive during a fork.
static GATE: RwLock<()> = RwLock::new(());

thread_local! {
    /// Holds `GATE` during a fork. It has no destructor, so that a thread can also fork while it exits.
    static FORKING: Cell<Option<ManuallyDrop<RwLockWriteGuard<'static, ()>>>> = const { Cell::new(None) };
}

fn descriptors() -> MutexGuard<'static, Vec<RawFd>> {
    lock(&DESCRIPTORS)
}

/// Racing threads may each install the handlers, which is harmless. A `Once` could be left locked in a child.
fn install_handlers() {
    static IS_INSTALLED: AtomicBool = AtomicBool::new(false);
    if !IS_INSTALLED.load(Ordering::Acquire) {
        // SAFETY: the handlers do not unwind, and the child's handler waits for no other thread.
        let code = unsafe { libc::pthread_atfork(Some(close_gate), Some(open_gate), Some(enter_child)) };
        IS_INSTALLED.store(code == 0, Ordering::Release);
    }
}

extern "C" fn close_gate() {
    let close = || ManuallyDrop::new(unpoisoned(GATE.write()));
    FORKING.set(Some(FORKING.take().unwrap_or_else(close)));
}

extern "C" fn open_gate() {
    drop(FORKING.take().map(ManuallyDrop::into_inner));
}

extern "C" fn enter_child() {
    GENERATION.fetch_add(1, Ordering::Relaxed);
    for fd in descriptors().drain(..) {
        // SAFETY: the child has one thread, and the descriptor's owner never closes it there. A placeholder
        // takes the number, so that it cannot come to mean another file.
        unsafe {
            libc::close(fd);
            let placeholder = libc::eventfd(0, libc::EFD_CLOEXEC | libc::EFD_NONBLOCK);
            if placeholder >= 0 && placeholder != fd {
                libc::dup3(placeholder, fd, libc::O_CLOEXEC);
                libc::close(placeholder);
            }
        }
    }
    open_gate();
}

/// The process in which something was created.
#[derive(Clone, Copy, Debug)]
#[non_exhaustive]
pub struct Origin(u32);

impl Origin {
    /// This process.
    #[must_use]
    pub fn current() -> Origin {
        install_handlers();
        Origin(GENERATION.load(Ordering::Relaxed))
    }

    /// Whether the caller is a forked child of that process.
    #[inline]
    #[must_use]
    pub fn is_inherited(self) -> bool {
        self.0 != GENERATION.load(Ordering::Relaxed)
    }
}

/// A value whose destructor runs only in the process that created it. A forked child leaks it.
#[derive(Debug)]
#[non_exhaustive]
pub struct ProcessLocal<T> {
    value: ManuallyDrop<T>,
    origin: Origin,
}

impl<T> ProcessLocal<T> {
    /// Binds `value` to this process.
    pub fn new(value: T) -> ProcessLocal<T> {
        ProcessLocal { value: ManuallyDrop::new(value), origin: Origin::current() }
    }

    /// See [`Origin::is_inherited`].
    pub fn is_inherited(&self) -> bool {
        self.origin.is_inherited()
    }
}

impl<T> Deref for ProcessLocal<T> {
    type Target = T;

    fn deref(&self) -> &T {
        &self.value
    }
}

impl<T> DerefMut for ProcessLocal<T> {
    fn deref_mut(&mut self) -> &mut T {
        &mut self.value
    }
}

impl<T> Drop for ProcessLocal<T> {
    fn drop(&mut self) {
        if !self.is_inherited() {
            // SAFETY: the value is not used again.
            unsafe { ManuallyDrop::drop(&mut self.value) };
        }
    }
}

/// A descriptor that a forked child does not keep, because it holds a lock.
///
/// An explicit unlock at close would not be enough: a killed parent unlocks nothing, and a ring has to keep
/// the directory locked until its writes have completed.
#[derive(Debug)]
pub(crate) struct CloseOnFork<T: AsRawFd>(ManuallyDrop<ProcessLocal<T>>);

impl<T: AsRawFd> CloseOnFork<T> {
    /// A fork waits for `open`, which must not create or drop another `CloseOnFork`.
    pub(crate) fn open<E>(open: impl FnOnce() -> Result<T, E>) -> Result<CloseOnFork<T>, E> {
        install_handlers();
        let _no_fork = GATE.read();
        reserve_stdio();
        let value = open()?;
        descriptors().push(value.as_raw_fd());
        Ok(CloseOnFork(ManuallyDrop::new(ProcessLocal::new(value))))
    }
}

impl<T: AsRawFd> Deref for CloseOnFork<T> {
    type Target = T;

    fn deref(&self) -> &T {
        &self.0
    }
}

impl<T: AsRawFd> DerefMut for CloseOnFork<T> {
    fn deref_mut(&mut self) -> &mut T {
        &mut self.0
    }
}

impl<T: AsRawFd> Drop for CloseOnFork<T> {
    fn drop(&mut self) {
        if !self.0.is_inherited() {
            let _no_fork = GATE.read();
            descriptors().retain(|fd| *fd != self.0.as_raw_fd());
            // SAFETY: the value is not used again.
            unsafe { ManuallyDrop::drop(&mut self.0) };
        }
    }
}

/// A mutex for a `static`. A forked child gets a new one with the default value.
#[derive(Debug, Default)]
#[non_exhaustive]
pub struct ProcessMutex<T>(AtomicPtr<(Origin, Mutex<T>)>);

impl<T: Default + Send> ProcessMutex<T> {
    /// Allocates nothing before the first use.
    #[must_use]
    pub const fn new() -> ProcessMutex<T> {
        ProcessMutex(AtomicPtr::new(std::ptr::null_mut()))
    }

    /// Locks the mutex, even if it is poisoned.
    pub fn lock(&'static self) -> MutexGuard<'static, T> {
        loop {
            let known = self.0.load(Ordering::Acquire);
            // SAFETY: the pointer is null, or was published below and is never freed.
            let own = unsafe { known.as_ref() }.filter(|(origin, _)| !origin.is_inherited());
            if let Some((_, mutex)) = own {
                return lock(mutex);
            }
            let new = Box::into_raw(Box::new((Origin::current(), Mutex::default())));
            if self.0.compare_exchange(known, new, Ordering::Release, Ordering::Relaxed).is_err() {
                // SAFETY: the exchange failed, so no other thread has seen `new`.
                drop(unsafe { Box::from_raw(new) });
            }
        }
    }
}
