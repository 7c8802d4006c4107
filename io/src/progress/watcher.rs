//! A thread that turns the changes of a progress page into calls of wakers.

use std::collections::BTreeMap;
use std::io;
use std::sync::{Arc, Condvar, Mutex, MutexGuard};
use std::task::Waker;
use std::thread::{self, JoinHandle};
use std::time::{Duration, Instant};

use super::Seen;
use crate::mutex::{lock, unpoisoned};
use crate::signals;

/// The longest sleep on a page. A waiter that comes meanwhile with an earlier timeout is late by up to this.
const SLEEP_MAX: Duration = Duration::from_millis(100);
/// After a change, the thread pauses this long for each other reader of the page. Together they then wake
/// about 4,000 times a second at most, however often the writer commits.
const PAUSE_PER_READER: Duration = Duration::from_micros(250);
const PAUSE_MAX: Duration = Duration::from_millis(10);
/// How often a drop repeats its wake, which is lost if the thread was only about to sleep.
const CLOSE_RETRY: Duration = Duration::from_micros(50);

struct Waiter {
    seen: Option<Seen>,
    until: Instant,
    waker: Waker,
}

impl Waiter {
    fn changed(&self) -> Option<&Seen> {
        self.seen.as_ref().filter(|seen| seen.has_changed())
    }
}

#[derive(Default)]
struct State {
    waiters: BTreeMap<u64, Waiter>,
    asleep_on: Option<Seen>,
    is_closing: bool,
}

#[derive(Default)]
struct Shared {
    state: Mutex<State>,
    has_work: Condvar,
}

impl Shared {
    fn lock(&self) -> MutexGuard<'_, State> {
        lock(&self.state)
    }

    fn run(&self) {
        let mut state = self.lock();
        while !state.is_closing {
            let now = Instant::now();
            let is_due = |_: &u64, waiter: &mut Waiter| waiter.until <= now || waiter.changed().is_some();
            let due = Vec::from_iter(state.waiters.extract_if(.., is_due).map(|(_, waiter)| waiter));
            let timeout = state.waiters.values().map(|waiter| waiter.until - now).min();
            let seen = state.waiters.values().find_map(|waiter| waiter.seen.clone());
            state = match (timeout, seen) {
                _ if !due.is_empty() => {
                    drop(state);
                    wake(due);
                    self.lock()
                }
                (None, _) => unpoisoned(self.has_work.wait(state)),
                (Some(timeout), None) => unpoisoned(self.has_work.wait_timeout(state, timeout)).0,
                (Some(timeout), Some(seen)) => {
                    state.asleep_on = Some(seen.clone());
                    drop(state);
                    seen.wait(timeout.min(SLEEP_MAX));
                    self.lock()
                }
            };
            state.asleep_on = None;
        }
    }
}

fn wake(due: Vec<Waiter>) {
    let changed = due.iter().find_map(Waiter::changed).cloned();
    due.into_iter().for_each(|waiter| waiter.waker.wake());
    if let Some(seen) = changed {
        let others = u32::try_from(seen.page().readers() - 1).unwrap_or(u32::MAX);
        thread::sleep((PAUSE_PER_READER * others).min(PAUSE_MAX));
    }
}

/// Calls wakers when a page changes. It sleeps on one page at a time, so it serves one data directory.
pub struct Watcher {
    shared: Arc<Shared>,
    thread: Option<JoinHandle<()>>,
}

impl Watcher {
    /// Starts the thread, which ends when the watcher is dropped.
    ///
    /// # Errors
    /// The thread cannot be started.
    pub fn start() -> io::Result<Watcher> {
        let shared = Arc::new(Shared::default());
        let (own, builder) = (shared.clone(), thread::Builder::new().name("thalweg-watch".to_owned()));
        let thread = signals::blocked(|| builder.spawn(move || own.run()))?;
        Ok(Watcher { shared, thread: Some(thread) })
    }

    /// Calls `waker` once, when the page has changed or `timeout` has passed. This replaces an earlier call
    /// with the same `key`.
    pub fn watch(&self, key: u64, seen: Option<Seen>, timeout: Duration, waker: &Waker) {
        let waiter = Waiter { seen, until: Instant::now() + timeout, waker: waker.clone() };
        let mut state = self.shared.lock();
        // The thread may already sleep until the change after this one.
        if state.asleep_on.is_some() && waiter.changed().is_some() {
            drop(state);
            return waiter.waker.wake();
        }
        // Dropping a waker may run any code, so that must wait for the unlock.
        let (_replaced, is_on_page) = (state.waiters.insert(key, waiter), state.asleep_on.is_some());
        drop(state);
        if !is_on_page {
            self.shared.has_work.notify_one();
        }
    }
}

impl Drop for Watcher {
    fn drop(&mut self) {
        self.shared.lock().is_closing = true;
        self.shared.has_work.notify_one();
        let asleep_on = || self.shared.lock().asleep_on.clone();
        while let Some(seen) = asleep_on() {
            seen.page().wake_all();
            thread::sleep(CLOSE_RETRY);
        }
        // A waker may own the last reference to this watcher.
        let _ =
            self.thread.take().filter(|it| it.thread().id() != thread::current().id()).map(JoinHandle::join);
    }
}
