//! Copies the cursors of subscriptions from the log to the remote manifest, and back after a recovery.
//!
//! The log's own partition of cursors stays local, so that subscriptions never need the store. Each entry of
//! the manifest has the latest cursors of its partition instead, lowered to the entry's end. So no version of
//! the manifest has a cursor that would skip the records which a recovered log appends.

use std::collections::BTreeMap;
use std::error::Error;
use std::sync::{Arc, Mutex};

use futures_util::future::try_join_all;
use thalweg::internal::{LogExt, PartitionExt};
use thalweg::{Log, Offset, PartitionId};
use thalweg_io::mutex::lock;

use super::error::TierError;
use super::manifest::catalog::{Catalog, PartitionEntry};
use super::manifest::edit::{CLEAN_END_CURSOR, Change, TieredPartition};
use crate::leases::embedded::PARTITION;
use crate::leases::progress::{self, Progress};
use crate::leases::{Embedded, Metadata, keys};

/// How many cursors are restored at once, so that they share a sync.
const RESTORED_AT_ONCE: usize = 1024;

type Failure = Box<dyn Error + Send + Sync>;

/// The cursors in the log, as they were last read.
#[derive(Default)]
pub(crate) struct LocalCursors {
    /// The partition that holds them, and its end.
    read_at: Option<(PartitionId, Offset)>,
    by_partition: BTreeMap<PartitionId, BTreeMap<String, Progress>>,
}

impl LocalCursors {
    /// The log's present cursors. They are read again only if any has changed.
    pub(crate) async fn of(log: &Log) -> Result<Arc<LocalCursors>, TierError> {
        let last_read = log.extension::<Mutex<Arc<LocalCursors>>>();
        let cursors = lock(&last_read).clone();
        if !cursors.are_outdated(log).await {
            return Ok(cursors);
        }
        let cursors = LocalCursors::read(log).await.map_err(|error| TierError::Cursors(error.to_string()))?;
        let cursors = Arc::new(cursors);
        *lock(&last_read) = cursors.clone();
        Ok(cursors)
    }

    /// Whether the log's cursors have changed since these were read.
    pub(crate) async fn are_outdated(&self, log: &Log) -> bool {
        let Ok(journal) = log.partition(PARTITION) else { return self.read_at.is_some() };
        let Some(watermarks) = journal.watermarks().await else { return true };
        self.read_at != Some((journal.id(), watermarks.high_watermark()))
    }

    async fn read(log: &Log) -> Result<LocalCursors, Failure> {
        let mut read = LocalCursors::default();
        if let Ok(journal) = log.partition(PARTITION) {
            journal.watermarks().await.ok_or("their shard has stopped")?;
            let own = log.clone();
            let metadata = tokio::task::spawn_blocking(move || Embedded::open(&own)).await??;
            // One listing, because a cursor and its partition's id change together.
            let listing = metadata.list(keys::ROOT).await?;
            let values = BTreeMap::from_iter(listing.entries.iter().map(|it| (&it.key, &it.value)));
            for entry in &listing.entries {
                if let Some((subscription, name)) = keys::split_progress(&entry.key)
                    // A recovery by release 0.3.0 restores that one too.
                    && subscription != CLEAN_END_CURSOR
                    && let Ok(id) = log.partition(name).map(|it| it.id())
                    && values
                        .get(&keys::subscribed(&subscription, name))
                        .is_none_or(|it| **it == id.to_string())
                {
                    read.by_partition.entry(id).or_default().insert(subscription, progress::parse(entry)?);
                }
            }
            read.read_at = Some((journal.id(), Offset(listing.revision.0)));
        }
        Ok(read)
    }

    /// The changes that give the manifest's entries these cursors.
    pub(crate) fn changes(&self, catalog: &Catalog) -> Vec<Change> {
        let change = |kept: &PartitionEntry| {
            let local = self.by_partition.get(&kept.meta.id).into_iter().flatten();
            let lowered = |it: &Progress| Progress::new(it.offset.min(kept.end().0), it.since);
            let cursors = local.map(|(name, it)| (name.clone(), lowered(it))).collect();
            (cursors != kept.meta.cursors).then(|| TieredPartition { cursors, ..kept.meta.clone() })
        };
        catalog.partitions.values().filter_map(change).map(Change::Partition).collect()
    }
}

/// Stores the cursors of the entries that `changes` update in the log, which must have those partitions.
/// It never moves a cursor back. It blocks while it opens the log's cursors.
pub(crate) async fn restore_cursors(log: &Log, changes: &[Change]) -> Result<(), TierError> {
    restore(log, changes).await.map_err(|error| TierError::Cursors(error.to_string()))
}

async fn restore(log: &Log, changes: &[Change]) -> Result<(), Failure> {
    let (mut all, mut has_journal) = (Vec::new(), false);
    for change in changes {
        let Change::Partition(entry) = change else { continue };
        has_journal |= entry.name == PARTITION;
        all.extend(entry.cursors.iter().map(|(name, cursor)| (entry, name, *cursor)));
        // A cursor is checked against the tombstones that were dropped before the recovery.
        if entry.tombstones_end > Offset(0) {
            log.partition(&entry.name)?.record_dropped_tombstones(entry.tombstones_end).await.transpose()?;
        }
    }
    if all.is_empty() {
        return Ok(());
    }
    if has_journal {
        // The program had made the cursors' partition tiered. Its records have the former partition ids.
        log.start_delete(PARTITION)?.await?;
    }
    let metadata = &Embedded::open(log)?;
    for some in all.chunks(RESTORED_AT_ONCE) {
        let mut storing = Vec::new();
        for &(entry, name, cursor) in some {
            storing.push(async move {
                progress::belongs_to(metadata, name, &entry.name, entry.id, true).await?;
                progress::advance(metadata, name, &entry.name, cursor).await
            });
        }
        try_join_all(storing).await?;
    }
    Ok(())
}
