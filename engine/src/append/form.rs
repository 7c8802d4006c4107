//! Decides when the next commit group starts, and which queued requests go into it.

use thalweg_io::{Backend, Nanos};

use crate::append::assign::take_append;
use crate::append::capacity::Capacity;
use crate::append::committer::{Admission, Committer, NextGroup};
use crate::append::control::take_control;
use crate::append::derive::show_to_derived;
use crate::append::formed::Formed;
use crate::append::group::Assigned;
use crate::append::replica::{admit_write, take_write};
use crate::mailbox::request::Arrival;
use crate::planted::{Planted, planted};
use crate::read::wait::resolve_latest;

/// Bytes waiting that are worth a second group in flight.
const PIPELINE_BYTES_MIN: u64 = 64 << 10;

/// What became of a queued request.
enum Taken {
    Stored,
    /// It takes no room in the group, and gives its share of the mailbox back.
    Answered {
        budget: u64,
    },
}

impl<B: Backend> Committer<B> {
    /// Forms and sends the next group, if it is time.
    pub(crate) fn start_group(&mut self) -> bool {
        let core = self.core.clone();
        let config = &core.config.group;
        let (waiting, oldest, halted) = {
            let state = core.state();
            (state.arrival_bytes, state.arrivals.front().map(|queued| queued.since), state.halted.is_some())
        };
        if halted {
            return false;
        }
        if core.state().roll_wanted && self.in_flight.is_empty() && self.durable.is_empty() {
            self.roll_by_age();
        }
        let Some(oldest) = oldest else {
            if self.admission == Admission::Rejecting && core.state().capacity_error().is_none() {
                self.set_full(None);
            }
            return self.mark_if_idle();
        };
        if self.in_flight.len() >= config.in_flight_max as usize {
            return false;
        }
        if let Some(last) = self.in_flight.back() {
            // The file's header travels with its first group; nothing may overtake it.
            if last.formed.opens_file || waiting < PIPELINE_BYTES_MIN {
                return false;
            }
        }
        let now = core.reactor.now();
        if now < self.resume_at() {
            self.next_group = NextGroup::Ready;
            self.set_stalled(true, now);
            return false;
        }
        let lingering = now.since(oldest) < u64::from(config.linger_us) * 1000;
        if lingering && waiting < u64::from(config.bytes_max) {
            self.next_group = NextGroup::Ready;
            return false;
        }
        if let Some(busy) = self.precheck() {
            self.next_group = NextGroup::Blocked;
            return busy;
        }
        self.reserve_and_form(waiting, now)
    }

    /// Forms and sends the next group if the WAL and the tail cache have room for it.
    fn reserve_and_form(&mut self, waiting: u64, now: Nanos) -> bool {
        let core = self.core.clone();
        let (first, has_reserve, is_atomic) = {
            let state = core.state();
            let front = state.arrivals.front().map(|queued| &queued.arrival);
            let is = |what: fn(&Arrival) -> bool| front.is_some_and(what);
            (front.map_or(0, Arrival::bytes_max), is(Arrival::has_reserve), is(Arrival::is_atomic))
        };
        if is_atomic && let Some(error) = self.follows_a_loss() {
            // Other shards may have stored their parts: only stopping takes those back. Earlier groups first.
            if self.in_flight.is_empty() {
                core.halt(&format!("a cross-shard atomic append can't be stored: {error}"));
            }
            return self.in_flight.is_empty();
        }
        let room = self.reserve_capacity(first, waiting, has_reserve);
        self.next_group =
            if matches!(room, Capacity::Reserved) { NextGroup::Ready } else { NextGroup::Blocked };
        self.set_stalled(matches!(room, Capacity::Pending), now);
        match room {
            Capacity::Reserved => {
                // The next one might find the reserve used up.
                let lacking = core.state().capacity_error().filter(|_| is_atomic);
                if lacking.is_some() || (self.admission == Admission::Rejecting && !has_reserve) {
                    self.set_full(lacking);
                }
                self.form_and_write()
            }
            Capacity::Pending => false,
            Capacity::Exhausted(error) => self.reject_queued(&error),
        }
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

    /// Steps 1 to 4 for as much of what waits as one group takes.
    fn form_and_write(&mut self) -> bool {
        let core = self.core.clone();
        let mut formed = self.formed_pool.pop().unwrap_or_default();
        formed.started_at = core.reactor.now();
        let mut assigned = std::mem::take(&mut self.assigned);
        let reserve = core.state().control_reserve();
        let [room, reserved_room] = [reserve, 0].map(|reserve| self.group_capacity(reserve));
        let mut refused_budget = 0;
        let mut taken = 0u32;
        loop {
            let mut state = core.state_mut();
            let Some(queued) = state.arrivals.front() else { break };
            let bytes = queued.arrival.bytes_max();
            // A group that is cut for one joint append would take another with it.
            let second =
                queued.arrival.is_atomic() && formed.spans_shards() && !planted(Planted::PartsShareGroup);
            let room = if queued.arrival.has_reserve() { reserved_room } else { room };
            let fenced =
                taken > 0 && queued.arrival.is_atomic() && self.loss_before(&queued.arrival).is_some();
            if second
                || fenced
                || (taken > 0 && formed.bytes_max + bytes > room)
                || self.need(&state).is_some()
            {
                break;
            }
            let Some(queued) = state.arrivals.pop_front() else { break };
            state.arrival_bytes -= bytes;
            drop(state);
            taken += 1;
            formed.oldest.get_or_insert(queued.since);
            match self.take_arrival(queued.arrival, &mut assigned, &mut formed) {
                Taken::Stored => formed.bytes_max += bytes,
                Taken::Answered { budget } => refused_budget += budget,
            }
        }
        if refused_budget > 0 {
            core.mailbox.release(refused_budget);
        }
        if formed.is_empty() {
            self.formed_pool.push(formed.recycle());
        } else {
            self.write_group(&mut assigned, formed);
            show_to_derived(&core.state().derived, &assigned);
        }
        assigned.clear();
        self.assigned = assigned;
        taken > 0
    }

    fn take_arrival(&self, arrival: Arrival, assigned: &mut Vec<Assigned>, formed: &mut Formed) -> Taken {
        let core = &self.core;
        match arrival {
            Arrival::Control(request) => take_control(core, request, formed),
            Arrival::Append(request) => {
                if let Err(refusal) = self.admit(&request) {
                    let budget = request.budget;
                    request.refuse_with(refusal);
                    return Taken::Answered { budget };
                }
                take_append(&mut core.state_mut().partitions, request, assigned, formed);
            }
            Arrival::Write(request) => {
                let admitted = admit_write(&core.state(), &request, core.config.opaque.is_some());
                if let Err(error) = admitted {
                    request.slot.fill(Err(error));
                    return Taken::Answered { budget: request.budget };
                }
                take_write(&mut core.state_mut(), request, assigned, formed);
            }
            Arrival::Latest(request) => {
                resolve_latest(&core.state, &request);
                return Taken::Answered { budget: 0 };
            }
        }
        Taken::Stored
    }
}
