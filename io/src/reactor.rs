//! A backend's operations as futures, and the shard's background tasks.
//!
//! [`Reactor`] owns the backend of one shard. An operation started through it is a [`Pending`], which a task
//! awaits as a future, or which the commit path polls once per turn. Tasks run on the same thread, between
//! turns, so they need neither `Send` nor locks.

mod futures;

use std::any::Any;
use std::cell::{Cell, RefCell};
use std::collections::BTreeMap;
use std::future::Future;
use std::io;
use std::marker::PhantomData;
use std::panic::{AssertUnwindSafe, catch_unwind, resume_unwind};
use std::path::{Path, PathBuf};
use std::pin::Pin;
use std::rc::Rc;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::task::{Context, Poll, Waker};

use async_executor::LocalExecutor;
use slab::Slab;

pub use self::futures::{Pending, Sleep};
use crate::any_backend::AnyBackend;
use crate::backend::{
    Backend, Buffer, Completion, Durability, Entry, FileId, Nanos, Op, OpenMode, Reply, Tag,
};
use crate::memory::AlignedBuf;
use crate::wake::Wake;

enum Slot {
    Waiting(Option<Waker>),
    Done(Completion),
    /// The `Pending` was dropped. The buffer is freed when the operation completes.
    Abandoned,
}

struct Inner {
    backend: RefCell<AnyBackend>,
    slots: RefCell<Slab<Slot>>,
    /// The serial number of the operation in each slot, and whether it is a read.
    serials: RefCell<Vec<(u64, bool)>>,
    next_serial: Cell<u64>,
    writes_ended: Cell<u64>,
    reaped: RefCell<Vec<Completion>>,
    /// Keyed by deadline and timer id.
    timers: RefCell<BTreeMap<(Nanos, u64), Waker>>,
    next_timer: Cell<u64>,
    /// `None` after `shutdown`, which breaks the reference cycle between the reactor and its tasks.
    tasks: RefCell<Option<Rc<LocalExecutor<'static>>>>,
    /// Whether a task has asked for the present call of `run_tasks` to end.
    is_turn_over: Cell<bool>,
    /// The payload of the first panic in a task.
    panic: RefCell<Option<Box<dyn Any + Send>>>,
}

/// Remembers that a future was woken, and wakes the shard's thread for it.
pub struct Bell {
    rung: AtomicBool,
    wake: Arc<Wake>,
}

impl Bell {
    /// A bell that wakes the shard that `wake` belongs to.
    #[must_use]
    pub fn new(wake: Arc<Wake>) -> Arc<Bell> {
        Arc::new(Bell { rung: AtomicBool::new(false), wake })
    }

    /// Whether it was rung since the last call.
    #[must_use]
    pub fn take(&self) -> bool {
        self.rung.swap(false, Ordering::AcqRel)
    }
}

impl std::task::Wake for Bell {
    fn wake(self: Arc<Self>) {
        self.rung.store(true, Ordering::Release);
        self.wake.notify();
    }
}

/// The backend of one shard, its operations in flight and its background tasks. Clones share it.
///
/// `B` only gives [`with_backend`](Self::with_backend) its type. Code that takes a plain `Reactor` is
/// compiled once for all backends.
pub struct Reactor<B: Backend = AnyBackend> {
    inner: Rc<Inner>,
    backend: PhantomData<fn() -> B>,
}

impl<B: Backend> Clone for Reactor<B> {
    fn clone(&self) -> Self {
        Reactor { inner: self.inner.clone(), backend: PhantomData }
    }
}

impl<B: Backend> Reactor<B> {
    /// Takes over a backend.
    pub fn new(backend: B) -> Self {
        Reactor {
            inner: Rc::new(Inner {
                backend: RefCell::new(AnyBackend::new(backend)),
                slots: RefCell::new(Slab::new()),
                serials: RefCell::new(Vec::new()),
                next_serial: Cell::new(0),
                writes_ended: Cell::new(0),
                reaped: RefCell::new(Vec::new()),
                timers: RefCell::new(BTreeMap::new()),
                next_timer: Cell::new(0),
                tasks: RefCell::new(Some(Rc::new(LocalExecutor::new()))),
                is_turn_over: Cell::new(false),
                panic: RefCell::new(None),
            }),
            backend: PhantomData,
        }
    }

    /// A clone whose type does not name the backend.
    #[must_use]
    pub fn erased(&self) -> Reactor {
        Reactor { inner: self.inner.clone(), backend: PhantomData }
    }

    /// Calls `f` with exclusive access to the backend. Calls must not be nested.
    pub fn with_backend<T>(&self, f: impl FnOnce(&mut B) -> T) -> T {
        f(self.inner.backend.borrow_mut().downcast_mut())
    }

    /// Submits an operation.
    pub fn start(&self, op: Op) -> Pending<B> {
        if matches!(op, Op::Write { .. }) {
            crate::slow_disk::delay_write();
        }
        let key = self.inner.slots.borrow_mut().insert(Slot::Waiting(None));
        let mut serials = self.inner.serials.borrow_mut();
        if serials.len() <= key {
            serials.resize(key + 1, (0, false));
        }
        let serial = self.inner.next_serial.replace(self.inner.next_serial.get() + 1);
        serials[key] = (serial, matches!(op, Op::Read { .. }));
        self.inner.backend.borrow_mut().submit(op, Tag(key as u64));
        Pending { reactor: self.clone(), key, finished: false }
    }

    /// The serial number of the operation that has been in flight the longest, and if that is a read, how
    /// many writes have ended. Neither changes while the device hangs.
    #[must_use]
    pub fn oldest_in_flight(&self) -> Option<(u64, u64)> {
        let (slots, serials) = (self.inner.slots.borrow(), self.inner.serials.borrow());
        let in_flight = slots.iter().filter(|(_, slot)| !matches!(slot, Slot::Done(_)));
        let (serial, is_read) = in_flight.map(|(key, _)| serials[key]).min()?;
        Some((serial, if is_read { self.inner.writes_ended.get() } else { 0 }))
    }

    /// Runs `task` in the background, a step at a time, whenever the shard turns.
    /// After [`shutdown`](Self::shutdown) the task is dropped at once.
    pub fn spawn(&self, task: impl Future<Output = ()> + 'static) {
        self.spawn_boxed(Box::pin(task));
    }

    fn spawn_boxed(&self, mut task: Pin<Box<dyn Future<Output = ()>>>) {
        let Some(tasks) = self.inner.tasks.borrow().clone() else { return };
        let inner = Rc::downgrade(&self.inner);
        let caught = async move {
            let mut step =
                |context: &mut Context<'_>| catch_unwind(AssertUnwindSafe(|| task.as_mut().poll(context)));
            let ended = std::future::poll_fn(|context| match step(context) {
                Ok(Poll::Ready(())) => Poll::Ready(None),
                Ok(Poll::Pending) => Poll::Pending,
                Err(panic) => Poll::Ready(Some(panic)),
            });
            let panic = ended.await;
            if let (Some(panic), Some(inner)) = (panic, inner.upgrade()) {
                inner.panic.borrow_mut().get_or_insert(panic);
            }
        };
        tasks.spawn(caught).detach();
    }

    /// Cancels all background tasks by dropping them. The backend closes when the last clone is dropped.
    pub fn shutdown(&self) {
        let tasks = self.inner.tasks.borrow_mut().take();
        drop(tasks);
        let timers = std::mem::take(&mut *self.inner.timers.borrow_mut());
        drop(timers);
    }

    /// Whether [`shutdown`](Self::shutdown) was called.
    #[must_use]
    pub fn is_shut_down(&self) -> bool {
        self.inner.tasks.borrow().is_none()
    }

    /// Hands requests to the kernel, takes completions and wakes the tasks that wait for them. Returns
    /// whether anything happened.
    pub fn poll_io(&self) -> bool {
        let mut reaped = self.inner.reaped.take();
        let count = self.inner.backend.borrow_mut().poll(&mut reaped);
        for completion in reaped.drain(..) {
            self.settle(completion);
        }
        self.inner.reaped.replace(reaped);
        count > 0 || self.fire_timers()
    }

    fn settle(&self, completion: Completion) {
        let mut slots = self.inner.slots.borrow_mut();
        let key = completion.tag.0 as usize;
        let is_write = completion.buffer.is_some() && matches!(completion.result, Ok(Reply::Done));
        self.inner.writes_ended.update(|count| count + u64::from(is_write));
        match std::mem::replace(&mut slots[key], Slot::Done(completion)) {
            Slot::Waiting(waker) => {
                drop(slots);
                if let Some(waker) = waker {
                    waker.wake();
                }
            }
            Slot::Abandoned => {
                slots.remove(key);
            }
            Slot::Done(_) => unreachable!("an operation completes once"),
        }
    }

    fn fire_timers(&self) -> bool {
        let first = self.inner.timers.borrow().first_key_value().map(|((at, _), _)| *at);
        let Some(first) = first else { return false };
        let now = self.now();
        if first > now {
            return false;
        }
        let mut timers = self.inner.timers.borrow_mut();
        let later = timers.split_off(&(now, u64::MAX));
        let due = std::mem::replace(&mut *timers, later);
        drop(timers);
        due.into_values().for_each(Waker::wake);
        true
    }

    /// Whether any background task is still unfinished.
    #[must_use]
    pub fn has_tasks(&self) -> bool {
        self.inner.tasks.borrow().as_ref().is_some_and(|tasks| !tasks.is_empty())
    }

    /// Lets background tasks take up to `steps` steps. Returns how many they took.
    ///
    /// # Panics
    /// Resumes the panic of a task, so that a failed task is not mistaken for a waiting one.
    pub fn run_tasks(&self, steps: usize) -> usize {
        let Some(tasks) = self.inner.tasks.borrow().clone() else { return 0 };
        self.inner.is_turn_over.set(false);
        let taken = (0..steps).take_while(|_| !self.inner.is_turn_over.get() && tasks.try_tick()).count();
        if let Some(panic) = self.inner.panic.take() {
            resume_unwind(panic);
        }
        taken
    }

    /// Whether the last [`run_tasks`](Self::run_tasks) ended at a [`yield_turn`](Self::yield_turn).
    #[must_use]
    pub fn has_long_steps(&self) -> bool {
        self.inner.is_turn_over.get()
    }

    /// Sleeps until a completion, a wake-up, the next timer or `deadline`.
    pub fn park(&self, deadline: Option<Nanos>) {
        let deadline = self.next_deadline(deadline);
        self.inner.backend.borrow_mut().park(deadline);
    }

    /// Yields the core to other threads. Returns false if polling again is useless.
    pub fn yield_core(&self) -> bool {
        self.inner.backend.borrow().yield_core()
    }

    /// Whether truncating a file blocks this thread no more than closing one does: see
    /// [`Backend::truncates_aside`].
    #[must_use]
    pub fn truncates_aside(&self) -> bool {
        self.inner.backend.borrow().truncates_aside()
    }

    /// As [`park`](Self::park), without blocking the thread when the backend lives in an executor.
    pub async fn idle(&self, deadline: Option<Nanos>) {
        let deadline = self.next_deadline(deadline);
        let idle = self.inner.backend.borrow_mut().idle(deadline);
        idle.await;
    }

    /// Waits at most `micros` µs until no operation is in flight, without blocking the executor's thread.
    /// Returns false on a timeout.
    pub async fn settled_within(&self, micros: u64) -> bool {
        let until = self.now().plus_us(micros);
        while self.inner.backend.borrow().in_flight() > 0 {
            if self.now() >= until {
                return false;
            }
            if !self.poll_io() {
                self.idle(Some(until)).await;
            }
        }
        true
    }

    fn next_deadline(&self, deadline: Option<Nanos>) -> Option<Nanos> {
        let timers = self.inner.timers.borrow();
        timers.first_key_value().map(|((at, _), _)| *at).into_iter().chain(deadline).min()
    }

    /// Runs `future` to completion on this thread, and drives the reactor's I/O and tasks meanwhile.
    pub fn block_on<T>(&self, future: impl Future<Output = T>) -> T {
        let mut future = std::pin::pin!(future);
        let wake = self.wake();
        let bell = Bell::new(wake.clone());
        let waker = Waker::from(bell.clone());
        let mut context = Context::from_waker(&waker);
        loop {
            if let Poll::Ready(value) = future.as_mut().poll(&mut context) {
                return value;
            }
            let ran = self.run_tasks(64) > 0;
            if !self.poll_io() && !ran {
                wake.prepare();
                if !bell.take() {
                    self.park(None);
                }
                wake.finish();
            }
        }
    }

    /// Runs `future` to its end in an executor whose thread must not block.
    pub async fn drive<T>(&self, future: impl Future<Output = T>) -> T {
        let mut future = std::pin::pin!(future);
        let wake = self.wake();
        let bell = Bell::new(wake.clone());
        let waker = Waker::from(bell.clone());
        loop {
            if let Poll::Ready(value) = future.as_mut().poll(&mut Context::from_waker(&waker)) {
                return value;
            }
            let ran = self.run_tasks(64) > 0;
            if !self.poll_io() && !ran {
                wake.prepare();
                let deadline = if bell.take() { Some(Nanos(0)) } else { None };
                self.idle(deadline).await;
                wake.finish();
            } else {
                // Yield to the executor, because operations make progress only while it runs.
                self.idle(Some(Nanos(0))).await;
            }
        }
    }

    /// Waits for `micros` µs of the backend's clock.
    pub fn sleep_us(&self, micros: u64) -> Sleep<B> {
        let id = self.inner.next_timer.get();
        self.inner.next_timer.set(id.wrapping_add(1));
        Sleep { reactor: self.clone(), at: self.now().plus_us(micros), id }
    }

    /// As [`yield_now`](Self::yield_now), but no task takes another step in this turn. Call it between steps
    /// that take tens of microseconds, so that a commit waits for at most one of them.
    pub async fn yield_turn(&self) {
        self.inner.is_turn_over.set(true);
        self.yield_now().await;
    }

    /// Ends the caller's step. A turn of the shard runs a few steps.
    pub async fn yield_now(&self) {
        let mut yielded = false;
        std::future::poll_fn(|context| {
            if std::mem::replace(&mut yielded, true) {
                return Poll::Ready(());
            }
            context.waker().wake_by_ref();
            Poll::Pending
        })
        .await;
    }

    /// The backend's monotonic clock.
    #[must_use]
    pub fn now(&self) -> Nanos {
        self.inner.backend.borrow().now()
    }

    /// The backend's wall clock, milliseconds since the Unix epoch.
    #[must_use]
    pub fn wall_ms(&self) -> i64 {
        self.inner.backend.borrow().wall_ms()
    }

    /// The handle with which other threads wake this reactor's thread.
    #[must_use]
    pub fn wake(&self) -> Arc<Wake> {
        self.inner.backend.borrow().wake()
    }

    /// Random bits.
    #[must_use]
    pub fn random(&self) -> u64 {
        self.inner.backend.borrow_mut().random()
    }

    /// Opens a file; returns its id and length.
    ///
    /// # Errors
    /// The operating system's error, such as `NotFound`, `AlreadyExists` or `PermissionDenied`.
    pub async fn open(&self, path: impl AsRef<Path>, mode: OpenMode) -> io::Result<(FileId, u64)> {
        match self.start(Op::Open { path: path.as_ref().to_owned(), mode }).await.result? {
            Reply::Opened { file, len } => Ok((file, len)),
            other => unreachable!("open answered {other:?}"),
        }
    }

    /// Fills `buf` from `position`; returns it with the bytes read.
    pub async fn read(
        &self,
        file: FileId,
        position: u64,
        buf: AlignedBuf,
    ) -> (AlignedBuf, io::Result<usize>) {
        let done = self.start(Op::Read { file, position, buf }).await;
        let Some(Buffer::Aligned(buf)) = done.buffer else { unreachable!("a read gives its buffer back") };
        let len = done.result.map(|reply| match reply {
            Reply::Read(len) => len,
            other => unreachable!("read answered {other:?}"),
        });
        (buf, len)
    }

    /// Writes all of `buf`; returns it with the result.
    pub async fn write(
        &self,
        file: FileId,
        position: u64,
        buf: AlignedBuf,
        durability: Durability,
    ) -> (AlignedBuf, io::Result<()>) {
        let done = self.start(Op::Write { file, position, buf: Buffer::Aligned(buf), durability }).await;
        let Some(Buffer::Aligned(buf)) = done.buffer else { unreachable!("a write gives its buffer back") };
        (buf, done.result.map(drop))
    }

    /// Lists a directory in name order; a directory that does not exist is empty.
    ///
    /// # Errors
    /// Any other I/O error.
    pub async fn list(&self, path: impl Into<PathBuf>) -> io::Result<Vec<Entry>> {
        match self.start(Op::List { path: path.into() }).await.result {
            Ok(Reply::Listed(entries)) => Ok(entries),
            Ok(other) => unreachable!("list answered {other:?}"),
            Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(Vec::new()),
            Err(error) => Err(error),
        }
    }

    /// Runs an operation that has no result value, such as a sync, rename, remove or close.
    ///
    /// # Errors
    /// The operation's I/O error.
    pub async fn run(&self, op: Op) -> io::Result<()> {
        self.start(op).await.result.map(drop)
    }
}
