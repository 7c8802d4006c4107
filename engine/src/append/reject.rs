//! Rejects queued requests: those that are invalid, follow a lost append, or find the WAL full.

use std::collections::VecDeque;

use crate::append::admit::admit;
use crate::append::committer::{Admission, Committer};
use crate::append::pipeline::Pipeline;
use crate::append::vote::unapproved;
use crate::mailbox::append::AppendError;
use crate::mailbox::priority::Priority;
use crate::mailbox::request::{AppendReply, AppendRequest, Arrival, Queued};
use crate::read::wait::resolve_latest;
use crate::state::State;

impl Pipeline {
    /// The report of a lost append that `arrival` was queued after, if there is one.
    pub(super) fn loss_before(&self, arrival: &Arrival) -> Option<AppendError> {
        let Arrival::Append(request) = arrival else { return None };
        // The vote has checked that. A later loss is of an append whose ticket was held until then.
        let has_vote = matches!(&request.reply, AppendReply::Atomic(part) if part.atomic.needs_votes);
        request.check_losses(&self.mailbox).err().filter(|_| !has_vote)
    }

    /// Step 1 for the append at the head of the queue.
    pub(super) fn admit(&self, state: &State, request: &AppendRequest) -> Result<(), AppendError> {
        // Other shards may already have stored their parts, so this shard cannot refuse its own.
        if matches!(&request.reply, AppendReply::Atomic(part) if part.atomic.spans_shards()) {
            return Ok(());
        }
        // An appender has its own guard against gaps, and others' losses do not concern it.
        if !matches!(request.reply, AppendReply::Appender(_)) {
            request.check_losses(&self.mailbox)?;
        }
        admit(&self.mailbox, &state.partitions, request, self.config.opaque.is_some())?;
        let Some(gate) = self.mailbox.active_gate() else { return Ok(()) };
        request.parts.iter().try_for_each(|part| gate.check(part.partition))
    }
}

impl Committer {
    /// The report of a lost append that the next arrival was queued after, if there is one.
    pub(super) fn follows_a_loss(&self) -> Option<AppendError> {
        self.pipeline.loss_before(&self.core.state().arrivals.front()?.arrival)
    }

    /// Records whether appends are refused for lack of space. If so, callers do not start a cross-shard
    /// atomic append, because it could not complete until space is freed.
    pub(super) fn set_full(&mut self, error: Option<AppendError>) {
        self.admission = if error.is_some() { Admission::Rejecting } else { Admission::Accepting };
        self.core.mailbox.set_full(error);
    }

    /// Rejects the first queued request, for which there is no space. Smaller requests may still fit.
    pub(super) fn reject_first(&mut self, error: &AppendError) -> bool {
        if unapproved(&self.core.state()).is_some() {
            self.refuse_part(error.clone());
            return true;
        }
        let first = self.core.state_mut().arrivals.pop_front_if(|queued| !queued.arrival.is_atomic());
        let Some(Queued { arrival, .. }) = first else { return self.reject_queued(error) };
        self.core.state_mut().arrival_bytes -= arrival.bytes_max();
        self.core.mailbox.release(self.reject(arrival, error));
        true
    }

    /// Rejects a request and returns its budget. One that needs no space gets a normal response.
    fn reject(&self, arrival: Arrival, error: &AppendError) -> u64 {
        let mailbox = &self.core.mailbox;
        mailbox.progress.step();
        match arrival {
            Arrival::Latest(request) => resolve_latest(&self.core.state(), &request),
            Arrival::Appender(request) => self.pipeline.serve_appender(&mut self.core.state_mut(), request),
            arrival => return arrival.reject(error.clone(), mailbox),
        }
        0
    }

    /// Rejects queued requests when the WAL is full and no space is expected soon, so that no caller hangs.
    pub(super) fn reject_queued(&mut self, error: &AppendError) -> bool {
        if self.admission == Admission::Accepting {
            self.set_full(Some(error.clone()));
        }
        let core = self.core.clone();
        let mut state = core.state_mut();
        let was_control = matches!(state.arrivals.front(), Some(Queued { arrival: Arrival::Control(_), .. }));
        let priority =
            |state: &State, it: &Queued| self.pipeline.priority(state, &it.arrival).max(Priority::Normal);
        let refused_up_to = state
            .arrivals
            .front()
            .filter(|_| !was_control)
            .map_or(Priority::Critical, |it| priority(&state, it));
        if refused_up_to >= Priority::Essential {
            core.mailbox.progress.set_exhausted(true);
        }
        // Changes to the partition table and essential writes have a reserve and can free space, so they go
        // first. A part of an atomic append may already be durable on another shard, so it waits.
        let (mut controls, mut atomics, mut refused) = (VecDeque::new(), VecDeque::new(), Vec::new());
        while let Some(queued) = state.arrivals.pop_front() {
            let follows = queued.arrival.follows();
            let waits_in = |kept: &VecDeque<Queued>| {
                follows.is_some_and(|id| kept.iter().any(|it| it.arrival.appends_to(id)))
            };
            match &queued.arrival {
                // A flush must not pass an append that stays in the queue.
                _ if waits_in(&atomics) => atomics.push_back(queued),
                _ if waits_in(&controls) => controls.push_back(queued),
                Arrival::Control(_) if !was_control => controls.push_back(queued),
                arrival if arrival.is_atomic() => atomics.push_back(queued),
                _ if priority(&state, &queued) > refused_up_to => controls.push_back(queued),
                _ => {
                    state.arrival_bytes -= queued.arrival.bytes_max();
                    refused.push(queued.arrival);
                }
            }
        }
        // A waiting part also blocks the other shards. It keeps waiting on a full disk, which may get space
        // at any time. If a background job keeps failing, it waits at most `commit.io_timeout_ms`.
        let gives_up = |part: &Queued| {
            let overdue =
                core.reactor.now().since(part.since) / 1_000_000 >= core.config.commit.io_timeout_ms.into();
            let hopeless =
                matches!(error, AppendError::WalFull { .. }) && (overdue || state.failures.is_denied());
            hopeless || core.mailbox.is_closing()
        };
        let stuck = controls.is_empty() && atomics.front().is_some_and(gives_up);
        controls.append(&mut atomics);
        state.arrivals = controls;
        drop(state);
        let any = !refused.is_empty();
        core.mailbox.release(refused.into_iter().map(|arrival| self.reject(arrival, error)).sum());
        if stuck {
            core.halt(&format!("no WAL space for a part of an atomic append: {error}"));
        }
        any
    }
}
