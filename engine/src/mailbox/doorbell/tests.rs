//! Checks the interleavings of `doorbell.rs`, compiled with shuttle's atomics, between a shard, its appenders
//! and a caller that commits on its own thread.
//!
//! The shard is a model that follows `shard/rest.rs`, `append/appenders.rs` and `append/caller.rs`. It has no
//! timer, so a lost wake-up is a deadlock, which shuttle reports.

use std::sync::Arc;
use std::sync::atomic::Ordering::SeqCst;

use shuttle::sync::atomic::{AtomicBool, AtomicU64, fence};
use shuttle::sync::{Condvar, Mutex};
use shuttle::thread;

#[allow(clippy::duplicate_mod, reason = "the same code on other atomics")]
#[path = "../doorbell.rs"]
mod doorbell;

const APPENDERS: usize = 2;
const RECORDS: u64 = 3;

/// A bug that the model must find.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Bug {
    LooksBeforeArming,
    RingsBeforePublishing,
    CallerDoesNotArm,
}

#[derive(Default)]
struct State {
    /// The records that have left each buffer.
    taken: [u64; APPENDERS],
    is_lent: bool,
    is_caller_writing: bool,
}

#[derive(Default)]
struct World {
    bug: Option<Bug>,
    doorbell: doorbell::Doorbell,
    published: [AtomicU64; APPENDERS],
    state: Mutex<State>,
    is_asleep: AtomicBool,
    bell: (Mutex<bool>, Condvar),
}

impl World {
    fn wake(&self) {
        if self.is_asleep.swap(false, SeqCst) {
            *self.bell.0.lock().unwrap() = true;
            self.bell.1.notify_one();
        }
    }

    fn published(&self) -> [u64; APPENDERS] {
        self.published.each_ref().map(|it| it.load(SeqCst))
    }

    fn watch(&self, state: &State) -> bool {
        let early = (self.bug == Some(Bug::LooksBeforeArming)).then(|| self.published());
        self.doorbell.arm(|| early.unwrap_or_else(|| self.published()) != state.taken)
    }

    fn append(&self, appender: usize) {
        let early = (self.bug == Some(Bug::RingsBeforePublishing)).then(|| self.doorbell.ring());
        self.published[appender].fetch_add(1, SeqCst);
        if early.unwrap_or_else(|| self.doorbell.ring()) {
            self.wake();
        }
    }

    fn commit_as_caller(&self) {
        {
            let mut state = self.state.lock().unwrap();
            if !state.is_lent {
                return;
            }
            state.is_caller_writing = true;
            self.doorbell.disarm();
        }
        let mut state = self.state.lock().unwrap();
        state.is_caller_writing = false;
        if !state.is_lent || (self.bug != Some(Bug::CallerDoesNotArm) && self.watch(&state)) {
            self.wake();
        }
    }

    fn run_shard(&self) {
        loop {
            let mut state = self.state.lock().unwrap();
            self.doorbell.disarm();
            if !state.is_caller_writing {
                state.taken = self.published();
            }
            if state.taken == [RECORDS; APPENDERS] {
                return;
            }
            self.is_asleep.store(true, SeqCst);
            if state.is_caller_writing || !self.watch(&state) {
                state.is_lent = true;
                drop(state);
                *self.bell.1.wait_while(self.bell.0.lock().unwrap(), |has_rung| !*has_rung).unwrap() = false;
                self.state.lock().unwrap().is_lent = false;
            }
            self.is_asleep.store(false, SeqCst);
        }
    }
}

fn check(bug: Option<Bug>) {
    let mut config = shuttle::Config::new();
    config.failure_persistence = shuttle::FailurePersistence::Print;
    config.silence_warnings = true;
    shuttle::Runner::new(shuttle::scheduler::RandomScheduler::new_from_seed(1, 5000), config).run(
        move || {
            let world = Arc::new(World { bug, ..World::default() });
            for appender in 0..APPENDERS {
                let world = world.clone();
                thread::spawn(move || (0..RECORDS).for_each(|_| world.append(appender)));
            }
            let caller = world.clone();
            thread::spawn(move || (0..2).for_each(|_| caller.commit_as_caller()));
            world.run_shard();
        },
    );
}

#[test]
fn no_record_is_left_in_a_buffer() {
    check(None);
}

#[test]
#[should_panic(expected = "deadlock")]
fn a_shard_that_looks_before_it_arms_is_found() {
    check(Some(Bug::LooksBeforeArming));
}

#[test]
#[should_panic(expected = "deadlock")]
fn an_appender_that_rings_before_it_publishes_is_found() {
    check(Some(Bug::RingsBeforePublishing));
}

#[test]
#[should_panic(expected = "deadlock")]
fn a_caller_that_leaves_the_doorbell_disarmed_is_found() {
    check(Some(Bug::CallerDoesNotArm));
}
