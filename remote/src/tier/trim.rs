//! Drops the oldest records of partitions on request.

use std::collections::BTreeMap;

use thalweg::{Offset, PartitionId};

use super::error::TierError;
use super::manifest::edit::{Change, TieredPartition};
use super::worker::Worker;

impl Worker {
    /// Moves the start of all these partitions with one commit.
    pub(crate) async fn trim(&mut self, starts: &BTreeMap<PartitionId, Offset>) -> Result<(), TierError> {
        // Without an entry, a recovery would start the partition at 0 and reuse the trimmed offsets.
        let trimmed = starts.iter().filter(|(_, start)| **start > Offset(0));
        self.ensure_entries(trimmed.map(|(id, _)| *id).collect()).await?;
        self.cover_with_states(starts).await?;
        if self.shared.roles.is_some() || !self.trimmed_entries(starts).is_empty() {
            // That may read newer versions, so it comes before the entries are copied.
            self.take_ownership().await?;
        }
        let changes = self.trimmed_entries(starts);
        if !changes.is_empty() {
            self.manifest.commit(changes).await?;
            self.publish_ranges(starts.keys().copied()).await;
        }
        // The trim may have moved the remote end to that of the snapshot.
        self.upload_states().await
    }

    fn trimmed_entries(&self, starts: &BTreeMap<PartitionId, Offset>) -> Vec<Change> {
        let catalog = self.manifest.catalog().read();
        let trimmed = |(id, &start): (&PartitionId, &Offset)| {
            let kept = catalog.of_id(*id).filter(|kept| kept.meta.start < start)?;
            Some(Change::Partition(TieredPartition { start, ..kept.meta.clone() }))
        };
        starts.iter().filter_map(trimmed).collect()
    }
}
