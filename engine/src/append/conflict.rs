//! Reports a conflict only once the end that it names is durable.
//!
//! An expected offset is compared with the assigned end, which includes the groups in flight. The caller of a
//! refused append may read the record that it conflicts with, or conclude that its own earlier attempt is
//! stored, so the error waits for those groups. The append is refused at once, and delays no later request.

use crate::append::pipeline::Pipeline;
use crate::ids::{Offset, PartitionId};
use crate::mailbox::append::AppendError;
use crate::mailbox::refusal::ErrorReply;
use crate::mailbox::request::AppendRequest;
use crate::state::State;

/// A refused request whose error waits until its partition is durable up to `end`.
pub(super) struct Conflict {
    partition: PartitionId,
    end: Offset,
    error: AppendError,
    reply: ErrorReply,
    /// It keeps its share of the mailbox's budget, which bounds the conflicts that wait.
    budget: u64,
}

/// Whether the partition has assigned offsets below `end` that are not durable yet.
fn is_writing(state: &State, partition: PartitionId, end: Offset) -> bool {
    state.partitions.get(partition).is_some_and(|known| known.flushed < end.min(known.log_end))
}

impl Pipeline {
    /// Refuses an append that was not admitted. Returns the mailbox budget that is free now.
    pub(super) fn reject_append(&mut self, state: &State, request: AppendRequest, error: AppendError) -> u64 {
        let budget = request.budget;
        let Some(reply) = request.reject_quietly(&error, &self.mailbox) else { return budget };
        self.report(state, reply, error, budget)
    }

    /// Sends `error`, or keeps it if it is a conflict with records that are not durable. Returns the mailbox
    /// budget that is free now.
    pub(super) fn report(
        &mut self,
        state: &State,
        reply: ErrorReply,
        error: AppendError,
        budget: u64,
    ) -> u64 {
        if let AppendError::UnexpectedOffset { partition, actual: end, .. } = error
            && is_writing(state, partition, end)
        {
            // `actual` also counts the request's own earlier batches, which are never stored.
            let end = state.partitions.get(partition).map_or(end, |known| end.min(known.log_end));
            self.conflicts.push(Conflict { partition, end, error, reply, budget });
            return 0;
        }
        reply.send(error);
        budget
    }

    /// Reports the conflicts whose ends have become durable. Returns the mailbox budget that they held.
    pub(super) fn report_conflicts(&mut self, state: &State) -> u64 {
        let mut budget = 0;
        for conflict in self.conflicts.extract_if(.., |it| !is_writing(state, it.partition, it.end)) {
            budget += conflict.budget;
            conflict.reply.send(conflict.error);
        }
        budget
    }

    /// Fails the conflicts of a shard that has ended, because their ends may never be durable.
    pub(super) fn fail_conflicts(&mut self, error: &AppendError) {
        for conflict in self.conflicts.drain(..) {
            conflict.reply.send(error.clone());
            self.mailbox.release(conflict.budget);
        }
    }
}
