//! Garbage collection: unreferenced objects leave the manifest, and are deleted after a grace period.

use std::time::Duration;

use tokio::time::Instant;

use super::multipart::close_all;
use crate::store::{CONCURRENT_REQUESTS, delete_all};
use crate::tier::error::TierError;
use crate::tier::manifest::edit::{Change, object_file};
use crate::tier::worker::Worker;

impl Worker {
    /// Removes from the manifest the objects that no partition refers to.
    pub(crate) async fn drop_unused(&mut self) -> Result<(), TierError> {
        let unused: Vec<_> = {
            let catalog = self.manifest.catalog().read();
            let unused = catalog.objects.values().filter(|object| object.live_runs == 0);
            unused.map(|object| Change::Removed(object.meta.file)).collect()
        };
        if unused.is_empty() { Ok(()) } else { self.manifest.commit(unused).await }
    }

    /// Deletes objects that have been unreferenced for the grace period: replaced ones, and those of
    /// interrupted uploads. No upload of this log is in flight while this runs.
    pub(crate) async fn collect_garbage(&mut self) -> Result<(), TierError> {
        let epoch = self.manifest.catalog().read().epoch;
        close_all(&self.store, epoch).await?;
        // A new owner's objects would look unreferenced.
        let is_shared = self.shared.roles.is_some();
        if !is_shared {
            self.manifest.check_owner().await?;
        }
        let grace = Duration::from_millis(self.config.linger_ms);
        let (mut unreferenced, mut due) = (std::collections::BTreeMap::new(), Vec::new());
        for info in self.store.list("segment/", "", usize::MAX).await? {
            let Some(file) = object_file(&info.name) else { continue };
            // This process may have been paused and fenced since that check, so skip objects of higher
            // epochs.
            if file.0 >> 32 > u64::from(epoch) || self.manifest.catalog().read().objects.contains_key(&file) {
                continue;
            }
            let since = self.unreferenced.get(&info.name).copied().unwrap_or_else(Instant::now);
            if since.elapsed() >= grace {
                due.push(info);
            } else {
                unreferenced.insert(info.name, since);
            }
        }
        if is_shared && !due.is_empty() {
            // Another node may be about to commit one of them. After a new epoch it can't.
            self.manifest.commit_shared(Vec::new(), true).await?;
            let catalog = self.manifest.catalog().read();
            due.retain(|info| {
                object_file(&info.name).is_some_and(|file| !catalog.objects.contains_key(&file))
            });
        }
        for some in due.chunks(CONCURRENT_REQUESTS) {
            delete_all(&*self.store, some).await?;
            self.shared.collected(some.iter().map(|info| info.bytes).sum());
        }
        self.unreferenced = unreferenced;
        Ok(())
    }
}
