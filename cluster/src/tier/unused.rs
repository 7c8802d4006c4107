//! Objects that no partition refers to, cleared up while the log is closed: nobody reads from them then.

use std::sync::Arc;

use thalweg::{FileNumber, Log};

use super::catalog::Catalog;
use super::edit::{Change, object_file, object_name};
use super::error::TierError;
use super::lineage::Lineage;
use super::session::{close_all, unfinished};
use crate::store::ObjectStore;

/// Objects listed at a time.
const LIST_MAX: usize = 1000;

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
    let (mut unused, mut after) = (Vec::new(), String::new());
    loop {
        let some = store.list("segment/", &after, LIST_MAX).await?;
        let ends = some.len() < LIST_MAX;
        for info in some {
            let file = object_file(&info.name);
            let is_unused = |file: &FileNumber| {
                let is_old = file.0 >> 32 <= u64::from(catalog.epoch);
                is_old && catalog.objects.get(file).is_none_or(|object| object.live_runs == 0)
            };
            unused.extend(file.filter(is_unused).map(|file| UnusedObject { file, bytes: info.bytes }));
            after = info.name;
        }
        if ends {
            break;
        }
    }
    let mut begun = unfinished(store, catalog.epoch).await?;
    begun.retain(|file| unused.iter().all(|each| each.file != *file));
    unused.extend(begun.into_iter().map(|file| UnusedObject { file, bytes: 0 }));
    Ok(unused)
}

/// Deletes objects that [`find_unused`] found, for the owner of the history. No [`Tier`](super::Tier) may be
/// started for it. `progress` hears of objects done. Returns how many went.
///
/// # Errors
/// [`TierError::Fenced`] if the history is another directory's, and others.
pub async fn delete_unused(
    log: &Log,
    store: Arc<dyn ObjectStore>,
    copy: Arc<dyn ObjectStore>,
    unused: &[UnusedObject],
    mut progress: impl FnMut(u64),
) -> Result<u64, TierError> {
    let mut lineage = Lineage::open(store.clone(), copy, log.identity(), false).await?;
    // A step that the last life has sent may still arrive, and may refer to one of them: not behind ours.
    lineage.own(|_| Vec::new()).await?;
    let epoch = lineage.catalog().look().epoch;
    close_all(&store, epoch).await?;
    lineage.check_owner().await?;
    let known: Vec<_> = {
        let catalog = lineage.catalog().look();
        let is_empty =
            |file: &FileNumber| catalog.objects.get(file).is_some_and(|object| object.live_runs == 0);
        unused.iter().map(|each| each.file).filter(is_empty).map(Change::Removed).collect()
    };
    if !known.is_empty() {
        lineage.commit(known).await?;
    }
    let mut deleted = 0;
    for UnusedObject { file, .. } in unused {
        if !lineage.catalog().look().objects.contains_key(file) {
            store.delete(&object_name(*file)).await?;
            deleted += 1;
            progress(deleted);
        }
    }
    Ok(deleted)
}
