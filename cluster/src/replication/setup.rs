//! Prepares a local replica for a new role. A partition runs one of these at a time.

use std::sync::Arc;

use futures_util::future::BoxFuture;
use thalweg::config::PartitionSettings;
use thalweg::detail::{Priority, ReplicaInfo};
use thalweg::internal::creating;
use thalweg::{AppendError, BatchView, ControlError, LeaderEpoch, Log, Offset, Replica, ReplicaError};

use crate::image::{NodeId, PartitionKey};
use crate::planted::{Planted, planted};
use crate::replication::checkpoints::Checkpoint;
use crate::replication::context::Context;
use crate::replication::position::{Position, Shape};

pub(super) enum Prepared {
    /// A replica whose earlier writes are all durable, and what it holds.
    Ready(Replica, ReplicaInfo),
    Position(Position),
    /// The replica can follow its leader only if it is copied again.
    Diverged,
    /// The replica has committed records that its leader lacks.
    Refused,
    /// The replica ends before its own stored high watermark.
    Incomplete,
    Deleted,
}

/// What the owner of a [`Replicator`](super::Replicator) decides about the replicas on its node.
pub trait Replicas: Send + Sync + 'static {
    /// The name and the settings of a partition's replica in the engine. It is asked only about partitions
    /// that exist.
    ///
    /// A `tombstone_age_ms` of [`u64::MAX`] promises that the replica has removed no tombstone since the ISR
    /// was last full. A follower that has crashed then need not copy a compacted partition again.
    fn locate(&self, key: PartitionKey) -> (String, PartitionSettings);

    /// Is called whenever a replica is opened for a new role. Returns the offset up to which the partition is
    /// in an object store or was deleted. No leader ends before it, and an empty follower starts there,
    /// unless the partition is compacted.
    fn opened(&self, _key: PartitionKey, _replica: &Replica) -> BoxFuture<'static, Offset> {
        Box::pin(async { Offset(0) })
    }

    /// Is called when an elected replica ends before the offset that [`opened`](Self::opened) has returned.
    /// Returns whether it may continue from there. Otherwise it leaves the ISR.
    fn may_skip_to_store(&self, _key: PartitionKey) -> bool {
        true
    }

    /// Lets a follower get from its leader the state that it can't derive from its own batches. It is called
    /// when the replica is ready to follow, and after it has skipped offsets.
    /// The follower acknowledges nothing until this resolves to true; after false it is called again.
    fn restore(
        &self,
        _key: PartitionKey,
        _replica: &Replica,
        _leader: NodeId,
        _epoch: LeaderEpoch,
    ) -> BoxFuture<'static, bool> {
        Box::pin(async { true })
    }

    /// Whether a batch ends a transaction. A follower with a full disk then catches up to it. It is asked
    /// only while the disk is full.
    fn ends_transaction(&self, _key: PartitionKey, _batch: &BatchView) -> bool {
        false
    }

    /// The priority with which such a follower catches up.
    fn catch_up_priority(&self, _key: PartitionKey) -> Priority {
        Priority::Bulk
    }
}

impl<F: Fn(PartitionKey) -> (String, PartitionSettings) + Send + Sync + 'static> Replicas for F {
    fn locate(&self, key: PartitionKey) -> (String, PartitionSettings) {
        self(key)
    }
}

/// What the metadata says about the records that a follower has.
#[derive(Clone, Copy)]
pub(super) struct Trust {
    pub is_in_sync: bool,
    pub unclean_epoch: Option<LeaderEpoch>,
}

/// Where a partition's replica is on this node, and the epoch for which it is prepared.
pub(super) struct Local {
    log: Log,
    shard: Option<usize>,
    replicas: Arc<dyn Replicas>,
    key: PartitionKey,
    epoch: LeaderEpoch,
    name: String,
    config: PartitionSettings,
    checkpoint: Option<Checkpoint>,
}

struct Opened {
    replica: Replica,
    info: ReplicaInfo,
    position: Position,
    /// See [`Replicas::opened`].
    remote_end: Offset,
}

impl Local {
    pub(super) fn locate(context: &Context, key: PartitionKey, epoch: LeaderEpoch) -> Local {
        let (log, replicas) = (context.log.clone(), context.replicas.clone());
        let (name, config) = replicas.locate(key);
        let checkpoint = context.node.checkpoints().get(key);
        Local { log, shard: context.shard, replicas, key, epoch, name, config, checkpoint }
    }

    /// Opens or creates the replica, fences the writes of earlier epochs, and restores its high watermark.
    async fn open(&self) -> Result<Opened, ReplicaError> {
        let replica = match self.log.partition(&self.name) {
            Ok(partition) => partition.to_replica().await?,
            Err(_) => self.log.create_replica(&self.name, creating(self.config), self.shard).await?,
        };
        let remote_end = self.replicas.opened(self.key, &replica).await;
        replica.write(self.epoch).submit().await?;
        let mut info = describe(&replica).await?;
        let position =
            Position::new(&info, self.checkpoint.filter(|it| it.replica == replica.partition().id()));
        if position.committed > info.high_watermark {
            replica.set_high_watermark(position.committed).await;
            info.high_watermark = position.committed;
        }
        Ok(Opened { replica, info, position, remote_end })
    }

    pub(super) async fn position(self) -> Result<Prepared, ReplicaError> {
        Ok(Prepared::Position(self.open().await?.position))
    }

    /// Opens the replica of a leader. After an unclean election it may end before the object store does, and
    /// must not give out those offsets again.
    pub(super) async fn lead(self, committed: Offset) -> Result<Prepared, ReplicaError> {
        let Opened { replica, mut info, remote_end, .. } = self.open().await?;
        if info.log_end.max(remote_end) < committed {
            return Ok(Prepared::Incomplete);
        }
        if info.log_end < remote_end {
            if !self.replicas.may_skip_to_store(self.key) {
                return Ok(Prepared::Incomplete);
            }
            // Readers then get the earlier records from the store, which a gap would hide.
            replica.write(self.epoch).reset(remote_end).submit().await?;
            info = describe(&replica).await?;
        }
        Ok(Prepared::Ready(replica, info))
    }

    /// Opens the replica, and removes what its leader does not have (KIP-101, KIP-279).
    pub(super) async fn reconcile(self, leader: Shape, trust: Trust) -> Result<Prepared, ReplicaError> {
        let Opened { replica, info, position, remote_end } = self.open().await?;
        let (own, write) = (&position.shape, replica.write(self.epoch));
        if !position.predates(trust.unclean_epoch) {
            if position.disproves(&leader) && !planted(Planted::RestoredReplicaTrusted) {
                return Ok(Prepared::Refused);
            }
        } else if !trust.is_in_sync && own.log_end > Offset(0) {
            // An unclean leader may lack both a record that compaction removed and the one that replaced it.
            // It may also have given out again the offsets that this replica has trimmed.
            if self.config.compact || own.common_end(&leader).max(leader.log_start) < own.log_start {
                return Ok(Prepared::Diverged);
            }
        }
        let skips_ahead = own.log_end == Offset(0) && leader.log_start < remote_end && !self.config.compact;
        let write = match reconciliation(own, info.high_watermark, &leader, trust.is_in_sync) {
            _ if skips_ahead && remote_end <= leader.log_end => write.reset(remote_end),
            _ if planted(Planted::DivergenceKept) => return Ok(Prepared::Ready(replica, info)),
            Reconciliation::Keep => return Ok(Prepared::Ready(replica, info)),
            Reconciliation::Truncate(end) => write.truncate(end),
            Reconciliation::Reset(start) => write.reset(start),
            Reconciliation::Rebuild => return Ok(Prepared::Diverged),
        };
        write.submit().await?;
        let info = describe(&replica).await?;
        assert!(info.log_end >= position.committed, "{}: committed records were truncated", self.key);
        Ok(Prepared::Ready(replica, info))
    }

    /// Replaces the replica by an empty one, which starts where a new replica would. Earlier records are in
    /// the object store, where epochs may fall at a recovery. The replica must not be in the ISR.
    pub(super) async fn rebuild(self, leader: Shape, trust: Trust) -> Result<Prepared, ReplicaError> {
        self.discard().await?;
        self.reconcile(leader, trust).await
    }

    /// Replaces a replica that has just been reset into the batch `first` by one that has only that batch.
    pub(super) async fn restart_at(self, first: BatchView) -> Result<Prepared, ReplicaError> {
        self.discard().await?;
        let replica = self.open().await?.replica;
        replica.write(self.epoch).reset(first.base_offset()).append_copy(&first).submit().await?;
        let info = describe(&replica).await?;
        Ok(Prepared::Ready(replica, info))
    }

    async fn discard(&self) -> Result<(), ReplicaError> {
        tracing::warn!(replica = self.name, "the replica does not fit its leader's log, and is copied again");
        delete(&self.log, &self.name).await
    }
}

pub(super) async fn delete(log: &Log, name: &str) -> Result<(), ReplicaError> {
    match log.start_delete(name) {
        Err(ControlError::NoSuchPartition(_)) => Ok(()),
        deleting => Ok(deleting?.await.map(drop)?),
    }
}

async fn describe(replica: &Replica) -> Result<ReplicaInfo, ReplicaError> {
    let info = replica.describe().await.ok_or(AppendError::Closed)?;
    assert!(info.log_start <= info.high_watermark && info.high_watermark <= info.log_end, "{info:?}");
    debug_assert!(info.epochs.is_sorted_by(|a, b| a.0 < b.0 && a.1 <= b.1), "{info:?}");
    Ok(info)
}

enum Reconciliation {
    Keep,
    Truncate(Offset),
    Reset(Offset),
    Rebuild,
}

fn reconciliation(own: &Shape, high_watermark: Offset, leader: &Shape, is_in_sync: bool) -> Reconciliation {
    let floor = own.floor(leader);
    let end = own.common_end(leader).max(floor);
    // Only committed records are trimmed, and a member of the ISR has all of those.
    let has_trimmed_records = is_in_sync && own.log_end >= floor;
    if end < high_watermark || end > leader.log_end {
        // After an unclean election, or if the object store has other records at these offsets.
        Reconciliation::Rebuild
    } else if end == floor && (own.log_start, own.log_end) != (floor, floor) && !has_trimmed_records {
        Reconciliation::Reset(floor)
    } else if end < own.log_end {
        Reconciliation::Truncate(end)
    } else {
        Reconciliation::Keep
    }
}
