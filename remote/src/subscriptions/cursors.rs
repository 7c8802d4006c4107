//! Where subscriptions keep their cursors.

use std::collections::BTreeMap;
use std::sync::{Arc, Mutex};

use thalweg::internal::Tombstones;
use thalweg::{Log, Offset, Partition, PartitionId};
use thalweg_io::mutex::lock;
use tokio::runtime::Handle;

use super::erase::include_cursors_in_erasure;
use super::{LogError, Operation, Subscription};
use crate::leases::progress::{self, Progress};
use crate::leases::{Embedded, Metadata, MetadataError, OpenError, Put, keys};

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
    /// The subscriptions whose readers are replaying a compacted partition. A checkpoint must excuse the same
    /// dropped tombstones as the reader does, and no others.
    replays: Arc<Mutex<BTreeMap<(PartitionId, String), Tombstones>>>,
}

impl Cursors {
    /// Keeps the cursors in the log itself. All calls on one engine share them. The first one blocks
    /// while it reads them. From then on, [`Log::erase`] removes the cursors of deleted partitions.
    ///
    /// A log that was [opened](crate::open) with a store also uploads the cursors of its tiered partitions,
    /// and a recovery restores them. A cursor that is ahead of the uploads is restored at their end.
    ///
    /// # Errors
    /// [`OpenError`].
    pub fn in_log(log: &Log) -> Result<Cursors, OpenError> {
        include_cursors_in_erasure(log);
        Ok(Cursors { metadata: Arc::new(Embedded::open(log)?), runtime: None, replays: Arc::default() })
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
    Cursors { metadata, runtime: Some(runtime), replays: Arc::default() }
}

impl Cursors {
    async fn change(
        &self,
        subscription: &str,
        partition: &Partition,
        change: Move,
    ) -> Result<Option<Offset>, LogError> {
        let cursor = Cursor { metadata: &*self.metadata, subscription, partition: partition.name() };
        let id = self.runtime.is_none().then(|| partition.id());
        let key = (partition.id(), subscription.to_owned());
        let info = partition.describe().await;
        let dropped_end = info.as_ref().map_or(Offset(0), |info| info.tombstones_end);
        let end = info.as_ref().map_or(Offset(0), |info| info.flushed);
        let since = match change {
            Move::Forward(next) if next < dropped_end => {
                let stored = cursor.apply(id, Move::Nowhere, None).await?;
                let replay = lock(&self.replays).get(&key).copied();
                let mut tombstones = replay.unwrap_or_else(|| rule_of(stored));
                // If the check fails, it excuses nothing more, and the next reader is refused.
                let offset =
                    if replay.is_some() { next } else { stored.map_or(Offset(0), |it| Offset(it.offset)) };
                let _ = tombstones.check(offset, dropped_end, end);
                tombstones.since()
            }
            _ => dropped_end,
        };
        let progress = cursor.apply(id, change, Some(since.0)).await?;
        let (offset, mut replays) = (progress.map(|it| Offset(it.offset)), lock(&self.replays));
        let replay = match change {
            Move::Resume => {
                let (mut tombstones, offset) = (rule_of(progress), offset.unwrap_or_default());
                if !tombstones.check(offset, dropped_end, end) {
                    let (subscription, partition) = (subscription.into(), partition.name().to_owned());
                    return Err(LogError::MissedTombstones {
                        subscription,
                        partition,
                        offset,
                        end: dropped_end,
                    });
                }
                info.is_some_and(|info| info.config.compact).then_some(tombstones)
            }
            Move::Nowhere | Move::Forward(_) => replays.get(&key).copied(),
            Move::To(_) | Move::Delete => None,
        };
        match replay.filter(|it| it.is_replaying_at(offset.unwrap_or_default())) {
            Some(replay) => replays.insert(key, replay),
            None => replays.remove(&key),
        };
        Ok(offset)
    }
}

fn rule_of(progress: Option<Progress>) -> Tombstones {
    Tombstones::resumed(Offset(progress.and_then(|it| it.since).unwrap_or_default()))
}

impl CursorStore for Cursors {
    fn apply(&self, subscription: &str, partition: &Partition, change: Move) -> Operation<Option<Offset>> {
        let (cursors, subscription, partition) = (self.clone(), subscription.to_owned(), partition.clone());
        let runtime = self.runtime.clone();
        let work = async move { cursors.change(&subscription, &partition, change).await };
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
    /// A cursor that moves may miss the tombstones before `since`.
    async fn apply(
        &self,
        id: Option<PartitionId>,
        change: Move,
        since: Option<u64>,
    ) -> Result<Option<Progress>, MetadataError> {
        let Cursor { metadata, subscription, partition } = *self;
        let key = keys::progress(subscription, partition);
        let takes = matches!(change, Move::Forward(_) | Move::To(_));
        if let Some(id) = id
            && !progress::belongs_to(metadata, subscription, partition, id, takes).await?
        {
            return Ok(None);
        }
        Ok(match change {
            Move::Nowhere | Move::Resume => progress::get(metadata, subscription, partition).await?,
            Move::Forward(Offset(offset)) => Some(
                progress::advance(metadata, subscription, partition, Progress::new(offset, since)).await?,
            ),
            Move::To(Offset(offset)) => {
                let progress = Progress::new(offset, since);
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
}

impl std::fmt::Debug for Cursors {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Cursors").field("in_log", &self.runtime.is_none()).finish()
    }
}
