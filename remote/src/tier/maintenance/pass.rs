//! One pass over the periodic maintenance jobs.

use super::purge::PURGE_EVERY;
use crate::tier::error::TierError;
use crate::tier::worker::Worker;

/// Rewrites within a pass. Further ones follow between the passes, so that they do not delay retention.
const REWRITES_MAX: u32 = 8;

impl Worker {
    /// Whether this log applies retention, merges objects and collects garbage.
    pub(super) fn maintains(&self) -> bool {
        self.shared.roles.as_ref().is_none_or(|roles| roles.maintains())
    }

    /// Runs each job once.
    pub(crate) async fn run_maintenance(&mut self) -> Result<(), TierError> {
        self.scrub_disk().await;
        if self.manifest.catalog().read().number == 0 {
            return Ok(());
        }
        self.take_ownership().await?;
        self.sync_partitions().await?;
        self.maintain_states().await?;
        let maintains = self.maintains();
        if maintains {
            self.drop_deleted().await?;
            self.enforce_retention().await?;
            self.drop_unused().await?;
            self.passes += 1;
            if self.passes.is_multiple_of(PURGE_EVERY) {
                self.find_deleted_records().await?;
            }
        }
        self.find_compactions();
        self.is_rewriting = true;
        for _ in 0..REWRITES_MAX {
            self.is_rewriting = self.is_rewriting && self.rewrite_next().await?;
        }
        self.replace_from_disk().await?;
        if maintains {
            self.collect_garbage().await?;
            self.scrubbed = self.scrub(self.scrubbed).await?;
        }
        Ok(())
    }
}
