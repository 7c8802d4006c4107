//! Remote retention: drops the oldest runs of partitions that exceed their size or age limit.

use std::borrow::Cow;
use std::collections::BTreeMap;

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

    /// The retention that these partitions have now, by name. One that is left out must lose no records.
    pub(super) async fn present_retentions(
        &self,
        partitions: Vec<TieredPartition>,
    ) -> BTreeMap<String, Retention> {
        match &self.shared.roles {
            // This node, and the leader that has written the manifest, may be behind or deposed.
            Some(roles) if !partitions.is_empty() => {
                roles.retentions(partitions.into_iter().map(|meta| meta.name).collect()).await
            }
            _ => {
                let named = |meta| self.shared.present_retention(&meta).map(|it| (meta.name, it));
                partitions.into_iter().filter_map(named).collect()
            }
        }
    }

    /// Advances the start of each partition that exceeds its retention, in the store and on disk.
    pub(crate) async fn enforce_retention(&mut self) -> Result<(), TierError> {
        // `sync_partitions` keeps the manifest's retention up to date, so it serves to find the candidates.
        let present = self.present_retentions(self.expired(|meta| Some(meta.retention))).await;
        let changes = self.expired(|meta| present.get(&meta.name).copied());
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
