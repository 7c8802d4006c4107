//! Finds the objects that hold deleted records beside others, so that they are rewritten without them.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use bytes::Bytes;
use futures_util::{StreamExt, TryStreamExt, stream};
use thalweg::segment::{TRAILER_BYTES, Trailer};
use thalweg::{FileNumber, Offset};
use thalweg_io::BLOCK;

use super::rewrite::Stretch;
use crate::store::{CONCURRENT_REQUESTS, ObjectStore, StoreError};
use crate::tier::error::TierError;
use crate::tier::manifest::catalog::{Catalog, Object};
use crate::tier::manifest::edit::ObjectMeta;
use crate::tier::read::ranges;
use crate::tier::worker::Worker;

/// One maintenance pass in so many looks for deleted records. Retention deletes some in every pass, and most
/// of their objects are empty a few passes later.
pub(super) const PURGE_EVERY: u64 = 20;
/// The most trailers that one search reads: about two minutes of requests.
const TRAILERS_MAX: usize = 64 << 10;

#[derive(Default)]
pub(crate) struct Purge {
    due: BTreeSet<FileNumber>,
    /// The bytes of batches in each object. The manifest has them only rounded up to a block, which can hide
    /// a short run that is deleted.
    batch_bytes: BTreeMap<FileNumber, u64>,
    /// The start of a partition when its first run was copied. Only a partly deleted batch precedes it.
    copied_at: BTreeSet<(FileNumber, u32, Offset)>,
}

impl Purge {
    pub(super) fn next(&mut self) -> Option<FileNumber> {
        self.due.pop_first()
    }

    pub(super) fn copied(&mut self, files: impl Iterator<Item = FileNumber>, stretches: &[Stretch]) {
        let cut = stretches.iter().filter(|it| it.runs[0].1.run.base_offset < it.start);
        self.copied_at
            .extend(files.flat_map(|file| cut.clone().map(move |it| (file, it.partition, it.start))));
    }

    /// Whether runs have left the object. None if only its trailer can tell.
    fn has_dead_runs(&self, &Object { meta, live_bytes, .. }: &Object) -> Option<bool> {
        if live_bytes == meta.footer_position || live_bytes + BLOCK as u64 <= meta.footer_position {
            return Some(live_bytes < meta.footer_position);
        }
        self.batch_bytes.get(&meta.file).map(|all| live_bytes < *all)
    }

    fn find(&mut self, catalog: &Catalog) {
        self.batch_bytes.retain(|file, _| catalog.objects.contains_key(file));
        self.copied_at.retain(|(file, ..)| catalog.objects.contains_key(file));
        let with_dead_runs = catalog.objects.values().filter(|it| self.has_dead_runs(it) == Some(true));
        let with_dead_batches = catalog.partitions.iter().filter_map(|(number, kept)| {
            let first = kept.runs.first().filter(|first| first.run.base_offset < kept.meta.start)?;
            (!self.copied_at.contains(&(first.file, *number, kept.meta.start))).then_some(first.file)
        });
        self.due = with_dead_runs.map(|object| object.meta.file).chain(with_dead_batches).collect();
    }
}

/// The bytes of an object's batches; 0 if it is lost, which the scrub reports.
async fn batch_bytes(
    store: Arc<dyn ObjectStore>,
    object: ObjectMeta,
) -> Result<(FileNumber, u64), StoreError> {
    let range = object.bytes.saturating_sub(TRAILER_BYTES as u64)..object.bytes;
    let decode = |bytes: Bytes| Trailer::read(&bytes).map_err(|error| error.to_string());
    match ranges::read(&*store, object.file, range, decode).await {
        Err(error) if error.is_loss() => Ok((object.file, 0)),
        read => read.map(|trailer| (object.file, trailer.batch_bytes)),
    }
}

impl Worker {
    /// Queues the objects with deleted records for [`rewrite_next`](Self::rewrite_next).
    pub(super) async fn find_deleted_records(&mut self) -> Result<(), TierError> {
        let reads = {
            let catalog = self.manifest.catalog().read();
            let unknown = catalog.objects.values().rev().filter(|it| self.purge.has_dead_runs(it).is_none());
            Vec::from_iter(
                unknown.take(TRAILERS_MAX).map(|object| batch_bytes(self.store.clone(), object.meta)),
            )
        };
        let reading = stream::iter(reads).buffer_unordered(CONCURRENT_REQUESTS).try_collect::<Vec<_>>();
        let read = self.while_uploading(reading).await??;
        self.purge.batch_bytes.extend(read);
        self.purge.find(&self.manifest.catalog().read());
        self.purge.due.retain(|file| !self.damaged.contains(file));
        Ok(())
    }
}
