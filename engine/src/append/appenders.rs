//! Opens and closes appenders, and decides when the shard looks at their buffers.
//!
//! The shard looks only when a commit may start, because each look costs an appender a cache miss. Only an
//! early reader makes it look during a commit too. From then on, the records are ordinary batches in its
//! queue. Appenders together queue at most one commit group, and so leave other appends their share.

use crate::append::committer::{Committer, NextGroup};
use crate::append::group::MERGED_BYTES_MAX;
use crate::append::pipeline::Pipeline;
use crate::ids::Offset;
use crate::mailbox::append::AppendError;
use crate::mailbox::appender::{AppenderRequest, OpenRequest};
use crate::state::State;
use crate::state::appenders::Source;

impl Pipeline {
    /// Serves a request at the head of the queue, where all earlier appends have their offsets.
    pub(super) fn serve_appender(&self, state: &mut State, request: AppenderRequest) {
        match request {
            AppenderRequest::Open(request) => {
                let slot = request.slot.clone();
                slot.fill(self.open_appender(state, *request));
            }
            AppenderRequest::Close(id) => {
                // The opening may have been cancelled while it was queued.
                state.appenders.end(id, AppendError::AppenderClosed(id));
                state.partitions.get_mut(id).into_iter().for_each(|partition| partition.has_appender = false);
            }
        }
    }

    fn open_appender(&self, state: &mut State, request: OpenRequest) -> Result<Offset, AppendError> {
        let OpenRequest { status, buffer, destination, .. } = request;
        let id = status.partition;
        self.mailbox.refusal().map_or(Ok(()), Err)?;
        self.mailbox.losses().check_queued(&id, destination.epoch)?;
        let partition = state.partitions.get_mut(id).filter(|partition| !partition.deleting);
        let partition = partition.ok_or(AppendError::NoSuchPartition(id))?;
        self.mailbox.check_owner(partition.config.tiered)?;
        if partition.replica.is_some() {
            let reason = "it is a replica, whose end can be truncated".into();
            return Err(AppendError::AppenderRefused { partition: id, reason });
        }
        partition.has_appender = true;
        state.early.have_appenders |= state.early.contains(id);
        status.set_needs_keys(partition.config.compact);
        let next_offset = partition.log_end;
        let batch_bytes_max = MERGED_BYTES_MAX.min(self.config.limits.batch_bytes_max) as usize;
        state.appenders.insert(Source::new(status, buffer, next_offset, batch_bytes_max));
        Ok(next_offset)
    }

    /// Asks the appenders for a wake-up, unless the shard has their batches to commit and so will look again.
    /// Returns whether they have records already. Call it before the shard sleeps without a write in flight.
    pub(super) fn watch_appenders(&self, state: &State) -> bool {
        let (appenders, doorbell) = (&state.appenders, &self.mailbox.appenders.doorbell.0);
        !appenders.is_empty()
            && appenders.queued_bytes() == 0
            && doorbell.shard.arm(|| appenders.have_records(doorbell))
    }

    /// The same for the appenders that have early readers, also with a write in flight.
    pub(super) fn watch_early_appenders(&self, state: &State) -> bool {
        let doorbell = &self.mailbox.appenders.doorbell.0;
        state.awaits_early_records()
            && doorbell.shard.arm(|| state.appenders.have_early_records(doorbell, &state.early))
    }
}

impl Committer {
    /// As [`Pipeline::watch_appenders`], in any state of the shard.
    pub(crate) fn watch_appenders(&self) -> bool {
        let state = self.core.state();
        (self.in_flight.is_empty() && self.pipeline.watch_appenders(&state))
            || (self.looks_early() && self.pipeline.watch_early_appenders(&state))
    }

    fn looks_early(&self) -> bool {
        self.core.state().awaits_early_records() && self.takes_appends_at_once()
    }

    /// Queues the records that early readers wait for, after [`look_at_appenders`](Self::look_at_appenders).
    pub(super) fn look_at_appenders_early(&mut self) {
        if !self.looks_early() {
            return;
        }
        let (doorbell, now) = (&self.core.mailbox.appenders.doorbell.0, self.core.reactor.now());
        if self.core.state_mut().queue_appended_early(doorbell, now) {
            self.core.polling.borrow_mut().worked(now);
        }
    }

    /// Queues the appenders' records if they may start a commit group. Returns whether there were any.
    pub(super) fn look_at_appenders(&mut self) -> bool {
        let (are_active, backlog) = {
            let appenders = &self.core.state().appenders;
            if appenders.is_empty() {
                return false;
            }
            self.core.mailbox.appenders.doorbell.0.shard.disarm();
            if appenders.queued_bytes() > 0 {
                return false;
            }
            (appenders.are_active, appenders.backlog())
        };
        // This may set the timer for an overlapping commit, which idle appenders do not need.
        let may_start = self.in_flight.is_empty() || (are_active && self.in_flight_allows(backlog));
        let has_records = may_start && self.take_appended();
        if has_records {
            self.core.polling.borrow_mut().worked(self.core.reactor.now());
        }
        has_records
    }

    /// Queues the appenders' records for a commit group that is about to start.
    pub(super) fn take_appended(&self) -> bool {
        let mut state = self.core.state_mut();
        // A group that waits for space comes here on every turn, and would get a tiny batch each time.
        let is_waiting = || self.next_group == NextGroup::Blocked && state.appenders.queued_bytes() > 0;
        if state.appenders.is_empty() || is_waiting() {
            return false;
        }
        let doorbell = &self.core.mailbox.appenders.doorbell.0;
        state.queue_appended(doorbell, self.pipeline.unpacked_bytes_max(), self.core.reactor.now())
    }
}
