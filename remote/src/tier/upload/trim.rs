//! Drops the oldest records of partitions from the store: on request, and after the log has trimmed them.

use std::collections::BTreeMap;

use thalweg::internal::LogExt;
use thalweg::{FetchError, Offset, Partition, PartitionId};

use super::task::Uploader;
use crate::tier::error::TierError;
use crate::tier::manifest::catalog::Catalog;
use crate::tier::manifest::edit::{Change, TieredPartition};

fn trimmed_entries(catalog: &Catalog, starts: &BTreeMap<PartitionId, Offset>) -> Vec<Change> {
    let trimmed = |(id, &start): (&PartitionId, &Offset)| {
        let kept = catalog.of_id(*id).filter(|kept| kept.meta.start < start)?;
        Some(Change::Partition(TieredPartition { start, ..kept.meta.clone() }))
    };
    starts.iter().filter_map(trimmed).collect()
}

impl Uploader {
    /// Carries the log's trims to the store. A node's own trims never change a store that others share.
    pub(super) async fn follow_trims(&mut self) -> Result<(), TierError> {
        let starts = if self.cx.is_shared() { BTreeMap::new() } else { self.cx.log.pending_trims().await };
        if !starts.is_empty() {
            // The store may be ahead of the local copy.
            self.cx.take_ownership().await?;
            self.trim(&starts).await?;
            self.cx.shared.uploaded(0, 0);
        }
        Ok(())
    }

    /// Moves the start of all these partitions with one commit.
    pub(super) async fn trim(&mut self, starts: &BTreeMap<PartitionId, Offset>) -> Result<(), TierError> {
        // Without an entry, a recovery would start the partition at 0 and reuse the trimmed offsets.
        let trimmed = starts.iter().filter(|(_, start)| **start > Offset(0));
        self.ensure_entries(trimmed.map(|(id, _)| *id).collect()).await?;
        self.cover_with_states(starts).await?;
        if !trimmed_entries(&self.cx.catalog(), starts).is_empty() {
            self.cx.commit(|catalog| trimmed_entries(catalog, starts)).await?;
        }
        // Retention may have committed the same start, and not have told the shards yet.
        self.cx.ranges.publish(starts.keys().copied().collect()).await;
        // The trim may have moved the remote end to that of the snapshot.
        self.staged.upload(&self.cx).await
    }

    /// Uploads snapshots that cover the records before these offsets, with the records up to their ends.
    pub(super) async fn cover_with_states(
        &mut self,
        starts: &BTreeMap<PartitionId, Offset>,
    ) -> Result<(), TierError> {
        let (uncovered, ends) = self.staged.stage_uncovered(&self.cx, starts).await;
        if ends.is_empty() {
            return Ok(());
        }
        match self.flush_to(ends.clone()).await {
            Err(TierError::Unread(error)) if error.is_retryable() => return Err(error.into()),
            // Corrupt records must not prevent their own deletion.
            Ok(()) | Err(TierError::Unread(_)) => self.staged.upload(&self.cx).await?,
            Err(error) => return Err(error),
        }
        // A node that has lost a partition meanwhile has uploaded nothing.
        let is_lost = |it: &&Partition| ends.contains_key(&it.id()) && !self.cx.shared.uploads(it.name());
        uncovered
            .iter()
            .find(is_lost)
            .map_or(Ok(()), |it| Err(TierError::Unread(FetchError::NoSuchPartition(it.id()))))
    }
}
