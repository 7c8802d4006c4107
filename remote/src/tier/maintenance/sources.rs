//! Reads the runs that maintenance copies: short runs with a few requests per object, and long runs as a
//! stream. It unpacks one index entry at a time, so its memory does not depend on how far records shrink.

use std::collections::BTreeMap;
use std::ops::Range;

use bytes::Bytes;
use futures_util::{StreamExt, TryStreamExt, stream};
use thalweg::BatchView;
use thalweg::detail::FileNumber;
use thalweg::internal::segment::{CheckedEntry, IndexEntry, Run};

use super::rewrite::Stretch;
use crate::store::{CONCURRENT_REQUESTS, ObjectStore, StoreError};
use crate::tier::manifest::edit::ObjectMeta;
use crate::tier::read::ranges::{self, cut, cut_index, index_range};

/// Parts of an object with at most this gap between them are read together.
const GAP_BYTES: u64 = 64 << 10;
/// A longer run is not held in memory as a whole.
const RUN_BYTES_MAX: u64 = 8 << 20;

/// The entries of short runs, by their object and their first index entry.
#[derive(Default)]
pub(super) struct Sources(BTreeMap<(FileNumber, u32), Vec<CheckedEntry>>);

impl Sources {
    /// Reads the short runs of these stretches, from several objects at a time.
    pub(super) async fn read(store: &dyn ObjectStore, stretches: &[Stretch]) -> Result<Sources, StoreError> {
        let mut by_object: BTreeMap<FileNumber, (ObjectMeta, Vec<Run>)> = BTreeMap::new();
        for (object, placed) in stretches.iter().flat_map(|stretch| &stretch.runs) {
            if (1..=RUN_BYTES_MAX).contains(&placed.run.bytes) {
                by_object.entry(object.file).or_insert((*object, Vec::new())).1.push(placed.run);
            }
        }
        let reads =
            Vec::from_iter(by_object.into_values().map(|(object, runs)| read_runs(store, object, runs)));
        // Several rewrites run at a time, and commits need request slots too.
        let read: Vec<_> =
            stream::iter(reads).buffer_unordered(CONCURRENT_REQUESTS / 2).try_collect().await?;
        Ok(Sources(read.into_iter().flatten().collect()))
    }

    pub(super) async fn reader<'a>(
        &self,
        store: &'a dyn ObjectStore,
        object: &ObjectMeta,
        run: &Run,
    ) -> Result<RunReader<'a>, StoreError> {
        let held = if run.bytes == 0 {
            Some(Vec::new())
        } else {
            self.0.get(&(object.file, run.first_entry)).cloned()
        };
        let entries = if held.is_some() { Vec::new() } else { ranges::index(store, object, run).await? };
        let held = held.unwrap_or_default().into_iter();
        Ok(RunReader { store, file: object.file, run: *run, held, entries, done: 0 })
    }
}

/// The batches of one run, each checked.
pub(super) struct RunReader<'a> {
    store: &'a dyn ObjectStore,
    file: FileNumber,
    run: Run,
    held: std::vec::IntoIter<CheckedEntry>,
    entries: Vec<IndexEntry>,
    done: usize,
}

impl RunReader<'_> {
    pub(super) async fn next(&mut self) -> Result<Option<Vec<BatchView>>, StoreError> {
        if self.held.len() == 0
            && let Some(near) = self.entries[self.done..].chunk_by(ranges::are_near).next()
        {
            self.done += near.len();
            self.held = ranges::entries(self.store, self.file, self.run.partition, near).await?.into_iter();
        }
        let Some(entry) = self.held.next() else { return Ok(None) };
        ranges::unpack(self.store, self.file, &entry).await.map(Some)
    }
}

/// Reads runs of one object, which need not be adjacent.
async fn read_runs(
    store: &dyn ObjectStore,
    object: ObjectMeta,
    mut runs: Vec<Run>,
) -> Result<BTreeMap<(FileNumber, u32), Vec<CheckedEntry>>, StoreError> {
    runs.sort_unstable_by_key(|run| run.first_entry);
    let range = index_range(&object, &runs[0]).start..index_range(&object, &runs[runs.len() - 1]).end;
    let decode = |bytes: Bytes| -> Result<Vec<(Run, IndexEntry)>, String> {
        let mut entries = Vec::new();
        for run in &runs {
            entries.extend(cut_index(&bytes, range.start, &object, run)?.into_iter().map(|it| (*run, it)));
        }
        Ok(entries)
    };
    let entries = ranges::read(store, object.file, range.clone(), decode).await?;
    let bytes_of =
        |entry: &IndexEntry| -> Range<u64> { entry.position..entry.position + u64::from(entry.bytes) };
    let is_near = |a: &(Run, IndexEntry), b: &(Run, IndexEntry)| {
        b.1.position.checked_sub(bytes_of(&a.1).end).is_some_and(|gap| gap <= GAP_BYTES)
    };
    let mut checked: BTreeMap<_, Vec<_>> = BTreeMap::new();
    for near in Vec::from_iter(entries.chunk_by(is_near)) {
        let range = near[0].1.position..bytes_of(&near[near.len() - 1].1).end;
        let check = |bytes: Bytes| -> Result<Vec<CheckedEntry>, String> {
            near.iter().map(|(run, entry)| cut(&bytes, range.start, run.partition, entry)).collect()
        };
        let found = ranges::read(store, object.file, range.clone(), check).await?;
        for ((run, _), found) in near.iter().zip(found) {
            checked.entry((object.file, run.first_entry)).or_default().push(found);
        }
    }
    Ok(checked)
}
