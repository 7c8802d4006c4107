//! Makes up for versions of the root that the store has lost or corrupted.
//!
//! A running owner commits a snapshot, after which nothing needs the earlier versions. That is an ordinary
//! commit, and is fenced as any other. A starting owner takes the unreadable versions from its local copy.
//!
//! Only the newest version is created again under its own name, and by a conditional create: while that name
//! is free another writer can take it, and a later snapshot would undo that writer's commit.

use std::ops::RangeInclusive;

use futures_util::future::try_join_all;

use super::catalog::Catalog;
use super::edit::{edit_name, object_name};
use super::local_copy::CatalogCopy;
use super::log::ManifestLog;
use super::page::page_name;
use super::versions::{Loaded, Stored, last_number, load, load_with_versions, numbers_after};
use crate::store::{ObjectStore, PutOutcome, put_if_absent};
use crate::tier::error::TierError;

/// Reads of a version before it counts as corrupt: the bytes may have been corrupted in transit.
const READS: u32 = 2;
/// A lost version that adds more objects is not restored at a start.
const ADDED_MAX: usize = 256;

pub(super) fn is_lost(error: &TierError) -> bool {
    match error {
        TierError::Store(error) => error.is_unreadable(),
        other => matches!(other, TierError::Damaged { .. }),
    }
}

/// Reads a version. None if the version is missing or corrupt.
async fn read(store: &dyn ObjectStore, number: u64) -> Result<Option<Stored>, TierError> {
    for _ in 0..READS {
        match Stored::read(store, number).await {
            Err(error) if is_lost(&error) => {}
            read => return read.map(Some),
        }
    }
    Ok(None)
}

/// Loads the root that a store has, with the help of its local copy. `is_exclusive` allows a write.
pub(super) async fn load_with_copy(
    store: &dyn ObjectStore,
    copy: Option<&CatalogCopy>,
    is_exclusive: bool,
) -> Result<Loaded, TierError> {
    let loaded = load_with_versions(store).await;
    let Some(copy) = copy.filter(|it| it.last() > 0) else { return loaded };
    let loaded = match loaded {
        Err(error) if is_lost(&error) && copy.is_of(store.url()).await? => {
            let completed = complete_from(store, &*copy.folder).await?;
            return completed.ok_or(error);
        }
        loaded => loaded?,
    };
    let may_restore = is_exclusive && loaded.root.number > 0 && loaded.root.number + 1 == copy.last();
    if !may_restore || !copy.is_of(store.url()).await? {
        return Ok(loaded);
    }
    let is_restored = restore_newest(store, &*copy.folder, &loaded.root).await?;
    if is_restored { load_with_versions(store).await } else { Ok(loaded) }
}

/// Reads each version from the store, or else from the copy. Their checksums prove that they belong together.
async fn complete_from(store: &dyn ObjectStore, copy: &dyn ObjectStore) -> Result<Option<Loaded>, TierError> {
    let (mut loaded, mut next) = (Loaded::default(), last_number(store).await?);
    while let Some(number) = next {
        let mut stored = read(store, number).await?;
        if stored.is_none() {
            // The versions are read newest first.
            loaded.lost.get_or_insert(number);
            stored = read(copy, number).await?;
        }
        let Some(stored) = stored else { return Ok(None) };
        next = (stored.header.snapshot < number).then(|| number - 1);
        loaded.versions.push(stored);
    }
    loaded.versions.reverse();
    for stored in &loaded.versions {
        if loaded.root.advance(stored.decode(store)?, stored.crc).is_err() {
            return Ok(None);
        }
    }
    if let Some(lost) = loaded.lost {
        tracing::warn!(
            object = edit_name(lost),
            "a version of the remote manifest is corrupt or missing; using its local copy"
        );
    }
    Ok(Some(loaded))
}

/// Creates the version after `root` again, if the copy's version continues `root` and the store has the
/// objects that this version adds.
async fn restore_newest(
    store: &dyn ObjectStore,
    copy: &dyn ObjectStore,
    root: &Catalog,
) -> Result<bool, TierError> {
    let newest = read(copy, root.number + 1).await?;
    let Some(newest) = newest.filter(|it| it.header.previous == root.crc) else { return Ok(false) };
    let copied = load(copy).await?;
    let objects =
        copied.objects.keys().filter(|it| !root.objects.contains_key(it)).map(|it| object_name(*it));
    let pages = copied.pages.keys().filter(|it| !root.pages.contains_key(it)).map(|it| page_name(*it));
    let added = Vec::from_iter(objects.chain(pages));
    if added.len() > ADDED_MAX
        || try_join_all(Vec::from_iter(added.iter().map(|it| store.info(it)))).await?.contains(&None)
    {
        return Ok(false);
    }
    create_again(store, &newest).await
}

async fn create_again(store: &dyn ObjectStore, version: &Stored) -> Result<bool, TierError> {
    let name = edit_name(version.header.number);
    tracing::warn!(object = name, "the newest version of the remote manifest is missing; writing it again");
    Ok(put_if_absent(store, &name, version.bytes.clone()).await? == PutOutcome::Ours)
}

/// The first of these versions that the store lacks. With `reads` they are read, and otherwise listed. Reads
/// also find a version that its successor does not follow: a node that was behind has taken a lost version's
/// name.
pub(crate) async fn find_lost(
    store: &dyn ObjectStore,
    mut numbers: RangeInclusive<u64>,
    reads: bool,
) -> Result<Option<u64>, TierError> {
    if !reads {
        let listed = numbers_after(store, numbers.start().saturating_sub(1), usize::MAX).await?;
        return Ok(numbers.find(|number| listed.binary_search(number).is_err()));
    }
    let mut previous = None;
    for number in numbers {
        let Some(stored) = read(store, number).await? else { return Ok(Some(number)) };
        if previous.replace(stored.crc).is_some_and(|crc| crc != stored.header.previous) {
            return Ok(Some(number - 1));
        }
    }
    Ok(None)
}

impl ManifestLog {
    /// Whether a start would fail without the local copy, until the next snapshot.
    pub(crate) fn has_lost_version(&self) -> bool {
        self.lost.is_some_and(|lost| lost >= self.catalog.read().snapshot)
    }

    /// Makes the next commit a snapshot, if the root needs this version. Returns whether it does. The caller
    /// has caught up with the store.
    pub(crate) async fn replace_lost(&mut self, lost: u64) -> Result<bool, TierError> {
        let (store, newest) = (&*self.store, self.newest.as_ref());
        let Some(newest) = newest.filter(|it| it.header.snapshot <= lost && self.pending.is_none()) else {
            return Ok(false);
        };
        let Some(last) = last_number(store).await?.filter(|last| last + 1 >= newest.header.number) else {
            // A snapshot would hide that the store is empty, or is an older copy with fewer objects.
            let (found, copied) = (last_number(store).await?.unwrap_or(0), newest.header.number);
            return Err(TierError::Behind { store: store.url().to_owned(), found, copied });
        };
        let is_own = match last.cmp(&newest.header.number) {
            std::cmp::Ordering::Less => create_again(store, newest).await?,
            _ => read(store, newest.header.number).await?.is_none_or(|it| it.crc == newest.crc),
        };
        if is_own && self.lost.is_none_or(|known| known < lost) {
            self.lost = Some(lost);
        }
        Ok(is_own)
    }
}
