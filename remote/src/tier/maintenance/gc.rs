//! Garbage collection: unreferenced objects become garbage in the manifest, and are deleted after a grace
//! period. The manifest lists them until then, so another process can continue.
//!
//! A restart begins the grace period again, except in a program's short runs (`handle/closing.rs`).
//! While a cluster's controller is new, the voters that have run longer delete the garbage. An upload that a
//! crash left uncommitted is found only by a controller that outlasts the period.

use std::collections::BTreeMap;
use std::time::Duration;

use thalweg::detail::FileNumber;
use thalweg_io::mutex::lock;
use tokio::time::Instant;

use super::lost_pages::LostPages;
use super::paging;
use super::sweep::Sweep;
use crate::store::Deletion;
use crate::tier::context::Context;
use crate::tier::error::TierError;
use crate::tier::manifest::catalog::Catalog;
use crate::tier::manifest::edit::Change;
use crate::tier::manifest::file_set::epoch_of;
use crate::tier::manifest::op::{Garbage, Op};
use crate::tier::manifest::page::PAGE_RUNS_MAX;

/// With more garbage than this, a pass releases only a few dead pages. That bounds the root when a large
/// topic is deleted.
const GARBAGE_MAX: usize = 128 << 10;
const PAGES_PER_PASS_MIN: usize = 8;
/// Deletions that share a commit.
const DELETIONS_PER_COMMIT: usize = 8192;
/// The same at a close, which may be cut short and must keep its progress.
const DELETIONS_PER_CLOSING_COMMIT: usize = 512;

struct Known {
    garbage: Garbage,
    /// When this process first saw the garbage in the manifest.
    since: Instant,
    deletion: Option<Deletion>,
}

#[derive(Default)]
pub(super) struct Collector {
    known: BTreeMap<FileNumber, Known>,
    sweep: Sweep,
    lost_pages: LostPages,
    /// The dead page that was released last. The next pass begins after that page, so that an unreadable page
    /// does not block the others.
    released: FileNumber,
}

/// Turns the objects that no partition refers to into garbage.
pub(super) async fn drop_unused(cx: &Context) -> Result<(), TierError> {
    let unused = |catalog: &Catalog| {
        let unused = catalog.objects.values().filter(|object| object.live_runs == 0);
        unused.map(|object| Change::Removed(object.meta.file)).collect()
    };
    cx.commit(unused).await.map(drop)
}

async fn flush_deletions(cx: &Context) -> Result<(), TierError> {
    tokio::select! {
        biased;
        flushed = cx.deleter.flush() => Ok(flushed?),
        fatal = cx.shared.fatal.wait() => Err(fatal.clone()),
    }
}

impl Collector {
    /// Finds the garbage in dead pages and among the uploads that were never committed.
    pub(super) async fn find(&mut self, cx: &Context, is_requested: bool) -> Result<(), TierError> {
        let released = self.release_dead_pages(cx).await;
        let is_lost = matches!(&released, Err(TierError::Store(error)) if error.is_unreadable());
        let searched = self.lost_pages.run(cx, is_lost, is_requested).await;
        searched.and(released).and(self.sweep.run(cx, is_requested, cx.config.gc_grace_ms).await)
    }

    /// Deletes the garbage whose grace period has ended. Without `waits`, a later pass records the deletions.
    pub(super) async fn collect(
        &mut self,
        cx: &Context,
        waits: bool,
        grace_ms: u64,
    ) -> Result<(), TierError> {
        if !cx.is_shared() {
            cx.manifest.check_owner().await?;
        }
        let dropped = if cx.maintains() { drop_unused(cx).await } else { Ok(()) };
        self.delete_due(cx, Duration::from_millis(grace_ms));
        let deleted = if waits { flush_deletions(cx).await } else { Ok(()) };
        dropped.and(self.record_deletions(cx).await).and(deleted)
    }

    /// Finds the uploads that were never committed, and deletes all garbage without a grace period.
    pub(super) async fn collect_all(&mut self, cx: &Context) -> Result<(), TierError> {
        self.sweep.run(cx, true, 0).await?;
        // The deleter takes a limited number of names at a time. Only this task makes garbage.
        while !cx.catalog().garbage.is_empty() {
            self.collect(cx, true, 0).await?;
        }
        Ok(())
    }

    /// Deletes the garbage whose grace period has ended, and finds the uploads that were never committed. The
    /// log is closing, so none is in flight.
    pub(super) async fn collect_ripe(&mut self, cx: &Context) -> Result<(), TierError> {
        let mut ripe = Vec::from_iter(std::mem::take(&mut *lock(&cx.shared.ripe_garbage)));
        ripe.retain(|file| cx.catalog().garbage.contains_key(file));
        for files in ripe.chunks(DELETIONS_PER_CLOSING_COMMIT) {
            lock(&cx.shared.ripe_garbage).extend(files);
            self.collect(cx, true, cx.config.gc_grace_ms).await?;
        }
        self.sweep.run(cx, false, 0).await
    }

    async fn release_dead_pages(&mut self, cx: &Context) -> Result<(), TierError> {
        let pages = {
            let catalog = cx.catalog();
            let (earlier, later): (Vec<_>, Vec<_>) =
                catalog.pages.values().filter(|it| !it.is_live).partition(|it| it.meta.file <= self.released);
            let room = GARBAGE_MAX.saturating_sub(catalog.garbage.len()) / PAGE_RUNS_MAX;
            let room = room.max(PAGES_PER_PASS_MIN);
            Vec::from_iter(later.into_iter().chain(earlier).take(room).copied())
        };
        self.released = pages.last().map_or(self.released, |page| page.meta.file);
        paging::page_in(cx, pages, |_, _| usize::MAX).await
    }

    /// Deletes the garbage that this process has written, or all garbage if its role is to do so.
    fn delete_due(&mut self, cx: &Context, grace: Duration) {
        let own_epoch = cx.names.peek().map(epoch_of);
        {
            let catalog = cx.catalog();
            self.known.retain(|file, _| catalog.garbage.contains_key(file));
            for (&file, &garbage) in &catalog.garbage {
                self.known.entry(file).or_insert(Known { garbage, since: Instant::now(), deletion: None });
            }
        }
        // A process first sees garbage in one pass, and deletes it in another.
        let wait = grace.saturating_add(Duration::from_millis(cx.config.check_interval_ms.saturating_mul(2)));
        let deletes_all =
            cx.maintains() || cx.shared.roles.as_ref().is_some_and(|it| it.replaces_new_maintainer(wait));
        let ripe = lock(&cx.shared.ripe_garbage);
        for (&file, known) in &mut self.known {
            if (known.since.elapsed() >= grace || ripe.contains(&file))
                && (deletes_all || Some(epoch_of(file)) == own_epoch)
                && known.deletion.as_ref().is_none_or(Deletion::is_dropped)
            {
                known.deletion = Some(cx.deleter.delete(known.garbage.name(file)));
            }
        }
    }

    async fn record_deletions(&mut self, cx: &Context) -> Result<(), TierError> {
        let done = self.known.iter().filter(|(_, it)| it.deletion.as_ref().is_some_and(Deletion::is_done));
        for files in Vec::from_iter(done.map(|(file, _)| *file)).chunks(DELETIONS_PER_COMMIT) {
            cx.commit(|_| vec![Op::Deleted(files.to_vec())]).await?;
            let known = files.iter().filter_map(|file| self.known.remove(file));
            cx.shared.collected(known.map(|it| it.garbage.bytes).sum());
        }
        Ok(())
    }
}
