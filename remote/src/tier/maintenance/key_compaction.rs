//! Compacts partitions by key in the store, from its objects alone. The log that uploads a partition also
//! compacts it.
//!
//! A compaction scans the keys of the records that are new since the last compaction, and then rewrites the
//! partition from its start, an object at a time. An old value therefore leaves the store before its
//! tombstone does, and an interruption loses nothing but work.

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::ops::ControlFlow;
use std::sync::Arc;
use std::time::Duration;

use futures_util::future::join_all;
use thalweg::detail::FileNumber;
use thalweg::internal::record::is_ahead;
use thalweg::internal::segment::ReadError;
use thalweg::internal::{AgeExt, KeyFilter, KeyScan};
use thalweg::{BatchView, Offset, PartitionId};
use tokio::time::Instant;

use super::ages::Ages;
use super::disk_tombstones::trim_stored;
use super::paging;
use super::retention::{expire_to, present_retentions};
use super::rewrite::{Rewrite, Stretch};
use super::sources::Sources;
use super::tombstones::{droppable_to, record_clean_ends, warn_readers};
use crate::store::{ObjectStore, StoreError};
use crate::tier::config::KeyCompaction;
use crate::tier::context::Context;
use crate::tier::error::{TierError, corrupt};
use crate::tier::manifest::catalog::{Catalog, PartitionEntry, Placed};
use crate::tier::manifest::edit::{TieredPartition, object_name};

/// Fewer new bytes wait for `KeyCompaction::dirty_age_min_ms`: each compaction costs a dozen requests.
const DIRTY_BYTES_MIN: u64 = 1 << 20;
/// Partitions are compacted side by side while their new records unpack to less, which bounds their keys.
const DIRTY_BYTES_AT_ONCE: u64 = 32 << 20;

/// What this process remembers of a partition. After a restart, all records count as new.
#[derive(Default)]
struct Progress {
    compacted_to: Offset,
    /// The number of records in the runs that start before `compacted_to`. If it grows, a repair from a disk
    /// has brought old values back.
    records: u64,
    /// A transaction has no marker before this offset, so the next compaction needs later records.
    searched_to: Offset,
    /// Tombstones before this offset have been in a compacted log for long enough that readers have seen
    /// them.
    seen_to: Offset,
    /// The next value of `seen_to`, and the time when the values that its tombstones delete were removed.
    next_seen: Option<(Offset, Instant)>,
    /// Tombstones before this offset are removed whatever their age.
    erases_to: Offset,
    /// No tombstone lies before this offset, so an erasure need not read those records again.
    erased_to: Offset,
}

fn records_before(kept: &PartitionEntry, end: Offset) -> u64 {
    kept.runs.iter().take_while(|it| it.run.base_offset < end).map(|it| it.run.records).sum()
}

impl Progress {
    fn seen_to(&mut self, end: Offset, age_ms: u64) -> Offset {
        if age_ms == 0 {
            return end;
        } else if let Some((to, _)) =
            self.next_seen.take_if(|it| it.1.elapsed() >= Duration::from_millis(age_ms))
        {
            self.seen_to = to;
        }
        self.seen_to
    }
}

/// A compaction whose keys are known.
struct Running {
    id: PartitionId,
    /// The lock only makes the task's state `Sync`.
    filter: tokio::sync::Mutex<KeyFilter>,
    /// The filter changes no record from this offset on.
    end: Offset,
    /// The records before this offset have passed the filter.
    next: Offset,
    scanned_to: Offset,
    /// The number of records in the runs that start before `scanned_to`. Another node's repair may bring old
    /// values back, which the filter would keep while it drops their tombstones.
    records: u64,
    /// The settings that the filter was made with.
    settings: KeyCompaction,
}

#[derive(Default)]
pub(super) struct Compactions {
    progress: BTreeMap<PartitionId, Progress>,
    due: VecDeque<PartitionId>,
    running: Vec<Running>,
}

impl Compactions {
    /// Makes all of a partition's records count as new.
    pub(super) fn forget(&mut self, id: PartitionId) {
        self.progress.remove(&id);
        self.running.retain(|it| it.id != id);
    }

    /// Has the next compactions remove the tombstones before `end`. No compaction may be running.
    pub(super) fn erase_tombstones(&mut self, id: PartitionId, end: Offset) {
        let progress = self.progress.entry(id).or_default();
        let done_to = progress.erases_to.max(progress.erased_to);
        if end > done_to {
            progress.compacted_to = progress.compacted_to.min(done_to);
            progress.erases_to = end;
        }
    }

    /// Queues partitions for [`step`](Self::step), whether or not they are due.
    pub(super) fn queue(&mut self, ids: impl Iterator<Item = PartitionId>) {
        self.due.extend(ids);
    }

    pub(super) fn is_running(&self, id: PartitionId) -> bool {
        self.running.iter().any(|it| it.id == id)
    }

    /// The offset from which on a partition's records still await their compaction.
    pub(super) fn clean_to(&self, cx: &Context, id: PartitionId) -> Offset {
        match cx.shared.compaction(id) {
            Some(_) => self.progress.get(&id).map_or(Offset(0), |it| it.compacted_to),
            None => Offset(u64::MAX),
        }
    }
}

/// The first runs that together fit into `bytes_max`, and at least one run. None if they include an index
/// page.
fn first_stretch(
    catalog: &Catalog,
    kept: &PartitionEntry,
    runs: &[Placed],
    bytes_max: u64,
) -> Option<Stretch> {
    let mut bytes = 0;
    let fits = |placed: &&Placed| {
        bytes += placed.run.bytes;
        bytes <= bytes_max
    };
    Stretch::current(catalog, kept.meta.number, runs.get(..runs.iter().take_while(fits).count().max(1))?)
}

/// Splits these runs into stretches. None if another node has moved some of the runs to a page.
fn stretches(
    catalog: &Catalog,
    kept: &PartitionEntry,
    mut runs: &[Placed],
    bytes_max: u64,
) -> Option<Vec<Stretch>> {
    let mut stretches = Vec::new();
    while let Some(stretch) = first_stretch(catalog, kept, runs, bytes_max) {
        runs = &runs[stretch.runs.len()..];
        stretches.push(stretch);
    }
    runs.is_empty().then_some(stretches)
}

/// Calls `visit` for each batch from the offset `from` on, until `visit` breaks.
async fn visit_from(
    store: &dyn ObjectStore,
    stretches: &[Stretch],
    from: Offset,
    mut visit: impl FnMut(&BatchView) -> Result<ControlFlow<()>, ReadError>,
) -> Result<(), StoreError> {
    for stretch in stretches {
        if stretch.offsets.end <= from {
            continue;
        }
        let sources = Sources::read(store, std::slice::from_ref(stretch)).await?;
        for (object, placed) in &stretch.runs {
            let mut reader = sources.reader(store, object, &placed.run).await?;
            while let Some(batches) = reader.next().await? {
                for batch in batches.iter().filter(|batch| batch.end_offset() > from) {
                    let flow =
                        visit(batch).map_err(|it| corrupt(store, &object_name(object.file), &it.to_string()));
                    if flow?.is_break() {
                        return Ok(());
                    }
                }
            }
        }
    }
    Ok(())
}

async fn scan(
    store: Arc<dyn ObjectStore>,
    all: Vec<Stretch>,
    mut keys: KeyScan,
) -> Result<KeyScan, StoreError> {
    while let Some(from) = keys.next_pass() {
        visit_from(&*store, &all, from, |batch| keys.note(batch)).await?;
    }
    Ok(keys)
}

/// Moves the start past the expired records before `end`. Retention drops only whole runs, and a compaction
/// joins old records to new ones.
async fn expire(cx: &Context, meta: &TieredPartition, end: Offset, before_ms: i64) -> Result<(), TierError> {
    let all = {
        let catalog = cx.catalog();
        catalog.of_id(meta.id).and_then(|kept| {
            let runs = &kept.runs[..kept.runs.partition_point(|it| it.run.base_offset < end)];
            stretches(&catalog, kept, runs, cx.config.object_bytes_max)
        })
    };
    let mut scan = cx.log.expiry_scan(cx.log.age_rule(&meta.name, &meta.config), before_ms);
    // After a read error, the scan still holds for the batches before it. The rewrite reports the error.
    let _ = visit_from(&*cx.store, &all.unwrap_or_default(), meta.start, |batch| Ok(scan.note(batch))).await;
    if scan.end() > meta.start { expire_to(cx, meta, scan.end()).await } else { Ok(()) }
}

impl Compactions {
    /// The runs that may be compacted, split into the compacted runs and the new runs.
    fn ripe_runs<'a>(
        &self,
        cx: &Context,
        catalog: &Catalog,
        kept: &'a PartitionEntry,
        settings: &KeyCompaction,
    ) -> (&'a [Placed], &'a [Placed]) {
        let (newest_ms, end) = (
            cx.log.clock().expiry_ms().saturating_sub_unsigned(settings.lag_ms),
            cx.removable_to(&kept.meta),
        );
        let ages = Ages::new(cx, catalog, kept);
        let is_ripe = |(at, placed): &(usize, &Placed)| {
            placed.run.end_offset <= end && (settings.lag_ms == 0 || ages.of_run(*at) <= newest_ms)
        };
        let ripe = &kept.runs[..kept.runs.iter().enumerate().take_while(is_ripe).count()];
        let compacted_to = self.progress.get(&kept.meta.id).map_or(Offset(0), |it| it.compacted_to);
        ripe.split_at(ripe.partition_point(|placed| placed.run.end_offset <= compacted_to))
    }

    fn is_due(
        &self,
        cx: &Context,
        catalog: &Catalog,
        kept: &PartitionEntry,
        corrupt: &BTreeSet<FileNumber>,
    ) -> bool {
        let settings = cx.shared.compaction(kept.meta.id).filter(|_| cx.shared.uploads(&kept.meta.name));
        let Some(settings) = settings else { return false };
        let (clean, dirty) = self.ripe_runs(cx, catalog, kept, &settings);
        let searched_to = self.progress.get(&kept.meta.id).map_or(Offset(0), |it| it.searched_to);
        if dirty.last().is_none_or(|last| last.run.end_offset <= searched_to)
            || clean.iter().chain(dirty).any(|placed| corrupt.contains(&placed.file))
        {
            return false;
        }
        let [clean_bytes, dirty_bytes] =
            [clean, dirty].map(|runs| runs.iter().map(|it| it.run.unpacked_bytes()).sum::<u64>());
        let first = catalog
            .objects
            .get(&dirty[0].file)
            .map_or(dirty[0].run.max_timestamp_ms, |it| it.meta.created_ms);
        let now_ms = cx.log.clock().now_ms();
        // A time from a clock that was ahead must not postpone the compaction.
        let age_ms =
            if is_ahead(first, now_ms) { i64::MAX } else { now_ms.saturating_sub(first).max(0) } as u64;
        let is_dirty =
            100 * dirty_bytes >= u64::from(settings.dirty_percent_min) * (clean_bytes + dirty_bytes);
        is_dirty && (dirty_bytes >= DIRTY_BYTES_MIN || age_ms >= settings.dirty_age_min_ms)
            || age_ms >= settings.dirty_age_max_ms
    }

    /// Queues the partitions that are due for [`step`](Self::step), after the partitions that are queued
    /// already.
    pub(super) fn find_due(&mut self, cx: &Context, corrupt: &BTreeSet<FileNumber>) {
        let catalog = cx.catalog();
        let Compactions { due, running, .. } = &*self;
        let waiting = BTreeSet::from_iter(due.iter().copied().chain(running.iter().map(|it| it.id)));
        let others = catalog.partitions.values().filter(|kept| !waiting.contains(&kept.meta.id));
        let due =
            Vec::from_iter(others.filter(|it| self.is_due(cx, &catalog, it, corrupt)).map(|it| it.meta.id));
        self.due.extend(due);
        self.progress.retain(|id, _| catalog.of_id(*id).is_some());
    }

    /// Scans the next partitions, or rewrites one stretch of each scanned partition. Returns false if there
    /// is nothing to do.
    pub(super) async fn step(&mut self, cx: &Context) -> Result<bool, TierError> {
        if !self.running.is_empty() {
            self.rewrite_running(cx).await?;
        } else if !self.due.is_empty() {
            self.scan_due(cx).await?;
        } else {
            return Ok(false);
        }
        Ok(true)
    }

    async fn scan_due(&mut self, cx: &Context) -> Result<(), TierError> {
        let (mut partitions, mut scans, mut bytes) = (Vec::new(), Vec::new(), 0);
        let mut expiring = Vec::new();
        while scans.len() < cx.config.uploads_max as usize
            && bytes < DIRTY_BYTES_AT_ONCE
            && let Some(id) = self.due.pop_front()
        {
            let Some(meta) = cx.catalog().of_id(id).map(|kept| kept.meta.clone()) else { continue };
            if let Err(error) = paging::load_partition(cx, meta.number).await {
                cx.report(error).await;
                continue;
            }
            // Compaction may have been turned off while the partition was queued.
            let Some(config) = cx.settings(&meta).await else { continue };
            cx.shared.follow_compaction(id, &config);
            let catalog = cx.catalog();
            let Some((kept, settings)) = catalog.of_id(id).zip(cx.shared.compaction(id)) else { continue };
            if let Some(progress) = self.progress.get_mut(&id)
                && records_before(kept, progress.compacted_to) > progress.records
            {
                progress.compacted_to = Offset(0);
            }
            let (clean, dirty) = self.ripe_runs(cx, &catalog, kept, &settings);
            let Some(end) = dirty.last().map(|last| last.run.end_offset) else { continue };
            let split = |runs| stretches(&catalog, kept, runs, cx.config.object_bytes_max);
            let Some((mut all, new)) = split(clean).zip(split(dirty)) else { continue };
            bytes += dirty.iter().map(|it| it.run.unpacked_bytes()).sum::<u64>();
            all.extend(new);
            let from = self.progress.get(&id).map_or(Offset(0), |it| it.compacted_to);
            partitions.push((id, kept.meta.clone(), settings, end, records_before(kept, end)));
            expiring.extend(kept.meta.retention.age_max_ms.map(|_| kept.meta.clone()));
            scans.push(scan(cx.store.clone(), all, cx.log.key_scan(from.max(kept.meta.start))));
        }
        let scanned = join_all(scans).await;
        // A retention may be raised at any time, so only the records that had expired before the retention
        // was read may be removed.
        let now_ms = cx.log.clock().expiry_ms();
        let before = |age_ms| now_ms.saturating_sub_unsigned(age_ms);
        let retentions = present_retentions(cx, expiring).await;
        for ((id, meta, settings, end, records), keys) in partitions.into_iter().zip(scanned) {
            let Ok(keys) = keys.inspect_err(|error| cx.shared.failed(error)) else { continue };
            let droppable_to = droppable_to(cx, id, end).await;
            let seen_to =
                self.progress.entry(id).or_default().seen_to(droppable_to, settings.tombstone_age_ms);
            let mut filter = keys.into_filter(end, seen_to, before(settings.tombstone_age_ms));
            filter.erase_tombstones_before(self.progress[&id].erases_to);
            filter.set_age_rule(cx.log.age_rule(&meta.name, &meta.config));
            // Here, `seen_to` always comes from this process.
            filter.ignore_unusable_times(cx.log.clock().now_ms(), true);
            let end_of_filter = filter.end();
            if let Some(retention) = retentions.get(&meta.name)
                && let Some(age_ms) = retention.age_max_ms
            {
                let before_ms = cx.log.expiry_ms(retention, now_ms).saturating_sub_unsigned(age_ms);
                expire(cx, &meta, end_of_filter, before_ms).await?;
            }
            self.running.push(Running {
                id,
                end: end_of_filter,
                filter: filter.into(),
                next: Offset(0),
                scanned_to: end,
                records,
                settings,
            });
        }
        Ok(())
    }

    /// A compaction that fails ends, because its filter has passed records that have not been replaced.
    async fn rewrite_running(&mut self, cx: &Context) -> Result<(), TierError> {
        let (all, names) = (std::mem::take(&mut self.running), &cx.object_names().await?);
        let steps = Vec::from_iter(all.into_iter().filter_map(|mut running| {
            let stretch = Self::next_stretch(cx, &running).filter(|_| self.is_unrepaired(cx, &running))?;
            Some(async move {
                let from = std::mem::replace(&mut running.next, stretch.offsets.end);
                let rewrite = Rewrite::new(cx, names, std::slice::from_ref(&stretch));
                let recorded = running.filter.get_mut().tombstones_end();
                let compacted = rewrite.compact(stretch, from, running.filter.get_mut()).await;
                let dropped = running.filter.get_mut().tombstones_end();
                let goes_on = match compacted {
                    _ if !Self::is_wanted(cx, &running) => false,
                    Ok(None) => true,
                    Ok(Some(objects)) => {
                        running.records = running.records.saturating_sub(objects.removed_records());
                        (dropped == recorded || warn_readers(cx, running.id, dropped).await)
                            && objects.commit(cx).await?
                    }
                    Err(error) => {
                        cx.shared.failed(&error);
                        false
                    }
                };
                Ok::<_, TierError>(goes_on.then_some(running))
            })
        }));
        let mut outcome = Ok(());
        let mut finished = Vec::new();
        for step in join_all(steps).await {
            match step {
                Ok(Some(running)) if running.next < running.end => self.running.push(running),
                Ok(Some(running)) if self.is_unrepaired(cx, &running) => finished.push(running),
                ended => outcome = outcome.and(ended.map(drop)),
            }
        }
        // Only tombstones that stay need the record, which costs a commit.
        let clean_end = |it: &mut Running| Some((it.id, it.filter.get_mut().clean_end()?));
        if record_clean_ends(cx, &Vec::from_iter(finished.iter_mut().filter_map(clean_end))).await {
            for running in finished {
                self.finish(cx, running).await;
            }
        }
        outcome
    }

    /// Whether no repair has brought records back since the scan. If one has, all records count as new again.
    fn is_unrepaired(&mut self, cx: &Context, running: &Running) -> bool {
        let records = cx.catalog().of_id(running.id).map(|kept| records_before(kept, running.scanned_to));
        let is_unrepaired = records.is_some_and(|records| records <= running.records);
        if !is_unrepaired {
            self.progress.remove(&running.id);
        }
        is_unrepaired
    }

    /// Whether the settings still allow what the filter removes.
    fn is_wanted(cx: &Context, running: &Running) -> bool {
        let (before, now) = (&running.settings, cx.shared.compaction(running.id));
        now.is_some_and(|it| it.tombstone_age_ms <= before.tombstone_age_ms && it.lag_ms <= before.lag_ms)
    }

    fn next_stretch(cx: &Context, running: &Running) -> Option<Stretch> {
        let catalog = cx.catalog();
        let kept = catalog.of_id(running.id).filter(|it| cx.shared.uploads(&it.meta.name))?;
        let runs = &kept.runs[kept.runs.partition_point(|it| it.run.end_offset <= running.next)..];
        let runs =
            &runs[..runs.partition_point(|it| it.run.base_offset < running.end).max(1).min(runs.len())];
        first_stretch(&catalog, kept, runs, cx.config.object_bytes_max)
    }

    async fn finish(&mut self, cx: &Context, Running { id, end, scanned_to, mut filter, .. }: Running) {
        let droppable_to = droppable_to(cx, id, end).await;
        if let Some(progress) = self.progress.get_mut(&id) {
            progress.searched_to = if end <= progress.compacted_to { scanned_to } else { Offset(0) };
            progress.compacted_to = end;
            progress.next_seen.get_or_insert((droppable_to, Instant::now()));
            if !filter.get_mut().has_kept_tombstones() {
                progress.erased_to = end;
            }
            progress.records = cx.catalog().of_id(id).map_or(0, |it| records_before(it, end));
        }
        cx.ranges.publish(vec![id]).await;
        // Readers get the disk's copy while it exists, so drop that copy unless the disk is compacted too.
        let name = cx.catalog().of_id(id).map(|kept| kept.meta.name.clone());
        if let Some(partition) = name.and_then(|name| cx.partition(&name, id))
            && partition.describe().await.is_some_and(|info| !info.config.compact && info.local_start < end)
        {
            trim_stored(cx, &partition, end).await;
        }
    }
}
