//! Deletes the versions of the root that a snapshot has replaced.

use std::sync::Arc;

use super::edit::edit_name;
use super::log::ManifestLog;
use super::versions::VERSIONS;
use crate::store::{Deleter, ObjectInfo, ObjectStore, StoreError, delete_all};
use crate::tier::error::TierError;

async fn versions_before(store: &dyn ObjectStore, first: u64) -> Result<Vec<ObjectInfo>, StoreError> {
    let (mut old, first) = (store.list(VERSIONS, "", usize::MAX).await?, edit_name(first));
    old.retain(|version| version.name < first);
    Ok(old)
}

impl ManifestLog {
    /// Deletes all versions before the current snapshot, in the store and in the local copy.
    pub(crate) async fn delete_history(&mut self) -> Result<(), TierError> {
        self.update_copy().await?;
        let snapshot = self.catalog.read().snapshot;
        for store in [&self.store].into_iter().chain(self.copy.as_ref().map(|copy| &copy.folder)) {
            delete_all(&**store, &versions_before(&**store, snapshot).await?).await?;
            store.erase_deleted().await?;
        }
        Ok(())
    }

    /// Returns a future that deletes the obsolete versions. Commits need not wait for that future. After a
    /// failure, the versions are deleted after the next snapshot.
    pub(crate) fn delete_obsolete(
        &mut self,
        deleter: &Arc<Deleter>,
    ) -> Option<impl Future<Output = ()> + use<>> {
        let obsolete = Some(std::mem::take(&mut self.obsolete)).filter(|it| !it.is_empty())?;
        let (remote, deleter) = (self.store.clone(), deleter.clone());
        Some(async move {
            for (store, first) in obsolete.into_iter().filter(|(_, first)| *first > 1) {
                let deleted = match versions_before(&*store, first).await {
                    Ok(old) if Arc::ptr_eq(&store, &remote) => {
                        old.into_iter().for_each(|version| drop(deleter.delete(version.name)));
                        Ok(())
                    }
                    Ok(in_copy) => delete_all(&*store, &in_copy).await,
                    Err(error) => Err(error),
                };
                if let Err(error) = deleted {
                    // No warning, because the end of a short run cancels this too.
                    tracing::debug!(%error, "cannot delete old versions of the remote manifest; will retry");
                }
            }
        })
    }
}
