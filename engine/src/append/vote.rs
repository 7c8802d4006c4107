//! Checks that only a shard can make, of expected offsets, keys and space, in an atomic append across shards.
//!
//! Once one shard has written its part, no other may refuse. So the shards vote first: each checks its part
//! when that reaches the head of its queue, and processes no later request until all have voted. Atomic
//! appends have the same order on every shard, so the votes cannot deadlock.

use crate::append::admit::admit;
use crate::append::capacity::Capacity;
use crate::append::committer::Committer;
use crate::append::oversized::exceeds_short_file;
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
        match self.reserve_large_part() {
            Capacity::Reserved => {}
            Capacity::Pending => return false,
            Capacity::Refused(error) | Capacity::Exhausted(error) => {
                self.refuse_part(error);
                return true;
            }
        }
        let (core, state) = (&self.core, self.core.state());
        // The last vote may have come just now.
        let Some((request, part)) = unapproved(&state) else { return true };
        let error = match part.failure() {
            Some(error) => error,
            None if self.has_voted_on(part) => return false,
            None => {
                let admitted =
                    |()| admit(&core.mailbox, &state.partitions, request, core.config.opaque.is_some());
                let Err(error) = request.check_losses(&core.mailbox).and_then(admitted) else {
                    self.voted = Some(part.atomic.clone());
                    part.atomic.approve();
                    return true;
                };
                error
            }
        };
        drop(state);
        self.refuse_part(error);
        true
    }

    fn has_voted_on(&self, part: &AtomicPart) -> bool {
        self.voted.as_ref().is_some_and(|it| it.transaction == part.atomic.transaction)
    }

    /// Finds the space for a part that a short WAL file can't hold, while the shard may still refuse it.
    fn reserve_large_part(&mut self) -> Capacity {
        let state = self.core.state();
        let is_open = |(_, part): (_, &AtomicPart)| part.failure().is_none() && !self.has_voted_on(part);
        let bytes = state.arrivals.front().map_or(0, |first| first.arrival.bytes_max());
        let is_due =
            unapproved(&state).is_some_and(is_open) && exceeds_short_file(bytes, state.wal.file_bytes);
        drop(state);
        if is_due { self.reserve_capacity(bytes, bytes, 0) } else { Capacity::Reserved }
    }

    pub(super) fn refuse_part(&mut self, error: AppendError) {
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
