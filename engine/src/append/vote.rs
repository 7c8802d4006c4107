//! Expected offsets in an atomic append across shards.
//!
//! Once one shard has written its part, no other may refuse. So the shards vote first: each checks its part
//! when that reaches the head of its queue, and processes no later request until all have voted. Atomic
//! appends have the same order on every shard, so the votes cannot deadlock.

use std::sync::Arc;

use crate::append::admit::admit;
use crate::append::committer::Committer;
use crate::mailbox::atomic::AtomicPart;
use crate::mailbox::loss::{Refusal, RefusedBy};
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
        let (core, state) = (&self.core, self.core.state());
        // The last vote may have come just now.
        let Some((request, part)) = unapproved(&state) else { return true };
        let has_voted = self.voted.as_ref().is_some_and(|it| it.transaction == part.atomic.transaction);
        let refusal = match part.failure() {
            Some(error) => Refusal { error, receipts: Vec::new() },
            None if has_voted => return false,
            None => {
                let losses = core.mailbox.losses();
                let admitted = admit(&state.partitions, request, core.config.opaque.is_some());
                // A refusal loses the parts of the other shards too.
                let all = || part.atomic.partitions.iter().map(|(losses, id)| (losses, *id));
                let others = all().filter(|(other, _)| !Arc::ptr_eq(other, losses));
                let unfenced =
                    request.check_losses(losses).map_err(|it| it.also_for(RefusedBy::Shard, others));
                let admit = |()| admitted.map_err(|error| Refusal::new(error, RefusedBy::Shard, all()));
                let Err(refusal) = unfenced.and_then(admit) else {
                    self.voted = Some(part.atomic.clone());
                    part.atomic.approve();
                    return true;
                };
                refusal
            }
        };
        drop(state);
        self.voted = None;
        self.refuse_part(refusal);
        true
    }

    fn refuse_part(&self, refusal: Refusal) {
        let mut state = self.core.state_mut();
        let Some(Queued { arrival, .. }) = state.arrivals.pop_front() else { return };
        state.arrival_bytes -= arrival.bytes_max();
        drop(state);
        let Arrival::Append(request) = arrival else { unreachable!("only an append gets a vote") };
        let budget = request.budget;
        request.refuse_with(refusal);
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
