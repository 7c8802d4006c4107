//! Remote retention: drops the oldest runs of partitions that exceed their size or age limit.

use std::borrow::Cow;

use thalweg::Retention;
use thalweg_io::wall_ms;

use super::policy::retained_start;
use crate::tier::error::TierError;
use crate::tier::manifest::catalog::PartitionEntry;
use crate::tier::manifest::edit::{Change, TieredPartition};
use crate::tier::worker::Worker;

impl Worker {
    /// The entries of the partitions that exceed their retention, each with its new start.
    fn expired(&self, retention: impl Fn(&TieredPartition) -> Option<Retention>) -> Vec<TieredPartition> {
        let (catalog, now_ms) = (self.manifest.catalog().read(), wall_ms());
        let advanced = |kept: &PartitionEntry| {
            let mut kept = Cow::Borrowed(kept);
            let retention = retention(&kept.meta)?;
            if retention != kept.meta.retention {
                kept.to_mut().meta.retention = retention;
            }
            let start = retained_start(&kept, 0, now_ms, |placed| catalog.newest_ms(placed));
            let start = start.min(self.removable_to(&kept.meta));
            (start > kept.meta.start).then(|| TieredPartition { start, ..kept.meta.clone() })
        };
        catalog.partitions.values().filter_map(advanced).collect()
    }

    /// The same by the present settings. The manifest only has those of an earlier time.
    async fn expired_now(&self) -> Vec<TieredPartition> {
        let Some(roles) = &self.shared.roles else {
            return self.expired(|meta| self.shared.present_retention(meta));
        };
        // Leaders keep the manifest's retention up to date, but a leader may be behind or deposed.
        let candidates = self.expired(|meta| Some(meta.retention));
        if candidates.is_empty() {
            return candidates;
        }
        let present = roles.retentions(candidates.into_iter().map(|meta| meta.name).collect()).await;
        self.expired(|meta| present.get(&meta.name).copied())
    }

    /// Advances the start of each partition that exceeds its retention, in the store and on disk.
    pub(crate) async fn enforce_retention(&mut self) -> Result<(), TierError> {
        let changes = self.expired_now().await;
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
                && let Err(error) = partition.save_and_trim(meta.start).await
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
