//! A simulated process, which gives a program substitutes for its threads, files and network.

use std::any::Any;
use std::cell::{Cell, RefCell};
use std::rc::Rc;

use super::{SimBackend, SimDisk, SimOptions, system};
use crate::backend::Nanos;

/// The limit for a blocking call, ns. A longer one waits for something other than a shard, and would hang.
const BLOCKED_NS_MAX: u64 = 60_000_000_000;

thread_local! {
    static CURRENT: RefCell<Option<Rc<Process>>> = const { RefCell::new(None) };
}

/// How one step of a shard's loop ended.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub enum Step {
    /// It did some work.
    Busy,
    /// It had nothing to do, and has parked its backend.
    Idle,
    /// It has closed.
    Ended,
}

/// Stands in for the threads of one engine.
struct Shards {
    id: u128,
    disk: SimDisk,
    step: Box<dyn FnMut() -> Step>,
    wakes_at: Nanos,
}

/// One of several programs that share a thread and a [virtual clock](system).
///
/// Code that would start a thread, or open a file, a socket or an object store, first asks for the
/// [current](Self::current) process, and takes its substitute from there.
pub struct Process {
    disk: SimDisk,
    shards: RefCell<Vec<Shards>>,
    /// The substitutes that higher crates define, by type.
    services: Vec<Rc<dyn Any>>,
    entered_at: Cell<Nanos>,
}

impl Process {
    /// A process whose data directory is `disk`.
    #[must_use]
    pub fn new(disk: SimDisk, services: Vec<Rc<dyn Any>>) -> Rc<Process> {
        Rc::new(Process { disk, shards: RefCell::default(), services, entered_at: Cell::default() })
    }

    /// The process that this thread runs. Outside the test build this is a constant `None`.
    #[inline]
    #[must_use]
    pub fn current() -> Option<Rc<Process>> {
        if cfg!(feature = "planted") { CURRENT.try_with(|it| it.borrow().clone()).ok()? } else { None }
    }

    /// The current process's service of this type.
    ///
    /// # Panics
    /// If there is a process without one: it must not reach the real host.
    #[inline]
    #[must_use]
    pub fn service<T: Any>() -> Option<Rc<T>> {
        let found = Process::current()?.services.iter().find_map(|it| it.clone().downcast().ok());
        Some(found.expect("a simulated process has every service that it uses"))
    }

    /// Runs `work` as this process, whose time of day is [that of its disk](SimDisk::shift_wall_ms).
    pub fn enter<T>(self: &Rc<Self>, work: impl FnOnce() -> T) -> T {
        self.entered_at.set(system::now());
        let outer = CURRENT.replace(Some(self.clone()));
        let outer_shift_ms = system::WALL_SHIFT_MS.replace(self.disk.state.borrow().wall_shift_ms);
        let result = work();
        system::WALL_SHIFT_MS.set(outer_shift_ms);
        CURRENT.set(outer);
        result
    }

    /// Its data directory.
    #[must_use]
    pub fn disk(&self) -> &SimDisk {
        &self.disk
    }

    pub(crate) fn read_file(&self, name: &str) -> Option<Vec<u8>> {
        self.disk.contents(name)
    }

    pub(crate) fn replace_file(&self, name: &str, bytes: &[u8]) {
        self.disk.put(name, bytes);
    }

    /// A disk that stands in for files in memory.
    #[must_use]
    pub fn memory() -> SimDisk {
        SimDisk::with_options(0, SimOptions { latency_ns_min: 0, latency_ns_max: 0, ..SimOptions::kind() })
    }

    /// A backend on the virtual clock. It gets fresh random bits, even on a restored copy of a disk.
    #[must_use]
    pub fn backend(disk: &SimDisk) -> SimBackend {
        align_clocks(disk);
        disk.state.borrow_mut().entropy = super::SimRandom::new(system::random(), "entropy");
        disk.backend()
    }

    /// Takes over the loop of an engine's shards.
    pub fn spawn_shards(&self, id: u128, disk: SimDisk, step: Box<dyn FnMut() -> Step>) {
        self.shards.borrow_mut().push(Shards { id, disk, step, wakes_at: Nanos(0) });
    }

    /// Blocks until that loop has ended.
    pub fn join_shards(&self, id: u128) {
        while self.shards.borrow().iter().any(|it| it.id == id) {
            self.block();
        }
    }

    /// Drops the shards without closing them, as a kill would.
    pub fn kill_shards(&self) {
        drop(self.shards.take());
    }

    /// Runs the shards until they are idle. Returns whether they did any work.
    pub fn run_shards(&self) -> bool {
        let (mut all, mut has_worked) = (self.shards.take(), false);
        all.retain_mut(|shards| {
            loop {
                align_clocks(&shards.disk);
                // A shard in memory has a disk of its own, but the same time of day.
                let wall_shift_ms = self.disk.state.borrow().wall_shift_ms;
                shards.disk.state.borrow_mut().wall_shift_ms = wall_shift_ms;
                shards.disk.state.borrow_mut().alarm = Some(0);
                let step = (shards.step)();
                shards.wakes_at = Nanos(shards.disk.state.borrow_mut().alarm.take().unwrap_or(0));
                has_worked |= step != Step::Idle;
                if step != Step::Busy {
                    return step == Step::Idle;
                }
            }
        });
        self.shards.replace(all);
        has_worked
    }

    /// When a shard has its next completion or timer.
    #[must_use]
    pub fn shards_wake_at(&self) -> Nanos {
        self.shards.borrow().iter().map(|it| it.wakes_at).min().unwrap_or(Nanos(u64::MAX))
    }

    /// Stands in for parking a thread that waits for a shard. Time passes, but no other process runs.
    ///
    /// # Panics
    /// If the shards do not end the wait.
    pub fn block(&self) {
        if !self.run_shards() {
            let next = self.shards_wake_at();
            assert!(
                next.since(self.entered_at.get()) < BLOCKED_NS_MAX,
                "a blocking call waits for something other than the local disk: await it instead"
            );
            system::advance_to(next);
        }
    }
}

fn align_clocks(disk: &SimDisk) {
    system::advance_to(disk.now());
    disk.state.borrow_mut().now = system::now().0;
}
