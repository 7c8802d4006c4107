//! Prepares a local replica for a new role. A partition runs one of these at a time.

use std::sync::Arc;

use futures_util::future::BoxFuture;
use thalweg::{
    AppendError, BatchView, ControlError, LeaderEpoch, Log, Offset, PartitionConfig, Replica, ReplicaError,
    ReplicaInfo,
};

use crate::image::PartitionKey;
use crate::planted::{Planted, planted};
use crate::replication::frame::Handshake;

/// A replica whose earlier writes are all durable, and what it holds.
pub(super) type Prepared = Result<(Replica, ReplicaInfo), ReplicaError>;

/// What the owner of a [`Replicator`](super::Replicator) decides about the replicas on its node.
pub trait Replicas: Send + Sync + 'static {
    /// The name and the settings of a partition's replica in the engine. It is asked only about partitions
    /// that exist.
    fn locate(&self, key: PartitionKey) -> (String, PartitionConfig);

    /// Is called whenever a replica is opened for a new role. Returns the offset up to which the partition is
    /// in an object store: an empty follower starts there, and no leader ends before it.
    fn opened(&self, _key: PartitionKey, _replica: &Replica) -> BoxFuture<'static, Offset> {
        Box::pin(async { Offset(0) })
    }
}

impl<F: Fn(PartitionKey) -> (String, PartitionConfig) + Send + Sync + 'static> Replicas for F {
    fn locate(&self, key: PartitionKey) -> (String, PartitionConfig) {
        self(key)
    }
}

/// Where a partition's replica is on this node.
pub(super) struct Local {
    pub log: Log,
    pub replicas: Arc<dyn Replicas>,
    pub key: PartitionKey,
    pub name: String,
    pub config: PartitionConfig,
}

impl Local {
    /// Opens or creates the replica, and fences the writes of earlier epochs. Also returns its remote end.
    async fn open(&self, epoch: LeaderEpoch) -> Result<(Replica, ReplicaInfo, Offset), ReplicaError> {
        let replica = match self.log.partition(&self.name) {
            Ok(partition) => partition.to_replica().await?,
            Err(_) => self.log.create_replica(&self.name, self.config, None).await?,
        };
        let remote_end = self.replicas.opened(self.key, &replica).await;
        replica.write(epoch).submit().await?;
        let (replica, info) = describe(replica).await?;
        Ok((replica, info, remote_end))
    }

    /// Opens the replica of a leader. After an unclean election it may end before the object store does, and
    /// must not give out those offsets again.
    pub(super) async fn lead(&self, epoch: LeaderEpoch) -> Prepared {
        let (replica, own, remote_end) = self.open(epoch).await?;
        if own.log_end >= remote_end {
            return Ok((replica, own));
        }
        replica.write(epoch).reset(remote_end).submit().await?;
        describe(replica).await
    }

    pub(super) async fn delete(&self) -> Result<(), ReplicaError> {
        match self.log.start_delete(&self.name) {
            Err(ControlError::NoSuchPartition(_)) => Ok(()),
            deleting => Ok(deleting?.await.map(drop)?),
        }
    }

    /// Opens the replica, and removes what its leader does not have (KIP-101, KIP-279).
    pub(super) async fn reconcile(&self, epoch: LeaderEpoch, leader: &Handshake) -> Prepared {
        let (replica, own, remote_end) = self.open(epoch).await?;
        let skips_ahead = own.log_end == Offset(0) && leader.log_start < remote_end;
        let write = match reconciliation(&own, leader) {
            _ if skips_ahead && remote_end <= leader.log_end => replica.write(epoch).reset(remote_end),
            _ if planted(Planted::DivergenceKept) => return Ok((replica, own)),
            Reconciliation::Keep => return Ok((replica, own)),
            Reconciliation::Truncate(end) => replica.write(epoch).truncate(end),
            Reconciliation::Reset(start) => replica.write(epoch).reset(start),
            Reconciliation::Rebuild => return self.rebuild(epoch, None).await,
        };
        write.submit().await?;
        describe(replica).await
    }

    /// Replaces the replica by one that is empty, or has only `first`. This is for a replica that lacks a
    /// committed record, and is therefore not in the ISR.
    pub(super) async fn rebuild(&self, epoch: LeaderEpoch, first: Option<BatchView>) -> Prepared {
        tracing::warn!(replica = self.name, "the replica does not fit its leader's log, and is copied again");
        self.delete().await?;
        let (replica, empty, _) = self.open(epoch).await?;
        let Some(first) = first else { return Ok((replica, empty)) };
        replica.write(epoch).reset(first.base_offset()).append_copy(&first).submit().await?;
        describe(replica).await
    }
}

async fn describe(replica: Replica) -> Prepared {
    let info = replica.describe().await.ok_or(AppendError::Closed)?;
    Ok((replica, info))
}

enum Reconciliation {
    Keep,
    Truncate(Offset),
    Reset(Offset),
    Rebuild,
}

fn reconciliation(own: &ReplicaInfo, leader: &Handshake) -> Reconciliation {
    // Before this, one of the two logs has nothing to compare, and its epochs may be missing or too long.
    let floor = own.log_start.max(leader.log_start);
    let end = common_end(own, leader).max(floor);
    if end < own.high_watermark || end > leader.log_end {
        // Only an unclean election takes back committed records.
        Reconciliation::Rebuild
    } else if end == floor && (own.log_start, own.log_end) != (floor, floor) {
        Reconciliation::Reset(floor)
    } else if end < own.log_end {
        Reconciliation::Truncate(end)
    } else {
        Reconciliation::Keep
    }
}

/// The end of the last epoch that both logs have, in the log where it is shorter.
fn common_end(own: &ReplicaInfo, leader: &Handshake) -> Offset {
    let start_of = |index: usize| leader.epochs.get(index).map_or(leader.log_end, |(_, start)| *start);
    let mut end = own.log_end;
    for (epoch, start) in own.epochs.iter().rev() {
        if let Ok(index) = leader.epochs.binary_search_by_key(epoch, |(epoch, _)| *epoch) {
            return end.min(start_of(index + 1));
        }
        end = *start;
    }
    // Epoch 0 is in neither table: it has the records from before the partition was replicated.
    end.min(start_of(0))
}
