//! Appends to many partitions in one call.

use crate::api::log::Log;
use crate::api::partition::{AppendResult, Partition};
use crate::api::ticket::Ticket;
use crate::mailbox::burst::burst;
use crate::record::Batch;

impl Log {
    /// Appends to many partitions with one wake-up and one sync for each shard. Returns a
    /// ticket for each batch, in order. Unlike those of an [atomic append](Self::append_atomic), the batches
    /// succeed or fail one by one, and their total size has no limit.
    #[must_use = "await or wait for the tickets to learn whether the appends succeeded"]
    pub fn append_many<'a, B: Into<Batch>>(
        &self,
        batches: impl IntoIterator<Item = (&'a Partition, B)>,
    ) -> Vec<Ticket<AppendResult>> {
        // The caller's iterator may be slow, so it runs before the burst.
        let batches: Vec<(_, Batch)> = batches.into_iter().map(|(to, batch)| (to, batch.into())).collect();
        burst(|| batches.into_iter().map(|(partition, batch)| partition.append(batch)).collect())
    }
}
