//! Keeps the manifest's partitions in step with the log's, and with the owner's
//! [metadata](crate::tier::Tier::set_metadata).
//!
//! Shards upload on their own schedules. A partition that is deleted and created again under the same name
//! could otherwise be recovered with the records of one incarnation and the metadata of the other.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use futures_util::future::{BoxFuture, join_all};
use thalweg::internal::LogExt;
use thalweg::{Log, Offset, Partition, PartitionId, PartitionInfo};
use tokio::time::Instant;

use super::task::Uploader;
use crate::tier::context::Context;
use crate::tier::cursors::LocalCursors;
use crate::tier::error::TierError;
use crate::tier::manifest::catalog::Catalog;
use crate::tier::manifest::edit::{Change, TieredPartition};
use crate::tier::manifest::root::SharedCatalog;
use crate::tier::ranges::find_partition;
use crate::tier::status::Shared;

/// Partitions whose settings are requested from the shards together.
const DESCRIBED_AT_ONCE: usize = 256;

/// What the uploader of a program's log has last compared with the manifest.
#[derive(Default)]
pub(super) struct Synced {
    checked_at: Option<Instant>,
    /// The [version](LogExt::partitions_version) of the log's partitions.
    version: Option<u64>,
}

/// The numbers of the entries whose partitions an exclusive owner has deleted.
pub(crate) fn deleted_entries(log: &Log, catalog: &Catalog) -> Vec<u32> {
    let entries = catalog.partitions.values().map(|entry| &entry.meta);
    let gone = entries.filter(|meta| find_partition(log, &meta.name, meta.id).is_none());
    gone.map(|meta| meta.number).collect()
}

/// The changes that drop those entries.
pub(super) fn deletions(cx: &Context, catalog: &Catalog) -> Vec<Change> {
    deleted_entries(&cx.log, catalog).into_iter().map(Change::Dropped).collect()
}

/// The entry that a partition needs, if the manifest lacks its settings. In a program's log, each tiered
/// partition needs an entry, and one without records starts where the partition does. A new entry has no
/// number yet.
pub(crate) fn changed_entry(
    info: &PartitionInfo,
    shared: &Shared,
    catalog: &SharedCatalog,
) -> Option<TieredPartition> {
    let PartitionInfo { id, config, local_start: start, .. } = *info;
    let needs_entry = shared.embedded.get().is_some() && config.tiered;
    let stored = catalog.read().of_id(id).map(|kept| (kept.meta.clone(), kept.runs.is_empty()));
    let Some((meta, is_empty)) = stored.filter(|(meta, _)| meta.name == info.name) else {
        return needs_entry.then(|| TieredPartition {
            number: 0,
            id,
            name: info.name.clone(),
            config,
            retention: config.store_retention,
            start,
            tombstones_end: Offset(0),
            clean_end: Offset(0),
            cursors: BTreeMap::new(),
        });
    };
    let retention = shared.present_retention(&meta, &config).unwrap_or(meta.retention);
    let start = if needs_entry && is_empty { start.max(meta.start) } else { meta.start };
    let has_changed = (config, retention, start) != (meta.config, meta.retention, meta.start);
    has_changed.then_some(TieredPartition { config, retention, start, ..meta })
}

/// The present state of those partitions that still exist.
pub(crate) async fn describe_all(partitions: &[Partition]) -> Vec<PartitionInfo> {
    let mut all = Vec::with_capacity(partitions.len());
    for some in partitions.chunks(DESCRIBED_AT_ONCE) {
        all.extend(join_all(some.iter().map(Partition::describe)).await.into_iter().flatten());
    }
    all
}

/// The [changed entries](changed_entry) of the partitions that this log uploads.
async fn changed_entries(log: &Log, shared: &Shared, catalog: &SharedCatalog) -> Vec<TieredPartition> {
    let is_program = shared.embedded.get().is_some();
    let is_stored = |id| catalog.read().of_id(id).is_some();
    let mut partitions = log.partitions();
    partitions.retain(|it| shared.uploads(it.name()) && (is_program || is_stored(it.id())));
    let mut changed = Vec::new();
    for info in describe_all(&partitions).await {
        changed.extend(changed_entry(&info, shared, catalog));
        if info.config.tiered || is_stored(info.id) {
            shared.follow_compaction(info.id, &info.config);
        }
    }
    changed
}

impl Uploader {
    pub(super) fn metadata(&self) -> Option<PartitionId> {
        self.cx.shared.metadata.get().copied().filter(|_| !self.cx.is_shared())
    }

    /// Boxed, because it runs upload rounds and is called from one.
    fn flush_metadata(&mut self) -> BoxFuture<'_, Result<(), TierError>> {
        Box::pin(async move {
            let Some(metadata) = self.metadata() else { return Ok(()) };
            match self.flush(Some(metadata)).await {
                // Corrupt metadata must not keep all other records on disk.
                Err(TierError::Unread(error)) if !error.is_retryable() => Ok(()),
                flushed => flushed,
            }
        })
    }

    /// Uploads the metadata before the first records of these partitions. Returns whether an upload was
    /// needed, which outdates the caller's plan.
    pub(super) async fn announce(
        &mut self,
        mut partitions: BTreeSet<PartitionId>,
    ) -> Result<bool, TierError> {
        let Some(metadata) = self.metadata() else { return Ok(false) };
        partitions.retain(|id| *id != metadata && self.cx.catalog().of_id(*id).is_none());
        if partitions.is_subset(&self.announced) {
            return Ok(false);
        }
        self.flush_metadata().await?;
        // Partitions that are not in the manifest by the next maintenance pass are announced again.
        self.announced.extend(partitions);
        Ok(true)
    }

    /// Runs [`sync_changes`](Self::sync_changes) as often as a quiet partition's records are uploaded.
    pub(super) async fn sync_if_due(&mut self) -> Result<(), TierError> {
        let checked_at = self.turns.synced.checked_at.get_or_insert_with(Instant::now);
        if checked_at.elapsed() < Duration::from_millis(self.cx.config.upload_age_max_ms) {
            return Ok(());
        }
        *checked_at = Instant::now();
        self.sync_changes().await
    }

    /// Commits what a program's log has changed apart from its records. No change means no request.
    pub(super) async fn sync_changes(&mut self) -> Result<(), TierError> {
        match self.turns.synced.version == Some(self.cx.log.partitions_version()) {
            false if self.cx.shared.embedded.get().is_some() => self.sync_partitions().await,
            _ => self.sync_cursors().await,
        }
    }

    async fn sync_cursors(&self) -> Result<(), TierError> {
        let cx = &*self.cx;
        if cx.shared.embedded.get().is_some() {
            let cursors = LocalCursors::of(&cx.log).await?;
            if !cursors.changes(&cx.catalog()).is_empty() {
                cx.commit(|catalog| cursors.changes(catalog)).await?;
            }
        }
        Ok(())
    }

    /// Applies the log's partition deletions and setting changes to the manifest. A program's log also
    /// commits its new partitions and its cursors.
    pub(super) async fn sync_partitions(&mut self) -> Result<(), TierError> {
        self.announced.clear();
        let (cx, mut dropped) = (self.cx.clone(), Vec::new());
        let version = cx.shared.embedded.get().map(|_| cx.log.partitions_version());
        if !cx.is_shared() && !deletions(&cx, &cx.catalog()).is_empty() {
            self.flush_metadata().await?;
            dropped = deletions(&cx, &cx.catalog());
        }
        let changed = changed_entries(&cx.log, &cx.shared, &cx.manifest.catalog).await;
        cx.ranges.forget_dropped();
        // Taking ownership may load a newer manifest, so the plan looks each entry up again.
        let plan = |catalog: &Catalog| {
            let mut numbers = catalog.next_partition()..;
            let update = |wanted: &TieredPartition| {
                let Some(kept) = catalog.of_id(wanted.id) else {
                    return Some(TieredPartition { number: version.and(numbers.next())?, ..wanted.clone() });
                };
                let start = if kept.runs.is_empty() { wanted.start } else { kept.meta.start };
                let (config, retention) = (wanted.config, wanted.retention);
                Some(TieredPartition { config, retention, start, ..kept.meta.clone() })
            };
            dropped.iter().cloned().chain(changed.iter().filter_map(update).map(Change::Partition)).collect()
        };
        if !dropped.is_empty() || !changed.is_empty() {
            cx.commit(plan).await?;
        }
        self.turns.synced.version = version;
        self.sync_cursors().await
    }
}
