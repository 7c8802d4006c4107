//! The vote that precedes every atomic append across shards.
//!
//! Once one shard has written its part, no other may refuse. So the shards vote first. When its part reaches
//! the head of its queue, each shard checks it and reserves space for it, as for any append. It then
//! processes no later request until all have voted, so nothing can change what it has checked. Atomic appends
//! have the same order on every shard, so the votes cannot deadlock.

use crate::append::committer::Committer;
use crate::mailbox::append::AppendError;
use crate::mailbox::atomic::AtomicPart;
use crate::mailbox::request::{AppendReply, AppendRequest, Arrival, Queued};
use crate::state::State;

/// The first queued request, if it is a part of an atomic append that some shard has yet to approve.
pub(super) fn unapproved(state: &State) -> Option<(&AppendRequest, &AtomicPart)> {
    let Arrival::Append(request) = &state.arrivals.front()?.arrival else { return None };
    let AppendReply::Atomic(part) = &request.reply else { return None };
    (!part.atomic.is_approved()).then_some((request, part))
}

impl Committer {
    /// Votes once, and drops the part if any shard has refused its own. Returns whether anything happened.
    pub(super) fn vote(&mut self) -> bool {
        let core = self.core.clone();
        let state = core.state();
        // The last vote may have come just now.
        let Some((request, part)) = unapproved(&state) else { return true };
        let checked = match part.failure() {
            Some(error) => Err(error),
            None if self.has_voted_on(part) => return false,
            None if self.pipeline.takes_headroom(&state, &state.arrivals[0].arrival) => {
                Err(state.no_space_error())
            }
            None => self.pipeline.admit(&state, request),
        };
        let atomic = part.atomic.clone();
        drop(state);
        if let Err(error) = checked {
            self.refuse_part(error);
            return true;
        }
        if let Some(busy) = self.reserve_for_first(core.reactor.now()) {
            return busy;
        }
        atomic.approve();
        self.voted = Some(atomic);
        true
    }

    fn has_voted_on(&self, part: &AtomicPart) -> bool {
        self.voted.as_ref().is_some_and(|it| it.transaction == part.atomic.transaction)
    }

    /// Whether the shard has voted for its first queued request, and so must stay in the active WAL file.
    pub(super) fn has_promised_space(&self) -> bool {
        self.voted.is_some()
            || self.core.state().arrivals.front().is_some_and(|first| first.arrival.is_approved_part())
    }

    fn refuse_part(&mut self, error: AppendError) {
        self.voted = None;
        let mut state = self.core.state_mut();
        let Some(Queued { arrival, .. }) = state.arrivals.pop_front() else { return };
        state.arrival_bytes -= arrival.bytes_max();
        let Arrival::Append(request) = arrival else { unreachable!("only an append is voted on") };
        let budget = self.pipeline.reject_append(&state, request, error);
        drop(state);
        self.core.mailbox.release(budget);
    }

    /// Clears a finished vote before the next group starts, so that it keeps the shard awake for one turn.
    pub(crate) fn forget_ended_vote(&mut self) {
        if self.has_vote_result() {
            self.voted = None;
        }
    }

    /// Whether the vote that this shard waits for has ended.
    pub(crate) fn has_vote_result(&self) -> bool {
        self.voted.as_ref().is_some_and(|atomic| atomic.is_approved() || atomic.is_settled())
    }
}
