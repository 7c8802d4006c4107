//! Runs programs and events in the order of virtual time, and skips the time between them.
//!
//! Each program has a tokio runtime of its own, so that a kill drops all its tasks and a pause stops them.
//!
//! A node finds its process in its thread's context. Without the feature `planted` that lookup is a constant
//! `None`, and without `sim` the simulated disk and stores are not compiled. The test binary replaces
//! `clock_gettime` and `getrandom`, which also covers openraft, `HashMap` and `select!`. It replaces
//! `epoll_wait` to learn each runtime's next timer.
//!
//! This follows turmoil's design. We do not use turmoil (0.7) itself, because it polls every host at a fixed
//! tick, even an idle one, and cannot pause a host. The engine's disk needs microseconds and the timeouts
//! need minutes, so no tick suits both. mad-turmoil reads turmoil's clock and takes one seed per process, and
//! madsim needs a second build.

use std::cell::{Cell, RefCell};
use std::collections::BTreeMap;
use std::rc::{Rc, Weak};
use std::task::{Context, Waker};

use thalweg_io::Nanos;
use thalweg_io::sim::{Process, system};
use tokio::runtime::{Builder, LocalOptions, LocalRuntime};

const NEVER: Nanos = Nanos(u64::MAX);

/// By time, and then in the order of scheduling.
type Events = BTreeMap<(Nanos, u64), Box<dyn FnOnce()>>;

thread_local! {
    static PROGRAMS: RefCell<Vec<Rc<Program>>> = RefCell::default();
    static RUNNING: RefCell<Weak<Program>> = RefCell::default();
    static EVENTS: RefCell<Events> = RefCell::default();
    static SCHEDULED: Cell<u64> = Cell::default();
}

/// A broker, an operator's command, or the test with its clients.
pub(super) struct Program {
    name: String,
    process: Rc<Process>,
    runtime: RefCell<Option<LocalRuntime>>,
    runs_at: Cell<Nanos>,
    pub is_paused: Cell<bool>,
    has_ended: Cell<bool>,
}

impl Program {
    /// It ends when `main` returns.
    pub(super) fn spawn(name: String, process: Rc<Process>, main: impl Future + 'static) -> Rc<Program> {
        let runtime = Builder::new_current_thread()
            .enable_all()
            .on_thread_start(refuse_thread)
            .build_local(LocalOptions::default())
            .unwrap();
        runtime.spawn_local(Box::pin(async {
            main.await;
            running().expect("a task runs in its program").end();
        }));
        let (runtime, runs_at) = (RefCell::new(Some(runtime)), Cell::new(system::now()));
        let (is_paused, has_ended) = Default::default();
        let program = Rc::new(Program { name, process, runtime, runs_at, is_paused, has_ended });
        PROGRAMS.with_borrow_mut(|all| all.push(program.clone()));
        program
    }

    /// It takes no further step, and its disk operations in flight may or may not happen.
    pub(super) fn end(&self) {
        if !self.has_ended.replace(true) {
            self.process.disk().kill();
        }
    }

    pub(super) fn has_ended(&self) -> bool {
        self.has_ended.get()
    }

    /// Must follow every wake-up of one of its tasks from outside.
    pub(super) fn wake(&self) {
        self.runs_at.set(self.runs_at.get().min(system::now()));
    }

    fn due(&self) -> Nanos {
        match (self.has_ended.get(), self.is_paused.get()) {
            (true, _) => Nanos(0),
            (false, true) => NEVER,
            (false, false) => self.runs_at.get().min(self.process.shards_wake_at().max(system::now())),
        }
    }

    fn run(&self) {
        if self.process.run_shards() || self.runs_at.get() <= system::now() {
            let runtime = self.runtime.borrow();
            self.runs_at.set(runtime.as_ref().expect("it has not ended").block_on(system::idle()));
            if !self.has_ended() && self.process.run_shards() {
                self.wake();
            }
        }
    }

    fn reap(self: &Rc<Self>) {
        self.process.kill_shards();
        drop(self.runtime.take());
        PROGRAMS.with_borrow_mut(|all| all.retain(|other| !Rc::ptr_eq(self, other)));
    }
}

/// A real thread would make the run depend on the host's timing.
fn refuse_thread() {
    eprintln!(
        "a simulated program has started a thread: use thalweg_remote::internal::threads::spawn_blocking"
    );
    std::process::abort();
}

fn running() -> Option<Rc<Program>> {
    RUNNING.with_borrow(Weak::upgrade)
}

pub(super) fn running_name() -> String {
    running().map(|program| program.name.clone()).unwrap_or_default()
}

/// A task that waits for an event.
pub(super) struct Waiter(Weak<Program>, Waker);

impl Waiter {
    pub(super) fn new(context: &Context<'_>) -> Waiter {
        Waiter(RUNNING.with_borrow(Weak::clone), context.waker().clone())
    }

    pub(super) fn wake(self) {
        self.0.upgrade().inspect(|program| program.wake());
        self.1.wake();
    }
}

/// Runs `event` at that time, whatever becomes of the caller.
pub(super) fn schedule(at: Nanos, event: impl FnOnce() + 'static) {
    let order = SCHEDULED.replace(SCHEDULED.get() + 1);
    EVENTS.with_borrow_mut(|events| events.insert((at, order), Box::new(event)));
}

/// Runs the event or the program that is due first.
pub(super) fn step() {
    let next = PROGRAMS.with_borrow(|all| all.iter().map(|it| (it.due(), it.clone())).min_by_key(|it| it.0));
    let (due, program) = next.expect("the test's program runs");
    let event = EVENTS.with_borrow_mut(|events| {
        events.first_entry().filter(|it| it.key().0 <= due.max(system::now())).map(|it| it.remove_entry())
    });
    if let Some(((at, _), event)) = event {
        system::advance_to(at);
        return event();
    }
    assert!(due < NEVER, "every task waits, and no timer is set");
    // A step takes time, so that a task that never sleeps cannot stop the clock.
    system::advance_to(due.max(system::now().plus_us(1)));
    RUNNING.set(Rc::downgrade(&program));
    program.process.enter(|| if program.has_ended() { program.reap() } else { program.run() });
}

/// Ends all programs.
pub(super) fn shut_down() {
    for program in PROGRAMS.take() {
        program.end();
        program.process.enter(|| program.reap());
    }
    EVENTS.take();
}
