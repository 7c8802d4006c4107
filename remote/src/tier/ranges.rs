//! Tells the shards which offsets are in the store, and so may be deleted from disk.

use std::collections::BTreeMap;
use std::ops::Range;
use std::sync::{Arc, Mutex};

use futures_util::{StreamExt, stream};
use thalweg::internal::PartitionExt;
use thalweg::{Log, Offset, Partition, PartitionId};
use thalweg_io::mutex::lock;

use super::error::TierError;
use super::manifest::root::SharedCatalog;
use super::read::reader::Reader;

/// Replicas that are told at once.
const REPLICAS_AT_ONCE: usize = 64;

/// The log's partition, unless another partition has taken its name.
pub(crate) fn find_partition(log: &Log, name: &str, id: PartitionId) -> Option<Partition> {
    log.partition(name).ok().filter(|found| found.id() == id)
}

/// The part of [`Ranges`] that the handle shares with the tasks.
pub(crate) struct Publisher {
    catalog: SharedCatalog,
    pub reader: Reader,
    /// Held from reading a range until it is sent to its shard, which keeps the last. A stale range would
    /// hide stored records from readers.
    in_order: Mutex<()>,
    /// In a cluster, the range that each replica was last told.
    published: Mutex<BTreeMap<PartitionId, Range<Offset>>>,
}

impl Publisher {
    pub(crate) fn new(catalog: SharedCatalog, reader: Reader) -> Publisher {
        Publisher { catalog, reader, in_order: Mutex::default(), published: Mutex::default() }
    }

    pub(crate) fn published_end(&self, partition: PartitionId) -> Offset {
        lock(&self.published).get(&partition).map_or(Offset(0), |range| range.end)
    }

    /// Connects a replica to the stored partition of its name, and returns that partition's end offset.
    pub(crate) async fn attach(&self, partition: &Partition) -> Offset {
        let (stored, _) = self.tell_replica(partition).await;
        lock(&self.published).remove(&partition.id());
        stored.end
    }

    /// Gives a replica its remote range. Returns the range in the store, and the range that the replica was
    /// given. The given range ends at the replica's high watermark: its later records may differ from those
    /// in the store, and must not count as committed. That holds for a leader too, because the leader may
    /// have been deposed.
    async fn tell_replica(&self, partition: &Partition) -> (Range<Offset>, Range<Offset>) {
        self.catalog.bind(partition);
        let watermarks = partition.watermarks().await;
        let (stored, told, ticket) = {
            let _in_order = lock(&self.in_order);
            let stored = self.catalog.read().of_id(partition.id()).map(|it| it.meta.start..it.end());
            let stored = stored.unwrap_or(Offset(0)..Offset(0));
            let end = stored.end.min(watermarks.map_or(Offset(0), |marks| marks.high_watermark()));
            let told = stored.start.min(end)..end;
            (stored, told.clone(), partition.set_remote_range(told, Arc::new(self.reader.clone())))
        };
        let local_start = ticket.await;
        let is_trimmed = local_start.is_none_or(|local_start| local_start >= told.start)
            || partition.save_and_trim(told.start).await.is_ok();
        // With another start than the store's, the range is published again.
        (stored, if is_trimmed { told } else { Offset(0)..told.end })
    }
}

pub(crate) struct Ranges {
    log: Log,
    pub publisher: Arc<Publisher>,
    /// One task tells the replicas at a time, so that `published` has the range that each replica was told
    /// last.
    turn: tokio::sync::Mutex<()>,
}

impl Ranges {
    pub(crate) fn new(log: Log, publisher: Arc<Publisher>) -> Ranges {
        Ranges { log, publisher, turn: tokio::sync::Mutex::default() }
    }

    /// Clears the ranges that the log has learned from a previous store.
    pub(crate) async fn clear(&self) {
        for partition in self.log.partitions() {
            partition.set_remote_range(Offset(0)..Offset(0), Arc::new(self.publisher.reader.clone())).await;
        }
    }

    /// Publishes every range. A partition must not end earlier on disk than in the store: new records would
    /// reuse remote offsets, and would never be uploaded.
    pub(crate) async fn publish_all(&self, store: &str) -> Result<(), TierError> {
        let catalog = &self.publisher.catalog;
        let all = Vec::from_iter(
            catalog.read().partitions.values().map(|it| (it.meta.id, it.meta.name.clone(), it.end())),
        );
        let own = all.iter().filter(|_| !catalog.is_shared());
        let extents = own.filter_map(|(id, name, end)| {
            Some((name, *end, find_partition(&self.log, name, *id)?.watermarks()))
        });
        for (name, kept_end, extent) in Vec::from_iter(extents) {
            if let Some(log_end) = extent.await.map(|it| it.log_end()).filter(|log_end| *log_end < kept_end) {
                return Err(TierError::Shorter {
                    store: store.to_owned(),
                    partition: name.clone(),
                    log_end,
                    kept_end,
                });
            }
        }
        self.publish(all.iter().map(|(id, ..)| *id).collect()).await;
        Ok(())
    }

    /// Publishes at least the ranges of these partitions.
    pub(crate) async fn publish(&self, partitions: Vec<PartitionId>) {
        let Publisher { catalog, reader, in_order, .. } = &*self.publisher;
        if catalog.is_shared() {
            return self.publish_changed().await;
        }
        let tell = |id| {
            let _in_order = lock(in_order);
            let (name, range) =
                catalog.read().of_id(id).map(|it| (it.meta.name.clone(), it.meta.start..it.end()))?;
            Some(find_partition(&self.log, &name, id)?.set_remote_range(range, Arc::new(reader.clone())))
        };
        for ticket in Vec::from_iter(partitions.into_iter().filter_map(tell)) {
            ticket.await;
        }
    }

    /// In a cluster, tells each replica whose range differs from what it was told.
    pub(crate) async fn publish_changed(&self) {
        let (_turn, publisher) = (self.turn.lock().await, &*self.publisher);
        let mut changed = self.log.partitions();
        {
            let (catalog, published) = (publisher.catalog.read(), lock(&publisher.published));
            changed.retain(|replica| {
                let kept = catalog.of_id(replica.id()).or_else(|| catalog.of_name(replica.name()));
                kept.is_some_and(|it| published.get(&replica.id()) != Some(&(it.meta.start..it.end())))
            });
        }
        let tell = |partition: Partition| async move {
            let (_, told) = publisher.tell_replica(&partition).await;
            lock(&publisher.published).insert(partition.id(), told);
        };
        stream::iter(changed).for_each_concurrent(REPLICAS_AT_ONCE, tell).await;
    }

    /// Forgets the partitions that the manifest no longer has.
    pub(crate) fn forget_dropped(&self) {
        let catalog = self.publisher.catalog.read();
        lock(&self.publisher.published).retain(|id, _| catalog.of_id(*id).is_some());
    }
}
