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
    /// in an object store or was deleted. No leader ends before it, and an empty follower starts there,
    /// unless the partition is compacted.
    fn opened(&self, _key: PartitionKey, _replica: &Replica) -> BoxFuture<'static, Offset> {
        Box::pin(async { Offset(0) })
    }
}

impl<F: Fn(PartitionKey) -> (String, PartitionConfig) + Send + Sync + 'static> Replicas for F {
    fn locate(&self, key: PartitionKey) -> (String, PartitionConfig) {
        self(key)
    }
}

/// What the metadata says about the records that a follower has.
#[derive(Clone, Copy)]
pub(super) enum Trust {
    InSync,
    OutOfSync,
    /// It is out of sync, and this epoch began with an unclean election.
    AfterUncleanElection(LeaderEpoch),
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
        let (mut replica, mut own, remote_end) = self.open(epoch).await?;
        while own.log_end < remote_end {
            let span = u32::try_from(remote_end.0 - own.log_end.0).unwrap_or(u32::MAX);
            // Compaction needs all of a partition on disk.
            let write = match self.config.compact {
                true => replica.write(epoch).append_gap(own.log_end, epoch, span),
                false => replica.write(epoch).reset(remote_end),
            };
            write.submit().await?;
            (replica, own) = describe(replica).await?;
        }
        Ok((replica, own))
    }

    pub(super) async fn delete(&self) -> Result<(), ReplicaError> {
        match self.log.start_delete(&self.name) {
            Err(ControlError::NoSuchPartition(_)) => Ok(()),
            deleting => Ok(deleting?.await.map(drop)?),
        }
    }

    /// Opens the replica, and removes what its leader does not have (KIP-101, KIP-279).
    pub(super) async fn reconcile(&self, epoch: LeaderEpoch, leader: &Handshake, trust: Trust) -> Prepared {
        let (replica, own, remote_end) = self.open(epoch).await?;
        // An unclean leader may lack both a record that compaction removed and the one that replaced it.
        let last_epoch = own.epochs.last().map_or(LeaderEpoch(0), |(epoch, _)| *epoch);
        let is_outdated = matches!(trust, Trust::AfterUncleanElection(unclean) if last_epoch < unclean);
        if is_outdated && self.config.compact && own.log_end > Offset(0) {
            return self.rebuild(epoch, None).await;
        }
        let skips_ahead = own.log_end == Offset(0) && leader.log_start < remote_end && !self.config.compact;
        let write = match reconciliation(&own, leader, matches!(trust, Trust::InSync)) {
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

fn reconciliation(own: &ReplicaInfo, leader: &Handshake, is_in_sync: bool) -> Reconciliation {
    // Before this, one of the two logs has nothing to compare, and its epochs may be missing or too long.
    let floor = own.log_start.max(leader.log_start);
    let end = common_end(own, leader).max(floor);
    // Only committed records are trimmed, and a member of the ISR has all of those.
    let has_trimmed_records = is_in_sync && own.log_end >= floor;
    if end < own.high_watermark || end > leader.log_end {
        // Only an unclean election takes back committed records.
        Reconciliation::Rebuild
    } else if end == floor && (own.log_start, own.log_end) != (floor, floor) && !has_trimmed_records {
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
