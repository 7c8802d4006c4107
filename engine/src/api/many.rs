//! Appends to many partitions in one call.

use crate::api::log::Log;
use crate::api::partition::{AppendResult, Partition};
use crate::api::ticket::Ticket;
use crate::mailbox::burst::{burst, burst_blocking};
use crate::record::Batch;

fn append_each(batches: Vec<(&Partition, Batch)>) -> Vec<Ticket<AppendResult>> {
    batches.into_iter().map(|(partition, batch)| partition.append(batch)).collect()
}

/// The caller's iterator may be slow, so it runs before the burst.
fn collect<'a, B: Into<Batch>>(
    batches: impl IntoIterator<Item = (&'a Partition, B)>,
) -> Vec<(&'a Partition, Batch)> {
    batches.into_iter().map(|(partition, batch)| (partition, batch.into())).collect()
}

impl Log {
    /// Appends to many partitions with one wake-up and one sync for each shard. Returns a
    /// ticket for each batch, in order. Unlike those of an [atomic append](Self::append_atomic), the batches
    /// succeed or fail one by one, and their total size has no limit.
    #[must_use = "await or wait for the tickets to learn whether the appends succeeded"]
    pub fn append_many<'a, B: Into<Batch>>(
        &self,
        batches: impl IntoIterator<Item = (&'a Partition, B)>,
    ) -> Vec<Ticket<AppendResult>> {
        let batches = collect(batches);
        burst(|| append_each(batches))
    }

    /// As [`append_many`](Self::append_many), and waits for the results as
    /// [`Partition::append_blocking`] does.
    #[doc(hidden)]
    #[must_use = "each append may have failed"]
    pub fn append_many_blocking<'a, B: Into<Batch>>(
        &self,
        batches: impl IntoIterator<Item = (&'a Partition, B)>,
    ) -> Vec<AppendResult> {
        let batches = collect(batches);
        burst_blocking(|| append_each(batches)).into_iter().map(Ticket::wait).collect()
    }
}
