//! Merging: copies the live records of some segments to new segments, which replace them.

use std::collections::{BTreeMap, BTreeSet};
use std::rc::Rc;

use crate::ids::{FileNumber, Offset, PartitionId};
use crate::maintain::MaintainError;
use crate::maintain::adopt::{Replaced, adopt};
use crate::maintain::copy::{compaction_of, copy_stretch};
use crate::maintain::input::Windows;
use crate::maintain::layout::{Stretch, is_worth_merging, plan_stretches, rounds};
use crate::maintain::policy::Reason;
use crate::maintain::prepare::awaits_recycling;
use crate::maintain::remove::remove_segment;
use crate::maintain::seal::remove_built;
use crate::maintain::space::Space;
use crate::manifest::{Change, SegmentKind};
use crate::paging::load_index;
use crate::planted::{Planted, planted};
use crate::segment::{Built, ReadFault, Repacker, Run, SegmentIdentity, SegmentWriter};
use crate::state::segments::{Queue, Segments};
use crate::state::{Core, SegmentState};

/// The output of a merge.
#[derive(Default)]
struct Merged {
    /// When the newest of the inputs was made, ms: no record is younger.
    created_ms: i64,
    built: Vec<Built>,
    compacted: Vec<Compacted>,
    /// The offset after the last tombstone that each partition has lost.
    tombstones: Vec<(PartitionId, Offset)>,
}

/// How far a partition is compacted in the new segments.
struct Compacted {
    id: PartitionId,
    end: Offset,
    /// No tombstone before this offset has a value left.
    clean_to: Offset,
    /// No tombstone lies before this offset.
    erased_to: Offset,
    /// See [`Target::tried_to`](crate::state::erasure::Target::tried_to).
    tried_to: Offset,
}

/// Copies the live records of `inputs` to new segments, and replaces the inputs with those.
pub(super) async fn merge_segments(
    core: &Rc<Core>,
    inputs: &[FileNumber],
    reason: Reason,
) -> Result<(), MaintainError> {
    // Take the inputs, so that no other task removes them if trims leave them dead during the merge.
    assert!(inputs.iter().all(|file| core.state_mut().segments.take(*file)), "the inputs are available");
    let done = merge_taken(core, inputs, reason).await;
    if done.is_err() {
        inputs.iter().for_each(|file| core.state_mut().segments.give_back(*file));
    }
    done
}

/// Loads the runs of `inputs`, and lists what is live in them.
async fn plan(
    core: &Core,
    inputs: &BTreeSet<FileNumber>,
    reason: Reason,
) -> Result<Vec<Stretch>, MaintainError> {
    for file in inputs {
        let index = core.state().segments.get(*file).and_then(|segment| segment.index);
        if let Some(index) = index {
            load_index(core, index).await?;
        }
    }
    let stretches = plan_stretches(core, inputs).await;
    let segments = &mut core.state_mut().segments;
    if reason == Reason::Merge && !is_worth_merging(inputs.len(), &stretches, &segments.sizes) {
        inputs.iter().for_each(|file| segments.update(*file, |segment| segment.is_isolated = true));
        return Err(MaintainError::Outdated);
    }
    Ok(stretches)
}

async fn merge_taken(core: &Rc<Core>, inputs: &[FileNumber], reason: Reason) -> Result<(), MaintainError> {
    let files: BTreeSet<_> = inputs.iter().copied().collect();
    let stretches = plan(core, &files, reason).await?;
    let log_starts = BTreeMap::from_iter(stretches.iter().map(|it| (it.partition, it.log_start)));
    let replaced = Replaced { files, log_starts };
    let made = |file: &FileNumber| core.state().segments.get(*file).map(|segment| segment.created_ms);
    let created_ms = inputs.iter().filter_map(made).max().unwrap_or_default();
    let mut merged = Merged { created_ms, ..Merged::default() };
    let has_version_3 = !core.manifest.lock().await.manifest.history.openings().is_empty();
    let written = write_merged(core, &stretches, &mut merged).await;
    let Merged { built, compacted, tombstones, .. } = merged;
    let replace = |()| {
        let is_outdated = stretches.iter().any(|stretch| stretch.is_outdated(&core.state()));
        (!is_outdated && core.state_mut().start_replacing(inputs))
            .then_some(())
            .ok_or(MaintainError::Outdated)
    };
    if let Err(error) = written.and_then(|()| covers(&stretches, &built)).and_then(replace) {
        remove_built(core, &built).await;
        return Err(error);
    }
    earn_compaction_credit(&mut core.state_mut().segments, &stretches);
    let mut changes: Vec<_> = inputs.iter().map(|file| Change::SegmentRemoved(*file)).collect();
    changes.extend(built.iter().map(|built| Change::SegmentAdded(built.meta.clone())));
    changes.extend(note_dropped(core, &tombstones, has_version_3));
    if planted(Planted::MergedRemovedEarly) {
        adopt(&core.reactor, &core.state, &built, &replaced).await;
        remove_merged(core, inputs).await;
    }
    if let Err(error) = core.commit_manifest(changes).await {
        let error = MaintainError::from(error);
        if !error.is_fatal() {
            remove_built(core, &built).await;
        }
        return Err(error);
    }
    // Before any reader finds a value gone, so that it goes on to the successor.
    for Compacted { id, end, .. } in &compacted {
        if let Some(partition) = core.state_mut().partitions.get_mut(*id) {
            partition.compacted_to = partition.compacted_to.max(*end);
        }
    }
    if !planted(Planted::MergedRemovedEarly) {
        adopt(&core.reactor, &core.state, &built, &replaced).await;
        note_clean(core, &compacted);
        remove_merged(core, inputs).await;
    }
    for Compacted { id, erased_to, tried_to, .. } in compacted {
        let state = &mut *core.state_mut();
        state.compaction.entry(id).and_modify(|it| it.erased_to = it.erased_to.max(erased_to));
        state.erasure.targets.entry(id).and_modify(|it| it.tried_to = it.tried_to.max(tried_to));
    }
    let mut metrics = core.metrics.borrow_mut();
    metrics.segments_merged += inputs.len() as u64;
    metrics.rewritten_bytes += built.iter().map(|built| built.meta.file_bytes).sum::<u64>();
    Ok(())
}

/// Raises the clean ends, once no new read can find the values that the merge has removed.
fn note_clean(core: &Core, compacted: &[Compacted]) {
    for Compacted { id, clean_to, .. } in compacted {
        if let Some(partition) = core.state_mut().partitions.get_mut(*id) {
            partition.note_clean_to(*clean_to);
        }
    }
}

/// Records the dropped tombstones before any reader can find them gone. Returns the manifest's changes.
pub(crate) fn note_dropped(
    core: &Core,
    tombstones: &[(PartitionId, Offset)],
    has_version_3: bool,
) -> Vec<Change> {
    let (partitions, mut changes) = (&mut core.state_mut().partitions, Vec::new());
    for &(id, end) in tombstones.iter().filter(|_| has_version_3) {
        if let Some(partition) = partitions.get_mut(id).filter(|it| it.replica.is_none()) {
            partition.tombstones_end = partition.tombstones_end.max(end);
            changes.push(Change::TombstonesDropped { partition: id, end });
        }
    }
    changes
}

/// Adds the compaction credit for runs that leave mixed segments. Sealing gives none for those.
fn earn_compaction_credit(segments: &mut Segments, stretches: &[Stretch]) {
    let runs = stretches.iter().filter(|it| it.config.compact).flat_map(|it| &it.runs);
    let mixed = runs.filter(|run| segments.get(run.file).is_some_and(|it| !it.lifetime.is_keyed()));
    let bytes = mixed.fold(0u64, |sum, run| sum.saturating_add(run.bytes));
    segments.compaction_credit = segments.compaction_credit.saturating_add_unsigned(bytes);
}

/// Removes segments that nothing refers to any more. Those that the WAL may reuse join the dead segments.
async fn remove_merged(core: &Core, inputs: &[FileNumber]) {
    for file in inputs {
        core.state_mut().segments.give_back_replaced(*file);
        if !core.is_stopping() && is_wanted_by_wal(core, *file) {
            core.maintain.notify(usize::MAX);
            continue;
        }
        core.state_mut().remove_segment(*file);
        let unread = core.files.forget(*file);
        remove_segment(core, *file, unread).await;
    }
}

/// Whether a replaced segment waits to be recycled. Only a few do, so a large compaction frees space at once.
fn is_wanted_by_wal(core: &Core, file: FileNumber) -> bool {
    let segments = &core.state().segments;
    let is_reusable = |it: &&SegmentState| it.meta.kind == SegmentKind::Promoted && !it.is_corrupt;
    let others = || segments.queue(Queue::Dead).filter(is_reusable).filter(|it| it.meta.file != file).count();
    segments.get(file).filter(is_reusable).is_some_and(|it| awaits_recycling(core, it, others()))
}

/// Writes the stretches, segment after segment: at most two are open at a time.
async fn write_merged(
    core: &Rc<Core>,
    stretches: &[Stretch],
    merged: &mut Merged,
) -> Result<(), MaintainError> {
    let mut windows = Windows::new(stretches);
    let mut repacker = Repacker::new(&core.scheduler, Space::measure(core).is_short);
    let rounds = rounds(stretches, &core.state().segments.sizes);
    for round in rounds {
        let mut writer = merge_writer(core, merged.created_ms).await?;
        if let Err(error) = write_round(core, &mut writer, &mut repacker, &round, &mut windows, merged).await
        {
            writer.abandon().await;
            return Err(error);
        }
        merged.built.push(finish_segment(core, writer).await?);
    }
    windows.release(&core.reactor).await;
    Ok(())
}

/// Finishes a segment, which reads all of it back. Abandons it if a close has no time for that.
async fn finish_segment(core: &Core, writer: SegmentWriter<'_>) -> Result<Built, MaintainError> {
    if core.abandons_rewrite() {
        writer.abandon().await;
        return Err(MaintainError::Closing);
    }
    Ok(writer.finish().await?)
}

/// Writes stretches to a shared segment. If a stretch is split, its later parts get segments of their own.
async fn write_round(
    core: &Rc<Core>,
    shared: &mut SegmentWriter<'_>,
    repacker: &mut Repacker<'_>,
    round: &[&Stretch],
    windows: &mut Windows<'_>,
    merged: &mut Merged,
) -> Result<(), MaintainError> {
    for stretch in round {
        let Some(start) = stretch.start() else { continue };
        let compaction = compaction_of(core, stretch, windows).await?;
        let compaction = compaction.as_ref();
        let mut rest = copy_stretch(core, shared, repacker, stretch, start, compaction, windows).await?;
        while let Some(from) = rest {
            let mut writer = merge_writer(core, merged.created_ms).await?;
            match copy_stretch(core, &mut writer, repacker, stretch, from, compaction, windows).await {
                Ok(behind) => rest = behind,
                Err(error) => {
                    writer.abandon().await;
                    return Err(error);
                }
            }
            merged.built.push(finish_segment(core, writer).await?);
        }
        if let Some((rule, last)) = compaction.zip(stretch.runs.last()) {
            let end = rule.end(last.end_offset);
            let scanned_to = end.max(stretch.compacted_to).min(last.end_offset);
            let clean_to = scanned_to.min(rule.unread_from.get());
            let erased_to = rule.first_tombstone.get().min(clean_to);
            let tried_to = rule.erases_to.min(scanned_to);
            merged.compacted.push(Compacted { id: stretch.partition, end, clean_to, erased_to, tried_to });
            let dropped = Some(rule.tombstones_end.get()).filter(|end| *end > Offset(0));
            merged.tombstones.extend(dropped.map(|end| (stretch.partition, end)));
        }
    }
    Ok(())
}

async fn merge_writer(core: &Rc<Core>, created_ms: i64) -> Result<SegmentWriter<'_>, MaintainError> {
    let number = core.state_mut().take_file_number();
    let identity = SegmentIdentity {
        file: number,
        directory: core.directory,
        shard: core.shard,
        kind: SegmentKind::Merged,
        created_ms,
        sequence_end: 0,
    };
    Ok(SegmentWriter::create(&core.scheduler, core.path(number), identity).await?)
}

/// Checks that the new segments cover the offsets of the old ones. Otherwise nothing may be deleted.
fn covers(stretches: &[Stretch], built: &[Built]) -> Result<(), MaintainError> {
    let mut runs: Vec<_> = built.iter().flat_map(|built| &built.runs).collect();
    runs.sort_unstable_by_key(|run| (run.partition, run.base_offset));
    let mut runs = runs.into_iter();
    for stretch in stretches {
        let (Some(first), Some(last)) = (stretch.runs.first(), stretch.runs.last()) else { continue };
        // The log start offset may lie inside the first batch that is kept.
        let starts = first.base_offset..=first.base_offset.max(stretch.log_start);
        let mut end = None;
        while end.is_none_or(|end| end < last.end_offset) {
            let follows = |run: &&Run| {
                run.partition == stretch.partition
                    && end.map_or(starts.contains(&run.base_offset), |end| run.base_offset == end)
                    && end.is_none_or(|end| run.end_offset > end)
            };
            let Some(run) = runs.next().filter(follows) else { break };
            end = Some(run.end_offset);
        }
        let matches = end == Some(last.end_offset);
        if !matches {
            let reason = format!("the merge of partition {} does not cover its inputs", stretch.partition);
            return Err(ReadFault::data(0, reason).into());
        }
    }
    Ok(())
}
