//! Remote retention: drops the oldest runs of partitions that exceed their size or age limit.

use thalweg_io::wall_ms;

use super::policy::retained_start;
use crate::tier::error::TierError;
use crate::tier::manifest::edit::Change;
use crate::tier::worker::Worker;

impl Worker {
    /// Advances the start of each partition that exceeds its retention, in the store and on disk.
    pub(crate) async fn enforce_retention(&mut self) -> Result<(), TierError> {
        let mut changes = Vec::new();
        let now_ms = wall_ms();
        {
            let catalog = self.manifest.catalog().read();
            for kept in catalog.partitions.values() {
                let start = retained_start(kept, 0, now_ms, |placed| catalog.newest_ms(placed));
                if start > kept.meta.start {
                    let mut meta = kept.meta.clone();
                    meta.start = start;
                    changes.push(meta);
                }
            }
        }
        if changes.is_empty() {
            return Ok(());
        }
        self.manifest.commit(changes.iter().cloned().map(Change::Partition).collect()).await?;
        self.publish_ranges(changes.iter().map(|meta| meta.id)).await;
        // In a cluster, each replica is trimmed when it learns its new range.
        for meta in changes.iter().filter(|_| self.shared.roles.is_none()) {
            let partition = self.log.partition(&meta.name).ok().filter(|found| found.id() == meta.id);
            // The local log may already start later.
            if let Some(partition) = partition
                && let Err(error) = partition.trim(meta.start).await
            {
                tracing::warn!(
                    partition = meta.name,
                    %error,
                    "cannot trim the local copy of records that remote retention has deleted; they remain \
                     on disk"
                );
            }
        }
        Ok(())
    }
}
