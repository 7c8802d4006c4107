//! Keeps a spare copy of each object with the owner's metadata, outside the folder of the segments.
//!
//! Metadata that does not change is never uploaded again, so a lifecycle rule would archive it with the old
//! records. No start and no recovery would then succeed. Reads fall back on the spare copy.

use std::collections::{BTreeMap, BTreeSet};

use futures_util::future::join_all;
use thalweg::detail::FileNumber;

use crate::store::StoreError;
use crate::stretches::checksum;
use crate::tier::context::Context;
use crate::tier::error::{TierError, corrupt};
use crate::tier::manifest::edit::{ObjectMeta, SPARES, object_name, spare_file, spare_name};

const PASSES_PER_LISTING: u64 = 30;
/// The limits on copies per pass, on concurrent copies, and on an object's size. A copy holds its object in
/// memory.
const COPIES_MAX: usize = 64;
const COPIES_AT_ONCE: usize = 4;
const OBJECT_BYTES_MAX: u64 = 64 << 20;

#[derive(Default)]
pub(super) struct Spares {
    /// The objects that have a spare copy.
    stored: BTreeSet<FileNumber>,
    /// The objects that could not be copied since the last listing.
    failed: BTreeSet<FileNumber>,
    passes_until_listing: u64,
}

/// The objects with metadata. None if the log has no such partition, or has not named it yet.
async fn with_metadata(cx: &Context) -> Result<Option<BTreeMap<FileNumber, ObjectMeta>>, StoreError> {
    let (mut objects, mut pages) = (BTreeMap::new(), Vec::new());
    {
        let catalog = cx.catalog();
        let all = Vec::from_iter(catalog.partitions.values().filter(|it| cx.shared.is_metadata(&it.meta)));
        if all.is_empty() {
            return Ok(None);
        }
        for placed in all.into_iter().flat_map(|kept| &kept.runs) {
            objects.extend(catalog.objects.get(&placed.file).map(|it| (placed.file, it.meta)));
            pages.extend(catalog.pages.get(&placed.file).copied());
        }
    }
    for page in pages {
        let runs = cx.index.page(&page).await?;
        objects.extend(runs[page.first as usize..].iter().map(|it| (it.object.file, it.object)));
    }
    Ok(Some(objects))
}

async fn copy(cx: &Context, object: ObjectMeta) -> Result<(), StoreError> {
    let name = object_name(object.file);
    let bytes = cx.store.get(&name).await?;
    if (bytes.len() as u64, checksum(&bytes)) != (object.bytes, object.crc) {
        return Err(corrupt(&*cx.store, &name, "the object does not match its checksum"));
    }
    cx.store.create(&spare_name(object.file), bytes).await.map(drop)
}

impl Spares {
    pub(super) async fn run(&mut self, cx: &Context) -> Result<(), TierError> {
        let Some(wanted) = with_metadata(cx).await? else { return Ok(()) };
        if self.passes_until_listing == 0 {
            let listed = cx.store.list(SPARES, "", usize::MAX).await?;
            self.stored = listed.iter().filter_map(|it| spare_file(&it.name)).collect();
            self.failed.clear();
        }
        self.passes_until_listing = self.passes_until_listing.checked_sub(1).unwrap_or(PASSES_PER_LISTING);
        // Most objects are merged or trimmed within the grace period, and are not worth a copy.
        let old_ms = cx.log.clock().now_ms().saturating_sub_unsigned(cx.config.gc_grace_ms);
        let is_due = |it: &&ObjectMeta| {
            let is_known = self.stored.contains(&it.file) || self.failed.contains(&it.file);
            !is_known && it.created_ms <= old_ms && it.bytes <= OBJECT_BYTES_MAX
        };
        let (due, mut outcome) = (Vec::from_iter(wanted.values().filter(is_due).copied()), Ok(()));
        for some in due.chunks(COPIES_AT_ONCE).take(COPIES_MAX / COPIES_AT_ONCE) {
            let copied = join_all(Vec::from_iter(some.iter().map(|object| copy(cx, *object)))).await;
            for (object, copied) in some.iter().zip(copied) {
                let set = if copied.is_ok() { &mut self.stored } else { &mut self.failed };
                set.insert(object.file);
                outcome = outcome.and(copied);
            }
            outcome.clone().or_else(|error| if error.is_retryable() { Err(error) } else { Ok(()) })?;
        }
        self.delete_unwanted(cx, &wanted).await?;
        Ok(outcome?)
    }

    /// A spare copy is deleted only after its original, because another node may know a newer manifest.
    async fn delete_unwanted(
        &mut self,
        cx: &Context,
        wanted: &BTreeMap<FileNumber, ObjectMeta>,
    ) -> Result<(), StoreError> {
        let unwanted = {
            let catalog = cx.catalog();
            let is_known = |file| catalog.objects.contains_key(file) || catalog.garbage.contains_key(file);
            Vec::from_iter(self.stored.iter().filter(|it| !wanted.contains_key(it) && !is_known(it)).copied())
        };
        for file in unwanted {
            if cx.store.info(&object_name(file)).await?.is_none() {
                cx.deleter.delete(spare_name(file));
            }
            // Otherwise the next listing finds it again.
            self.stored.remove(&file);
        }
        Ok(())
    }
}
