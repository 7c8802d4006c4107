//! Applies the engine's age rule to the runs in the store.
//!
//! A run with an unusable time needs a time by which its records had arrived. Its object's `created_ms` is
//! none, because a merged object has that of its oldest source. So the store is asked when it was written.

use std::collections::{BTreeMap, BTreeSet};

use futures_util::{StreamExt, stream};
use thalweg::Retention;
use thalweg::detail::FileNumber;
use thalweg::internal::AgeExt;
use thalweg::internal::record::{AgeRule, is_ahead};
use thalweg_io::mutex::lock;
use tokio::time::Instant;

use crate::store::CONCURRENT_REQUESTS;
use crate::tier::context::Context;
use crate::tier::error::TierError;
use crate::tier::manifest::catalog::{Catalog, PartitionEntry, Placed};
use crate::tier::manifest::edit::object_name;
use crate::tier::status::Written;

/// The most objects that one call of [`date_objects`] asks the store about.
const REQUESTS_MAX: usize = 1024;
/// How many later runs are searched for one with a usable time.
const LOOKAHEAD_RUNS: usize = 8;

/// The times from which a partition's runs age, ms.
pub(super) struct Ages<'a> {
    cx: &'a Context,
    catalog: &'a Catalog,
    runs: &'a [Placed],
    rule: AgeRule,
    /// The latest time that it may be now.
    pub now_ms: i64,
}

impl<'a> Ages<'a> {
    pub(super) fn new(cx: &'a Context, catalog: &'a Catalog, kept: &'a PartitionEntry) -> Ages<'a> {
        let (rule, now_ms) = (cx.log.age_rule(&kept.meta.name, &kept.meta.config), cx.log.clock().now_ms());
        Ages { cx, catalog, runs: &kept.runs, rule, now_ms }
    }

    /// The time by which records with this retention expire, when the clock allows `now_ms`.
    pub(super) fn expiry_ms(&self, retention: &Retention, now_ms: i64) -> i64 {
        self.cx.log.expiry_ms(retention, now_ms)
    }

    /// The time of the newest record in the run at this index. `i64::MAX` while it is unknown.
    pub(super) fn of_run(&self, at: usize) -> i64 {
        let placed = &self.runs[at];
        self.rule.since_or(self.catalog.newest_ms(placed), placed.run.arrival_ms(), self.now_ms, || {
            // A page's runs are dated one by one, once they have moved to the root.
            if self.catalog.is_page(placed) {
                return i64::MAX;
            }
            let written = lock(&self.cx.shared.written).get(&placed.file).copied();
            // Unlike the time of writing, a later run's time stays the same when objects are rewritten.
            let later_ms = self.of_later_run(at).unwrap_or(i64::MAX);
            written.map_or(later_ms, |it| it.ms_at(self.now_ms).min(later_ms))
        })
    }

    /// A time by which the run at this index had arrived, from the runs after it. Their times prove nothing
    /// if they have no records, or if the partition ignores arrivals and so may be backdated.
    pub(super) fn of_later_run(&self, at: usize) -> Option<i64> {
        let created_ms = |placed| self.catalog.created_ms(placed, self.now_ms).unwrap_or(i64::MIN);
        let proves = |it: &&Placed| it.run.records > 0 && self.rule != AgeRule::Timestamp;
        let mut later = self.runs[at + 1..].iter().take(LOOKAHEAD_RUNS).filter(proves);
        let later_ms = later.find_map(|placed| Some(self.known_ms(placed)?.max(created_ms(placed))))?;
        Some(later_ms.max(created_ms(&self.runs[at])))
    }

    fn known_ms(&self, placed: &Placed) -> Option<i64> {
        self.catalog.since_ms(placed, self.rule, self.now_ms)
    }
}

/// The objects in the root whose runs have an unusable time, in the partitions for which this log needs one.
fn undated_objects(cx: &Context) -> BTreeSet<FileNumber> {
    let (catalog, maintains, mut undated) = (cx.catalog(), cx.maintains(), BTreeSet::new());
    for kept in catalog.partitions.values() {
        let has_ages =
            kept.meta.retention != Retention::default() || cx.shared.compaction(kept.meta.id).is_some();
        if has_ages && (maintains || cx.shared.uploads(&kept.meta.name)) {
            let ages = Ages::new(cx, &catalog, kept);
            let runs = kept.runs.iter().filter(|it| ages.known_ms(it).is_none() && !catalog.is_page(it));
            undated.extend(runs.map(|placed| placed.file));
        }
    }
    undated
}

/// Finds out when the objects with unusable times were written. Each is asked about once.
pub(super) async fn date_objects(cx: &Context) -> Result<(), TierError> {
    let undated = undated_objects(cx);
    let mut dated: BTreeMap<_, _> = lock(&cx.shared.written).clone();
    dated.retain(|file, _| undated.contains(file));
    let unknown = Vec::from_iter(undated.into_iter().filter(|it| !dated.contains_key(it)).take(REQUESTS_MAX));
    let ask = |file: FileNumber| async move { (file, cx.store.info(&object_name(file)).await) };
    let mut answers = stream::iter(unknown).map(ask).buffered(CONCURRENT_REQUESTS);
    let mut outcome = Ok(());
    while outcome.is_ok()
        && let Some((file, info)) = answers.next().await
    {
        outcome = info.map(|info| {
            // The store's clock may be behind ours.
            let created_ms = cx.catalog().objects.get(&file).map(|object| object.meta.created_ms);
            let created_ms = created_ms.filter(|it| !is_ahead(*it, cx.log.clock().now_ms()));
            let modified_ms = info.map(|it| it.modified_ms).filter(|it| *it > 0);
            let ms = modified_ms.map_or(i64::MAX, |it| it.max(created_ms.unwrap_or(0)));
            dated.insert(file, Written { ms, asked: Instant::now() });
        });
    }
    *lock(&cx.shared.written) = dated;
    Ok(outcome?)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test(start_paused = true)]
    async fn a_clock_that_was_behind_does_not_backdate_an_object() {
        let written = Written { ms: 1 << 40, asked: Instant::now() };
        tokio::time::advance(std::time::Duration::from_secs(1)).await;
        assert_eq!(written.ms_at(5000), 4000);
        assert_eq!(written.ms_at((1 << 40) + 1000), 1 << 40);
    }
}
