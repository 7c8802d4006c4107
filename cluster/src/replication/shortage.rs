//! Lets a follower with a full disk store what others wait for.
//!
//! Disks do not fill at the same instant, so a leader may have batches that its followers refuse. Nothing
//! after those commits: neither the end of a transaction, nor the start of a new leader's epoch. A member of
//! the ISR therefore catches up to such an *urgent* batch at a higher priority. The leader repeats the
//! refused batches after each handshake, so the follower finds the urgent one in one round, and stores them
//! all in the next.
//!
//! It stores at most one window more for each partition, 8 MiB by default. If that is not enough, the topic's
//! consumers wait for space, but its retention does not. In one of the partitions that store groups and
//! transactions, the transactions then cannot end until the operator frees space.

use std::collections::BTreeSet;

use thalweg::detail::Priority;
use thalweg::{BatchView, LeaderEpoch, Offset};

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
    /// The end offsets of the batches that end a transaction and are not stored yet. The limit neither counts
    /// nor stops them, because retention waits for them and clients cannot repeat them.
    endings: BTreeSet<Offset>,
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
        let is_ending = context.replicas.ends_transaction(key, batch);
        if is_ending {
            self.endings.insert(batch.end_offset());
        }
        if is_ending || batch.header().leader_epoch < epoch {
            self.urgent_to = self.urgent_to.max(batch.end_offset());
        }
    }

    /// The priority of a write that takes the log to `end`, if it gets a higher one.
    pub(super) fn priority(&self, context: &Context, key: PartitionKey, end: Offset) -> Option<Priority> {
        let is_needed = end <= self.urgent_to && context.is_in_sync(key);
        let is_allowed = self.endings.contains(&end) || self.borrowed_bytes < context.config.window_bytes;
        (is_needed && is_allowed).then(|| context.replicas.catch_up_priority(key))
    }

    /// Counts a write of `bytes` that has flushed the log up to `end`. None if that ends the shortage.
    pub(super) fn after_write(mut self, end: Offset, bytes: u64) -> Option<Shortage> {
        if !self.endings.contains(&end) {
            self.borrowed_bytes += bytes;
        }
        self.endings = self.endings.split_off(&Offset(end.0 + 1));
        (end <= self.urgent_to).then_some(self)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_end_of_a_transaction_does_not_count_as_borrowed() {
        let endings = BTreeSet::from([Offset(2), Offset(4)]);
        let mut shortage = Shortage { urgent_to: Offset(4), borrowed_bytes: 0, endings };
        for (end, borrowed_bytes) in [(1, 100), (2, 100), (3, 200), (4, 200)] {
            shortage = shortage.after_write(Offset(end), 100).unwrap();
            assert_eq!(shortage.borrowed_bytes, borrowed_bytes);
        }
        assert!(shortage.endings.is_empty());
        assert!(shortage.after_write(Offset(5), 100).is_none());
    }
}
