//! Carries out the [rewrite policy](super::policy) for the partitions that this log leads, several objects
//! at a time.

use std::collections::{BTreeSet, VecDeque};
use std::sync::atomic::Ordering::Relaxed;

use futures_util::{StreamExt, stream};

use super::key_compaction::Compactions;
use super::layout::{Kind, Layout};
use super::policy::{Piece, plan};
use super::purge::{PURGE_EVERY, Purge};
use super::rewrite::{Stretch, rewrite};
use super::scrub::Scrub;
use crate::tier::context::Context;
use crate::tier::error::TierError;

/// Objects per step, as a multiple of `uploads_max`.
const OBJECTS_PER_SLOT: usize = 4;
/// Merging leaves a saturated link to the uploads, unless the root has this many runs.
const UNMERGED_RUNS_MAX: usize = 4096;

#[derive(Default)]
pub(super) struct Rewrites {
    /// The objects that are planned.
    queue: VecDeque<Vec<Piece>>,
    /// Whether an object of this plan has been committed. Otherwise, planning again at once would not help.
    has_progressed: bool,
    purge: Purge,
    passes: u64,
    /// Whether only the purge's objects are rewritten, including those that are about to expire.
    is_erasing: bool,
}

impl Rewrites {
    pub(super) async fn begin_pass(&mut self, cx: &Context) -> Result<(), TierError> {
        self.passes += 1;
        if self.passes.is_multiple_of(PURGE_EVERY) { self.begin_purge(cx).await } else { Ok(()) }
    }

    pub(super) async fn begin_purge(&mut self, cx: &Context) -> Result<(), TierError> {
        self.purge.begin(cx).await
    }

    /// Rewrites all objects that have dead runs now, unless other commits prevent that.
    pub(super) async fn purge_all(
        &mut self,
        cx: &Context,
        scrub: &mut Scrub,
        compactions: &mut Compactions,
    ) -> Result<(), TierError> {
        self.queue.clear();
        self.begin_purge(cx).await?;
        self.is_erasing = true;
        let mut has_more = Ok(true);
        while matches!(has_more, Ok(true)) {
            has_more = self.step(cx, scrub, compactions).await;
        }
        self.is_erasing = false;
        has_more.map(drop)
    }

    fn plan(&self, cx: &Context, scrub: &Scrub, compactions: &Compactions) -> VecDeque<Vec<Piece>> {
        let with_expiring = |mut layout: Layout| {
            let expiring = layout.items.iter_mut().filter(|it| self.is_erasing && it.kind == Kind::Expiring);
            expiring.filter(|it| self.purge.is_due(it.placed.file)).for_each(|it| it.kind = Kind::Long);
            layout
        };
        let layouts = || {
            Layout::of_led(cx, &scrub.corrupt).filter(|it| !compactions.is_running(it.id)).map(with_expiring)
        };
        let mut objects = plan(layouts, &cx.config, |layout, at| self.purge.wants(layout, at));
        let is_due = |piece: &Piece| piece.runs.iter().any(|run| self.purge.is_due(run.file));
        let yields =
            cx.shared.pace.is_saturated.load(Relaxed) && cx.catalog().root_runs() < UNMERGED_RUNS_MAX;
        objects.retain(|pieces| !(self.is_erasing || yields) || pieces.iter().any(is_due));
        objects.into()
    }

    /// Rewrites some objects. Returns whether there may be more to do.
    pub(super) async fn step(
        &mut self,
        cx: &Context,
        scrub: &mut Scrub,
        compactions: &mut Compactions,
    ) -> Result<bool, TierError> {
        let (slots, mut is_purging) = (cx.config.uploads_max as usize, Ok(false));
        if self.queue.is_empty() {
            self.queue = self.plan(cx, scrub, compactions);
            self.has_progressed = false;
            // Old runs wait while there is a backlog.
            if self.queue.len() <= OBJECTS_PER_SLOT * slots {
                is_purging = self.purge.load_pages(cx).await;
            }
            if self.queue.is_empty() && matches!(is_purging, Ok(false)) {
                self.purge.end();
            }
        }
        let jobs =
            self.queue.drain(..self.queue.len().min(OBJECTS_PER_SLOT * slots)).map(|pieces| async move {
                let stretches = {
                    let catalog = cx.catalog();
                    let current =
                        pieces.iter().filter_map(|it| Stretch::current(&catalog, it.partition, &it.runs));
                    Vec::from_iter(
                        current.filter(|it| cx.shared.uploads(&catalog.partitions[&it.partition].meta.name)),
                    )
                };
                (rewrite(cx, stretches.clone()).await, stretches)
            });
        let outcomes: Vec<_> = stream::iter(Vec::from_iter(jobs)).buffer_unordered(slots).collect().await;
        let (mut suspects, mut failure) = (BTreeSet::new(), None);
        for (outcome, stretches) in outcomes {
            match outcome {
                Ok(false) => {}
                Ok(true) => {
                    self.has_progressed = true;
                    stretches
                        .iter()
                        .filter(|it| it.is_cut())
                        .for_each(|it| self.purge.copied(it.partition, it.start));
                }
                Err(TierError::Store(error)) if error.is_unreadable() => {
                    suspects.extend(stretches.iter().flat_map(Stretch::files))
                }
                Err(error) => failure = Some(error),
            }
        }
        // Later plans leave the corrupt objects out.
        self.has_progressed |= scrub.find_corrupt(cx, suspects, compactions).await?;
        cx.shared.health.set_rewrite_backlog(self.queue.iter().flatten().map(Piece::bytes).sum());
        failure
            .map_or(is_purging, Err)
            .map(|is_purging| is_purging || self.has_progressed || !self.queue.is_empty())
    }
}
