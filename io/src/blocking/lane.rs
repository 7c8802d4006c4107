//! A queue of jobs with threads of its own, which start on demand and end when they are idle.

use std::collections::VecDeque;
use std::io;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Condvar, Mutex, MutexGuard};
use std::thread::JoinHandle;
use std::time::Duration;

use rustix::thread::CpuSet;

use super::job::{Job, Outbox};
use crate::fork::ProcessLocal;
use crate::mutex::{lock, unpoisoned};
use crate::{pin, priority, signals};

/// The most threads of a lane, and so the most calls that it has in flight.
const THREADS_MAX: usize = 8;
/// A thread ends after this long without a job.
const IDLE_MAX: Duration = Duration::from_secs(2);
/// Enough for a logger or a profiler's signal handler. Under `mlockall`, all of it is resident.
const STACK_BYTES: usize = 256 << 10;

/// How a lane's threads are scheduled. They start with the cores and the policy of the backend's thread.
#[derive(Clone)]
pub(super) enum Placement {
    Inherited,
    /// They also preempt a busy thread when they wake, where the kernel allows that.
    Urgent,
    /// They move to these cores.
    On(Arc<[usize]>),
    /// If they inherit a single core, they move to all cores of the cpuset, as a ring's workers do.
    Unpinned,
}

pub(super) struct Lane {
    /// The jobs that the next [`hand_over`](Self::hand_over) passes to the threads.
    pub queued: Vec<Job>,
    pub placement: Placement,
    /// Whether the last thread inherited a real-time policy.
    pub is_real_time: bool,
    name: &'static str,
    shared: Arc<Shared>,
    threads: ProcessLocal<Vec<JoinHandle<()>>>,
}

struct Shared {
    state: Mutex<State>,
    has_jobs: Condvar,
    outbox: Arc<Outbox>,
}

#[derive(Default)]
struct State {
    /// While it has a job, the lane has a thread.
    jobs: VecDeque<Job>,
    /// The threads that will look at `jobs` again.
    threads: usize,
    /// Those of them that are running a job.
    busy: usize,
    /// This many stay when they are idle.
    kept: usize,
    is_closing: bool,
}

impl Lane {
    pub(super) fn new(name: &'static str, placement: Placement, outbox: &Arc<Outbox>) -> Lane {
        let shared = Shared { state: Mutex::default(), has_jobs: Condvar::new(), outbox: outbox.clone() };
        let (shared, threads) = (Arc::new(shared), ProcessLocal::new(Vec::new()));
        Lane { queued: Vec::new(), placement, is_real_time: false, name, shared, threads }
    }

    /// Passes the queued jobs to the threads, and starts more threads if too few are free. If the lane has
    /// none and cannot start one, the jobs run on this thread.
    pub(super) fn hand_over(&mut self) {
        if self.queued.is_empty() {
            return;
        }
        if self.threads.is_inherited() {
            // A forked child has none of the threads, and one of them may have held the lock.
            return self.run_queued();
        }
        let mut state = self.shared.lock();
        let to_wake = self.queued.len().min(state.threads - state.busy);
        state.jobs.extend(self.queued.drain(..));
        let to_start = (state.busy + state.jobs.len()).min(THREADS_MAX).saturating_sub(state.threads);
        state.threads += to_start;
        drop(state);
        (0..to_wake).for_each(|_| self.shared.has_jobs.notify_one());
        self.start_threads(to_start);
    }

    /// Starts threads until there are `count`, and keeps as many from now on.
    pub(super) fn keep(&mut self, count: usize) {
        if self.threads.is_inherited() {
            return;
        }
        let mut state = self.shared.lock();
        state.kept = count.min(THREADS_MAX);
        let to_start = state.kept.saturating_sub(state.threads);
        state.threads += to_start;
        drop(state);
        self.start_threads(to_start);
    }

    /// Starts threads that are counted already.
    fn start_threads(&mut self, count: usize) {
        for started in 0..count {
            if let Err(error) = self.start_thread() {
                return self.do_without(count - started, &error);
            }
        }
    }

    fn start_thread(&mut self) -> io::Result<()> {
        let (shared, placement) = (self.shared.clone(), self.placement.clone());
        let builder = std::thread::Builder::new().name(self.name.to_owned()).stack_size(STACK_BYTES);
        let thread = signals::blocked(|| builder.spawn(move || shared.work(&placement)))?;
        self.threads.retain(|thread| !thread.is_finished());
        self.threads.push(thread);
        self.is_real_time = priority::is_real_time();
        Ok(())
    }

    /// Goes on without `missing` threads that did not start. The next job tries again.
    fn do_without(&mut self, missing: usize, error: &io::Error) {
        static SAID: AtomicBool = AtomicBool::new(false);
        let mut state = self.shared.lock();
        state.threads -= missing;
        if state.threads > 0 {
            return;
        }
        self.queued.extend(state.jobs.drain(..));
        drop(state);
        if !SAID.swap(true, Ordering::Relaxed) {
            tracing::warn!(
                %error,
                "cannot start a thread for I/O, so the shard makes the calls itself, without an I/O timeout; \
                 raise the limit on threads (pids.max or ulimit -u)"
            );
        }
        self.run_queued();
    }

    fn run_queued(&mut self) {
        self.queued.drain(..).for_each(|job| self.shared.outbox.deliver(job.run()));
    }
}

impl Drop for Lane {
    /// Waits for the jobs that were handed over, however long the device takes.
    fn drop(&mut self) {
        if self.threads.is_inherited() {
            // The parent's threads may have been changing the queues during the fork.
            return std::mem::forget(self.shared.clone());
        }
        self.shared.lock().is_closing = true;
        self.shared.has_jobs.notify_all();
        self.threads.drain(..).for_each(|thread| drop(thread.join()));
    }
}

impl Shared {
    fn lock(&self) -> MutexGuard<'_, State> {
        // Nothing panics while it holds the lock.
        lock(&self.state)
    }

    /// The main function of a thread.
    fn work(&self, placement: &Placement) {
        match placement {
            Placement::Inherited => {}
            Placement::Urgent => priority::preempt_on_waking(),
            // If the process has lost these cores, the inherited ones serve.
            Placement::On(cores) => drop(pin::pin_to_any(cores)),
            Placement::Unpinned if pin::allowed_cores().is_ok_and(|cores| cores.len() == 1) => {
                drop(pin::pin_to_any(&Vec::from_iter(0..CpuSet::MAX_CPU)));
            }
            Placement::Unpinned => {}
        }
        while let Some(job) = self.next_job() {
            let finished = job.run();
            // Before the result, or the job that follows from it would start a needless thread.
            self.lock().busy -= 1;
            self.outbox.deliver(finished);
        }
    }

    /// Waits for a job. `None` ends the thread.
    fn next_job(&self) -> Option<Job> {
        let is_idle = |state: &mut State| state.jobs.is_empty() && !state.is_closing;
        let waited = self.has_jobs.wait_timeout_while(self.lock(), IDLE_MAX, is_idle);
        let (mut state, _) = unpoisoned(waited);
        if state.threads <= state.kept {
            state = unpoisoned(self.has_jobs.wait_while(state, is_idle));
        }
        let job = state.jobs.pop_front();
        match job {
            Some(_) => state.busy += 1,
            None => state.threads -= 1,
        }
        job
    }
}
