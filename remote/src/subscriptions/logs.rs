//! One interface to a partition, wherever its records are stored.

use std::ops::Range;
use std::sync::Arc;

use thalweg::detail::Mark;
use thalweg::{Batch, Offset, Partition, Reader};

use super::{Cursors, Operation, Subscription};
use crate::tier::Tier;

/// A partition with subscriptions: a [`LocalLog`], a [`TieredLog`] or an
/// [`ObjectPartition`](crate::modes::ObjectPartition).
pub trait DurableLog: Send + Sync {
    /// Appends in the order of the calls, and resolves to the offsets once they are committed.
    fn append(&self, batch: Batch) -> Operation<Range<Offset>>;

    /// Resolves when the earlier appends are as durable as this log can make them: on the disk of a local
    /// log, and otherwise in the object store. After a refusal that no caller has read, it fails permanently,
    /// as [`Partition::flush`] describes.
    fn flush(&self) -> Operation<()>;

    /// As [`flush`](Self::flush), but it fails only for refusals after `mark`. This default and the next two
    /// suit a log that remembers no losses.
    fn flush_since(&self, _mark: Mark) -> Operation<()> {
        self.flush()
    }

    /// A mark for the appends from now on, as from [`Partition::mark`].
    fn mark(&self) -> Mark {
        Mark::default()
    }

    /// Accepts that earlier appends were lost, as [`Partition::resume`] does, and resolves to a new mark.
    fn resume(&self) -> Operation<Mark> {
        let flushing = self.flush();
        Operation::new(async move { flushing.await.map(|()| Mark::default()) })
    }

    /// The subscription of that name.
    fn subscription(&self, name: &str) -> Subscription;

    /// See [`Subscription::reader`].
    fn create_reader(&self, subscription: &str) -> Operation<Reader> {
        self.subscription(subscription).reader()
    }

    /// See [`Subscription::checkpoint`].
    fn checkpoint(&self, subscription: &str, next: Offset) -> Operation<Offset> {
        self.subscription(subscription).checkpoint(next)
    }
}

/// A partition on the local disk.
#[derive(Clone, Debug)]
pub struct LocalLog {
    partition: Partition,
    cursors: Cursors,
}

impl LocalLog {
    /// The partition, with its subscriptions in `cursors`.
    #[must_use]
    pub fn new(partition: Partition, cursors: Cursors) -> LocalLog {
        LocalLog { partition, cursors }
    }
}

impl DurableLog for LocalLog {
    fn append(&self, batch: Batch) -> Operation<Range<Offset>> {
        let (ticket, partition) = (self.partition.append(batch), self.partition.clone());
        Operation::new(async move {
            let appended = ticket.await.map_err(|error| partition.named(error))?;
            Ok(appended.base_offset..appended.end_offset())
        })
    }

    fn flush(&self) -> Operation<()> {
        self.flush_since(Mark::default())
    }

    fn flush_since(&self, mark: Mark) -> Operation<()> {
        let flushing = self.partition.flush_since(mark);
        Operation::new(async move { Ok(flushing.await.map(drop)?) })
    }

    fn mark(&self) -> Mark {
        self.partition.mark()
    }

    fn resume(&self) -> Operation<Mark> {
        let resuming = self.partition.resume();
        Operation::new(async move { Ok(resuming.await?.mark) })
    }

    fn subscription(&self, name: &str) -> Subscription {
        self.cursors.subscription(name, &self.partition)
    }
}

/// A partition that commits to the local disk, and whose records move on to an object store.
#[derive(Clone)]
pub struct TieredLog {
    local: LocalLog,
    tier: Arc<Tier>,
}

impl TieredLog {
    /// The partition must have `tiered` set, and `tier` must be its engine's.
    #[must_use]
    pub fn new(partition: Partition, cursors: Cursors, tier: Arc<Tier>) -> TieredLog {
        TieredLog { local: LocalLog::new(partition, cursors), tier }
    }
}

impl DurableLog for TieredLog {
    fn append(&self, batch: Batch) -> Operation<Range<Offset>> {
        self.local.append(batch)
    }

    fn flush(&self) -> Operation<()> {
        self.flush_since(Mark::default())
    }

    fn flush_since(&self, mark: Mark) -> Operation<()> {
        let flushing = self.local.flush_since(mark);
        let tier = self.tier.clone();
        Operation::new(async move {
            flushing.await?;
            Ok(tier.flush().await?)
        })
    }

    fn mark(&self) -> Mark {
        self.local.mark()
    }

    fn resume(&self) -> Operation<Mark> {
        self.local.resume()
    }

    fn subscription(&self, name: &str) -> Subscription {
        self.local.subscription(name)
    }
}

impl std::fmt::Debug for TieredLog {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_tuple("TieredLog").field(&self.local.partition).finish()
    }
}
