//! What differs between a single broker and a node of a cluster: leader epochs, and losing the leadership.

use std::cmp::Ordering;
use std::sync::atomic::AtomicU64;

use kafka_protocol::ResponseError;
use thalweg::detail::ReplicaInfo;
use thalweg::{BatchView, FetchError, LeaderEpoch};
use thalweg_cluster::image::PartitionKey;
use thalweg_cluster::node::Node;
use thalweg_cluster::replication::is_corrupt;

use crate::errors;
use crate::metadata::{LOG_STARTS, partition_record_key};
use crate::partition::{Leader, LeaderEpochs};

pub(crate) enum Deployment {
    /// The epochs are kept apart from the batches.
    Single(LeaderEpochs),
    Cluster {
        node: Node,
        key: PartitionKey,
        /// DeleteRecords has come this far. The replica and the store may not be trimmed yet.
        deleted_to: AtomicU64,
        /// After this many refreshes of the remote manifest, the node knows what the object store has.
        /// It becomes 0 then.
        refreshes_min: AtomicU64,
    },
}

impl Deployment {
    pub(crate) fn cluster(node: &Node, key: PartitionKey, refreshes_min: u64) -> Deployment {
        let deleted_to =
            AtomicU64::new(node.metadata().get(&partition_record_key(LOG_STARTS, key)).unwrap_or(0));
        Deployment::Cluster { node: node.clone(), key, deleted_to, refreshes_min: refreshes_min.into() }
    }

    pub(super) fn is_isolated(&self) -> bool {
        matches!(self, Deployment::Cluster { node, .. } if node.is_isolated())
    }

    pub(super) async fn isolated(&self) {
        match self {
            Deployment::Single(_) => std::future::pending().await,
            Deployment::Cluster { node, .. } => node.isolated().await,
        }
    }

    /// Whether every node that could lead next has producer state of its own.
    pub(super) fn keeps_state_in_replicas(&self) -> bool {
        let Deployment::Cluster { node, key, .. } = self else { return true };
        node.assignment(*key).is_some_and(|it| it.is_external || it.isr.len() == it.replicas.len())
    }
}

impl Leader {
    pub(super) fn epoch(&self) -> i32 {
        match &self.deployment {
            Deployment::Single(epochs) => epochs.current(),
            Deployment::Cluster { .. } => self.wal().epoch().0.0.cast_signed(),
        }
    }

    async fn describe_replica(&self) -> Option<ReplicaInfo> {
        self.wal().replica()?.describe().await
    }

    /// Fences a client whose metadata has another epoch. A negative one means that it does not know any.
    pub(crate) fn check_epoch(&self, client_epoch: i32) -> Result<(), ResponseError> {
        check_epoch(client_epoch, self.epoch())
    }

    /// The epoch in which a batch was appended.
    pub(crate) fn epoch_of_batch(&self, batch: &BatchView) -> i32 {
        match &self.deployment {
            Deployment::Single(epochs) => epochs.of_offset(batch.base_offset().0 as i64),
            Deployment::Cluster { .. } => batch.header().leader_epoch.0.cast_signed(),
        }
    }

    /// The epoch in which the record at `offset` was appended, or will be. It is -1 for a record that an
    /// earlier leader appended and that only the object store has: the replica knows only its own epochs.
    pub(super) async fn epoch_of(&self, offset: i64) -> i32 {
        let (_, epoch_start) = self.wal().epoch();
        if let Deployment::Single(epochs) = &self.deployment {
            return epochs.of_offset(offset);
        } else if offset >= epoch_start.0 as i64 {
            return self.epoch();
        }
        let info = self.describe_replica().await.filter(|_| offset >= self.marks.local_start().0 as i64);
        let Some(info) = info else { return -1 };
        let found = info.epochs.iter().rfind(|(_, start)| start.0 as i64 <= offset);
        found.map_or(0, |(epoch, _)| epoch.0.cast_signed())
    }

    /// The latest epoch in the log that is not after `epoch`, and its end. None if `epoch` has not begun.
    ///
    /// An epoch before the replica's own records counts as lasting up to the first that it knows, as in
    /// Kafka. That end is never too early, so no client takes it for a truncation.
    pub(crate) async fn end_of_epoch(&self, epoch: i32) -> Result<Option<(i32, i64)>, ResponseError> {
        if let Deployment::Single(epochs) = &self.deployment {
            return Ok(epochs.end_of(epoch, self.high_watermark()).map(|end| (epoch, end)));
        }
        let info = self.describe_replica().await.ok_or(ResponseError::NotLeaderOrFollower)?;
        self.check_leadership()?;
        if epoch == self.epoch() {
            return Ok(Some((epoch, info.log_end.0 as i64)));
        } else if !(0..self.epoch()).contains(&epoch) {
            return Ok(None);
        }
        let (found, end) = info.end_of_epoch(LeaderEpoch(epoch.cast_unsigned()));
        let is_known = end > self.marks.local_start();
        Ok(Some((if is_known { found.0.cast_signed() } else { epoch }, end.0 as i64)))
    }

    /// What a client is told when a read has failed. A corrupt replica is replaced, if there is another.
    pub(super) fn read_failed(&self, error: &FetchError) -> ResponseError {
        if self.has_ended() {
            return ResponseError::NotLeaderOrFollower;
        }
        let Deployment::Cluster { key, node, .. } = &self.deployment else { return errors::of_fetch(error) };
        match error {
            // The partition has moved, or this node has truncated it as a follower since.
            FetchError::NoSuchPartition(_) | FetchError::BeyondEnd { .. } => {
                ResponseError::NotLeaderOrFollower
            }
            _ if self.storage.object_wal().is_some() => errors::of_fetch(error),
            _ if replace_if_corrupt(node, *key, error) => ResponseError::NotLeaderOrFollower,
            error => errors::of_fetch(error),
        }
    }
}

pub(super) fn check_epoch(client_epoch: i32, epoch: i32) -> Result<(), ResponseError> {
    match client_epoch.cmp(&epoch) {
        Ordering::Less if client_epoch >= 0 => Err(ResponseError::FencedLeaderEpoch),
        Ordering::Greater => Err(ResponseError::UnknownLeaderEpoch),
        _ => Ok(()),
    }
}

/// Returns whether the replica is corrupt, and will be copied from another.
pub(super) fn replace_if_corrupt(node: &Node, key: PartitionKey, error: &FetchError) -> bool {
    let is_replaced = is_corrupt(error) && node.assignment(key).is_some_and(|it| it.isr.len() > 1);
    if is_replaced {
        tracing::error!(%error, "a replica is corrupt; it will be copied again from another node");
        node.report_corrupt(key);
    }
    is_replaced
}
