//! Decides when the shard starts its next commit group.

use thalweg_io::{Backend, Nanos};

use crate::append::capacity::Capacity;
use crate::append::committer::{Admission, Committer, NextGroup};
use crate::append::formed::InFlight;
use crate::append::pipeline::Pipeline;
use crate::append::precheck::need;
use crate::mailbox::request::Arrival;
use crate::scheduler::Budget;
use crate::state::State;

/// The longest that a group waits for the rest of a burst, µs. The burst's thread may have been preempted.
const BURST_WAIT_US: u64 = 200;
/// Waiting bytes that are worth a second group in flight on the fastest device.
const PIPELINE_BYTES_MIN: u64 = 64 << 10;

impl Pipeline {
    /// Until when the queued requests wait for more callers. None if their group starts now.
    pub(super) fn gather(&mut self, state: &State, now: Nanos) -> Option<Nanos> {
        if state.arrival_bytes >= PIPELINE_BYTES_MIN || state.may_have_accepted {
            self.gathering.cancel();
        }
        self.gathering.wait(state.arrivals.len(), now)
    }
}

impl Committer {
    /// Forms and sends the next group, if it is time.
    pub(crate) fn start_group(&mut self) -> bool {
        let core = self.core.clone();
        let config = &core.config.group;
        self.starts_at = None;
        if core.state().halted.is_some() {
            return false;
        }
        let has_looked = self.look_at_appenders();
        self.look_at_appenders_early();
        if self.admit_early() | self.write_open() {
            return true;
        } else if self.has_open_group() {
            return false;
        }
        let (waiting, oldest) = {
            let state = core.state();
            let oldest = state.arrivals.front().map(|queued| queued.since);
            (state.arrival_bytes + state.appenders.backlog(), oldest)
        };
        if let Some(has_ended) = self.await_extension() {
            return has_ended;
        }
        let is_idle = self.in_flight.is_empty() && self.durable.is_empty();
        if core.state().roll_wanted && is_idle && !self.has_promised_space() {
            self.roll_by_age();
        }
        let Some(oldest) = oldest else {
            if self.admission == Admission::Rejecting && core.state().capacity_error().is_none() {
                self.admission = Admission::Accepting;
            }
            return self.mark_if_idle();
        };
        if !self.may_write(waiting) {
            return false;
        }
        let now = core.reactor.now();
        if now < self.resume_at() {
            self.next_group = NextGroup::Ready;
            self.set_stalled(true, now);
            return false;
        }
        let lingering = now.since(oldest) < self.linger_us() * 1000 && waiting < u64::from(config.bytes_max);
        core.mailbox.forecast.set_lingering(lingering.then_some(oldest));
        let until = match lingering {
            true => Some(oldest.plus_us(self.linger_us())),
            false => self.pipeline.gather(&core.state(), now),
        };
        if until.is_some() {
            self.next_group = NextGroup::Ready;
            self.starts_at = until.filter(|_| !self.in_flight.is_empty());
            return false;
        }
        if let Some(busy) = self.precheck() {
            self.next_group = NextGroup::Blocked;
            return busy;
        }
        if !has_looked {
            self.take_appended();
        }
        self.reserve_for_first(now).unwrap_or_else(|| self.form_and_write(now))
    }

    /// Whether another write of `bytes` may start now.
    pub(super) fn may_write(&mut self, bytes: u64) -> bool {
        if !self.in_flight_allows(bytes) {
            return false;
        }
        self.starts_at = self.next_slot(bytes);
        self.starts_at.is_none()
    }

    /// Whether the writes in flight allow another write of `bytes` to start now.
    pub(super) fn in_flight_allows(&mut self, bytes: u64) -> bool {
        let Some(InFlight { formed: last, .. }) = self.in_flight.back() else { return true };
        let (core, in_flight_max) = (&self.core, self.core.config.group.in_flight_max);
        // A file's first group carries its header, so no other write may be in flight with it.
        if last.opens_file || core.state().roll_wanted || self.in_flight.len() >= in_flight_max as usize {
            return false;
        }
        if !core.reactor.with_backend(|backend| backend.may_overlap_commits()) {
            return false;
        }
        let (budget, now) = (core.scheduler.budget(), core.reactor.now());
        if bytes >= self.pipeline_bytes(&budget) {
            return true;
        }
        let Some(spacing_ns) = self.overlap.spacing_ns(budget.estimate.latency_ns, in_flight_max, now) else {
            return false;
        };
        // Commits into unwritten blocks are serialized by the file system's journal.
        if last.is_unwritten || !budget.allows_overlap() {
            return false;
        }
        self.starts_at = Some(Nanos(last.formed_at.0 + spacing_ns)).filter(|start| now < *start);
        self.starts_at.is_none()
    }

    /// From this size on, a group starts without waiting, because the transfer is much of its duration.
    pub(super) fn pipeline_bytes(&self, budget: &Budget) -> u64 {
        let half_full = u64::from(self.core.config.group.bytes_max) / 2;
        (budget.estimate.bytes_per_latency() / 2).min(half_full).max(PIPELINE_BYTES_MIN)
    }

    /// Whether appends are admitted without delay: no linger, pending roll, lack of space or halt.
    pub(super) fn takes_appends_at_once(&self) -> bool {
        let state = self.core.state();
        let is_delayed = self.core.config.group.linger_us > 0 || state.roll_wanted;
        !is_delayed && self.admission == Admission::Accepting && !state.out_of_space && state.halted.is_none()
    }

    /// Reserves the WAL and the tail cache for the group of the first queued request, or rejects requests
    /// that find no space. Returns `None` if it has reserved, and otherwise whether there was progress.
    pub(super) fn reserve_for_first(&mut self, now: Nanos) -> Option<bool> {
        let core = self.core.clone();
        let (first, reserve) = {
            let state = core.state();
            let front = state.arrivals.front().map(|queued| &queued.arrival);
            let reserve = front.map_or(0, |front| self.pipeline.reserve_after(&state, front));
            (front.map_or(0, Arrival::bytes_max), reserve)
        };
        let waiting = core.state().arrival_bytes;
        let room = self.reserve_capacity(first, waiting, reserve);
        self.next_group =
            if matches!(room, Capacity::Reserved) { NextGroup::Ready } else { NextGroup::Blocked };
        self.set_stalled(matches!(room, Capacity::Pending), now);
        match room {
            Capacity::Reserved => {
                if reserve > 0 {
                    self.admission = Admission::Accepting;
                }
                None
            }
            Capacity::Pending => Some(false),
            Capacity::Refused(error) => Some(self.reject_first(&error)),
            Capacity::Exhausted(error) => Some(self.reject_queued(&error)),
        }
    }

    /// How long the oldest queued request waits for others, µs.
    pub(crate) fn linger_us(&self) -> u64 {
        let for_burst = if self.core.mailbox.has_open_burst() { BURST_WAIT_US } else { 0 };
        for_burst.max(self.core.mailbox.linger_us().into())
    }

    /// Until when the queued requests wait for more callers, if they do.
    pub(crate) fn gathers_until(&self) -> Option<Nanos> {
        self.pipeline.gathering.until()
    }

    /// When backpressure lets the next group start. A log that is closing writes what is queued at once.
    pub(crate) fn resume_at(&self) -> Nanos {
        let resume_at = self.core.scheduler.backpressure.resume_at();
        if resume_at > Nanos(0) && self.core.mailbox.is_closing() { Nanos(0) } else { resume_at }
    }

    /// Measures how long groups wait for maintenance. While a write is in flight, they would wait anyway.
    fn set_stalled(&mut self, is_stalled: bool, now: Nanos) {
        if is_stalled && self.in_flight.is_empty() {
            self.stalled_since.get_or_insert(now);
        } else if let Some(since) = self.stalled_since.take() {
            self.core.metrics.borrow_mut().group_stalled(now.since(since));
        }
    }

    /// Runs steps 1 to 4 for as many queued requests as fit into one group.
    fn form_and_write(&mut self, now: Nanos) -> bool {
        let core = self.core.clone();
        let queued = core.state().arrivals.len();
        let version = core.mailbox.format_version();
        let is_ready = |state: &State| need(&core.mailbox, &core.config, state, version).is_none();
        let formed = self.pipeline.form(&mut core.state_mut(), now, is_ready);
        if let Some(formed) = formed {
            self.write_group(formed);
        }
        if core.state().arrivals.is_empty() {
            core.mailbox.linger.restart();
        }
        core.state().arrivals.len() < queued
    }
}
