//! Where subscriptions keep their cursors.

use std::collections::BTreeMap;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, Mutex};

use thalweg::internal::{LogExt, Tombstones};
use thalweg::{Log, Offset, Partition, PartitionId, PartitionInfo};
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

    /// The `since` of the replay that [`Move::Resume`] has begun or resumed, if it has.
    fn replay(&self, _subscription: &str, _partition: &Partition) -> Option<Arc<AtomicU64>> {
        None
    }
}

/// The [`Tombstones::since`] of each subscription whose reader is replaying a compacted partition. A
/// checkpoint must excuse no dropped tombstone that the reader needs, so the reader shares it.
#[derive(Default)]
struct Replays(Mutex<BTreeMap<(PartitionId, String), Arc<AtomicU64>>>);

/// The [`Tombstones::since`] of a position that is chosen now.
pub(super) fn chosen_since(offset: Offset, info: Option<&PartitionInfo>) -> Offset {
    info.map_or(Offset(0), |info| Tombstones::chosen(offset, info.tombstones_end, info.clean_end).since())
}

/// The cursors of a log's subscriptions. Cheap to clone.
#[derive(Clone)]
pub struct Cursors {
    metadata: Arc<dyn Metadata>,
    /// Runs the requests to a store outside the log.
    runtime: Option<Handle>,
    replays: Arc<Replays>,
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
        Ok(Cursors { metadata: Arc::new(Embedded::open(log)?), runtime: None, replays: log.extension() })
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
        let since = match (change, self.replay(subscription, partition)) {
            (Move::Forward(_), Some(replay)) => Offset(replay.load(Ordering::SeqCst)),
            (Move::Forward(next), None) if info.as_ref().is_some_and(|info| next < info.clean_end) => {
                match cursor.apply(id, Move::Nowhere, None).await?.filter(|it| it.offset > 0) {
                    Some(stored) => Offset(stored.since.unwrap_or_default()),
                    None => chosen_since(next, info.as_ref()),
                }
            }
            (Move::To(next), _) => chosen_since(next, info.as_ref()),
            _ => Offset(0),
        };
        let progress = cursor.apply(id, change, Some(since.0)).await?;
        let offset = Offset(progress.map_or(0, |it| it.offset));
        let replays = &mut *lock(&self.replays.0);
        match (change, info) {
            (Move::Resume, Some(info)) => {
                let mut tombstones =
                    Tombstones::resumed(Offset(progress.and_then(|it| it.since).unwrap_or(0)));
                let end = info.tombstones_end;
                if !tombstones.check(offset, end, info.clean_end) {
                    let subscription = subscription.into();
                    return Err(LogError::MissedTombstones {
                        subscription,
                        partition: info.name,
                        offset,
                        end,
                    });
                }
                if offset < tombstones.since() || offset == Offset(0) && info.config.compact {
                    replays.insert(key, Arc::new(tombstones.since().0.into()));
                } else {
                    replays.remove(&key);
                }
            }
            (Move::Nowhere, _) => {}
            (Move::Forward(_), _) if offset == Offset(0) || offset < since => {}
            _ => _ = replays.remove(&key),
        }
        Ok(progress.map(|_| offset))
    }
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

    fn replay(&self, subscription: &str, partition: &Partition) -> Option<Arc<AtomicU64>> {
        lock(&self.replays.0).get(&(partition.id(), subscription.to_owned())).cloned()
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
