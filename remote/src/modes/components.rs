//! What commits a partition's records, and what keeps them afterwards.

use std::ops::Range;
use std::sync::Arc;

use futures_util::future::BoxFuture;
use thalweg::{Batch, Offset, Partition, ReplicaError};

use crate::tier::Tier;
use crate::wal::{BufferStrategy, WalError, WalPartition};

/// What an acknowledgement promises.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
#[non_exhaustive]
pub enum Durability {
    /// All that the mode offers. Readers see the records from then on.
    #[default]
    Committed,
    /// For a hybrid partition, only the local disk. In the other modes it equals `Committed`.
    Local,
}

/// Commits the records of one partition. The futures need a tokio runtime, and have no timeout.
pub trait WalBackend: Send + Sync + 'static {
    /// The partition, for readers.
    fn partition(&self) -> &Partition;

    /// Appends a batch, in the order of the calls. The future resolves to its offsets.
    fn append(&self, batch: Batch, until: Durability) -> BoxFuture<'static, Result<Range<Offset>, WalError>>;

    /// Waits for room, for as long as that is likely to come.
    fn ready(&self) -> BoxFuture<'_, ()> {
        Box::pin(async {})
    }

    /// Commits all earlier appends without further delay.
    fn flush(&self) -> BoxFuture<'_, Result<(), WalError>>;
}

/// The disk's WAL.
impl WalBackend for Partition {
    fn partition(&self) -> &Partition {
        self
    }

    fn append(&self, batch: Batch, _: Durability) -> BoxFuture<'static, Result<Range<Offset>, WalError>> {
        let ticket = Partition::append(self, batch);
        Box::pin(async {
            Ok(ticket.await.map(|at| at.base_offset..at.end_offset()).map_err(ReplicaError::from)?)
        })
    }

    fn flush(&self) -> BoxFuture<'_, Result<(), WalError>> {
        Box::pin(async {
            // A change of settings is ordered with the appends, and resolves when it is durable.
            let config = self.describe().await.ok_or(WalError::Closed)?.config;
            Ok(self.configure(config).await.map(drop)?)
        })
    }
}

/// The object WAL.
impl WalBackend for WalPartition {
    fn partition(&self) -> &Partition {
        WalPartition::partition(self)
    }

    fn append(&self, batch: Batch, until: Durability) -> BoxFuture<'static, Result<Range<Offset>, WalError>> {
        let (ticket, partition) = (WalPartition::append(self, batch, None), self.clone());
        Box::pin(async move {
            let offsets = ticket?.await?.remove(0);
            if until == Durability::Committed || !partition.is_on_disk() {
                partition.committed(offsets.end).await?;
            }
            Ok(offsets)
        })
    }

    fn ready(&self) -> BoxFuture<'_, ()> {
        Box::pin(self.room())
    }

    fn flush(&self) -> BoxFuture<'_, Result<(), WalError>> {
        Box::pin(WalPartition::flush(self))
    }
}

/// Keeps committed records for the long term.
pub trait SegmentBackend: Send + Sync + 'static {
    /// Removes the records below `to`, for good. `to` must not be above the high watermark.
    fn trim<'a>(&'a self, partition: &'a Partition, to: Offset) -> BoxFuture<'a, Result<(), WalError>>;
}

/// The engine's segments on disk.
#[derive(Clone, Copy, Debug, Default)]
#[non_exhaustive]
pub struct LocalSegments;

impl SegmentBackend for LocalSegments {
    fn trim<'a>(&'a self, partition: &'a Partition, to: Offset) -> BoxFuture<'a, Result<(), WalError>> {
        Box::pin(async move { Ok(partition.save_and_trim(to).await.map(drop)?) })
    }
}

/// Segments in the object store, and what the engine still has of them.
impl SegmentBackend for Tier {
    fn trim<'a>(&'a self, partition: &'a Partition, to: Offset) -> BoxFuture<'a, Result<(), WalError>> {
        Box::pin(async move {
            if to > partition.watermarks().await.ok_or(WalError::Closed)?.high_watermark() {
                return Err(WalError::Invalid(format!(
                    "offset {to} is beyond the end of {}",
                    partition.name()
                )));
            }
            // A replay would bring back records that are only in WAL objects.
            if self.remote_range(partition.id()).is_none_or(|range| range.end < to) {
                self.flush().await?;
            }
            if to > self.remote_range(partition.id()).map_or(Offset(0), |range| range.end) {
                return Err(WalError::Closed);
            }
            Tier::trim(self, partition.id(), to).await?;
            LocalSegments.trim(partition, to).await
        })
    }
}

/// The parts of an open partition, which [`Storage::open`](super::Storage::open) chooses by its mode.
#[derive(Clone)]
#[non_exhaustive]
pub struct Components {
    /// Commits its records.
    pub wal: Arc<dyn WalBackend>,
    /// Keeps them.
    pub segments: Arc<dyn SegmentBackend>,
    /// Decides how long they wait for their commit.
    pub buffer: Arc<dyn BufferStrategy>,
    /// The same as `wal`, unless the mode is local.
    pub(super) object_wal: Option<WalPartition>,
}

impl WalPartition {
    /// Removes the records below `to`, for good.
    ///
    /// # Errors
    /// [`WalError`]. The records may still be there.
    pub async fn trim(&self, to: Offset) -> Result<(), WalError> {
        self.check_root().await?;
        SegmentBackend::trim(&**self.tier(), self.partition(), to).await
    }
}
