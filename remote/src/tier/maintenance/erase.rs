//! The store's part of [`Log::erase`](thalweg::Log::erase): it makes compaction, the purge and garbage
//! collection due now, and waits for them.
//!
//! Each step takes the work that exists when it begins, so uploads and later trims cannot prolong it.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use thalweg::detail::{EraseError, EraseOptions, FileNumber, Remains, ShardId};
use thalweg::internal::{ErasedPart, Erasers, LogExt};
use thalweg::{Offset, PartitionId};
use thalweg_io::mutex::lock;
use tokio::sync::{mpsc, oneshot};

use super::key_compaction::Compactions;
use super::rewrites::Rewrites;
use super::scrub::Scrub;
use super::task::Job;
use super::tombstones::droppable_to;
use super::{gc, paging};
use crate::store::{Failure, Operation, StoreError};
use crate::tier::commands::Submitter;
use crate::tier::config::KeyCompaction;
use crate::tier::context::{Context, RETRIES_MAX};
use crate::tier::error::TierError;
use crate::tier::manifest::catalog::{Catalog, PartitionEntry};
use crate::tier::manifest::edit::object_name;
use crate::tier::manifest::op::Op;

/// Registers with the log, and returns the task that passes its calls to maintenance, one at a time.
pub(crate) fn serve_erasures(cx: Arc<Context>, maintainer: Submitter<Job>) -> impl Future<Output = ()> {
    let (sender, mut calls) = mpsc::unbounded_channel();
    *lock(&cx.log.extension::<Erasers>().store) = Some(Arc::new(move |options| {
        let (reply, replied) = oneshot::channel();
        _ = sender.send((options, reply));
        Box::pin(async { replied.await.unwrap_or(Err(EraseError::NoTieredStorage)) })
    }));
    async move {
        while let Some((options, reply)) = calls.recv().await {
            _ = reply.send(submit(&cx, &maintainer, options).await);
        }
    }
}

async fn submit(
    cx: &Context,
    maintainer: &Submitter<Job>,
    options: EraseOptions,
) -> Result<ErasedPart, EraseError> {
    if cx.is_shared() {
        return Err(EraseError::Store("other logs share it".to_owned()));
    }
    // During an outage, maintenance may retry a request for minutes.
    cx.store.probe().await.map_err(|error| EraseError::Store(error.to_string()))?;
    match maintainer.submit(Job::Erase(options)).await {
        Ok(()) => Ok(std::mem::take(&mut lock(&cx.shared.erased))),
        Err(TierError::Stopped) => Err(EraseError::NoTieredStorage),
        // The directory's copy of the manifest has the names of deleted partitions, and is rewritten too.
        Err(TierError::Store(error)) if error.is_disk_full() && error.store != cx.store.url() => {
            Err(EraseError::NoSpace(ShardId(0)))
        }
        Err(error) => Err(EraseError::Store(error.to_string())),
    }
}

/// Compacts the compacted partitions. Without `options.compact` it keeps to their lag and their tombstones'
/// age, but the store still has to lose what compaction has removed on disk.
pub(super) async fn compact(
    cx: &Context,
    compactions: &mut Compactions,
    corrupt: &BTreeSet<FileNumber>,
    options: EraseOptions,
) -> Result<ErasedPart, TierError> {
    // A compaction that is running has an older filter.
    while compactions.step(cx).await? {}
    let is_compacted =
        |it: &&PartitionEntry| it.meta.config.compact || cx.shared.compaction(it.meta.id).is_some();
    let summary = |it: &PartitionEntry| {
        (it.meta.clone(), it.end(), it.runs.iter().any(|run| corrupt.contains(&run.file)))
    };
    let all = Vec::from_iter(cx.catalog().partitions.values().filter(is_compacted).map(summary));
    let (mut part, mut forced) = (ErasedPart::default(), BTreeMap::new());
    for (meta, end, is_corrupt) in all {
        let Some(partition) = cx.partition(&meta.name, meta.id) else { continue };
        let Some(info) = partition.describe().await else { continue };
        let (tombstone_age_ms, lag_ms) = (info.config.tombstone_age_ms, info.config.compact_lag_ms);
        let of_disk = KeyCompaction { tombstone_age_ms, lag_ms, ..KeyCompaction::default() };
        let mut settings = cx.shared.compaction(meta.id).unwrap_or(of_disk);
        settings.lag_ms = if options.compact { 0 } else { settings.lag_ms };
        let drops = options.compact && !options.keep_tombstones && settings.tombstone_age_ms < u64::MAX;
        let erases_to = if drops { droppable_to(cx, meta.id, end).await } else { info.tombstones_end };
        compactions.erase_tombstones(meta.id, erases_to);
        part.erased.remains.extend((is_corrupt || !drops).then_some(Remains::Uncompacted));
        // Only a merge compacts on disk.
        if !is_corrupt && (options.compact || info.merged.is_some()) {
            forced.insert(meta.id, settings);
            part.ends.insert(meta.id, end);
        }
    }
    *lock(&cx.shared.forced_compactions) = forced;
    let compacted = compact_to(cx, compactions, &mut part).await;
    lock(&cx.shared.forced_compactions).clear();
    compacted.map(|()| part)
}

/// Compacts up to `part.ends`, and lowers those that it cannot reach.
async fn compact_to(
    cx: &Context,
    compactions: &mut Compactions,
    part: &mut ErasedPart,
) -> Result<(), TierError> {
    let behind = |compactions: &Compactions| -> Vec<(PartitionId, Offset)> {
        let catalog = cx.catalog();
        // Compaction may have been turned off meanwhile.
        let clean_to = |id| cx.shared.compaction(id).map_or(Offset(0), |_| compactions.clean_to(cx, id));
        let reached = |id| Some(clean_to(id).max(catalog.of_id(id)?.meta.start));
        part.ends.iter().filter_map(|(id, end)| Some((*id, reached(*id).filter(|it| it < end)?))).collect()
    };
    let (mut left, mut retries) = (behind(compactions), 0..RETRIES_MAX);
    while !left.is_empty() {
        let failures = cx.shared.last_failure().0;
        compactions.queue(left.iter().map(|(id, _)| *id));
        while compactions.step(cx).await? {}
        if std::mem::replace(&mut left, behind(compactions)) != left {
            continue;
        }
        // A compaction records its failure and ends. A concurrent trim can end it too.
        if let (count, Some(reason)) = cx.shared.last_failure()
            && count > failures
        {
            return Err(StoreError::new(cx.store.url(), Operation::Get, "", Failure::Other, &reason).into());
        } else if retries.next().is_none() {
            break;
        }
    }
    part.erased.remains.extend(left.first().map(|_| Remains::Uncompacted));
    part.ends.extend(left);
    Ok(())
}

/// Rewrites the objects that hold removed records, so that they become garbage.
pub(super) async fn purge(
    cx: &Context,
    (rewrites, scrub, compactions): (&mut Rewrites, &mut Scrub, &mut Compactions),
    remains: &mut BTreeSet<Remains>,
) -> Result<(), TierError> {
    let starts = Vec::from_iter(cx.catalog().partitions.iter().map(|(number, it)| (*number, it.meta.start)));
    let cut = |catalog: &Catalog| {
        let first = |(number, start): &(u32, Offset)| {
            Some(catalog.partitions.get(number)?.runs.first().filter(|it| it.run.base_offset < *start)?.file)
        };
        Vec::from_iter(starts.iter().filter_map(first))
    };
    paging::load_deleted(cx).await?;
    // The other runs of such an object must move too.
    cx.commit(|catalog| cut(catalog).into_iter().map(Op::Dirty).collect()).await?;
    let mut left = cx.catalog().dirty.clone();
    for _ in 0..RETRIES_MAX {
        rewrites.purge_all(cx, scrub, compactions).await?;
        gc::drop_unused(cx).await?;
        let catalog = cx.catalog();
        left.retain(|file| catalog.objects.contains_key(file));
        if left.is_subset(&scrub.corrupt) {
            remains.extend(left.first().map(|_| Remains::Corrupt));
            // A rewrite cuts every other batch.
            remains
                .extend(cut(&catalog).iter().any(|it| !left.contains(it)).then_some(Remains::OpaqueBatches));
            return Ok(());
        }
    }
    let name = left.difference(&scrub.corrupt).next().map(|file| object_name(*file)).unwrap_or_default();
    let reason = "other changes keep preventing its rewrite";
    Err(StoreError::new(cx.store.url(), Operation::Delete, &name, Failure::Other, reason).into())
}
