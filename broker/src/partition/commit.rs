//! What commits a partition's records, where the local flush alone does not.

use kafka_protocol::ResponseError;
use thalweg::{Batch, LeaderEpoch, Offset, Replica, Ticket, WriteResult};
use thalweg_cluster::replication::Leadership;
use thalweg_remote::modes::WalPartition;

use crate::errors;

#[derive(Debug)]
pub(crate) enum Commit {
    /// The in-sync replicas of a cluster.
    Replicas(Leadership),
    /// The object store.
    Store(WalPartition),
}

impl Commit {
    pub(crate) fn replica(&self) -> &Replica {
        match self {
            Commit::Replicas(leadership) => leadership.replica(),
            Commit::Store(wal) => wal.replica(),
        }
    }

    pub(crate) fn epoch(&self) -> LeaderEpoch {
        match self {
            Commit::Replicas(leadership) => leadership.epoch(),
            Commit::Store(wal) => wal.epoch(),
        }
    }

    pub(crate) fn epoch_start(&self) -> Offset {
        match self {
            Commit::Replicas(leadership) => leadership.epoch_start(),
            Commit::Store(wal) => wal.epoch_start(),
        }
    }

    /// None while it may be lower than what an earlier leader has reported.
    pub(crate) fn high_watermark(&self) -> Option<Offset> {
        match self {
            Commit::Replicas(leadership) => leadership.high_watermark(),
            Commit::Store(wal) => Some(wal.high_watermark()),
        }
    }

    pub(crate) fn append(
        &self,
        batch: Batch,
        at: Option<Offset>,
    ) -> Result<Ticket<WriteResult>, ResponseError> {
        match (self, at) {
            (Commit::Replicas(leadership), Some(offset)) => Ok(leadership.append_at(offset, batch)),
            (Commit::Replicas(leadership), None) => Ok(leadership.append(batch)),
            (Commit::Store(wal), at) => wal.append(batch, at).map_err(|error| errors::of_wal(&error)),
        }
    }

    /// Whether the records before `end` are committed; false if this node has stopped leading first.
    pub(crate) async fn committed(&self, end: Offset) -> bool {
        match self {
            Commit::Replicas(leadership) => leadership.committed(end).await.is_ok(),
            Commit::Store(wal) => wal.committed(end).await.is_ok(),
        }
    }
}
