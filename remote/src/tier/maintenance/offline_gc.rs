//! Garbage collection without a grace period, for use while tiered storage is stopped and has no readers.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use futures_util::StreamExt;
use thalweg::Log;
use thalweg::detail::FileNumber;

use super::gaps::for_each_file;
use super::multipart::{close_all, unfinished};
use crate::store::{ObjectStore, delete_each};
use crate::tier::error::TierError;
use crate::tier::manifest::catalog::Catalog;
use crate::tier::manifest::edit::Change;
use crate::tier::manifest::file_set::epoch_of;
use crate::tier::manifest::index::live_pages;
use crate::tier::manifest::log::ManifestLog;
use crate::tier::manifest::op::{Garbage, Op};
use crate::tier::restored::check_restored;
use crate::tier::starts::StartGuard;

/// An object that no partition refers to: replaced, trimmed, or left by an interrupted upload.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct UnusedObject {
    /// The object's number.
    pub file: FileNumber,
    /// Its length; 0 if there are only parts of it, or notes of its upload.
    pub bytes: u64,
}

/// The segments and pages in the store that neither the root nor a page of a partition refers to.
async fn list_unused(
    store: &dyn ObjectStore,
    catalog: &Catalog,
) -> Result<BTreeMap<FileNumber, Garbage>, TierError> {
    let live = catalog.objects.values().filter(|object| object.live_runs > 0).map(|object| object.meta.file);
    let (mut used, mut pages) =
        (Vec::from_iter(live.chain(catalog.pages.keys().copied())), live_pages(store, catalog));
    while let Some((page, runs)) = pages.next().await {
        let start = catalog.partitions.get(&page.partition).map(|kept| kept.meta.start);
        let runs = runs?;
        used.extend(
            runs[page.first as usize..]
                .iter()
                .filter(|it| Some(it.run.end_offset) > start)
                .map(|it| it.object.file),
        );
    }
    used.sort_unstable();
    let mut unused = BTreeMap::new();
    let each = |file, garbage| {
        unused.extend(
            (epoch_of(file) <= catalog.epoch && used.binary_search(&file).is_err())
                .then_some((file, garbage)),
        );
    };
    for_each_file(store, each).await?;
    Ok(unused)
}

/// Lists the objects that `catalog` does not refer to, except those that a later owner has written.
///
/// # Errors
/// [`TierError`].
pub async fn find_unused(store: &dyn ObjectStore, catalog: &Catalog) -> Result<Vec<UnusedObject>, TierError> {
    let listed = list_unused(store, catalog).await?;
    let mut unused = Vec::from_iter(listed.iter().map(|(&file, it)| UnusedObject { file, bytes: it.bytes }));
    let mut begun = unfinished(store, catalog.epoch).await?;
    begun.retain(|file| !listed.contains_key(file));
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
    check_restored(log, &*store, false).await?;
    let guard = Some(StartGuard::new(copy.clone(), log.identity(), None).await?);
    let mut manifest =
        ManifestLog::open_for(store.clone(), Some(copy), log.identity(), false, None, guard).await?;
    // A commit from the previous process may still be in flight and refer to an unused object. A new epoch
    // fences that commit.
    manifest.take_ownership(|_| Vec::new()).await?;
    let epoch = manifest.catalog().read().epoch;
    close_all(&store, epoch).await?;
    manifest.check_owner().await?;
    let (root, wanted) =
        (manifest.catalog().read().clone(), BTreeSet::from_iter(unused.iter().map(|it| it.file)));
    let mut listed = list_unused(&*store, &root).await?;
    listed.retain(|file, _| wanted.contains(file));
    let files = Vec::from_iter(listed.keys().copied());
    if files.iter().any(|file| root.objects.contains_key(file)) {
        manifest.commit_with(|_| files.iter().copied().map(Change::Removed).collect(), false).await?;
    }
    let names = Vec::from_iter(listed.iter().map(|(file, garbage)| garbage.name(*file)));
    let mut deleted = 0;
    let count = || {
        deleted += 1;
        progress(deleted);
    };
    delete_each(&*store, names, count).await?;
    if files.iter().any(|file| manifest.catalog().read().garbage.contains_key(file)) {
        manifest.commit_with(|_| vec![Op::Deleted(files)], false).await?;
    }
    // Unfinished uploads have no object.
    Ok(deleted
        + wanted.iter().filter(|file| !listed.contains_key(file) && !root.may_know(**file)).count() as u64)
}
