//! Finds the objects of deleted records whose index page is lost. These objects were committed, but neither
//! the root nor another page lists them.
//!
//! The search reads every other page and lists the whole store, so it runs concurrently with the passes. A
//! file number is committed only once, so an object that one version of the root does not lead to is never
//! used again.
//!
//! An object with the records of several partitions is never deleted if a lost page listed one of them.

use std::sync::Arc;

use futures_util::{StreamExt, stream};
use thalweg::detail::FileNumber;
use thalweg::internal::segment::Run;
use thalweg::{Offset, PartitionId};
use tokio::task::JoinSet;

use super::gaps::for_each_file;
use crate::store::{CONCURRENT_REQUESTS, ObjectStore, StoreError};
use crate::tier::context::Context;
use crate::tier::error::TierError;
use crate::tier::manifest::catalog::Catalog;
use crate::tier::manifest::edit::ObjectMeta;
use crate::tier::manifest::file_set::FileSet;
use crate::tier::manifest::index::read_page;
use crate::tier::manifest::op::{Garbage, Op};
use crate::tier::manifest::page::{Page, PagedRun};

const PASSES_PER_SEARCH: u64 = 60;

/// The dead pages that are lost, and the objects that only those pages can have listed.
type Found = (Vec<Page>, Vec<PagedRun>);

#[derive(Default)]
pub(super) struct LostPages {
    search: JoinSet<Result<Found, StoreError>>,
    passes_until_search: u64,
}

/// An entry for an object of which only the length is known. A dead page's runs go to no partition.
fn placeholder(file: FileNumber, bytes: u64) -> PagedRun {
    let run = Run {
        spread: Default::default(),
        partition: PartitionId(0),
        first_entry: 0,
        entry_count: 0,
        compacted: false,
        base_offset: Offset(0),
        end_offset: Offset(0),
        min_timestamp_ms: 0,
        max_timestamp_ms: 0,
        bytes: 0,
        savings: Default::default(),
        records: 0,
    };
    PagedRun { object: ObjectMeta { file, bytes, footer_position: 0, crc: 0, created_ms: 0 }, run }
}

/// The arguments are from one version of the root. The search fails if a page that is in use cannot be read.
async fn search(
    store: Arc<dyn ObjectStore>,
    pages: Vec<Page>,
    mut known: Vec<FileNumber>,
    settled: FileSet,
) -> Result<Found, StoreError> {
    let (store, mut lost, mut objects) = (&*store, Vec::new(), Vec::new());
    let read = |page: Page| async move { (page, read_page(store, &page).await) };
    let mut reads = stream::iter(pages).map(read).buffered(CONCURRENT_REQUESTS / 4);
    while let Some((page, runs)) = reads.next().await {
        match runs {
            Err(error) if error.is_unreadable() && !page.is_live => lost.push(page),
            runs => known.extend(runs?[page.first as usize..].iter().map(|it| it.object.file)),
        }
    }
    if !lost.is_empty() {
        known.sort_unstable();
        let each = |file, Garbage { bytes, is_page }| {
            let is_unused = !is_page && settled.contains(file) && known.binary_search(&file).is_err();
            objects.extend(is_unused.then(|| placeholder(file, bytes)));
        };
        for_each_file(store, each).await?;
    }
    Ok((lost, objects))
}

impl LostPages {
    /// `is_needed` says whether this pass has failed to read a dead page.
    pub(super) async fn run(&mut self, cx: &Context, is_needed: bool, waits: bool) -> Result<(), TierError> {
        self.passes_until_search = self.passes_until_search.saturating_sub(1);
        if is_needed && self.search.is_empty() && (waits || self.passes_until_search == 0) {
            let catalog = cx.catalog();
            let known = catalog.objects.keys().chain(catalog.garbage.keys()).copied().collect();
            let pages = catalog.pages.values().copied().collect();
            self.search.spawn(search(cx.store.clone(), pages, known, catalog.settled.clone()));
        }
        let ended = if waits { self.search.join_next().await } else { self.search.try_join_next() };
        let Some(ended) = ended else { return Ok(()) };
        self.passes_until_search = PASSES_PER_SEARCH;
        let (lost, mut objects) = ended.map_err(|error| TierError::Panicked(error.to_string()))??;
        let release = |catalog: &Catalog| {
            let left = lost
                .iter()
                .filter(|it| catalog.pages.get(&it.meta.file).is_some_and(|now| now.first == it.first));
            let op = |it: &Page| Op::PageIn {
                page: it.meta.file,
                first: it.first,
                runs: std::mem::take(&mut objects),
                rest: None,
            };
            left.map(op).collect()
        };
        cx.commit(release).await.map(drop)
    }
}
