//! Lets a follower with a full disk store what others wait for.
//!
//! Disks do not fill at the same instant, so a leader may have batches that its followers refuse. Nothing
//! after those commits: neither the end of a transaction, nor the start of a new leader's epoch. A member of
//! the ISR therefore catches up to such an *urgent* batch at a higher priority. The leader repeats the
//! refused batches after each handshake, so the follower finds the urgent one in one round, and stores them
//! all in the next.

use thalweg::{BatchView, LeaderEpoch, Offset, Priority};

use crate::image::PartitionKey;
use crate::replication::context::Context;

/// Lasts from an append that found no space until the follower has stored a batch that is not urgent.
#[derive(Default)]
pub(super) struct Shortage {
    /// The end of the last urgent batch that the leader has sent.
    urgent_to: Offset,
    /// The bytes that were stored meanwhile. One window is the limit, or a leader with a larger disk could
    /// pull its follower along from one transaction to the next.
    borrowed_bytes: u64,
}

impl Shortage {
    /// Notes a batch from the leader of `epoch`, whether or not it continues the follower's log.
    pub(super) fn note(
        &mut self,
        context: &Context,
        key: PartitionKey,
        epoch: LeaderEpoch,
        batch: &BatchView,
    ) {
        if batch.header().leader_epoch < epoch || context.replicas.ends_transaction(key, batch) {
            self.urgent_to = self.urgent_to.max(batch.end_offset());
        }
    }

    /// The priority of a write that takes the log to `end`, if it gets a higher one.
    pub(super) fn priority(&self, context: &Context, key: PartitionKey, end: Offset) -> Option<Priority> {
        let is_needed = end <= self.urgent_to && context.is_in_sync(key);
        (is_needed && self.borrowed_bytes < context.config.window_bytes)
            .then(|| context.replicas.catch_up_priority(key))
    }

    /// Counts a write of `bytes` that has flushed the log up to `end`. None if that ends the shortage.
    pub(super) fn after_write(self, end: Offset, bytes: u64) -> Option<Shortage> {
        (end <= self.urgent_to).then_some(Shortage { borrowed_bytes: self.borrowed_bytes + bytes, ..self })
    }
}
