//! Garbage collection without a grace period, for use while tiered storage is stopped and has no readers.

use std::sync::Arc;

use futures_util::future::try_join_all;
use thalweg::{FileNumber, Log};

use super::multipart::{close_all, unfinished};
use crate::store::{CONCURRENT_REQUESTS, ObjectStore};
use crate::tier::error::TierError;
use crate::tier::manifest::catalog::Catalog;
use crate::tier::manifest::edit::{Change, object_file, object_name};
use crate::tier::manifest::log::ManifestLog;

/// An object that no partition refers to: replaced, trimmed, or left by an upload that ended in the middle.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct UnusedObject {
    /// Names it.
    pub file: FileNumber,
    /// Its length; 0 if there are only parts of it, or notes of its upload.
    pub bytes: u64,
}

/// Lists what a catalog has no use for. What a later owner has written is not among it.
///
/// # Errors
/// [`TierError`].
pub async fn find_unused(store: &dyn ObjectStore, catalog: &Catalog) -> Result<Vec<UnusedObject>, TierError> {
    let is_unused = |file: &FileNumber| {
        let is_old = file.0 >> 32 <= u64::from(catalog.epoch);
        is_old && catalog.objects.get(file).is_none_or(|object| object.live_runs == 0)
    };
    let mut unused = Vec::new();
    for info in store.list("segment/", "", usize::MAX).await? {
        let file = object_file(&info.name).filter(is_unused);
        unused.extend(file.map(|file| UnusedObject { file, bytes: info.bytes }));
    }
    let mut begun = unfinished(store, catalog.epoch).await?;
    begun.retain(|file| unused.iter().all(|each| each.file != *file));
    unused.extend(begun.into_iter().map(|file| UnusedObject { file, bytes: 0 }));
    Ok(unused)
}

/// Deletes objects that [`find_unused`] found, for the owner of the tiered data. No
/// [`Tier`](crate::tier::Tier) may be started for it. `progress` is called as objects are deleted. Returns
/// how many were deleted.
///
/// # Errors
/// [`TierError::Fenced`] if the tiered data is another directory's, and others.
pub async fn delete_unused(
    log: &Log,
    store: Arc<dyn ObjectStore>,
    copy: Arc<dyn ObjectStore>,
    unused: &[UnusedObject],
    mut progress: impl FnMut(u64),
) -> Result<u64, TierError> {
    let mut manifest = ManifestLog::open(store.clone(), copy, log.identity(), false).await?;
    // A commit from the previous process may still be in flight and refer to one of them. A new epoch fences
    // it.
    manifest.take_ownership(|_| Vec::new()).await?;
    let epoch = manifest.catalog().read().epoch;
    close_all(&store, epoch).await?;
    manifest.check_owner().await?;
    let known: Vec<_> = {
        let catalog = manifest.catalog().read();
        let is_empty =
            |file: &FileNumber| catalog.objects.get(file).is_some_and(|object| object.live_runs == 0);
        unused.iter().map(|each| each.file).filter(is_empty).map(Change::Removed).collect()
    };
    if !known.is_empty() {
        manifest.commit(known).await?;
    }
    let is_unknown = |file: &FileNumber| !manifest.catalog().read().objects.contains_key(file);
    let names: Vec<_> = unused.iter().map(|each| each.file).filter(is_unknown).map(object_name).collect();
    let mut deleted = 0;
    for some in names.chunks(CONCURRENT_REQUESTS) {
        try_join_all(some.iter().map(|name| store.delete(name))).await?;
        deleted += some.len() as u64;
        progress(deleted);
    }
    Ok(deleted)
}
