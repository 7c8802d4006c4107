//! Replaces a corrupt object with a new upload, if its records are still on disk.

use std::collections::BTreeMap;

use thalweg::PartitionId;
use thalweg::detail::{FileNumber, ShardId};
use thalweg::internal::manifest::SegmentKind;

use super::from_disk;
use super::key_compaction::Compactions;
use crate::tier::context::Context;
use crate::tier::error::TierError;
use crate::tier::manifest::catalog::{Catalog, Placed};
use crate::tier::manifest::edit::{Change, TieredPartition, TieredRun, object_name};
use crate::tier::upload::object::{BuildOptions, BuiltObject, build_object, send};
use crate::tier::upload::plan::{Part, Plan};

/// An object's runs in the root, by the ids of their partitions.
type Runs = BTreeMap<PartitionId, (TieredPartition, Placed)>;

fn runs_in(catalog: &Catalog, file: FileNumber) -> Runs {
    let runs = catalog
        .partitions
        .values()
        .filter_map(|kept| Some((kept, *kept.runs.iter().find(|it| it.file == file)?)));
    runs.map(|(kept, placed)| (kept.meta.id, (kept.meta.clone(), placed))).collect()
}

/// Returns whether the root no longer needs the object.
pub(super) async fn replace(
    cx: &Context,
    file: FileNumber,
    compactions: &mut Compactions,
) -> Result<bool, TierError> {
    // Replace a compacted partition as a whole: the disk may have dropped the tombstones of values that are
    // still in other objects.
    let runs = runs_in(&cx.catalog(), file);
    for (id, _) in runs.iter().filter(|(_, (meta, _))| meta.config.compact) {
        if !from_disk::replace(cx, *id, compactions, |_, _| true).await? {
            return Ok(false); // next time
        }
    }
    let (runs, mut plan) = (runs_in(&cx.catalog(), file), Plan::new());
    for (&id, (meta, Placed { run, .. })) in &runs {
        let (from, to) = (run.base_offset.max(meta.start), run.end_offset);
        let Ok(partition) = cx.log.partition(&meta.name) else { return Ok(false) };
        if partition.describe().await.is_none_or(|info| info.local_start > from) {
            tracing::error!(
                partition = meta.name,
                from = from.0,
                to = to.0,
                "cannot replace a corrupt object, because its records are no longer on disk; restore the \
                 object from a backup"
            );
            return Ok(false);
        }
        plan.push(Part {
            partition: id,
            name: meta.name.as_str().into(),
            from,
            to,
            cut: false,
            bytes: run.bytes,
        });
    }
    send_instead(cx, file, plan, &runs).await
}

/// Uploads a plan in place of an object, as several objects if it is large.
async fn send_instead(cx: &Context, file: FileNumber, mut plan: Plan, old: &Runs) -> Result<bool, TierError> {
    let (names, mut changes, mut records) = (cx.object_names().await?, Vec::new(), BTreeMap::new());
    let mut options = BuildOptions::new(cx);
    options.compresses |= old.values().any(|(_, it)| it.run.unpacked_bytes() > it.run.bytes);
    while !plan.is_empty() {
        let BuiltObject { image, unfinished } = build_object(&cx.log, &plan, options).await;
        let Some(image) = image.filter(|_| unfinished.iter().all(|(_, error)| error.is_none())) else {
            return Ok(false);
        };
        let made = send(&*cx.store, image, names.next(ShardId(0), SegmentKind::Merged)).await?;
        plan.retain_mut(|part| {
            let sent = made.runs.iter().find(|run| run.partition == part.partition);
            part.from = sent.map_or(part.from, |run| run.end_offset);
            unfinished.iter().any(|(partition, _)| *partition == part.partition)
        });
        made.runs.iter().for_each(|run| *records.entry(run.partition).or_insert(0) += run.records);
        let runs = made
            .runs
            .iter()
            .filter_map(|&run| Some(TieredRun { partition: old.get(&run.partition)?.0.number, run }));
        changes.push(Change::Added { object: made.object, runs: runs.collect(), replaces: vec![file] });
    }
    // A copy with more records than the original could bring deleted keys back. After a trim inside a
    // compacted run the counts cannot be compared, so refuse that case too.
    let may_add = |(id, (meta, Placed { run, .. })): (&PartitionId, &(TieredPartition, Placed))| {
        let is_compacted = cx.shared.compaction(*id).is_some() || meta.config.compact;
        records.get(id).is_some_and(|new| *new > run.records) || is_compacted && run.base_offset < meta.start
    };
    if old.iter().any(may_add) {
        tracing::error!(
            object = object_name(file),
            "cannot replace a corrupt object, because the disk has records that compaction has removed from \
             it; restore the object from a backup"
        );
        return Ok(false);
    }
    changes.push(Change::Removed(file));
    let is_current =
        |catalog: &Catalog| runs_in(catalog, file).values().map(|it| it.1).eq(old.values().map(|it| it.1));
    cx.commit(|catalog| if is_current(catalog) { changes } else { Vec::new() }).await?;
    Ok(!cx.catalog().objects.contains_key(&file))
}
