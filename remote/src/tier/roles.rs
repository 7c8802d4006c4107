//! Tiered storage in a cluster: leaders upload, one node maintains, and all follow the manifest.
//!
//! Partitions have the same name on every node, but not the same id. Each node therefore gives the manifest's
//! entries the ids of its own partitions, in memory.

use std::collections::BTreeMap;
use std::ops::Range;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use futures_util::future::BoxFuture;
use thalweg::{Offset, Partition, Retention};
use tokio::time::Instant;

use super::error::TierError;
use super::manifest::edit::Change;
use super::manifest::log::SharedCatalog;
use super::read::reader::Reader;
use super::status::Shared;
use super::worker::Worker;

/// How old a node's view of the manifest may get while it uploads nothing.
const REFRESH_EVERY: Duration = Duration::from_secs(1);

/// The owner of a manifest that belongs to no data directory. An object WAL keeps other processes out of it.
pub(crate) const OBJECT_WAL_OWNER: u128 = 1;

/// What a node does with the store that it shares with others. Roles may overlap while they change hands.
pub trait Roles: Send + Sync + 'static {
    /// Whether this node leads the partition of that name, and therefore uploads it.
    fn leads(&self, partition: &str) -> bool;

    /// Whether this node applies retention, merges objects and collects garbage.
    fn maintains(&self) -> bool;

    /// The retention that these partitions have now. One that is left out loses no records.
    fn retentions(&self, partitions: Vec<String>) -> BoxFuture<'_, BTreeMap<String, Retention>>;

    /// Those of the partitions that have certainly been deleted.
    fn deleted(&self, partitions: Vec<String>) -> BoxFuture<'_, Vec<String>>;

    /// The offset from which on a partition's log restates all that its earlier records say. If the store
    /// ends inside an earlier batch, uploads go on after that batch instead of failing.
    fn restated_from(&self, _partition: &str) -> Offset {
        Offset(0)
    }
}

/// Tells a replica what the store has of it, and returns that and what it was told. It is told no more than
/// its high watermark, or it would take records for committed that differ from those in the store. That holds
/// for a leader too, which may have been deposed.
pub(super) async fn publish(
    shared: &Shared,
    catalog: &SharedCatalog,
    reader: &Reader,
    partition: &Partition,
) -> (Range<Offset>, Range<Offset>) {
    let watermarks = partition.watermarks().await;
    let (stored, told, ticket) = {
        let _in_order = shared.lock_publishing();
        let stored =
            catalog.read().of_id(partition.id()).map_or(Offset(0)..Offset(0), |it| it.meta.start..it.end());
        let end = stored.end.min(watermarks.map_or(Offset(0), |marks| marks.high_watermark()));
        let told = stored.start.min(end)..end;
        (stored, told.clone(), partition.set_remote_range(told, Arc::new(reader.clone())))
    };
    let local_start = ticket.await;
    let is_trimmed = local_start.is_none_or(|local_start| local_start >= told.start)
        || partition.save_and_trim(told.start).await.is_ok();
    // With another start than the store's, the range is published again.
    (stored, if is_trimmed { told } else { Offset(0)..told.end })
}

impl Worker {
    /// Begins a piece of work from a recent state of the manifest.
    pub(crate) async fn follow(&mut self, is_forced: bool) -> Result<(), TierError> {
        let (mut refreshed, is_due) = (Ok(false), is_forced || self.refreshed_at.elapsed() >= REFRESH_EVERY);
        if is_due {
            refreshed = self.manifest.refresh().await;
            self.refreshed_at = Instant::now();
        }
        let epoch = self.manifest.catalog().read().epoch;
        self.manifest.planned_epoch = Some(epoch);
        self.publish_changed_ranges().await;
        refreshed?;
        self.shared.refreshes.fetch_add(is_due.into(), Ordering::Release);
        Ok(())
    }

    /// Reads the manifest again after planning. A replica may start where another node's upload ends, and
    /// that must not look like a trim.
    pub(crate) async fn confirm_plan(&mut self) -> Result<(), TierError> {
        if self.shared.roles.is_none() {
            return Ok(());
        }
        self.manifest.refresh().await?;
        self.manifest.check_planned_epoch()
    }

    pub(crate) async fn publish_changed_ranges(&self) {
        let changed: Vec<_> = {
            let catalog = self.manifest.catalog().read();
            let entries = catalog.partitions.values();
            let changed =
                entries.filter(|it| !self.shared.is_published(it.meta.id, &(it.meta.start..it.end())));
            changed.filter_map(|it| self.log.partition(&it.meta.name).ok()).collect()
        };
        for partition in changed {
            let (_, told) = publish(&self.shared, self.manifest.catalog(), &self.reader, &partition).await;
            self.shared.set_published(partition.id(), Some(told));
        }
    }

    /// Drops the entries of deleted partitions. A partition that this node lacks may well be on another.
    pub(crate) async fn drop_deleted(&mut self) -> Result<(), TierError> {
        let Some(roles) = self.shared.roles.clone() else { return Ok(()) };
        let entries: BTreeMap<_, _> = self
            .manifest
            .catalog()
            .read()
            .partitions
            .values()
            .map(|it| (it.meta.name.clone(), it.meta.number))
            .collect();
        let deleted = roles.deleted(entries.keys().cloned().collect()).await;
        let changes: Vec<_> =
            deleted.iter().filter_map(|name| entries.get(name).copied()).map(Change::Dropped).collect();
        if changes.is_empty() { Ok(()) } else { self.manifest.commit(changes).await }
    }
}
