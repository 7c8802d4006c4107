//! Checks the interleavings of `doorbell.rs`, compiled with shuttle's atomics, between a shard, its appenders
//! and a caller that commits on its own thread.
//!
//! The shard is a model that follows `shard/rest.rs`, `append/appenders.rs`, `state/appenders.rs` and
//! `append/caller.rs`. It has no timer, so a lost wake-up is a deadlock, which shuttle reports.

use std::sync::Arc;
use std::sync::atomic::Ordering::SeqCst;

use shuttle::rand::{Rng, thread_rng};
use shuttle::sync::atomic::{AtomicBool, AtomicU64, fence};
use shuttle::sync::{Condvar, Mutex};
use shuttle::thread;

#[allow(clippy::duplicate_mod, reason = "the same code on other atomics")]
#[path = "../doorbell.rs"]
mod doorbell;

/// The first two share a bit of the doorbell, and the last has one in another word.
const PARTITIONS: [u32; 3] = [1, 4097, 70];
const APPENDERS: usize = PARTITIONS.len();
const RECORDS_MAX: u64 = 3;

/// A bug that the model must find.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Bug {
    LooksBeforeArming,
    RingsBeforePublishing,
    CallerDoesNotArm,
    SetsAsideWithoutLooking,
    SleepsDespiteBits,
}

#[derive(Default)]
struct State {
    /// The records that have left each buffer.
    taken: [u64; APPENDERS],
    is_idle: [bool; APPENDERS],
    is_lent: bool,
    is_caller_writing: bool,
}

#[derive(Default)]
struct World {
    bug: Option<Bug>,
    /// How many records each appender has. With few, no later one makes up for a lost wake-up.
    records: [u64; APPENDERS],
    doorbell: doorbell::Doorbell,
    own_bells: [doorbell::Bell; APPENDERS],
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

    fn has_more(&self, state: &State, appender: usize) -> bool {
        self.published[appender].load(SeqCst) != state.taken[appender]
    }

    fn have_records(&self, state: &State) -> bool {
        (self.bug != Some(Bug::SleepsDespiteBits) && self.doorbell.has_bits())
            || (0..APPENDERS).any(|it| !state.is_idle[it] && self.has_more(state, it))
    }

    fn watch(&self, state: &State) -> bool {
        let early = (self.bug == Some(Bug::LooksBeforeArming)).then(|| self.have_records(state));
        self.doorbell.shard.arm(|| early.unwrap_or_else(|| self.have_records(state)))
    }

    /// Takes the records of the appenders that are active or have rung. Any may become idle at any time.
    fn look(&self, state: &mut State) {
        for bit in self.doorbell.take_bits() {
            let rung = (0..APPENDERS).filter(|it| doorbell::bit_of(PARTITIONS[*it]) == bit);
            rung.for_each(|it| state.is_idle[it] = false);
        }
        for (appender, bell) in self.own_bells.iter().enumerate() {
            if state.is_idle[appender] {
                continue;
            }
            state.taken[appender] = self.published[appender].load(SeqCst);
            if thread_rng().gen_bool(0.7) {
                let looks = self.bug != Some(Bug::SetsAsideWithoutLooking);
                state.is_idle[appender] = !bell.arm(|| looks && self.has_more(state, appender));
                if !state.is_idle[appender] {
                    bell.disarm();
                }
            }
        }
    }

    fn append(&self, appender: usize) {
        // The shard has more steps, and would otherwise rarely get ahead.
        (0..thread_rng().gen_range(0..16)).for_each(|_| thread::yield_now());
        let ring = || self.doorbell.ring(&self.own_bells[appender], PARTITIONS[appender]);
        let early = (self.bug == Some(Bug::RingsBeforePublishing)).then(ring);
        self.published[appender].fetch_add(1, SeqCst);
        if early.unwrap_or_else(ring) {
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
            self.doorbell.shard.disarm();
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
            self.doorbell.shard.disarm();
            if !state.is_caller_writing {
                self.look(&mut state);
            }
            if state.taken == self.records {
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
            let records = PARTITIONS.map(|_| thread_rng().gen_range(0..=RECORDS_MAX));
            let world = Arc::new(World { bug, records, ..World::default() });
            for (appender, count) in records.into_iter().enumerate() {
                let world = world.clone();
                thread::spawn(move || (0..count).for_each(|_| world.append(appender)));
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

#[test]
#[should_panic(expected = "deadlock")]
fn a_shard_that_sets_an_appender_aside_without_a_last_look_is_found() {
    check(Some(Bug::SetsAsideWithoutLooking));
}

#[test]
#[should_panic(expected = "deadlock")]
fn a_shard_that_sleeps_although_an_idle_appender_has_rung_is_found() {
    check(Some(Bug::SleepsDespiteBits));
}
