//! Where subscriptions keep their cursors.

use std::sync::Arc;

use thalweg::{Log, Offset, Partition, PartitionId};
use tokio::runtime::Handle;

use super::erase::include_cursors_in_erasure;
use super::{LogError, Operation, Subscription};
use crate::leases::progress::{self, Progress};
use crate::leases::{Condition, Embedded, Metadata, MetadataError, OpenError, Put, keys};

/// A change to a cursor.
#[derive(Clone, Copy)]
pub(crate) enum Move {
    /// Only reads it.
    Nowhere,
    /// Reads it for a reader, which must not have missed a tombstone.
    Resume,
    /// Raises it, unless it is further already.
    Forward(Offset),
    To(Offset),
    Delete,
}

pub(crate) trait CursorStore: Send + Sync {
    /// Changes a cursor durably, and returns where it is then.
    fn apply(&self, subscription: &str, partition: &Partition, change: Move) -> Operation<Option<Offset>>;
}

/// The cursors of a log's subscriptions. Cheap to clone.
#[derive(Clone)]
pub struct Cursors {
    metadata: Arc<dyn Metadata>,
    /// Runs the requests to a store outside the log.
    runtime: Option<Handle>,
}

impl Cursors {
    /// Keeps the cursors in the log itself. All calls on one engine share them. The first one blocks
    /// while it reads them. From then on, [`Log::erase`] removes the cursors of deleted partitions.
    ///
    /// # Errors
    /// [`OpenError`].
    pub fn in_log(log: &Log) -> Result<Cursors, OpenError> {
        include_cursors_in_erasure(log);
        Ok(Cursors { metadata: Arc::new(Embedded::open(log)?), runtime: None })
    }

    /// The subscription `name` of a partition. Nothing is stored before its first checkpoint.
    #[must_use]
    pub fn subscription(&self, name: &str, partition: &Partition) -> Subscription {
        Subscription::new(Arc::new(self.clone()), name, partition.clone())
    }
}

/// Keeps the cursors in a shared store, such as `Etcd`, whose requests run on `runtime`. They go by the
/// partition's name alone, so they outlast the data directory.
pub fn cursors_in_store(metadata: Arc<dyn Metadata>, runtime: Handle) -> Cursors {
    Cursors { metadata, runtime: Some(runtime) }
}

impl CursorStore for Cursors {
    fn apply(&self, subscription: &str, partition: &Partition, change: Move) -> Operation<Option<Offset>> {
        let (Cursors { metadata, runtime }, subscription) = (self.clone(), subscription.to_owned());
        let (name, id) = (partition.name().to_owned(), runtime.is_none().then(|| partition.id()));
        let partition = partition.clone();
        let work = async move {
            let end = partition.describe().await.map_or(Offset(0), |info| info.tombstones_end);
            let cursor = Cursor { metadata: &*metadata, subscription: &subscription, partition: &name };
            let Some(Progress { offset, since }) = cursor.apply(id, change, Some(end.0)).await? else {
                return Ok(None);
            };
            let offset = Offset(offset);
            // A cursor at offset 0 has no key that a tombstone could delete.
            let has_missed = offset > Offset(0) && end > offset.max(Offset(since.unwrap_or_default()));
            if matches!(change, Move::Resume) && has_missed {
                let (subscription, partition) = (subscription.into(), name);
                return Err(LogError::MissedTombstones { subscription, partition, offset, end });
            }
            Ok(Some(offset))
        };
        Operation::new(async move {
            let Some(runtime) = runtime else { return work.await };
            let stopped = |error: tokio::task::JoinError| {
                let store = "the cursors' runtime".to_owned();
                LogError::from(MetadataError::Unavailable { store, reason: error.to_string() })
            };
            runtime.spawn(work).await.map_err(stopped)?
        })
    }
}

struct Cursor<'a> {
    metadata: &'a dyn Metadata,
    subscription: &'a str,
    partition: &'a str,
}

impl Cursor<'_> {
    /// `end` is how far the partition's tombstones are dropped.
    async fn apply(
        &self,
        id: Option<PartitionId>,
        change: Move,
        end: Option<u64>,
    ) -> Result<Option<Progress>, MetadataError> {
        let Cursor { metadata, subscription, partition } = *self;
        let key = keys::progress(subscription, partition);
        if let Some(id) = id
            && !self.belongs_to(id, matches!(change, Move::Forward(_) | Move::To(_))).await?
        {
            return Ok(None);
        }
        Ok(match change {
            Move::Nowhere | Move::Resume => progress::get(metadata, subscription, partition).await?,
            Move::Forward(Offset(offset)) => {
                Some(progress::advance(metadata, subscription, partition, Progress::new(offset, end)).await?)
            }
            Move::To(Offset(offset)) => {
                let progress = Progress::new(offset, end);
                let value = serde_json::to_vec(&progress).expect("progress is JSON");
                metadata.put_if(Put::new(key, value), &[]).await?;
                Some(progress)
            }
            Move::Delete => {
                metadata.delete_if(&key, &[]).await?;
                metadata.delete_if(&keys::subscribed(subscription, partition), &[]).await?;
                None
            }
        })
    }

    /// Whether the cursor is of this partition, and not of a deleted one with the same name. If the caller
    /// `takes` it, a cursor of another partition is dropped first.
    async fn belongs_to(&self, id: PartitionId, takes: bool) -> Result<bool, MetadataError> {
        let (key, id) = (keys::subscribed(self.subscription, self.partition), id.to_string());
        loop {
            let found = self.metadata.get(&key).await?;
            let is_ours = found.as_ref().is_none_or(|entry| entry.value == id);
            if !takes || (is_ours && found.is_some()) {
                return Ok(is_ours);
            }
            let unchanged = [Condition::unchanged(key.as_str(), found.as_ref())];
            let taking = async {
                if !is_ours {
                    let cursor = keys::progress(self.subscription, self.partition);
                    self.metadata.delete_if(&cursor, &unchanged).await?;
                }
                self.metadata.put_if(Put::new(key.as_str(), id.clone()), &unchanged).await
            };
            match taking.await {
                Err(MetadataError::Conflict { .. }) => {}
                taken => return taken.map(|_| true),
            }
        }
    }
}

impl std::fmt::Debug for Cursors {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Cursors").field("in_log", &self.runtime.is_none()).finish()
    }
}
