//! One turn of a shard. A shard does all its work by running turns in a loop.

use std::rc::Rc;
use std::sync::Arc;

use thalweg_io::Nanos;

use crate::append::committer::{Admission, Committer};
use crate::mailbox::append::AppendError;
use crate::mailbox::fetch::ReadFrom;
use crate::mailbox::query::QueryRequest;
use crate::mailbox::request::Arrival;
use crate::mailbox::{Mailbox, Request};
use crate::read::fetch::{serve_cached, serve_fetch};
use crate::read::wait::resolve_latest;
use crate::shard::close::CatchUp;
use crate::shard::query::serve_query;
use crate::state::Core;

/// Requests taken from the mailbox in one turn.
const DRAIN_MAX: usize = 1024;
/// Steps of background tasks in one turn; a step is at most a few tens of microseconds.
const TASK_STEPS_MAX: usize = 4;

/// Whether a shard may write, and whether it has recorded its clean shutdown.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Lifecycle {
    Writable,
    /// Appends and changes to the partition table are rejected.
    ReadOnly,
    /// The manifest records where the log ends, or that edit is in flight.
    CloseRecorded,
}

/// A shard, owned by the thread that calls [`turn`](Shard::turn).
pub(crate) struct Shard {
    pub(crate) core: Rc<Core>,
    pub(super) committer: Committer,
    pub(super) lifecycle: Lifecycle,
    pub(super) catch_up: CatchUp,
}

impl Shard {
    /// Collects completions and requests, advances commits and background tasks, and submits new I/O. Never
    /// blocks. Returns whether there was any work.
    pub(crate) fn turn(&mut self) -> bool {
        let mut busy = self.core.reactor.poll_io();
        #[cfg(feature = "planted")]
        if self.lifecycle == Lifecycle::Writable {
            busy |= self.committer.simulate_caller();
        }
        let now = self.core.reactor.now();
        let (reaped, drained, ended) =
            (self.committer.reap(), self.drain(now), self.committer.check_io_timeout(now));
        if reaped || ended {
            self.awake();
        }
        busy |= reaped || drained || ended;
        self.committer.forget_ended_vote();
        if self.committer.start_group() {
            let mut polling = self.core.polling.borrow_mut();
            polling.sent();
            if reaped {
                polling.had_no_gap();
            }
            busy = true;
        }
        busy |= self.committer.wake_callers();
        self.core.mailbox.forecast.set_busy(self.has_commits(), now);
        busy |= self.core.reactor.run_tasks(TASK_STEPS_MAX) > 0;
        if self.core.reactor.has_long_steps() {
            self.yield_between_long_steps();
        }
        busy |= self.core.reactor.poll_io();
        self.committer.fail_open();
        self.committer.stop_sharing_if_halted();
        busy || self.catch_up()
    }

    /// Takes requests from the mailbox, and serves or queues each. Returns whether there were any.
    fn drain(&mut self, now: Nanos) -> bool {
        let core = self.core.clone();
        let (mut drained, mut pressing) = (0, false);
        while drained < DRAIN_MAX && self.takes_arrivals() {
            let Some(request) = core.mailbox.receive() else { break };
            drained += 1;
            pressing |= self.hold_if_stale(request, now).is_some_and(|request| self.take(request, now));
        }
        for _ in 0..DRAIN_MAX {
            let Some(request) = core.mailbox.receive_read() else { break };
            drained += 1;
            pressing |= self.hold_if_stale(request, now).is_some_and(|request| self.take(request, now));
        }
        if drained > 0 {
            core.mailbox.release(0);
        }
        if pressing {
            self.awake();
        }
        drained > 0
    }

    /// Returns the request, unless the shard belongs to a view that has to be refreshed for it.
    fn hold_if_stale(&self, request: Request, now: Nanos) -> Option<Request> {
        if self.lifecycle != Lifecycle::ReadOnly {
            return Some(request);
        }
        match &mut self.core.state_mut().view {
            Some(view) => view.hold_if_stale(request, now),
            None => Some(request),
        }
    }

    /// Whether the shard's queue has room. Excess requests stay in the bounded mailbox, for backpressure.
    pub(crate) fn takes_arrivals(&self) -> bool {
        // Without space, keep draining: requests are refused at once, except those that can free space.
        self.committer.admission == Admission::Rejecting
            || self.core.state().arrival_bytes < u64::from(self.core.config.group.bytes_max) * 2
    }

    /// Serves or queues a request. Returns whether it is latency-sensitive, so that the shard should keep
    /// polling for the next one. Uploads and reads from tiered storage are not. Nor are lookups in memory,
    /// which callers serve themselves once the shard sleeps.
    pub(crate) fn take(&mut self, request: Request, now: Nanos) -> bool {
        match request {
            Request::Append(request) => self.arrive(Arrival::Append(request), now),
            Request::Control(request) => self.arrive(Arrival::Control(request), now),
            Request::Write(request) => self.arrive(Arrival::Write(request), now),
            Request::Appender(request) => self.arrive(Arrival::Appender(request), now),
            Request::Fetch(request) if request.from == ReadFrom::Latest => {
                let is_next = self.core.state().arrivals.is_empty();
                match is_next {
                    true => resolve_latest(&self.core.state(), &request),
                    false => self.arrive(Arrival::Latest(request), now),
                }
            }
            Request::Fetch(request) if request.is_lookup => {
                let left = serve_cached(&self.core.config.read, &mut self.core.state_mut(), request);
                return left.is_some_and(|request| serve_fetch(&self.core, request));
            }
            Request::Fetch(request) => {
                let for_history = request.for_history;
                return serve_fetch(&self.core, request) && !for_history;
            }
            Request::Query(request) => {
                let is_from_store = matches!(request, QueryRequest::Answer(..));
                serve_query(&self.core, &mut self.committer, request);
                return !is_from_store;
            }
        }
        true
    }

    /// Queues a request for the next commit group, or refuses it if the shard is halted, closed or read-only.
    pub(crate) fn arrive(&mut self, arrival: Arrival, now: Nanos) {
        let mut state = self.core.state_mut();
        // A sender may have found the mailbox open just before it closed. The last upload would miss this.
        let has_records = matches!(arrival, Arrival::Append(_) | Arrival::Write(_));
        let is_late = has_records && self.core.mailbox.closing.is_drained();
        if let Some(error) = state.halt_error().or_else(|| is_late.then_some(AppendError::Closed)) {
            drop(state);
            let budget = arrival.refuse(error);
            self.core.mailbox.release(budget);
            return;
        }
        if self.lifecycle == Lifecycle::ReadOnly {
            drop(state);
            let budget = arrival.reject(AppendError::ReadOnly, &self.core.mailbox);
            self.core.mailbox.release(budget);
            return;
        }
        // Only records gain by a linger. A commit group holds at most one cross-shard atomic append, and a
        // flush on another shard may be waiting for this part.
        if matches!(arrival, Arrival::Control(_) | Arrival::Appender(_)) || arrival.is_atomic() {
            self.core.mailbox.end_linger();
        }
        state.queue(arrival, now);
    }

    pub(crate) fn mailbox(&self) -> &Arc<Mailbox> {
        &self.core.mailbox
    }

    /// Whether no request is queued and no commit is in progress.
    pub(crate) fn is_quiet(&self) -> bool {
        !self.has_commits() && self.core.mailbox.is_empty()
    }

    pub(super) fn has_commits(&self) -> bool {
        !(self.committer.in_flight.is_empty()
            && self.committer.durable.is_empty()
            && !self.committer.has_open_group()
            && self.core.state().arrivals.is_empty())
    }
}

impl Drop for Shard {
    fn drop(&mut self) {
        let error = match std::thread::panicking() {
            true => AppendError::Halted { shard: self.core.shard, reason: "its thread panicked".into() },
            false => AppendError::Closed,
        };
        let unqueued = self.core.mailbox.has_arrivals() || self.committer.has_open_group();
        self.core.mailbox.end(error.clone());
        self.committer.fail_all(&error);
        let mut state = self.core.state_mut();
        let arrivals = std::mem::take(&mut state.arrivals);
        let waiting = std::mem::take(&mut state.waiting);
        let queued = std::mem::take(&mut state.disk_queue);
        state.feeds.clear();
        state.shared = None;
        let ended = state.halt_error().unwrap_or_else(|| error.clone());
        state.appenders.fail(&ended);
        state.preparation.end(&Err(ended.into()));
        drop(state);
        if arrivals.iter().any(|queued| matches!(queued.arrival, Arrival::Append(_) | Arrival::Write(_)))
            || unqueued
        {
            tracing::warn!(
                shard = self.core.shard.0,
                "dropped without `close`: queued requests are not stored"
            );
        }
        for queued in arrivals {
            queued.arrival.refuse(error.clone());
        }
        waiting.into_values().flatten().chain(queued).for_each(|fetch| fetch.refuse(&error));
        self.committer.unshare_file();
        // Break the reference cycle: tasks hold the core, which holds the reactor, which holds the tasks.
        self.core.reactor.shutdown();
    }
}
