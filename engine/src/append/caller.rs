//! A commit on the thread of a waiting caller. It runs the shard's own steps, and saves two wake-ups.

use thalweg_io::{Nanos, SharedFile, priority, spin};

use crate::append::capacity::fits_wal;
use crate::append::formed::Formed;
use crate::append::handover::{Commit, Handover, Role, Step};
use crate::append::persist::{GroupWrite, Stamp, Submission};
use crate::append::pipeline::Pipeline;
use crate::ids::PartitionId;
use crate::mailbox::callers::CallerCommit;
use crate::mailbox::fetch::FetchRequest;
use crate::mailbox::query::PartitionInfo;
use crate::mailbox::request::Arrival;
use crate::mailbox::{Mailbox, Request};
use crate::metrics::PublishedGroup;
use crate::read::describe::describe;
use crate::read::fetch::{serve_cached, serve_from_memory};
use crate::state::State;

/// The disk and the clocks that a caller uses.
#[derive(Clone)]
pub(super) enum Host {
    /// The active WAL file.
    Real(SharedFile),
    /// There is no file to write to, so callers may only read.
    NoFile,
    /// The time stands still during a loan, and the simulator makes the write.
    #[cfg(feature = "planted")]
    Simulated { now: Nanos, wall_ms: i64 },
}

impl Host {
    fn now(&self) -> Nanos {
        match self {
            Host::Real(_) | Host::NoFile => thalweg_io::monotonic(),
            #[cfg(feature = "planted")]
            Host::Simulated { now, .. } => *now,
        }
    }

    fn wall_ms(&self) -> i64 {
        match self {
            Host::Real(_) | Host::NoFile => thalweg_io::wall_ms(),
            #[cfg(feature = "planted")]
            Host::Simulated { wall_ms, .. } => *wall_ms,
        }
    }
}

/// What a sleeping shard lends to its callers.
pub(super) struct Loan {
    pub state: Box<State>,
    pub pipeline: Pipeline,
    pub host: Host,
    pub stamp: Stamp,
    /// When the shard's own timer will wake it.
    pub wakes_at: Nanos,
    /// Whether a caller waits for more callers, and will then begin the group of the queued requests.
    pub has_gatherer: bool,
    /// Whether the shard has a write of its own in flight, whose end will wake it.
    pub is_shard_writing: bool,
    /// The group that a caller is writing.
    pub in_flight: Option<Formed>,
    /// For the shard's I/O scheduler and metrics. They hold at most one WAL file's groups, because only the
    /// shard starts a file.
    pub submitted: Vec<Submission>,
    pub published: Vec<PublishedGroup>,
}

/// Whether the first queued request needs nothing but a write.
fn is_plain(state: &State) -> bool {
    state.arrivals.front().is_some_and(|queued| match &queued.arrival {
        Arrival::Append(_) => !queued.arrival.is_atomic(),
        Arrival::Write(request) => request.only_appends(),
        Arrival::Latest(_) => true,
        Arrival::Control(_) | Arrival::Appender(_) => false,
    })
}

impl Loan {
    /// Moves up to a group of requests from the mailbox to the shard's queue.
    fn receive(&mut self, now: Nanos) {
        let Pipeline { config, mailbox, .. } = &self.pipeline;
        while self.state.arrival_bytes < config.group.bytes_max.into()
            && let Some(request) = mailbox.receive()
        {
            let arrival = match request {
                Request::Append(request) => Arrival::Append(request),
                Request::Control(request) => Arrival::Control(request),
                Request::Write(request) => Arrival::Write(request),
                Request::Appender(request) => Arrival::Appender(request),
                Request::Fetch(request) => Arrival::Latest(request),
                Request::Query(_) => unreachable!("queries have a lane of their own"),
            };
            self.state.queue(arrival, now);
        }
        mailbox.release(0);
    }

    /// Forms a group of the queued requests and lays it out, if it fits into the active WAL file.
    fn start_group(&mut self, now: Nanos) -> Option<(Host, GroupWrite)> {
        let (state, pipeline) = (&mut *self.state, &mut self.pipeline);
        let first = &state.arrivals.front()?.arrival;
        let (bytes, reserve, waiting) =
            (first.bytes_max(), pipeline.reserve_after(state, first), state.arrival_bytes);
        if !fits_wal(state, bytes, reserve) || !pipeline.reserve_cache(state, bytes, waiting) {
            return None;
        }
        // In the loan from the start, so that the shard can fail the group if a derived state panics.
        let formed = self.in_flight.insert(pipeline.form(state, now, is_plain)?);
        pipeline.mailbox.forecast.set_busy(true, now);
        if !state.early.have_appenders {
            pipeline.mailbox.appenders.doorbell.0.shard.disarm();
        }
        let write = pipeline.lay_out(state, formed, self.stamp, self.host.wall_ms());
        formed.formed_at = self.host.now();
        self.submitted.push(Submission::of(formed));
        Some((self.host.clone(), write))
    }

    /// Serves a fetch, or returns it if the shard has to serve it.
    fn fetch(&mut self, request: FetchRequest) -> Option<FetchRequest> {
        let (config, state) = (&self.pipeline.config.read, &mut *self.state);
        if state.view.as_ref().is_some_and(|view| view.is_stale_for(&request, self.host.now())) {
            return Some(request);
        }
        // A view polls for the fetches that wait, so its thread has to see them.
        if request.is_lookup || matches!(self.host, Host::NoFile) {
            return serve_cached(config, state, request);
        }
        serve_from_memory(config, state, request);
        None
    }

    fn is_writing(&self) -> bool {
        self.is_shard_writing || self.in_flight.is_some()
    }

    /// Whether the callers' commits are using up the written blocks, so that the WAL should grow or roll.
    fn needs_blocks(&self) -> bool {
        !self.submitted.is_empty() && (self.state.wal.growth.is_due || self.state.wal.has_better_spare())
    }

    /// Whether the shard would sleep past the time for an idle marker.
    fn is_marker_late(&self) -> bool {
        let after_us = self.pipeline.config.wal.idle_marker_delay_us.into();
        let last = self.published.last().filter(|_| self.in_flight.is_none());
        last.is_some_and(|last| last.durable.plus_us(after_us) < self.wakes_at)
    }
}

impl Commit for Loan {
    type Write = (Host, GroupWrite);

    fn begin(&mut self, role: Role) -> Step<(Host, GroupWrite)> {
        let had_gatherer = std::mem::take(&mut self.has_gatherer);
        if (role == Role::EndGathering && !had_gatherer) || matches!(self.host, Host::NoFile) {
            return Step::Done;
        }
        let now = self.host.now();
        self.receive(now);
        // A query that was sent before an append takes effect before it.
        if self.pipeline.mailbox.has_reads() || !is_plain(&self.state) {
            return Step::Done;
        }
        let is_awaited = self.state.arrivals.iter().any(|queued| !queued.arrival.is_accepted_append());
        if role == Role::Admit || !is_awaited || self.is_writing() || self.pipeline.open.is_some() {
            self.pipeline.admit_early(&mut self.state, now, self.host.wall_ms());
            return Step::Done;
        }
        let Some(until) = self.pipeline.gather(&self.state, now) else {
            return self.start_group(now).map_or(Step::Done, Step::Write);
        };
        self.has_gatherer = true;
        if had_gatherer && role == Role::Write { Step::Done } else { Step::Gather(until) }
    }

    fn finish(&mut self) {
        let mut formed = self.in_flight.take().expect("the shard lends a caller's group with its state");
        let durable = self.host.now();
        self.pipeline.mark_durable(&mut self.state, &formed, durable);
        formed.announce();
        self.pipeline.show(&mut self.state, &mut formed);
        self.pipeline.acknowledge(&mut self.state, &mut formed);
        self.pipeline.wake_callers();
        let now = self.host.now();
        self.published.push(self.pipeline.retire(formed, durable, now));
        self.pipeline.mailbox.forecast.set_busy(false, now);
    }

    fn needs_shard(&self) -> bool {
        let has_requests = !self.state.arrivals.is_empty() || !self.pipeline.mailbox.is_empty();
        let wakes_in_time = self.pipeline.spacing.slot().is_some_and(|slot| self.wakes_at <= slot);
        let has_group = self.pipeline.open.is_some() && !self.is_writing() && !wakes_in_time;
        (has_requests && !self.has_gatherer)
            || has_group
            || !self.state.deferred_fetches.is_empty()
            || self.is_marker_late()
            || self.needs_blocks()
            || (!self.is_writing() && self.pipeline.watch_appenders(&self.state))
            || self.pipeline.watch_early_appenders(&self.state)
    }
}

impl CallerCommit for Handover<Loan> {
    fn commit_here(&self, mailbox: &Mailbox, may_write: bool) {
        let write = |(host, write): (Host, GroupWrite)| match host {
            Host::Real(file) => {
                priority::ask_for_way();
                file.write_durably(write.position, &write.bytes)
            }
            Host::NoFile => unreachable!("no group begins without a file"),
            #[cfg(feature = "planted")]
            Host::Simulated { .. } => unreachable!("a simulated loan ends within its turn"),
        };
        let gather = |until| spin::yield_until(until, || mailbox.forecast.is_busy());
        self.commit(if may_write { Role::Write } else { Role::Admit }, gather, write, || mailbox.wake());
    }

    fn fetch_here(&self, mailbox: &Mailbox, request: FetchRequest) -> Option<FetchRequest> {
        let mut request = Some(request);
        let serve = |loan: &mut Loan| request = request.take().and_then(|request| loan.fetch(request));
        self.visit(serve, || mailbox.wake());
        request
    }

    fn describe_here(&self, mailbox: &Mailbox, id: PartitionId) -> Option<PartitionInfo> {
        let mut info = None;
        // A view may have to be refreshed first.
        let serve = |loan: &mut Loan| info = describe(&loan.state, id).filter(|_| loan.state.view.is_none());
        self.visit(serve, || mailbox.wake());
        info
    }
}
