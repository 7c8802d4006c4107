//! Finds runs in the root and in index pages, which it reads on demand through a bounded cache.

use std::sync::Arc;

use futures_util::{StreamExt, stream};
use quick_cache::sync::{Cache, DefaultLifecycle};
use quick_cache::{DefaultHashBuilder, OptionsBuilder, Weighter};
use thalweg::detail::FileNumber;
use thalweg::internal::RemoteFrom;
use thalweg::internal::record::TimeRange;
use thalweg::{Offset, PartitionId};

use super::catalog::{Catalog, Object, Placed};
use super::page::{self, PAGE_RUNS_MAX, Page, PagedRun, page_name};
use super::root::SharedCatalog;
use crate::store::{CONCURRENT_REQUESTS, ObjectStore, StoreError};
use crate::tier::error::{TierError, corrupt};

/// Reads of a page before it counts as corrupt: the bytes may have been corrupted in transit.
const READS: u32 = 3;

/// All runs of a page, also those that have moved back to the root.
pub(crate) type PageRuns = Arc<[PagedRun]>;

/// A run and its object.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Located {
    pub placed: Placed,
    pub object: Object,
}

pub(crate) async fn read_page(store: &dyn ObjectStore, page: &Page) -> Result<PageRuns, StoreError> {
    let (name, mut reason) = (page_name(page.meta.file), String::new());
    for _ in 0..READS {
        match page::decode(&page.meta, &store.get(&name).await?) {
            Ok(runs) if runs.len() > page.first as usize => return Ok(runs.into()),
            Ok(runs) => reason = format!("the index page has only {} runs", runs.len()),
            Err(error) => reason = error.to_string(),
        }
    }
    Err(corrupt(store, &name, &reason))
}

/// Reads the pages that partitions refer to, several at a time and in order.
pub(crate) fn live_pages<'a>(
    store: &'a dyn ObjectStore,
    catalog: &Catalog,
) -> impl futures_util::Stream<Item = (Page, Result<PageRuns, StoreError>)> + Send + Unpin + use<'a> {
    let pages = Vec::from_iter(catalog.pages.values().filter(|page| page.is_live).copied());
    stream::iter(pages)
        .map(move |page| async move { (page, read_page(store, &page).await) })
        .buffered(CONCURRENT_REQUESTS)
}

/// Moves the runs of all pages into a copy of the root. The copy keeps the pages as dead pages.
pub async fn expand(store: &dyn ObjectStore, catalog: &mut Catalog) -> Result<(), TierError> {
    let mut pages = live_pages(store, catalog);
    while let Some((page, runs)) = pages.next().await {
        catalog.page_in(page.meta.file, page.first, &runs?[page.first as usize..], None)?;
        catalog.garbage.remove(&page.meta.file);
        catalog.pages.insert(page.meta.file, Page { is_live: false, ..page });
    }
    Ok(())
}

#[derive(Clone)]
struct ByBytes;

impl Weighter<FileNumber, PageRuns> for ByBytes {
    fn weight(&self, _: &FileNumber, runs: &PageRuns) -> u64 {
        (size_of_val(&**runs) + 128) as u64
    }
}

/// Where a search stands.
enum Step {
    Done(Option<Located>),
    Needs(Page),
}

pub(crate) struct Index {
    store: Arc<dyn ObjectStore>,
    pub catalog: SharedCatalog,
    cache: Cache<FileNumber, PageRuns, ByBytes>,
}

impl Index {
    pub(crate) fn new(store: Arc<dyn ObjectStore>, catalog: SharedCatalog, cache_bytes: u64) -> Index {
        let (mut options, pages) =
            (OptionsBuilder::new(), cache_bytes as usize / (PAGE_RUNS_MAX * size_of::<PagedRun>()));
        options.shards(1).estimated_items_capacity(pages.max(16)).weight_capacity(cache_bytes);
        let options = options.build().expect("both capacities are given");
        let cache =
            Cache::with_options(options, ByBytes, DefaultHashBuilder::default(), DefaultLifecycle::default());
        Index { store, catalog, cache }
    }

    /// Concurrent readers of a page share its request.
    pub(crate) async fn page(&self, page: &Page) -> Result<PageRuns, StoreError> {
        self.cache.get_or_insert_async(&page.meta.file, read_page(&*self.store, page)).await
    }

    pub(crate) fn cached_bytes(&self) -> u64 {
        self.cache.weight()
    }

    /// Searches the current root, and the pages that `runs_of` has.
    fn search(
        &self,
        id: PartitionId,
        start: Offset,
        from: RemoteFrom,
        times: TimeRange,
        runs_of: impl Fn(FileNumber) -> Option<PageRuns>,
    ) -> Step {
        let catalog = self.catalog.read();
        let Some(kept) = catalog.of_id(id) else { return Step::Done(None) };
        let (after, since_ms) = match from {
            RemoteFrom::Offset(offset) => (offset, i64::MIN),
            RemoteFrom::Timestamp(ms) => (kept.meta.start.max(start), ms),
        };
        let later = &kept.runs[kept.runs.partition_point(|it| it.run.end_offset <= after)..];
        let later = later.iter().filter(|placed| placed.run.may_overlap(times));
        for &placed in later.filter(|placed| catalog.newest_ms(placed) >= since_ms) {
            let Some(page) = catalog.pages.get(&placed.file) else {
                return Step::Done(
                    catalog.objects.get(&placed.file).map(|&object| Located { placed, object }),
                );
            };
            let Some(runs) = runs_of(placed.file) else { return Step::Needs(*page) };
            let mut live = runs.iter().skip(page.first as usize).filter(|it| it.run.may_overlap(times));
            // A trim may have passed the page's newest record.
            if let Some(found) = live.find(|it| it.run.end_offset > after && it.newest_ms() >= since_ms) {
                let alone = Object { meta: found.object, live_runs: 1, live_bytes: found.run.bytes };
                let object = catalog.objects.get(&found.object.file).copied().unwrap_or(alone);
                return Step::Done(Some(Located { placed: found.placed(), object }));
            }
        }
        Step::Done(None)
    }

    /// The first run that may hold what a fetch wants.
    pub(crate) async fn locate(
        &self,
        id: PartitionId,
        from: RemoteFrom,
        times: TimeRange,
    ) -> Result<Option<Located>, StoreError> {
        self.locate_after(id, Offset(0), from, times).await
    }

    /// As [`locate`](Self::locate), if the log has trimmed the records before `start`.
    pub(crate) async fn locate_after(
        &self,
        id: PartitionId,
        start: Offset,
        from: RemoteFrom,
        times: TimeRange,
    ) -> Result<Option<Located>, StoreError> {
        // The cache may drop a page before the next search.
        let mut read: Vec<(FileNumber, PageRuns)> = Vec::new();
        loop {
            let runs_of = |file| read.iter().find(|it| it.0 == file).map(|it| it.1.clone());
            let page = match self.search(id, start, from, times, runs_of) {
                Step::Done(found) => return Ok(found),
                Step::Needs(page) => page,
            };
            match self.page(&page).await {
                Ok(runs) => read.push((page.meta.file, runs)),
                // Another page has replaced this page meanwhile.
                Err(_) if !self.catalog.read().pages.contains_key(&page.meta.file) => {}
                Err(error) => return Err(error),
            }
        }
    }

    /// As [`locate`](Self::locate), but none if that would need a request.
    pub(crate) fn locate_cached(&self, id: PartitionId, offset: Offset, times: TimeRange) -> Option<Located> {
        match self.search(id, offset, RemoteFrom::Offset(offset), times, |file| self.cache.get(&file)) {
            Step::Done(found) => found,
            Step::Needs(_) => None,
        }
    }
}
