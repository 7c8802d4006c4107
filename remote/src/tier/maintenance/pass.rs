//! One pass over the periodic maintenance jobs.

use crate::tier::error::TierError;
use crate::tier::worker::Worker;

/// Consecutive merges before uploads get their turn again.
const MERGES_MAX: u32 = 8;

impl Worker {
    /// Runs each job once.
    pub(crate) async fn run_maintenance(&mut self) -> Result<(), TierError> {
        self.scrub_disk().await;
        if self.manifest.catalog().read().number == 0 {
            return Ok(());
        }
        self.take_ownership().await?;
        self.sync_partitions().await?;
        self.maintain_states().await?;
        if let Some(roles) = self.shared.roles.clone() {
            if !roles.maintains() {
                return self.compact_keys().await;
            }
            self.drop_deleted(&*roles).await?;
        }
        self.enforce_retention().await?;
        self.drop_unused().await?;
        self.merging = true;
        for _ in 0..MERGES_MAX {
            self.merging = self.merging && self.merge_next().await?;
        }
        self.compact_keys().await?;
        self.collect_garbage().await?;
        self.scrubbed = self.scrub(self.scrubbed).await?;
        Ok(())
    }
}
