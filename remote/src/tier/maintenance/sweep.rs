//! Finds the objects that were uploaded but never committed, without listing a large store.
//!
//! The manifest knows which file numbers are settled. When a gap among those numbers has lasted for the grace
//! period, the sweep lists only the names in the gap, and settles the gap. The listed objects become garbage,
//! and no later commit can add them. A writer that was merely idle takes a new epoch.

use std::collections::{BTreeMap, VecDeque};
use std::ops::Range;
use std::time::Duration;

use thalweg::detail::FileNumber;
use tokio::time::Instant;

use super::gaps::{for_each_file, for_each_file_in};
use super::multipart::close_all;
use crate::tier::context::Context;
use crate::tier::error::TierError;
use crate::tier::manifest::catalog::Catalog;
use crate::tier::manifest::file_set::{epoch_of, epoch_start};
use crate::tier::manifest::op::Op;

/// Another node may be uploading into a gap, so the sweep leaves the gap open at least this long, whatever
/// the grace period.
const FOREIGN_WAIT_MIN: Duration = Duration::from_secs(60);
/// A store without index pages is listed whole, which also finds uploads that arrived after their gap was
/// settled. That happens this many passes apart.
const PASSES_PER_LISTING: u64 = 30;

#[derive(Default)]
pub(super) struct Sweep {
    /// When each gap last changed.
    gaps: BTreeMap<(u64, u64), Instant>,
    passes_until_listing: u64,
    /// The gaps that this process has settled, and when. An upload into such a gap may still have been in
    /// flight.
    settled: VecDeque<(Range<u64>, Instant)>,
}

impl Sweep {
    /// The gaps that have lasted long enough.
    fn ripe_gaps(&mut self, cx: &Context, first_epoch: u32, grace: Duration) -> Vec<Range<u64>> {
        // In this order: a job that ends in between has committed its objects.
        let (in_use, catalog) = (cx.names.in_use(), cx.catalog());
        let (legacy_end, end) = (epoch_start(first_epoch), epoch_start(catalog.epoch + 1));
        let in_use = in_use.unwrap_or(end..end);
        let parts = [0..legacy_end, legacy_end..in_use.start, in_use.end.max(legacy_end)..end];
        let gaps =
            parts.into_iter().flat_map(|part| catalog.settled.gaps(part)).map(|gap| (gap.start, gap.end));
        self.gaps =
            gaps.map(|gap| (gap, self.gaps.get(&gap).copied().unwrap_or_else(Instant::now))).collect();
        let wait = |start: u64| match epoch_of(FileNumber(start)) {
            // The manifest refuses the objects of format 1 already.
            epoch if epoch < first_epoch => Duration::ZERO,
            epoch if !cx.is_shared() || Some(epoch) == cx.names.peek().map(epoch_of) => grace,
            _ => grace.max(FOREIGN_WAIT_MIN),
        };
        let ripe = self.gaps.iter().filter(|((start, _), since)| since.elapsed() >= wait(*start));
        ripe.map(|((start, end), _)| *start..*end).collect()
    }

    pub(super) async fn run(
        &mut self,
        cx: &Context,
        is_requested: bool,
        grace_ms: u64,
    ) -> Result<(), TierError> {
        let Some(first_epoch) = cx.catalog().first_epoch else { return Ok(()) };
        self.delete_late_uploads(cx).await?;
        let mut ranges = self.ripe_gaps(cx, first_epoch, Duration::from_millis(grace_ms));
        let is_due = is_requested || self.passes_until_listing == 0;
        self.passes_until_listing = self.passes_until_listing.checked_sub(1).unwrap_or(PASSES_PER_LISTING);
        if ranges.is_empty() && !is_due {
            return Ok(());
        }
        let (epoch, has_pages) = {
            let catalog = cx.catalog();
            (catalog.epoch, !catalog.pages.is_empty())
        };
        // The manifest refuses an upload that goes on in a settled gap.
        let (closed, mut found) = (close_all(&cx.store, epoch).await, BTreeMap::new());
        let each = |file: FileNumber, garbage| {
            let catalog = cx.catalog();
            let is_over = catalog.settled.contains(file) || ranges.iter().any(|it| it.contains(&file.0));
            found.extend((is_over && !catalog.may_know(file)).then_some((file, garbage)));
        };
        match !has_pages && (is_due || ranges.len() > 1) {
            true => for_each_file(&*cx.store, each).await?,
            false => for_each_file_in(&*cx.store, &ranges, each).await?,
        }
        let changes = |catalog: &Catalog| {
            ranges.retain(|range| catalog.settled.lacks(range));
            let is_needed = !ranges.is_empty() || !found.is_empty();
            Vec::from_iter(
                is_needed.then(|| Op::Settle { ranges: ranges.clone(), found: found.into_iter().collect() }),
            )
        };
        cx.commit(changes).await?;
        // The commit shows that none of their files was committed, unless in format 1.
        let unused = ranges.into_iter().filter(|range| range.start >= epoch_start(first_epoch));
        self.settled.extend(unused.map(|range| (range, Instant::now())));
        Ok(closed?)
    }

    /// Lists settled gaps once more, after their writers have learned that the gaps are settled.
    async fn delete_late_uploads(&mut self, cx: &Context) -> Result<(), TierError> {
        let wait = Duration::from_millis(cx.config.gc_grace_ms).max(FOREIGN_WAIT_MIN);
        let due = self.settled.iter().take_while(|(_, at)| at.elapsed() >= wait);
        let ranges = Vec::from_iter(due.map(|(range, _)| range.clone()));
        for_each_file_in(&*cx.store, &ranges, |file, it| drop(cx.deleter.delete(it.name(file)))).await?;
        self.settled.drain(..ranges.len());
        Ok(())
    }
}
