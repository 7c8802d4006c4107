//! Rejects queued requests: those that are invalid, follow a lost append, or find the WAL full.

use std::collections::VecDeque;

use crate::append::admit::admit;
use crate::append::committer::{Admission, Committer};
use crate::append::pipeline::Pipeline;
use crate::mailbox::append::AppendError;
use crate::mailbox::priority::Priority;
use crate::mailbox::request::{AppendReply, AppendRequest, Arrival, Queued};
use crate::planted::{Planted, planted};
use crate::read::wait::resolve_latest;
use crate::state::State;

impl Pipeline {
    /// Step 1 for the append at the head of the queue.
    pub(super) fn admit(&self, state: &State, request: &AppendRequest) -> Result<(), AppendError> {
        // The vote has made these checks. A later loss is of an append whose ticket was held until then.
        if request.is_approved_part() {
            return Ok(());
        }
        let is_part = matches!(&request.reply, AppendReply::Atomic(part) if part.atomic.spans_shards());
        let ignores_loss = planted(Planted::VoteIgnoresLoss) && is_part;
        // An appender has its own guard against gaps, and others' losses do not concern it.
        if !matches!(request.reply, AppendReply::Appender(_)) && !ignores_loss {
            request.check_losses(&self.mailbox)?;
        }
        admit(&self.mailbox, &state.partitions, request, self.config.opaque.is_some())?;
        let Some(gate) = self.mailbox.active_gate() else { return Ok(()) };
        request.parts.iter().try_for_each(|part| gate.check(part.partition))
    }
}

impl Committer {
    /// Rejects the first queued request, for which there is no space. Smaller requests may still fit.
    pub(super) fn reject_first(&mut self, error: &AppendError) -> bool {
        let first = self.core.state_mut().arrivals.pop_front();
        let Some(Queued { arrival, .. }) = first else { return false };
        self.core.state_mut().arrival_bytes -= arrival.bytes_max();
        self.core.mailbox.release(self.reject(arrival, error));
        true
    }

    /// Rejects a request and returns its budget. One that needs no space gets a normal response.
    fn reject(&self, arrival: Arrival, error: &AppendError) -> u64 {
        let mailbox = &self.core.mailbox;
        assert!(!arrival.is_approved_part(), "other shards may have stored their parts");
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
        self.admission = Admission::Rejecting;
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
        // first.
        let mut kept = VecDeque::<Queued>::new();
        let mut refused = Vec::new();
        while let Some(queued) = state.arrivals.pop_front() {
            let follows = queued.arrival.follows();
            match &queued.arrival {
                // A flush must not pass an append that stays in the queue.
                _ if follows.is_some_and(|id| kept.iter().any(|it| it.arrival.appends_to(id))) => {
                    kept.push_back(queued);
                }
                Arrival::Control(_) if !was_control => kept.push_back(queued),
                _ if priority(&state, &queued) > refused_up_to => kept.push_back(queued),
                _ => {
                    state.arrival_bytes -= queued.arrival.bytes_max();
                    refused.push(queued.arrival);
                }
            }
        }
        state.arrivals = kept;
        drop(state);
        let any = !refused.is_empty();
        core.mailbox.release(refused.into_iter().map(|arrival| self.reject(arrival, error)).sum());
        any
    }
}
