//! Finds the runs whose objects hold deleted records, so that the deleted records leave the store within a
//! bounded time.

use std::collections::{BTreeMap, BTreeSet};
use std::ops::RangeInclusive;

use bytes::Bytes;
use futures_util::future::join_all;
use futures_util::{StreamExt, TryStreamExt, stream};
use thalweg::Offset;
use thalweg::detail::FileNumber;
use thalweg::internal::segment::{TRAILER_BYTES, Trailer};

use super::layout::Layout;
use super::paging;
use crate::store::{CONCURRENT_REQUESTS, ObjectStore, StoreError};
use crate::tier::context::Context;
use crate::tier::error::TierError;
use crate::tier::manifest::catalog::{Catalog, Object};
use crate::tier::manifest::edit::ObjectMeta;
use crate::tier::manifest::op::Op;
use crate::tier::manifest::page::Page;
use crate::tier::read::ranges;

/// The number of maintenance passes between two purges. Retention deletes some records in every pass, and
/// most of their objects are empty a few passes later.
pub(super) const PURGE_EVERY: u64 = 20;
/// The most trailers that one purge reads: about two minutes of requests.
const TRAILERS_MAX: usize = 64 << 10;
const PAGES_PER_STEP: usize = 16;

#[derive(Default)]
pub(super) struct Purge {
    /// The objects with dead runs when the purge began. None between purges.
    due: Option<BTreeSet<FileNumber>>,
    /// The objects to rewrite that have runs in pages.
    paged: BTreeSet<FileNumber>,
    /// The pages that may have those runs, and have not been searched yet.
    pages: Vec<FileNumber>,
    /// The numbers of each page's objects, once it has been read.
    page_files: BTreeMap<FileNumber, RangeInclusive<FileNumber>>,
    /// The bytes of batches in objects of format 1. That format records the size only rounded up to a block,
    /// which can hide a short deleted run.
    batch_bytes: BTreeMap<FileNumber, u64>,
    /// The start of each partition when the purge began, unless its first run has been copied since the start
    /// last moved. Such a copy has no deleted records, except in a partly deleted opaque batch.
    starts: BTreeMap<u32, Offset>,
    copied_at: BTreeMap<u32, Offset>,
}

/// The bytes of an object's batches; 0 if it is lost, which the scrub reports.
async fn batch_bytes(store: &dyn ObjectStore, object: ObjectMeta) -> Result<(FileNumber, u64), StoreError> {
    let range = object.bytes.saturating_sub(TRAILER_BYTES as u64)..object.bytes;
    let decode = |bytes: Bytes| Trailer::read(&bytes).map_err(|error| error.to_string());
    match ranges::read(store, object.file, range, decode).await {
        Err(error) if error.is_unreadable() => Ok((object.file, 0)),
        read => read.map(|trailer| (object.file, trailer.batch_bytes)),
    }
}

/// How many runs each object has in the root, among the partitions that `includes` accepts by name.
fn root_runs(
    catalog: &Catalog,
    includes: impl Fn(&str) -> bool,
    is_counted: impl Fn(FileNumber) -> bool,
) -> BTreeMap<FileNumber, u32> {
    let runs = catalog.partitions.values().filter(|it| includes(&it.meta.name)).flat_map(|it| &it.runs);
    let mut counts = BTreeMap::new();
    runs.filter(|it| is_counted(it.file)).for_each(|it| *counts.entry(it.file).or_default() += 1);
    counts
}

impl Purge {
    pub(super) async fn begin(&mut self, cx: &Context) -> Result<(), TierError> {
        let read = self.read_trailers(cx).await;
        let catalog = cx.catalog();
        let due = BTreeSet::from_iter(catalog.dirty.iter().copied().chain(self.with_hidden_runs(&catalog)));
        // Short runs that moved to pages while rewriting was behind are fetched back too.
        let is_wanted = |file: FileNumber| due.contains(&file) || !catalog.is_legacy(file);
        let counts = root_runs(&catalog, |_| true, is_wanted);
        let is_paged =
            |it: &&Object| is_wanted(it.meta.file) && it.live_runs > *counts.get(&it.meta.file).unwrap_or(&0);
        let paged = BTreeSet::from_iter(catalog.objects.values().filter(is_paged).map(|it| it.meta.file));
        self.page_files.retain(|file, _| catalog.pages.contains_key(file));
        let may_have = |page: &&Page| match self.page_files.get(&page.meta.file) {
            Some(files) => paged.range(files.clone()).next().is_some(),
            None => !paged.is_empty(),
        };
        self.pages = catalog
            .pages
            .values()
            .rev()
            .filter(|it| it.has_shared && paging::led_page(cx, &catalog, it.meta.file).is_some())
            .filter(may_have)
            .map(|page| page.meta.file)
            .collect();
        self.paged = paged;
        self.copied_at
            .retain(|number, start| catalog.partitions.get(number).is_some_and(|it| it.meta.start == *start));
        let uncopied = catalog.partitions.iter().filter(|(number, _)| !self.copied_at.contains_key(number));
        (self.starts, self.due) =
            (uncopied.map(|(number, kept)| (*number, kept.meta.start)).collect(), Some(due));
        read
    }

    async fn read_trailers(&mut self, cx: &Context) -> Result<(), TierError> {
        let unknown = {
            let catalog = cx.catalog();
            self.batch_bytes.retain(|file, _| catalog.objects.contains_key(file));
            // One node reads the trailers, and records what it finds.
            let is_unknown = |&&Object { meta, live_bytes, .. }: &&Object| {
                catalog.is_legacy(meta.file)
                    && live_bytes != meta.footer_position
                    && !catalog.dirty.contains(&meta.file)
                    && !self.batch_bytes.contains_key(&meta.file)
                    && cx.maintains()
            };
            Vec::from_iter(
                catalog.objects.values().rev().filter(is_unknown).map(|it| it.meta).take(TRAILERS_MAX),
            )
        };
        let reads = Vec::from_iter(unknown.into_iter().map(|object| batch_bytes(&*cx.store, object)));
        self.batch_bytes
            .extend(stream::iter(reads).buffer_unordered(CONCURRENT_REQUESTS).try_collect::<Vec<_>>().await?);
        let found = |catalog: &Catalog| {
            self.with_hidden_runs(catalog)
                .filter(|file| !catalog.dirty.contains(file))
                .map(Op::Dirty)
                .collect()
        };
        cx.commit(found).await.map(drop)
    }

    /// The objects whose trailers show dead runs.
    fn with_hidden_runs<'a>(&'a self, catalog: &'a Catalog) -> impl Iterator<Item = FileNumber> + 'a {
        let has_dead = |(file, all): &(&FileNumber, &u64)| {
            catalog.objects.get(file).is_some_and(|it| it.live_bytes < **all)
        };
        self.batch_bytes.iter().filter(has_dead).map(|(file, _)| *file)
    }

    /// Whether a partition's run must move.
    pub(super) fn wants(&self, layout: &Layout, at: usize) -> bool {
        let placed = &layout.items[at].placed;
        let is_cut = self.starts.get(&layout.number).is_some_and(|start| placed.run.base_offset < *start);
        self.due.is_some() && is_cut || self.is_due(placed.file)
    }

    /// Whether an object had dead runs when the purge began.
    pub(super) fn is_due(&self, file: FileNumber) -> bool {
        self.due.as_ref().is_some_and(|due| due.contains(&file))
    }

    /// Notes that a partition's first run was copied without the batches before `start`.
    pub(super) fn copied(&mut self, partition: u32, start: Offset) {
        self.starts.remove(&partition);
        self.copied_at.insert(partition, start);
    }

    /// Searches the next pages, and moves the pages that have runs to rewrite into the root. Returns false if
    /// no page was left to search.
    pub(super) async fn load_pages(&mut self, cx: &Context) -> Result<bool, TierError> {
        let files = self.pages.split_off(self.pages.len().saturating_sub(PAGES_PER_STEP));
        let pages =
            Vec::from_iter(files.iter().filter_map(|file| paging::led_page(cx, &cx.catalog(), *file)));
        let (read, mut found) =
            (join_all(Vec::from_iter(pages.iter().map(|page| cx.index.page(page)))).await, Vec::new());
        // The scrub reports a page that is lost, and the next purge tries again.
        for (page, runs) in pages.into_iter().zip(read).filter_map(|(page, runs)| Some((page, runs.ok()?))) {
            let mut files = runs[page.first as usize..].iter().map(|it| it.object.file);
            let range = files.clone().min().zip(files.clone().max());
            self.page_files.extend(range.map(|(min, max)| (page.meta.file, min..=max)));
            found.extend(files.any(|file| self.paged.contains(&file)).then_some(page));
        }
        paging::page_in(cx, found, |_, _| usize::MAX).await.map(|()| !files.is_empty())
    }

    pub(super) fn end(&mut self) {
        (self.due, self.paged, self.starts) = Default::default();
    }
}
