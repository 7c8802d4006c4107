//! Checks that the store still has the small objects that all records depend on, while this process can
//! write them again: the versions of the root, and the index pages in its cache.

use thalweg::FileNumber;

use super::paging::led_page;
use super::scrub::Pace;
use crate::store::StoreError;
use crate::tier::context::Context;
use crate::tier::error::TierError;
use crate::tier::manifest::edit::edit_name;
use crate::tier::manifest::page::{self, Page, page_name};
use crate::tier::manifest::proposal::Proposal;
use crate::tier::manifest::repair::find_lost;

const PASSES_PER_CHECK: u64 = 10;
const PAGES_PER_CHECK: usize = 16;

#[derive(Default)]
pub(super) struct IndexCheck {
    passes: u64,
    pace: Pace,
    /// The version that the scrub has read last, and the page that was looked for last.
    version: u64,
    page: FileNumber,
}

/// Creates a missing page again from the cache. Returns false if the cache lacks the page.
pub(super) async fn restore_page(cx: &Context, page: &Page) -> Result<bool, StoreError> {
    let cached = cx.index.cached(page).map(|runs| page::encode(page.meta.file, &runs));
    let Some((_, bytes)) = cached.filter(|(meta, _)| *meta == page.meta) else { return Ok(false) };
    let name = page_name(page.meta.file);
    tracing::warn!(object = name, "an index page is missing; writing it again");
    cx.store.create(&name, bytes).await?;
    Ok(true)
}

impl IndexCheck {
    pub(super) async fn run(&mut self, cx: &Context, is_requested: bool) -> Result<(), TierError> {
        let is_due = is_requested || self.passes.is_multiple_of(PASSES_PER_CHECK);
        self.passes += 1;
        let root = if cx.maintains() { self.check_root(cx, is_due, is_requested).await } else { Ok(()) };
        root.and(if is_due { self.check_pages(cx).await } else { Ok(()) })
    }

    async fn check_root(&mut self, cx: &Context, lists: bool, is_requested: bool) -> Result<(), TierError> {
        let (first, last) = {
            let catalog = cx.catalog();
            (catalog.snapshot, catalog.number)
        };
        let mut lost = if lists { find_lost(&*cx.store, first..=last, false).await? } else { None };
        let count = self.pace.due(cx, last + 1 - first, is_requested);
        if lost.is_none() && count > 0 {
            let from = Some(self.version + 1).filter(|it| (first..=last).contains(it)).unwrap_or(first);
            self.version = last.min(from + count - 1);
            // Include the preceding version, to check that the first new version follows it.
            lost = find_lost(&*cx.store, first.max(from.saturating_sub(1))..=self.version, true).await?;
        }
        if let Some(lost) = lost {
            cx.confirm_manifest().await?;
            if cx.manifest.lock().await.replace_lost(lost).await? {
                tracing::error!(
                    object = edit_name(lost),
                    "a version of the remote manifest is corrupt or missing; writing a snapshot in its place"
                );
                cx.shared.scrubbed(false);
            }
        }
        if cx.manifest.lock().await.has_lost_version() {
            cx.manifest.commit(Proposal::default()).await?;
        }
        Ok(())
    }

    async fn check_pages(&mut self, cx: &Context) -> Result<(), TierError> {
        let pages = {
            let catalog = cx.catalog();
            let later = catalog.pages.range(FileNumber(self.page.0 + 1)..);
            let all = later.chain(catalog.pages.range(..=self.page));
            let cached = all.filter(|(_, page)| cx.index.cached(page).is_some());
            Vec::from_iter(cached.filter_map(|(file, _)| led_page(cx, &catalog, *file)).take(PAGES_PER_CHECK))
        };
        for page in pages {
            self.page = page.meta.file;
            if cx.store.info(&page_name(self.page)).await?.is_none() {
                cx.confirm_manifest().await?;
                if cx.catalog().pages.contains_key(&self.page) && restore_page(cx, &page).await? {
                    cx.shared.scrubbed(false);
                }
            }
        }
        Ok(())
    }
}
