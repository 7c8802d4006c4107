//! Chooses the next objects to rewrite.

use thalweg::FileNumber;

use super::policy::{fits_together, pick_merge};
use super::rewrite::Stretch;
use crate::tier::error::TierError;
use crate::tier::worker::Worker;

impl Worker {
    /// Takes one step of key compaction, and purges, merges or clusters one set of objects. Returns whether
    /// there may be more to do.
    pub(crate) async fn rewrite_next(&mut self) -> Result<bool, TierError> {
        let has_compacted = self.compact_next().await?;
        Ok(self.maintains() && self.merge_next().await? || has_compacted)
    }

    async fn merge_next(&mut self) -> Result<bool, TierError> {
        let (fan_in, bytes_max) = (self.config.merge_fan_in as usize, self.config.object_bytes_max);
        let picked = self.purge.next().map(|file| vec![file]);
        let picked =
            picked.or_else(|| pick_merge(&self.manifest.catalog().read(), fan_in, bytes_max, &self.damaged));
        let Some(files) = picked else { return self.cluster_next().await };
        match self.merge(&files).await {
            Err(TierError::Store(error)) if error.is_loss() => self.find_corrupt(&files).await,
            done => done.map(|()| true),
        }
    }

    /// Scrubs the objects of a failed merge, so that later merges skip the corrupt ones. Returns whether it
    /// found any; if not, an immediate retry would pick the same objects.
    pub(crate) async fn find_corrupt(&mut self, files: &[FileNumber]) -> Result<bool, TierError> {
        let before = self.damaged.len();
        for file in files {
            let object = self.manifest.catalog().read().objects.get(file).map(|object| object.meta);
            if let Some(object) = object {
                self.scrub_object(&object).await?;
            }
        }
        Ok(self.damaged.len() > before)
    }

    /// Replaces these objects with one, unless they no longer fit together: another node may have compacted a
    /// partition since they were picked.
    pub(crate) async fn merge(&mut self, files: &[FileNumber]) -> Result<(), TierError> {
        loop {
            let stretches = {
                let catalog = self.manifest.catalog().read();
                if fits_together(&catalog, files) { Stretch::all_in(&catalog, files) } else { Vec::new() }
            };
            if stretches.is_empty() {
                return Ok(());
            } else if self.rewrite(stretches).await? {
                self.shared.merged(files.len());
                return Ok(());
            }
        }
    }
}
