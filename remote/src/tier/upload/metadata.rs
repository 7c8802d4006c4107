//! Keeps the manifest's partitions in step with the owner's [metadata](crate::tier::Tier::set_metadata).
//!
//! Shards upload on their own schedules. A partition that is deleted and created again under the same name
//! could otherwise be recovered with the records of the one and the metadata of the other.

use std::collections::BTreeSet;

use futures_util::future::BoxFuture;
use thalweg::PartitionId;

use super::object::Uploaded;
use crate::tier::error::TierError;
use crate::tier::manifest::edit::Change;
use crate::tier::worker::Worker;

impl Worker {
    fn metadata(&self) -> Option<PartitionId> {
        self.shared.metadata.get().copied().filter(|_| self.shared.roles.is_none())
    }

    /// Boxed, because it runs upload rounds and is called from one.
    pub(crate) fn flush_metadata(&mut self) -> BoxFuture<'_, Result<(), TierError>> {
        Box::pin(async move {
            let Some(metadata) = self.metadata() else { return Ok(()) };
            match self.flush(Some(metadata)).await {
                // Corrupt metadata must not keep all other records on disk.
                Err(TierError::Unread(_)) => Ok(()),
                flushed => flushed,
            }
        })
    }

    /// Uploads the metadata before the first records of these partitions. Returns whether it had to, which
    /// outdates the caller's plan.
    pub(super) async fn announce(
        &mut self,
        mut partitions: BTreeSet<PartitionId>,
    ) -> Result<bool, TierError> {
        let Some(metadata) = self.metadata() else { return Ok(false) };
        partitions.retain(|id| *id != metadata && self.manifest.catalog().read().of_id(*id).is_none());
        if partitions.is_subset(&self.announced) {
            return Ok(false);
        }
        self.flush_metadata().await?;
        // Those that are not in the manifest by the next maintenance pass are announced again.
        self.announced.extend(partitions);
        Ok(true)
    }

    /// The changes that drop the entries of the partitions that an exclusive owner has deleted.
    pub(crate) fn deletions(&self) -> Vec<Change> {
        let catalog = self.manifest.catalog().read();
        let entries = catalog.partitions.values().map(|entry| &entry.meta);
        let gone = entries.filter(|meta| !self.log.partition(&meta.name).is_ok_and(|it| it.id() == meta.id));
        gone.map(|meta| Change::Dropped(meta.number)).collect()
    }

    /// The deletions that must be committed together with these objects.
    pub(super) fn deletions_with(&self, uploaded: &[Uploaded]) -> Vec<Change> {
        let (metadata, mut runs) = (self.metadata(), uploaded.iter().flat_map(|it| &it.runs));
        if runs.any(|run| Some(run.partition) == metadata) { self.deletions() } else { Vec::new() }
    }
}
