//! Garbage collection: unreferenced objects leave the manifest, and are deleted after a grace period.
//!
//! The worker knows the objects that it has removed from the manifest. Only a listing finds those of failed
//! uploads and of earlier processes, and it is the rarer the more objects it has.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use futures_util::{StreamExt, TryStreamExt, stream};
use thalweg::FileNumber;
use tokio::time::Instant;

use super::multipart::close_all;
use crate::store::{CONCURRENT_REQUESTS, ObjectInfo, ObjectStore, StoreError, for_each_listed};
use crate::tier::error::TierError;
use crate::tier::manifest::edit::{Change, object_file, object_name};
use crate::tier::manifest::log::SharedCatalog;
use crate::tier::worker::Worker;

/// A listing is followed by a pass without one for each so many objects, which is a page.
const OBJECTS_PER_PASS: u64 = 1000;
const PASSES_WITHOUT_LISTING_MAX: u64 = 59;

#[derive(Default)]
pub(crate) struct Garbage {
    objects: BTreeMap<FileNumber, Unreferenced>,
    passes_until_listing: u64,
}

struct Unreferenced {
    bytes: u64,
    since: Instant,
    /// Whether it may never have been in the manifest.
    is_listed: bool,
}

/// The objects that the manifest lacks, with their sizes, and the number of all objects.
async fn list_unreferenced(
    store: Arc<dyn ObjectStore>,
    catalog: SharedCatalog,
    epoch: u32,
) -> Result<(Vec<(FileNumber, u64)>, u64), StoreError> {
    let (mut found, mut count) = (Vec::new(), 0);
    let each = |info: ObjectInfo| {
        count += 1;
        // This process may have been paused and fenced meanwhile, so skip objects of higher epochs.
        let file = object_file(&info.name).filter(|file| file.0 >> 32 <= u64::from(epoch));
        found.extend(
            file.filter(|file| !catalog.read().objects.contains_key(file)).map(|it| (it, info.bytes)),
        );
    };
    for_each_listed(&*store, "segment/", "", usize::MAX, each).await?;
    Ok((found, count))
}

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

    /// Deletes objects that have been unreferenced for the grace period.
    pub(crate) async fn collect_garbage(&mut self) -> Result<(), TierError> {
        let (epoch, is_shared) = (self.manifest.catalog().read().epoch, self.shared.roles.is_some());
        close_all(&self.store, epoch).await?;
        // A new owner's objects would look unreferenced.
        if !is_shared {
            self.manifest.check_owner().await?;
        }
        self.find_garbage(epoch).await?;
        let grace = Duration::from_millis(self.config.linger_ms);
        let due = self.garbage.objects.iter().filter(|(_, it)| it.since.elapsed() >= grace);
        let mut due = Vec::from_iter(due.map(|(file, it)| (*file, it.bytes, it.is_listed)));
        if is_shared && due.iter().any(|(.., is_listed)| *is_listed) {
            // Another node may be about to commit one of them. After a new epoch it can't.
            self.manifest.commit_shared(Vec::new(), true).await?;
            due.retain(|(file, ..)| !self.manifest.catalog().read().objects.contains_key(file));
        }
        let (store, shared) = (self.store.clone(), self.shared.clone());
        let deletions = Vec::from_iter(due.iter().map(|&(file, bytes, _)| {
            let (store, shared) = (store.clone(), shared.clone());
            async move { store.delete(&object_name(file)).await.map(|()| shared.collected(bytes)) }
        }));
        self.while_uploading(
            stream::iter(deletions).buffer_unordered(CONCURRENT_REQUESTS).try_collect::<()>(),
        )
        .await??;
        for (file, ..) in &due {
            self.garbage.objects.remove(file);
        }
        Ok(())
    }

    async fn find_garbage(&mut self, epoch: u32) -> Result<(), TierError> {
        let mut listed = Vec::new();
        if self.garbage.passes_until_listing == 0 {
            let listing = list_unreferenced(self.store.clone(), self.manifest.catalog().clone(), epoch);
            let count;
            (listed, count) = self.while_uploading(listing).await??;
            self.garbage.passes_until_listing = PASSES_WITHOUT_LISTING_MAX.min(count / OBJECTS_PER_PASS);
        } else {
            self.garbage.passes_until_listing -= 1;
        }
        let removed =
            self.manifest.take_removed().into_iter().map(|object| (object.file, object.bytes, false));
        for (file, bytes, is_listed) in
            removed.chain(listed.into_iter().map(|(file, bytes)| (file, bytes, true)))
        {
            self.garbage.objects.entry(file).or_insert(Unreferenced {
                bytes,
                since: Instant::now(),
                is_listed,
            });
        }
        // The listing has also seen uploads in flight. This log has none now.
        let catalog = self.manifest.catalog().read();
        self.garbage.objects.retain(|file, _| !catalog.objects.contains_key(file));
        Ok(())
    }
}
