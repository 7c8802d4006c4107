//! The handle of a replica: a partition that can be truncated, with leader epochs and a high watermark.

use std::pin::Pin;
use std::task::{Context, Poll};

use crate::api::fetching::{FetchKind, FetchOptions, Fetching};
use crate::api::partition::Partition;
use crate::api::ticket::Ticket;
use crate::api::write::{ReplicaWrite, send_write};
use crate::ids::{LeaderEpoch, Offset};
use crate::mailbox::query::QueryRequest;
use crate::mailbox::slot::block_on;
use crate::mailbox::write::{ReplicaError, ReplicaInfo, WriteResult};

/// A partition whose end can be truncated: the log under a replication protocol, or of any program that has
/// to take appends back. Cheap to clone.
///
/// Its owner moves a **high watermark**. Ordinary readers, retention, compaction and uploads stop there, and
/// a truncation can't go below it, so no record that a reader saw is truncated. The high watermark is not
/// stored: after opening, it falls back as far as the log start, until the owner raises it again.
/// Tiered storage raises it to what is uploaded.
///
/// Each write names a **leader epoch**, and fences writes from earlier ones. A program without leaders uses
/// epoch 0 throughout.
///
/// ```
/// # let dir = tempfile::tempdir().unwrap();
/// # let mut config = thalweg::Config::new(dir.path());
/// # config.wal.file_bytes = 4 << 20;
/// # config.cache.bytes = 16 << 20;
/// # let engine = thalweg::Engine::open(config)?;
/// use thalweg::{LeaderEpoch, Offset, PartitionConfig, ReadFrom};
///
/// let replica = engine.create_replica("orders", PartitionConfig::default(), None).wait()?;
/// replica.write(LeaderEpoch(1)).append("kept").append("taken back").submit().wait()?;
/// replica.write(LeaderEpoch(2)).truncate(Offset(1)).append("replacement").submit().wait()?;
///
/// assert_eq!(replica.partition().read(ReadFrom::Earliest).to_end().count(), 0);
/// replica.set_high_watermark(Offset(2)).wait();
/// assert_eq!(replica.partition().read(ReadFrom::Earliest).to_end().count(), 2);
/// # Ok::<(), Box<dyn std::error::Error>>(())
/// ```
#[derive(Clone, Debug)]
pub struct Replica {
    partition: Partition,
}

impl Replica {
    /// The same partition for ordinary readers, trims and settings. Its appends are not fenced, and get the
    /// epoch of the last batch.
    #[must_use]
    pub fn partition(&self) -> &Partition {
        &self.partition
    }

    /// Starts a write on behalf of the leader of `epoch`.
    pub fn write(&self, epoch: LeaderEpoch) -> ReplicaWrite {
        ReplicaWrite::new(&self.partition, epoch)
    }

    /// Removes the records from `end` on: short for a [`write`](Self::write) that only truncates.
    pub fn truncate(&self, epoch: LeaderEpoch, end: Offset) -> Ticket<WriteResult> {
        self.write(epoch).truncate(end).submit()
    }

    /// Raises the high watermark to `offset`, or lets it follow the flushed end until it gets there. It never
    /// moves back. Set it between batches: readers see all of a batch that straddles it.
    ///
    /// This may overtake writes that are still queued; [`ReplicaWrite::set_high_watermark`] does not. The
    /// ticket resolves to the high watermark, or to none if the partition was deleted or the log is closed.
    pub fn set_high_watermark(&self, offset: Offset) -> Ticket<Option<Offset>> {
        Ticket::query(&self.partition.link.mailbox, |slot| {
            QueryRequest::HighWatermark(self.partition.id, offset, slot)
        })
    }

    /// As [`Partition::fetch`], but also above the high watermark. A fetch that is in flight during a
    /// truncation may return the records from before it or from after it.
    pub fn fetch(&self, from: Offset, options: FetchOptions) -> Fetching {
        Fetching::new(self.partition.id, self.partition.link.clone(), from, options, FetchKind::PastWatermark)
    }

    /// Its offsets and epochs; none if it was deleted or the log is closed.
    pub fn describe(&self) -> Ticket<Option<ReplicaInfo>> {
        Ticket::query(&self.partition.link.mailbox, |slot| {
            QueryRequest::DescribeReplica(self.partition.id, slot)
        })
    }
}

impl Partition {
    /// The partition as a [`Replica`]. If it is not one yet, it becomes one permanently, with its high
    /// watermark at its flushed end.
    pub fn to_replica(&self) -> OpeningReplica {
        let partition = self.clone();
        OpeningReplica::new(async { Ok(partition) })
    }

    /// The partition as a [`Replica`] if it is one already, and its log is open. This changes nothing, and
    /// blocks until the shard responds.
    #[must_use]
    pub fn as_replica(&self) -> Option<Replica> {
        let replica = Replica { partition: self.clone() };
        replica.describe().wait().map(|_| replica)
    }
}

/// A future that resolves to a [`Replica`]. It needs no runtime, and can be waited for.
#[must_use = "await or wait for it to get the replica"]
pub struct OpeningReplica(Pin<Box<dyn Future<Output = Result<Replica, ReplicaError>> + Send>>);

impl OpeningReplica {
    pub(super) fn new(
        partition: impl Future<Output = Result<Partition, ReplicaError>> + Send + 'static,
    ) -> OpeningReplica {
        OpeningReplica(Box::pin(async {
            let replica = Replica { partition: partition.await? };
            if replica.describe().await.is_none() {
                send_write(&replica.partition.link, Some(replica.partition.id), Vec::new()).await?;
            }
            Ok(replica)
        }))
    }

    /// Blocks until the partition is a replica.
    ///
    /// # Errors
    /// [`ReplicaError`].
    pub fn wait(self) -> Result<Replica, ReplicaError> {
        block_on(self)
    }
}

impl Future for OpeningReplica {
    type Output = Result<Replica, ReplicaError>;

    fn poll(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<Self::Output> {
        self.0.as_mut().poll(context)
    }
}
