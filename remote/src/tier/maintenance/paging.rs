//! Moves finished runs from the root to index pages, and back when another job needs them.
//!
//! The other jobs change only runs in the root.

use std::collections::BTreeSet;
use std::ops::Range;

use futures_util::{StreamExt, stream};
use thalweg::Offset;
use thalweg::detail::FileNumber;

use super::gc;
use super::key_compaction::Compactions;
use super::layout::{Item, Kind, Layout};
use super::policy::wanted;
use crate::store::CONCURRENT_REQUESTS;
use crate::tier::config::TierConfig;
use crate::tier::context::Context;
use crate::tier::error::TierError;
use crate::tier::manifest::catalog::Catalog;
use crate::tier::manifest::file_set::epoch_start;
use crate::tier::manifest::op::Op;
use crate::tier::manifest::page::{self, PAGE_RUNS_MAX, Page, PagedRun, page_name, summarize};
use crate::tier::manifest::proposal::Proposal;
use crate::tier::names::ObjectNames;
use crate::tier::upload::object::create_new;

/// A partition's oldest runs stay in the root, because retention needs them next.
const FRONT_RUNS: usize = 8;
/// Fewer runs are not worth writing a page.
const RUNS_MIN: usize = 16;
/// Beyond this many runs, the older half moves to pages even if those runs are unfinished. That bounds the
/// root while rewriting is behind.
const ROOT_RUNS_MAX: usize = 512;
/// Pages that share a commit.
const PAGES_PER_COMMIT: usize = 128;

/// The items that become one page each. Only runs before `limit` count as finished.
pub(super) fn choose(layout: &Layout, config: &TierConfig, limit: Offset) -> Vec<Range<usize>> {
    let (items, closed, moves) = (&layout.items, layout.closed(), wanted(layout, config).moves);
    let is_page = |item: &Item| item.kind == Kind::Page;
    // Pages between runs that are about to be rewritten would stay small.
    let is_quiet = !(0..closed).any(|at| moves[at] || items[at].is_dirty && items[at].can_move());
    let overflows = items.iter().filter(|it| !is_page(it)).count() > ROOT_RUNS_MAX;
    let may_move = |at: usize, item: &Item| match item.kind {
        Kind::Page => true,
        _ if at < FRONT_RUNS && !items[..at].iter().any(is_page) => false,
        _ if overflows && at + ROOT_RUNS_MAX / 2 < items.len() => true,
        Kind::Corrupt | Kind::Expiring => false,
        kind => {
            is_quiet
                && at < closed
                && item.placed.run.end_offset <= limit
                && (kind == Kind::Legacy || !item.is_shared())
        }
    };
    let (mut pages, mut count): (Vec<Range<usize>>, _) = (Vec::new(), 0);
    for (at, item) in items.iter().enumerate().filter(|(at, item)| may_move(*at, item)) {
        let runs = if is_page(item) { item.placed.run.entry_count as usize } else { 1 };
        match pages.last_mut().filter(|last| last.end == at && count + runs <= PAGE_RUNS_MAX) {
            Some(last) => (last.end, count) = (at + 1, count + runs),
            None => {
                pages.push(at..at + 1);
                count = runs;
            }
        }
    }
    let last_page = items.iter().rposition(is_page);
    pages.retain(|range| {
        let runs = items[range.clone()].iter().filter(|it| !is_page(it)).count();
        // No more runs will come for a page that is full, or that lies before another.
        let is_final = last_page.is_some_and(|last| range.start < last)
            || items.get(range.end).is_some_and(|it| may_move(range.end, it));
        runs >= RUNS_MIN || runs > 0 && is_final
    });
    pages
}

/// Writes pages for the partitions that this log leads.
pub(super) async fn page_out(
    cx: &Context,
    compactions: &Compactions,
    corrupt: &BTreeSet<FileNumber>,
) -> Result<(), TierError> {
    let is_ready = |catalog: &Catalog| {
        catalog.first_epoch.is_some_and(|it| catalog.settled.gaps(0..epoch_start(it)).is_empty())
    };
    // Until the objects of format 1 are settled, each would add a range to the root.
    if !is_ready(&cx.catalog()) {
        return Ok(());
    }
    let layouts =
        Layout::of_led(cx, corrupt).filter(|it| it.items.len() > 1 && !compactions.is_running(it.id));
    let mut due = layouts.flat_map(|layout| {
        let ranges = choose(&layout, &cx.config, compactions.clean_to(cx, layout.id));
        Vec::from_iter(ranges.into_iter().map(|range| (layout.number, layout.items[range].to_vec())))
    });
    let mut outcome = Ok(());
    loop {
        let some = Vec::from_iter(due.by_ref().take(PAGES_PER_COMMIT));
        if some.is_empty() {
            return outcome;
        }
        let names = cx.object_names().await?;
        let writes =
            Vec::from_iter(some.iter().map(|(partition, items)| write_page(cx, &names, *partition, items)));
        outcome = outcome.and(commit_each(cx, writes).await?);
    }
}

/// Runs the steps, and commits their proposals. The inner error concerns only one step, as a lost page does.
async fn commit_each(
    cx: &Context,
    steps: Vec<impl Future<Output = Result<Option<Proposal>, TierError>>>,
) -> Result<Result<(), TierError>, TierError> {
    let (mut proposals, mut outcome, mut steps) =
        (Vec::new(), Ok(()), stream::iter(steps).buffer_unordered(CONCURRENT_REQUESTS / 2));
    while let Some(step) = steps.next().await {
        match step {
            Err(TierError::Store(error)) if error.is_loss() || !error.is_retryable() => {
                outcome = Err(error.into())
            }
            step => proposals.extend(step?),
        }
    }
    cx.manifest.commit_all(proposals).await.map(|_| outcome)
}

async fn write_page(
    cx: &Context,
    names: &ObjectNames,
    partition: u32,
    items: &[Item],
) -> Result<Option<Proposal>, TierError> {
    let mut runs = Vec::new();
    for &Item { placed, object, .. } in items {
        let page = cx.catalog().pages.get(&placed.file).copied();
        match (object, page) {
            (Some(object), _) => runs.push(PagedRun { object: object.meta, run: placed.run }),
            (None, Some(page)) => runs.extend_from_slice(&cx.index.page(&page).await?[page.first as usize..]),
            (None, None) => return Ok(None),
        }
    }
    let Some(summary) = summarize(&runs) else { return Ok(None) };
    let (meta, bytes) = page::encode(names.next_file(), &runs);
    create_new(&*cx.store, &page_name(meta.file), bytes).await?;
    // The page is about to be the only record of its runs, so check that it can be read.
    cx.index.page(&Page::new(meta, partition)).await?;
    let catalog = cx.catalog();
    let now = catalog.partitions.get(&partition).map(|kept| &kept.runs[kept.covered_by(&summary)]);
    if !now.is_some_and(|now| now.iter().eq(items.iter().map(|it| &it.placed))) {
        return Ok(None);
    }
    Ok(Some(Proposal::new(&catalog, vec![Op::PageOut { partition, page: meta, summary }])?))
}

/// Moves as many runs of each page to the root as `count` returns, given the runs that the page still has.
pub(super) async fn page_in(
    cx: &Context,
    pages: Vec<Page>,
    count: impl Fn(&Page, &[PagedRun]) -> usize + Sync,
) -> Result<(), TierError> {
    let (mut outcome, count) = (Ok(()), &count);
    for some in pages.chunks(PAGES_PER_COMMIT) {
        let reads = Vec::from_iter(some.iter().map(|page| async move {
            let all = cx.index.page(page).await;
            let is_current = |catalog: &Catalog| {
                catalog.pages.get(&page.meta.file).is_some_and(|it| it.first == page.first)
            };
            let all = if is_current(&cx.catalog()) { all? } else { return Ok(None) };
            let live = &all[page.first as usize..];
            let (runs, rest) = live.split_at(count(page, live).min(live.len()));
            let op = Op::PageIn {
                page: page.meta.file,
                first: page.first,
                runs: runs.to_vec(),
                rest: summarize(rest),
            };
            let catalog = cx.catalog();
            Ok(is_current(&catalog).then(|| Proposal::new(&catalog, vec![op])).transpose()?)
        }));
        outcome = outcome.and(commit_each(cx, reads).await?);
    }
    outcome
}

/// Moves all runs of a partition to the root.
pub(super) async fn load_partition(cx: &Context, partition: u32) -> Result<(), TierError> {
    let pages = {
        let catalog = cx.catalog();
        let runs = catalog.partitions.get(&partition).into_iter().flat_map(|kept| &kept.runs);
        Vec::from_iter(runs.filter_map(|it| catalog.pages.get(&it.file).copied()))
    };
    page_in(cx, pages, |_, _| usize::MAX).await
}

/// Moves the deleted runs of all pages to the root, where a purge finds their objects.
pub(super) async fn load_deleted(cx: &Context) -> Result<(), TierError> {
    let pages = {
        let catalog = cx.catalog();
        let cut = catalog
            .partitions
            .values()
            .filter_map(|kept| kept.runs.first().filter(|it| it.run.base_offset < kept.meta.start));
        let cut = cut.filter_map(|first| catalog.pages.get(&first.file));
        Vec::from_iter(catalog.pages.values().filter(|page| !page.is_live).chain(cut).copied())
    };
    page_in(cx, pages, |_, _| usize::MAX).await?;
    gc::drop_unused(cx).await
}

/// The page, if a partition that this log leads refers to it.
pub(super) fn led_page(cx: &Context, catalog: &Catalog, file: FileNumber) -> Option<Page> {
    let page = catalog.pages.get(&file).filter(|page| page.is_live)?;
    cx.shared.uploads(&catalog.partitions.get(&page.partition)?.meta.name).then_some(*page)
}
