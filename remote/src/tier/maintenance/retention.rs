//! Remote retention: drops deleted partitions, and the oldest runs of those that exceed their limits.

use std::collections::{BTreeMap, BTreeSet};

use thalweg::internal::segment::Run;
use thalweg::internal::{AgeExt, PartitionExt};
use thalweg::{Offset, Retention};

use super::ages::Ages;
use super::paging;
use crate::tier::context::Context;
use crate::tier::error::TierError;
use crate::tier::manifest::catalog::{Catalog, PartitionEntry};
use crate::tier::manifest::edit::{Change, TieredPartition};
use crate::tier::manifest::page::{Page, PagedRun};

/// How many unexpired runs move from a page to the root with the expired runs, so that the next passes need
/// not read the page.
const RUNS_AHEAD: usize = 4;

/// How many runs retention drops, oldest first. `runs` pairs each run with the time of its newest record, and
/// `bytes` is the size of the partition.
fn expired_count(
    retention: Retention,
    runs: impl Iterator<Item = (Run, i64)>,
    mut bytes: u64,
    now_ms: i64,
) -> usize {
    let is_expired = |(run, newest_ms): &(Run, i64)| {
        bytes = bytes.saturating_sub(run.bytes);
        // A timestamp in the future counts as age 0.
        let age_ms = now_ms.saturating_sub(now_ms.min(*newest_ms)) as u64;
        retention.bytes_max.is_some_and(|max| bytes >= max)
            || retention.age_max_ms.is_some_and(|max| age_ms > max)
    };
    runs.take_while(is_expired).count()
}

/// How many of a partition's runs in the root exceed this retention.
pub(super) fn expired_runs(
    ages: &Ages<'_>,
    kept: &PartitionEntry,
    retention: Retention,
    now_ms: i64,
) -> usize {
    let runs = kept.runs.iter().enumerate().map(|(at, placed)| (placed.run, ages.of_run(at)));
    expired_count(retention, runs, kept.bytes(), ages.expiry_ms(&retention, now_ms))
}

/// The entry with its new start, if the partition exceeds this retention.
fn advanced(
    cx: &Context,
    catalog: &Catalog,
    kept: &PartitionEntry,
    retention: Retention,
    now_ms: i64,
) -> Option<TieredPartition> {
    let last = kept.runs[..expired_runs(&Ages::new(cx, catalog, kept), kept, retention, now_ms)].last()?;
    let start = last.run.end_offset.min(cx.removable_to(&kept.meta));
    (start > kept.meta.start).then(|| TieredPartition { start, ..kept.meta.clone() })
}

/// The first offset of the partition's oldest open transaction. None if the removable records have no open
/// transaction.
pub(super) async fn first_open(cx: &Context, meta: &TieredPartition) -> Option<Offset> {
    if meta.config.tiered {
        return cx.log.first_open_in(&cx.archive.snapshot(&meta.name)?);
    }
    // The stored snapshot of a partition that is no longer tiered is stale.
    cx.partition(&meta.name, meta.id)?.derived_state().await?.first_open()
}

/// The retention that these partitions have now, by name. The caller must delete no record of a partition
/// that the result lacks.
pub(super) async fn present_retentions(
    cx: &Context,
    partitions: Vec<TieredPartition>,
) -> BTreeMap<String, Retention> {
    match &cx.shared.roles {
        // This node, and the leader that has written the manifest, may be behind or deposed.
        Some(roles) if !partitions.is_empty() => {
            roles.retentions(partitions.into_iter().map(|meta| meta.name).collect()).await
        }
        _ => {
            let mut present = BTreeMap::new();
            for meta in partitions {
                let config = cx.settings(&meta).await;
                let retention = config.and_then(|config| cx.shared.present_retention(&meta, &config));
                present.extend(retention.map(|it| (meta.name, it)));
            }
            present
        }
    }
}

/// Advances the start of each partition that exceeds its retention, in the store and on disk.
pub(super) async fn enforce(cx: &Context) -> Result<(), TierError> {
    advance_starts(cx).await?;
    let pages = {
        let catalog = cx.catalog();
        let may_expire = |kept: &&PartitionEntry| {
            kept.meta.retention != Retention::default()
                || kept.runs.first().is_some_and(|it| it.run.base_offset < kept.meta.start)
        };
        let first_page = |kept: &PartitionEntry| catalog.pages.get(&kept.runs.first()?.file).copied();
        Vec::from_iter(catalog.partitions.values().filter(may_expire).filter_map(first_page))
    };
    if pages.is_empty() {
        return Ok(());
    }
    // A page expires as a whole. Its oldest runs move to the root, where they can expire one by one.
    let count = |page: &Page, runs: &[PagedRun]| {
        let catalog = cx.catalog();
        let Some(kept) = catalog.partitions.get(&page.partition) else { return 0 };
        let (rule, now_ms) = (cx.log.age_rule(&kept.meta.name, &kept.meta.config), cx.log.clock().now_ms());
        // The object's creation is only an estimate, but that decides nothing except where the run is listed.
        let since_ms = |it: &PagedRun| {
            rule.since_or(it.newest_ms(), it.run.arrival_ms(), now_ms, || it.object.created_ms)
        };
        let expired = expired_count(
            kept.meta.retention,
            runs.iter().map(|it| (it.run, since_ms(it))),
            kept.bytes(),
            cx.log.clock().expiry_ms(),
        );
        expired.max(runs.partition_point(|it| it.run.end_offset <= kept.meta.start)) + RUNS_AHEAD
    };
    let moved = paging::page_in(cx, pages, count).await;
    advance_starts(cx).await.and(moved)
}

async fn advance_starts(cx: &Context) -> Result<(), TierError> {
    // The uploader keeps the manifest's retention up to date, so that retention is good enough to find the
    // candidates.
    let (now_ms, mut moved) = (cx.log.clock().expiry_ms(), Vec::<TieredPartition>::new());
    let mut candidates = {
        let catalog = cx.catalog();
        let limited = catalog.partitions.values().filter(|kept| kept.meta.retention != Retention::default());
        // The entry of a deleted partition is about to be dropped, and a newer partition has its name.
        let is_latest = |meta: &TieredPartition| {
            catalog.of_name(&meta.name).is_some_and(|it| it.meta.number == meta.number)
        };
        Vec::from_iter(
            limited
                .filter_map(|kept| advanced(cx, &catalog, kept, kept.meta.retention, now_ms))
                .filter(is_latest),
        )
    };
    for candidate in &mut candidates {
        candidate.start =
            first_open(cx, candidate).await.map_or(candidate.start, |it| it.min(candidate.start));
    }
    candidates
        .retain(|it| cx.catalog().partitions.get(&it.number).is_some_and(|kept| it.start > kept.meta.start));
    if candidates.is_empty() {
        return Ok(());
    }
    let present = present_retentions(cx, candidates.clone()).await;
    // The retention may be raised before the commit. So only the records that had expired before the
    // retention was read may be dropped.
    let changes = |catalog: &Catalog| {
        let confirmed = |candidate: &TieredPartition| {
            let kept =
                catalog.partitions.get(&candidate.number).filter(|it| it.meta.name == candidate.name)?;
            let meta = advanced(cx, catalog, kept, *present.get(&candidate.name)?, now_ms)?;
            Some(TieredPartition { start: meta.start.min(candidate.start), ..meta })
                .filter(|it| it.start > kept.meta.start)
        };
        moved = candidates.iter().filter_map(confirmed).collect();
        moved.iter().cloned().map(Change::Partition).collect()
    };
    cx.commit(changes).await?;
    follow_starts(cx, &moved).await;
    Ok(())
}

/// Moves a partition's start to `start`, because the records before it have expired.
pub(super) async fn expire_to(cx: &Context, meta: &TieredPartition, start: Offset) -> Result<(), TierError> {
    let (start, mut moved) = (first_open(cx, meta).await.map_or(start, |it| it.min(start)), Vec::new());
    let changes = |catalog: &Catalog| {
        let kept = catalog.partitions.get(&meta.number).filter(|it| it.meta.name == meta.name);
        let kept = kept.filter(|it| it.meta.start < start);
        moved = Vec::from_iter(kept.map(|it| TieredPartition { start, ..it.meta.clone() }));
        moved.iter().cloned().map(Change::Partition).collect()
    };
    cx.commit(changes).await?;
    follow_starts(cx, &moved).await;
    Ok(())
}

/// Tells the log of the starts that have moved in the store.
async fn follow_starts(cx: &Context, moved: &[TieredPartition]) {
    cx.ranges.publish(moved.iter().map(|meta| meta.id).collect()).await;
    // In a cluster, each replica is trimmed when it learns its new range.
    for meta in moved.iter().filter(|_| !cx.is_shared()) {
        // The local log may already start later.
        if let Some(partition) = cx.partition(&meta.name, meta.id)
            && let Err(error) = partition.save_and_trim(meta.start).await
        {
            tracing::warn!(
                partition = meta.name,
                %error,
                "cannot trim the local copy of records that remote retention has deleted; they remain on disk"
            );
        }
    }
}

/// Drops the entries of a cluster's deleted partitions. It asks the cluster, because a partition that this
/// node lacks may be on another node.
pub(super) async fn drop_deleted(cx: &Context) -> Result<(), TierError> {
    let Some(roles) = &cx.shared.roles else { return Ok(()) };
    let names = Vec::from_iter(cx.catalog().partitions.values().map(|it| it.meta.name.clone()));
    let deleted = roles.deleted(names).await;
    let changes = |catalog: &Catalog| {
        let numbers =
            BTreeSet::from_iter(deleted.iter().filter_map(|name| Some(catalog.of_name(name)?.meta.number)));
        numbers.into_iter().map(Change::Dropped).collect()
    };
    cx.commit(changes).await.map(drop)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::tier::manifest::edit::tests::run;

    #[test]
    fn whole_runs_go_that_are_too_many_or_too_old() {
        let count = |bytes_max, age_max_ms, now_ms| {
            let runs = [run(0, 0, 10), run(0, 10, 30)].map(|it| (it.run, it.run.max_timestamp_ms));
            expired_count(Retention { bytes_max, age_max_ms }, runs.into_iter(), 300, now_ms)
        };
        assert_eq!(count(None, None, 1 << 40), 0);
        assert_eq!(count(Some(201), None, 0), 0, "300 bytes in runs of 100 and 200");
        assert_eq!(count(Some(200), None, 0), 1);
        assert_eq!([15, 16, 99].map(|now_ms| count(None, Some(5), now_ms)), [0, 1, 2]);
        assert_eq!(count(None, Some(5), -99), 0, "a clock that jumped back deletes nothing");
    }
}
