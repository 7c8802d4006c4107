//! Keeps the manifest's partitions in step with the owner's [metadata](crate::tier::Tier::set_metadata).
//!
//! Shards upload on their own schedules. A partition that is deleted and created again under the same name
//! could otherwise be recovered with the records of one incarnation and the metadata of the other.

use std::collections::BTreeSet;

use futures_util::future::BoxFuture;
use thalweg::PartitionId;

use super::task::Uploader;
use crate::tier::context::Context;
use crate::tier::error::TierError;
use crate::tier::manifest::catalog::Catalog;
use crate::tier::manifest::edit::{Change, TieredPartition};

/// The changes that drop the entries of the partitions that an exclusive owner has deleted.
pub(super) fn deletions(cx: &Context, catalog: &Catalog) -> Vec<Change> {
    let entries = catalog.partitions.values().map(|entry| &entry.meta);
    let gone = entries.filter(|meta| cx.partition(&meta.name, meta.id).is_none());
    gone.map(|meta| Change::Dropped(meta.number)).collect()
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

    /// Applies the log's partition deletions and setting changes to the manifest.
    pub(super) async fn sync_partitions(&mut self) -> Result<(), TierError> {
        self.announced.clear();
        let (cx, mut dropped) = (self.cx.clone(), Vec::new());
        if !cx.is_shared() && !deletions(&cx, &cx.catalog()).is_empty() {
            self.flush_metadata().await?;
            dropped = deletions(&cx, &cx.catalog());
        }
        let known = Vec::from_iter(cx.catalog().partitions.values().map(|kept| kept.meta.clone()));
        let mut changed = Vec::new();
        for meta in known.into_iter().filter(|meta| cx.shared.uploads(&meta.name)) {
            let Some(partition) = cx.partition(&meta.name, meta.id) else { continue };
            let Some(info) = partition.describe().await else { continue };
            let retention = cx.shared.present_retention(&meta, &info.config).unwrap_or(meta.retention);
            cx.shared.follow_compaction(meta.id, &info.config);
            if (info.config, retention) != (meta.config, meta.retention) {
                changed.push((meta.id, info.config, retention));
            }
        }
        cx.ranges.forget_dropped();
        if dropped.is_empty() && changed.is_empty() && !cx.owns() {
            return Ok(());
        }
        let plan = |catalog: &Catalog| {
            let update = |(id, config, retention)| {
                Some(Change::Partition(TieredPartition {
                    config,
                    retention,
                    ..catalog.of_id(id)?.meta.clone()
                }))
            };
            dropped.into_iter().chain(changed.into_iter().filter_map(update)).collect()
        };
        cx.commit(plan).await.map(drop)
    }
}
