//! Applies the engine's age rule to the runs in the store.
//!
//! A run with an unusable time needs a time by which its records had arrived. Its object's `created_ms` is
//! none, because a merged object has that of its oldest source. So the store is asked when it was written.

use std::collections::{BTreeMap, BTreeSet};

use futures_util::{StreamExt, stream};
use thalweg::record::{AgeRule, is_ahead};
use thalweg::{FileNumber, Retention};

use crate::mutex::lock;
use crate::store::CONCURRENT_REQUESTS;
use crate::tier::context::Context;
use crate::tier::error::TierError;
use crate::tier::manifest::catalog::{Catalog, PartitionEntry, Placed};
use crate::tier::manifest::edit::object_name;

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
        let (rule, now_ms) = (cx.log.age_rule(&kept.meta.name), cx.log.clock().now_ms());
        Ages { cx, catalog, runs: &kept.runs, rule, now_ms }
    }

    /// The time of the newest record in the run at this index. `i64::MAX` while it is unknown.
    pub(super) fn of_run(&self, at: usize) -> i64 {
        let placed = &self.runs[at];
        self.rule.since_or(self.catalog.newest_ms(placed), placed.run.arrival_ms(), self.now_ms, || {
            let written_ms = lock(&self.cx.shared.written_ms).get(&placed.file).copied();
            // Unlike the time of writing, a later run's time stays the same when objects are rewritten.
            let created_ms = self.catalog.created_ms(placed, self.now_ms).unwrap_or(i64::MIN);
            let later_ms = self.of_later_run(at).map(|it| it.max(created_ms));
            written_ms.unwrap_or(i64::MAX).min(later_ms.unwrap_or(i64::MAX))
        })
    }

    /// The first usable time among the runs after this index.
    pub(super) fn of_later_run(&self, at: usize) -> Option<i64> {
        self.runs[at + 1..].iter().take(LOOKAHEAD_RUNS).find_map(|placed| self.known_ms(placed))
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
    let mut dated: BTreeMap<_, _> = lock(&cx.shared.written_ms).clone();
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
            dated.insert(file, info.map_or(i64::MAX, |it| it.modified_ms.max(created_ms.unwrap_or(0))));
        });
    }
    // If the store's clock was ahead too, an object counts from when this process first saw it.
    let now_ms = cx.log.clock().now_ms();
    dated.values_mut().for_each(|written_ms| *written_ms = now_ms.min(*written_ms));
    *lock(&cx.shared.written_ms) = dated;
    Ok(outcome?)
}
