//! The WAL backend of a cluster's local partitions.

use futures_util::future::BoxFuture;
use thalweg::{AppendOptions, Batch, LeaderEpoch, Offset, Partition, Replica};
use thalweg_cluster::replication::Leadership;
use thalweg_remote::modes::{WalBackend, WalError, WriteGuarantee, Written};

/// Commits a record when the in-sync replicas have flushed it.
pub(crate) struct Replicated(pub Leadership);

impl WalBackend for Replicated {
    fn partition(&self) -> &Partition {
        self.0.partition()
    }

    fn write(&self, batch: Batch, options: AppendOptions) -> Written {
        match options.expected_offset {
            Some(offset) => self.0.append_at(offset, batch).into(),
            None => self.0.append(batch).into(),
        }
    }

    fn guarantee(&self) -> WriteGuarantee {
        WriteGuarantee::Disk
    }

    fn committed(&self, end: Offset) -> BoxFuture<'_, Result<(), WalError>> {
        Box::pin(async move { self.0.committed(end).await.map_err(|_| WalError::Fenced) })
    }

    fn flush(&self) -> BoxFuture<'_, Result<(), WalError>> {
        Box::pin(async {
            self.committed(self.0.replica().write(self.0.epoch()).submit().await?[0].end).await
        })
    }

    fn can_commit(&self) -> bool {
        self.0.has_enough_replicas()
    }

    fn high_watermark(&self) -> Option<Offset> {
        self.0.high_watermark()
    }

    fn epoch(&self) -> (LeaderEpoch, Offset) {
        (self.0.epoch(), self.0.epoch_start())
    }

    fn has_ended(&self) -> bool {
        self.0.has_ended()
    }

    fn replica(&self) -> Option<&Replica> {
        Some(self.0.replica())
    }
}
