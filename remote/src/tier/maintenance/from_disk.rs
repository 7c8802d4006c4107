//! Replaces the remote data of a partition that is compacted on disk with a new upload from there.
//!
//! That repairs corrupt objects. It also bounds the remote data of a partition that is not compacted in the
//! store, such as the one with a broker's metadata.

use thalweg::detail::ShardId;
use thalweg::internal::UploadBacklog;
use thalweg::internal::manifest::SegmentKind;
use thalweg::{PartitionId, PartitionInfo};

use super::key_compaction::Compactions;
use crate::tier::commands::Job;
use crate::tier::context::Context;
use crate::tier::error::TierError;
use crate::tier::manifest::catalog::{Catalog, PartitionEntry};
use crate::tier::manifest::edit::{Change, TieredPartition, TieredRun};
use crate::tier::upload::pipeline::{Completed, UploadPipeline};
use crate::tier::upload::plan::{Lifetimes, plan};

/// Remote data is rewritten when it exceeds this multiple of the local size, plus `MORE_BYTES`. Both count
/// unpacked, because only one of them may be compressed.
const TIMES_MAX: u64 = 4;
const MORE_BYTES: u64 = 4 << 20;

pub(super) async fn replace_large(cx: &Context, compactions: &mut Compactions) -> Result<(), TierError> {
    let is_large = |kept: &&PartitionEntry| {
        kept.meta.config.compact
            && cx.shared.uploads(&kept.meta.name)
            && kept.size().unpacked_bytes > MORE_BYTES
            && cx.shared.compaction(kept.meta.id).is_none()
    };
    let large = Vec::from_iter(cx.catalog().partitions.values().filter(is_large).map(|kept| kept.meta.id));
    for id in large {
        replace(cx, id, compactions, |kept, on_disk| kept > TIMES_MAX * on_disk + MORE_BYTES).await?;
    }
    Ok(())
}

/// Replaces a partition's remote data, if all of it is on disk and `is_due` accepts the remote and local
/// sizes. Returns false if the caller must retry.
pub(super) async fn replace(
    cx: &Context,
    id: PartitionId,
    compactions: &mut Compactions,
    is_due: fn(u64, u64) -> bool,
) -> Result<bool, TierError> {
    let Some(kept) = cx.catalog().of_id(id).cloned() else { return Ok(true) };
    let Some(partition) = cx.partition(&kept.meta.name, id) else { return Ok(true) };
    let Some(info) = partition.describe().await else { return Ok(true) };
    // After a recovery, older records are only in the store.
    if info.local_start > kept.meta.start || !is_due(kept.size().unpacked_bytes, info.unpacked_bytes) {
        return Ok(true);
    }
    // Compaction on disk may have removed values whose successors are not in the store yet.
    let Some(compacted_to) = partition.watermarks().await.map(|it| it.high_watermark()) else {
        return Ok(true);
    };
    if kept.end() < compacted_to {
        cx.uploader.submit(Job::FlushPartition(id)).await?;
    }
    let Some(kept) = cx.catalog().of_id(id).filter(|it| it.end() >= compacted_to).cloned() else {
        return Ok(false);
    };
    let (name, from, to) = (info.name.as_str().into(), info.local_start, kept.end());
    let all = UploadBacklog {
        partition: id,
        name,
        from,
        to,
        bytes: info.bytes,
        unpacked_bytes: info.unpacked_bytes,
    };
    let plans = plan(vec![all], &Lifetimes::new(), id, cx.config.object_bytes_max, usize::MAX);
    let (names, mut made) = (cx.object_names().await?, Vec::new());
    let plans = plans.into_iter().map(|(plan, _)| (ShardId(0), plan)).collect();
    let mut pipeline = UploadPipeline::start(cx, &names, plans, SegmentKind::Merged, None);
    while let Some(Completed { uploaded, failure }) = pipeline.next().await {
        failure.iter().for_each(|error| cx.shared.failed(error));
        made.extend(uploaded);
    }
    // If a compaction ran during the upload, the objects may have a value but lack its tombstone.
    let merged = partition.describe().await.map(|info| info.merged);
    let end = made.last().and_then(|it| Some(it.runs.last()?.end_offset));
    if !pipeline.is_complete() || end != Some(to) || merged != Some(info.merged) {
        return Ok(false);
    }
    // The new runs must cover all offsets, or old runs would stay between them.
    let mut end = kept.meta.start;
    for run in made.iter_mut().flat_map(|it| &mut it.runs) {
        run.base_offset = run.base_offset.min(std::mem::replace(&mut end, run.end_offset));
    }
    compactions.forget(id);
    let changes = |catalog: &Catalog| {
        let now = catalog.partitions.get(&kept.meta.number);
        let Some(now) = now.filter(|now| now.runs.starts_with(&kept.runs)) else { return Vec::new() };
        let added = made.iter().map(|it| Change::Added {
            object: it.object,
            runs: it.runs.iter().map(|&run| TieredRun { partition: kept.meta.number, run }).collect(),
            replaces: kept.runs.iter().map(|placed| placed.file).collect(),
        });
        follow_disk(&now.meta, &info).filter(|_| !cx.is_shared()).into_iter().chain(added).collect()
    };
    cx.commit(changes).await
}

/// The change to an entry whose records are replaced by the disk's. The disk may have dropped more tombstones
/// than the store, and may have removed fewer values.
fn follow_disk(meta: &TieredPartition, on_disk: &PartitionInfo) -> Option<Change> {
    let wanted = TieredPartition {
        tombstones_end: meta.tombstones_end.max(on_disk.tombstones_end),
        clean_end: meta.clean_end.min(on_disk.clean_end),
        ..meta.clone()
    };
    (wanted != *meta).then_some(Change::Partition(wanted))
}
