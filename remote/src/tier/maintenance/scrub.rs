//! The scrub reads objects to detect corruption, at a pace that covers the store in the log's scrub period if
//! it can. The manifest keeps the scrub's positions, so another process continues from there.

use std::collections::BTreeSet;

use thalweg::detail::FileNumber;
use tokio::time::Instant;

use super::key_compaction::Compactions;
use super::{paging, repair};
use crate::store::{Failure, StoreError};
use crate::tier::context::Context;
use crate::tier::error::TierError;
use crate::tier::manifest::catalog::Catalog;
use crate::tier::manifest::edit::ObjectMeta;
use crate::tier::manifest::index::read_page;
use crate::tier::manifest::op::Op;
use crate::tier::manifest::page::Page;
use crate::tier::read::check::Check;
use crate::tier::upload::object::verify;

/// Bytes of an object that are read in one pass. Most objects are smaller.
const TURN_BYTES: u64 = 64 << 20;
/// Objects per pass at most, from the root and from pages each. That bounds the cost of requests and traffic.
const OBJECTS_MAX: u64 = 4;
/// A position is saved after this many objects, or after the objects that are due in `SAVE_EVERY_MS`. A
/// restart reads the objects since the saved position again.
const SAVE_EVERY: u64 = 64;
const SAVE_EVERY_MS: u64 = 3_600_000;

/// Spreads the reads of some objects over the scrub period.
pub(super) struct Pace(Instant);

impl Default for Pace {
    fn default() -> Pace {
        Pace(Instant::now())
    }
}

/// How many reads are due between two times, if `objects` are read in each period. The schedule follows the
/// wall clock, so that a process that runs for less than the pause between two reads does its share too.
fn reads_between(from_ms: u64, to_ms: u64, objects: u64, period_ms: u64) -> u64 {
    let reads_until = |ms: u64| u128::from(ms) * u128::from(objects) / u128::from(period_ms);
    (reads_until(to_ms) - reads_until(from_ms)).min(OBJECTS_MAX.into()) as u64
}

impl Pace {
    /// How many of `objects` have become due since the last call.
    pub(super) fn due(&mut self, cx: &Context, objects: u64, is_requested: bool) -> u64 {
        let elapsed_ms = std::mem::replace(&mut self.0, Instant::now()).elapsed().as_millis() as u64;
        let (now_ms, period_ms) =
            (cx.log.clock().now_ms().unsigned_abs(), cx.log.maintenance().scrub_period_ms);
        if period_ms == 0 {
            return 0;
        }
        let due = reads_between(now_ms.saturating_sub(elapsed_ms), now_ms, objects, period_ms);
        due.max(is_requested.into()).min(objects)
    }
}

/// A walk over objects.
#[derive(Default)]
struct Cursor {
    pace: Pace,
    /// The read of the next object, if that is too large for one pass.
    checking: Option<Check>,
    /// Objects since the position was saved.
    unsaved: u64,
}

impl Cursor {
    /// Verifies an object, or the next part of a large object. None if a part is left for the next pass.
    async fn read(&mut self, cx: &Context, object: ObjectMeta) -> Option<Result<(), StoreError>> {
        let begun = self.checking.take().filter(|check| check.object == object);
        if object.bytes <= TURN_BYTES {
            return Some(verify(&*cx.store, &object).await);
        }
        let mut check = match begun {
            Some(check) => check,
            None => match Check::begin(&*cx.store, object, &[]).await {
                Ok(check) => check,
                Err(error) => return Some(Err(error)),
            },
        };
        let read = check.go_on(&*cx.store, TURN_BYTES).await;
        self.checking = matches!(read, Ok(false)).then_some(check);
        read.map(|is_all| is_all.then_some(())).transpose()
    }

    /// How many of `objects` this pass reads, or continues to read.
    fn due(&mut self, cx: &Context, objects: u64, is_requested: bool) -> u64 {
        self.pace.due(cx, objects, is_requested || self.checking.is_some())
    }

    /// Counts one scrubbed object, out of `objects` in all. Returns whether to save the position.
    fn count(&mut self, cx: &Context, objects: u64) -> bool {
        let every = objects.saturating_mul(SAVE_EVERY_MS) / cx.log.maintenance().scrub_period_ms.max(1);
        self.unsaved = (self.unsaved + 1) % every.clamp(1, SAVE_EVERY);
        self.unsaved == 0
    }
}

#[derive(Default)]
pub(super) struct Scrub {
    /// Corrupt objects that have not been replaced, and archived ones. Rewrites skip them.
    pub corrupt: BTreeSet<FileNumber>,
    /// The next of the root's objects. None until the manifest's position has been read.
    next_object: Option<FileNumber>,
    in_root: Cursor,
    /// The page that is being scrubbed, and its next run.
    next_run: Option<(FileNumber, u32)>,
    in_pages: Cursor,
}

impl Scrub {
    pub(super) async fn run(
        &mut self,
        cx: &Context,
        compactions: &mut Compactions,
        is_requested: bool,
    ) -> Result<(), TierError> {
        self.corrupt.retain(|file| cx.catalog().objects.contains_key(file));
        let outcome = self.scrub_root(cx, compactions, is_requested).await;
        outcome.and(self.scrub_page(cx, compactions, is_requested).await)
    }

    async fn scrub_root(
        &mut self,
        cx: &Context,
        compactions: &mut Compactions,
        is_requested: bool,
    ) -> Result<(), TierError> {
        let count = if cx.maintains() { cx.catalog().objects.len() as u64 } else { 0 };
        for _ in 0..self.in_root.due(cx, count, is_requested) {
            let next = {
                let catalog = cx.catalog();
                let later =
                    catalog.objects.range(*self.next_object.get_or_insert(catalog.scrub_next)..).next();
                later.or_else(|| catalog.objects.first_key_value()).map(|(_, object)| object.meta)
            };
            let Some(object) = next else { break };
            let Some(read) = self.in_root.read(cx, object).await else { break };
            // An object that cannot be read must not keep the scrub from the others.
            self.next_object = Some(FileNumber(object.file.0 + 1));
            let judged = self.judge(cx, object.file, read, compactions).await;
            // A requested pass is outside the schedule, so it does not save the position.
            if self.in_root.count(cx, count) && !is_requested {
                cx.commit(|_| vec![Op::Scrubbed { page: None, next: object.file.0 + 1 }]).await?;
            }
            judged?;
        }
        Ok(())
    }

    /// The page to continue with, its next run, and about how many runs this log's pages have.
    fn choose_page(&self, cx: &Context, catalog: &Catalog) -> Option<(Page, u32, u64)> {
        let led = catalog
            .partitions
            .values()
            .filter(|kept| !catalog.pages.is_empty() && cx.shared.uploads(&kept.meta.name));
        let pages = led
            .flat_map(|kept| &kept.runs)
            .filter_map(|it| Some((catalog.pages.get(&it.file)?, it.run.entry_count)));
        let (pages, counts): (Vec<&Page>, Vec<u32>) = pages.unzip();
        let begun = self
            .next_run
            .and_then(|(file, next)| Some((**pages.iter().find(|it| it.meta.file == file)?, next)));
        let (page, next) =
            begun.or_else(|| pages.iter().min_by_key(|it| it.scrubbed_at).map(|it| (**it, it.scrub_next)))?;
        Some((page, next.max(page.first), counts.into_iter().map(u64::from).sum()))
    }

    async fn scrub_page(
        &mut self,
        cx: &Context,
        compactions: &mut Compactions,
        is_requested: bool,
    ) -> Result<(), TierError> {
        let chosen = self.choose_page(cx, &cx.catalog());
        let mut left = self.in_pages.due(cx, chosen.map_or(0, |it| it.2), is_requested);
        let Some((page, mut next, count)) = chosen.filter(|_| left > 0) else { return Ok(()) };
        let save = |next: u32| {
            cx.commit(move |_| vec![Op::Scrubbed { page: Some(page.meta.file), next: next.into() }])
        };
        // Not from the cache, because the page is scrubbed too.
        let runs = match read_page(&*cx.store, &page).await {
            Err(error) if error.is_loss() || !error.is_retryable() => {
                self.next_run = None;
                let judged = judge_page(cx, &page, error).await;
                return save(0).await.and(judged);
            }
            read => read?,
        };
        while let Some(paged) = runs.get(next as usize).filter(|_| left > 0) {
            self.next_run = Some((page.meta.file, next));
            // The root has the objects with several runs.
            if !cx.catalog().objects.contains_key(&paged.object.file) {
                let Some(read) = self.in_pages.read(cx, paged.object).await else { return Ok(()) };
                if read.as_ref().is_err_and(StoreError::is_loss) {
                    paging::page_in(cx, vec![page], |_, _| usize::MAX).await?;
                    return self.judge(cx, paged.object.file, read, compactions).await;
                }
                (self.next_run, left) = (Some((page.meta.file, next + 1)), left - 1);
                if self.in_pages.count(cx, count) {
                    save(next + 1).await?;
                }
                match read {
                    Err(error) if error.failure == Failure::Archived => {}
                    read => read.map(|()| cx.shared.scrubbed(true))?,
                }
            }
            next += 1;
        }
        self.next_run = ((next as usize) < runs.len()).then_some((page.meta.file, next));
        if self.next_run.is_none() { save(0).await.map(drop) } else { Ok(()) }
    }

    /// Scrubs the objects of failed rewrites. Returns whether it has found new corrupt ones; otherwise an
    /// immediate retry would fail again.
    pub(super) async fn find_corrupt(
        &mut self,
        cx: &Context,
        files: BTreeSet<FileNumber>,
        compactions: &mut Compactions,
    ) -> Result<bool, TierError> {
        let mut has_found = false;
        for file in files {
            let Some(object) = cx.catalog().objects.get(&file).map(|object| object.meta) else { continue };
            let read = verify(&*cx.store, &object).await;
            has_found |= read.is_err();
            self.corrupt
                .extend(read.as_ref().is_err_and(|it| it.failure == Failure::Archived).then_some(file));
            self.judge(cx, file, read, compactions).await?;
        }
        Ok(has_found)
    }

    /// Counts an object of the root, and replaces it if it is corrupt.
    async fn judge(
        &mut self,
        cx: &Context,
        file: FileNumber,
        read: Result<(), StoreError>,
        compactions: &mut Compactions,
    ) -> Result<(), TierError> {
        if read.as_ref().is_err_and(StoreError::is_loss) {
            cx.confirm_manifest().await?;
        }
        match read {
            _ if cx.catalog().objects.get(&file).is_none_or(|object| object.live_runs == 0) => {}
            Ok(()) => {
                self.corrupt.remove(&file);
                cx.shared.scrubbed(true);
            }
            Err(error) if error.is_loss() => {
                tracing::error!(
                    %error,
                    "an object in the store is corrupt or missing; it will be replaced if its records are \
                     still on disk"
                );
                cx.shared.scrubbed(false);
                cx.shared.failed(&error);
                self.corrupt.insert(file);
                if repair::replace(cx, file, compactions).await? {
                    self.corrupt.remove(&file);
                }
            }
            Err(error) if error.failure == Failure::Archived => {}
            Err(error) => return Err(error.into()),
        }
        Ok(())
    }
}

/// Reports a page that cannot be read, unless another page has replaced it.
async fn judge_page(cx: &Context, page: &Page, error: StoreError) -> Result<(), TierError> {
    cx.confirm_manifest().await?;
    if !cx.catalog().pages.contains_key(&page.meta.file) {
        return Ok(());
    } else if error.is_loss() {
        cx.shared.scrubbed(false);
        tracing::error!(%error, "an index page is corrupt or missing; restore it from a copy of the bucket");
    }
    Err(error.into())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn each_object_is_read_once_in_a_period_however_short_the_passes_are() {
        const PERIOD_MS: u64 = 30 * 86_400_000;
        for objects in [1, 50, 100_000] {
            let passes = (1 << 40..(1 << 40) + PERIOD_MS).step_by(60_000);
            assert_eq!(
                passes.map(|ms| reads_between(ms, ms + 60_000, objects, PERIOD_MS)).sum::<u64>(),
                objects
            );
        }
    }
}
