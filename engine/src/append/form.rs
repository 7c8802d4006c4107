//! Decides which queued requests go into the next commit group.

use thalweg_io::Nanos;

use crate::append::assign::take_append;
use crate::append::control::take_control;
use crate::append::formed::Formed;
use crate::append::pipeline::Pipeline;
use crate::append::replica::{admit_write, take_write};
use crate::mailbox::refusal::ErrorReply;
use crate::mailbox::request::Arrival;
use crate::mailbox::write::ReplicaError;
use crate::read::wait::resolve_latest;
use crate::state::State;

/// What became of a queued request.
enum Taken {
    Stored,
    /// The request was completed without a write, and releases `budget` bytes of the mailbox.
    Answered {
        budget: u64,
    },
}

impl Pipeline {
    /// Admits queued requests and assigns their offsets, until the group is full or `is_ready` returns false.
    /// The caller must have reserved space. Returns `None` if there is nothing to write.
    pub(super) fn form(
        &mut self,
        state: &mut State,
        now: Nanos,
        is_ready: impl Fn(&State) -> bool,
    ) -> Option<Formed> {
        let mut formed = self.formed_pool.pop().unwrap_or_default();
        formed.started_at = now;
        self.fill(state, &mut formed, None, is_ready);
        if formed.is_empty() {
            self.formed_pool.push(formed.recycle());
            return None;
        }
        Some(formed)
    }

    /// Adds queued requests to a group. With `bytes_max`, no space has been reserved for the first of them.
    pub(super) fn fill(
        &mut self,
        state: &mut State,
        formed: &mut Formed,
        bytes_max: Option<u64>,
        is_ready: impl Fn(&State) -> bool,
    ) {
        let (mut refused_budget, mut is_first) = (0, true);
        while let Some(queued) = state.arrivals.front() {
            let bytes = queued.arrival.bytes_max();
            let room = self.group_capacity(state, self.reserve_after(state, &queued.arrival));
            let is_reserved = is_first && bytes_max.is_none();
            let is_full = formed.bytes_max + bytes > room.min(bytes_max.unwrap_or(u64::MAX));
            if (!is_reserved && is_full) || !is_ready(state) {
                break;
            }
            // If recovery truncated a group for one atomic append, it would also drop a second one.
            assert!(is_first || !queued.arrival.is_atomic(), "a vote makes a part the first of its group");
            let Some(queued) = state.arrivals.pop_front() else { break };
            state.arrival_bytes -= bytes;
            is_first = false;
            formed.oldest.get_or_insert(queued.since);
            match self.take_arrival(state, queued.arrival, formed) {
                Taken::Stored => formed.bytes_max += bytes,
                Taken::Answered { budget } => refused_budget += budget,
            }
        }
        state.may_have_accepted &= !state.arrivals.is_empty();
        if !is_first {
            self.mailbox.progress.step();
        }
        if refused_budget > 0 {
            self.mailbox.release(refused_budget);
        }
    }

    fn take_arrival(&mut self, state: &mut State, arrival: Arrival, formed: &mut Formed) -> Taken {
        if self.takes_headroom(state, &arrival) {
            return Taken::Answered { budget: arrival.reject(state.no_space_error(), &self.mailbox) };
        }
        match arrival {
            Arrival::Control(request) => take_control(self, state, request, formed),
            Arrival::Append(request) => {
                if let Err(error) = self.admit(state, &request) {
                    return Taken::Answered { budget: self.reject_append(state, request, error) };
                }
                take_append(&mut state.partitions, request, &mut self.assigned, formed);
            }
            Arrival::Write(request) => {
                match admit_write(&self.mailbox, state, &request, self.config.opaque.is_some()) {
                    Ok(()) => take_write(state, request, &mut self.assigned, formed),
                    Err(ReplicaError::Append(error)) => {
                        let reply = ErrorReply::to(request.slot);
                        return Taken::Answered { budget: self.report(state, reply, error, request.budget) };
                    }
                    Err(error) => {
                        request.slot.fill(Err(error));
                        return Taken::Answered { budget: request.budget };
                    }
                }
            }
            Arrival::Appender(request) => {
                self.serve_appender(state, request);
                return Taken::Answered { budget: 0 };
            }
            Arrival::Latest(request) => {
                resolve_latest(state, &request);
                return Taken::Answered { budget: 0 };
            }
        }
        Taken::Stored
    }
}
