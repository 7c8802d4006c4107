//! Merging: what is live in some segments is written to new ones.

use std::collections::BTreeSet;
use std::rc::Rc;
use std::sync::Arc;

use thalweg_io::Backend;

use crate::config::{PartitionConfig, Retention};
use crate::ids::{FileNumber, Offset, PartitionId};
use crate::mailbox::remote::RemoteRange;
use crate::maintain::MaintainError;
use crate::maintain::adopt::adopt;
use crate::maintain::choose::ripe_runs;
use crate::maintain::copy::{Windows, compaction_of, copy_stretch};
use crate::maintain::remove::remove_segment;
use crate::maintain::seal::remove_built;
use crate::maintain::walk::walk_partitions;
use crate::manifest::{Change, SegmentKind};
use crate::planted::{Planted, planted};
use crate::segment::{Built, ReadError, Run, SegmentIdentity, SegmentWriter};
use crate::state::partitions::{Partition, RunRef};
use crate::state::{Core, State};

/// A partition's runs in the inputs that follow each other without another segment between.
pub(super) struct Stretch {
    pub partition: PartitionId,
    pub runs: Vec<RunRef>,
    pub log_start: Offset,
    pub config: Arc<PartitionConfig>,
    /// Whether keys are compared: nothing lies before it, and no record of it is too young.
    pub compact: bool,
    /// Offsets below it have been compacted.
    pub compacted_to: Offset,
    /// Old tombstones before it may go.
    pub tombstones_to: Offset,
    /// Where the partition ends for its readers.
    pub log_end: Offset,
}

impl Stretch {
    /// The first offset to keep.
    pub(super) fn start(&self) -> Option<Offset> {
        Some(self.runs.first()?.base_offset.max(self.log_start))
    }

    /// Whether it may have lost tombstones that its partition now keeps, as for a replica that is copying it.
    fn is_outdated(&self, state: &State) -> bool {
        let keeps_longer = |it: &Partition| it.config.tombstone_age_ms > self.config.tombstone_age_ms;
        self.compact && state.partitions.get(self.partition).is_some_and(keeps_longer)
    }

    pub(super) fn bytes(&self) -> u64 {
        self.runs.iter().map(|run| run.bytes).sum()
    }
}

/// Before which offset old tombstones may go. What one deletes may be in the partition's history still: it
/// would come back if the tombstone were not there too, or if the disk began between the two.
fn tombstones_to(state: &State, id: PartitionId, partition: &Partition) -> Offset {
    // It may become tiered before this compaction ends, and a value that goes now be uploaded by then: its
    // tombstone goes in a later one. What has left the disk before is in no upload.
    let most = if partition.config.tiered { Offset(u64::MAX) } else { partition.compacted_to };
    let is_read = |kept: &&RemoteRange| !kept.range.is_empty() && kept.range.end >= partition.log_start;
    let Some(kept) = state.remote_ranges.get(&id).filter(is_read) else { return most };
    // A trim that is on its way knows nothing of a compaction that begins now.
    let leaves_disk = partition.config.retention != Retention::default();
    let stay = leaves_disk || state.has_remote_prefix(id, partition);
    if stay { Offset(0) } else { kept.range.end.min(most) }
}

/// Adds the stretches of one partition.
fn add_stretches(
    state: &State,
    id: PartitionId,
    partition: &Partition,
    inputs: &BTreeSet<FileNumber>,
    now_ms: i64,
    stretches: &mut Vec<Stretch>,
) {
    let ripe = ripe_runs(state, id, partition, now_ms);
    for runs in partition.runs.chunk_by(|a, b| inputs.contains(&a.file) == inputs.contains(&b.file)) {
        if !inputs.contains(&runs[0].file) {
            continue;
        }
        stretches.push(Stretch {
            partition: id,
            runs: runs.to_vec(),
            log_start: partition.log_start,
            config: partition.config.clone(),
            compact: ripe.starts_with(runs),
            compacted_to: partition.compacted_to,
            tombstones_to: tombstones_to(state, id, partition),
            log_end: if partition.replica.is_some() { partition.high_watermark() } else { partition.log_end },
        });
    }
}

/// Stretches by the segment that they go to: a large one to its own, the others to as few as may be. A
/// segment holds one run of a partition, so a second stretch goes to a second one.
///
/// Compacted partitions keep to themselves: what shares a segment with them would be written anew each time
/// that their keys are.
fn rounds(stretches: &[Stretch], own_bytes_min: u64) -> Vec<Vec<&Stretch>> {
    let mut own = Vec::new();
    let mut shared = [Vec::<Vec<&Stretch>>::new(), Vec::new()];
    for stretch in stretches {
        if stretch.bytes() >= own_bytes_min {
            own.push(vec![stretch]);
            continue;
        }
        let shared = &mut shared[usize::from(stretch.config.compact)];
        let is_free =
            |round: &&mut Vec<&Stretch>| round.last().is_none_or(|last| last.partition < stretch.partition);
        match shared.iter_mut().find(is_free) {
            Some(round) => round.push(stretch),
            None => shared.push(vec![stretch]),
        }
    }
    shared.into_iter().flatten().chain(own).collect()
}

/// What a merge makes.
#[derive(Default)]
struct Merged {
    /// When the newest of the inputs was made, ms: no record is younger.
    created_ms: i64,
    built: Vec<Built>,
    /// How far partitions are compacted in them.
    compacted: Vec<(PartitionId, Offset)>,
}

/// Writes what is live in `inputs` to new segments and lets those take their place.
pub(super) async fn merge_segments<B: Backend>(
    core: &Rc<Core<B>>,
    inputs: &[FileNumber],
) -> Result<(), MaintainError> {
    // All of them die on the way if their partitions are trimmed: nobody else may have them.
    inputs.iter().for_each(|file| {
        core.state_mut().take_segment(*file);
    });
    let done = merge_taken(core, inputs).await;
    if done.is_err() {
        inputs.iter().for_each(|file| core.state_mut().give_back_segment(*file));
    }
    done
}

async fn merge_taken<B: Backend>(core: &Rc<Core<B>>, inputs: &[FileNumber]) -> Result<(), MaintainError> {
    let replaced: BTreeSet<_> = inputs.iter().copied().collect();
    let stretches = plan_stretches(core, &replaced).await;
    let made = |file: &FileNumber| core.state().segments.get(file).map(|segment| segment.created_ms);
    let created_ms = inputs.iter().filter_map(made).max().unwrap_or_default();
    let mut merged = Merged { created_ms, ..Merged::default() };
    let written = write_merged(core, &stretches, &mut merged).await;
    let Merged { built, compacted, .. } = merged;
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
    let mut changes: Vec<_> = inputs.iter().map(|file| Change::SegmentRemoved(*file)).collect();
    changes.extend(built.iter().map(|built| Change::SegmentAdded(built.meta.clone())));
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
    if !planted(Planted::MergedRemovedEarly) {
        adopt(&core.reactor, &core.state, &built, &replaced).await;
        remove_merged(core, inputs).await;
    }
    for (id, end) in compacted {
        if let Some(partition) = core.state_mut().partitions.get_mut(id) {
            partition.compacted_to = partition.compacted_to.max(end);
        }
    }
    core.metrics.borrow_mut().segments_merged += inputs.len() as u64;
    Ok(())
}

/// Removes segments that nothing refers to any more.
async fn remove_merged<B: Backend>(core: &Core<B>, inputs: &[FileNumber]) {
    for file in inputs {
        core.state_mut().segments.remove(file);
        let unread = core.files.forget(*file);
        remove_segment(core, *file, unread).await;
    }
}

/// Writes the stretches, segment after segment: at most two are open at a time.
async fn write_merged<B: Backend>(
    core: &Rc<Core<B>>,
    stretches: &[Stretch],
    merged: &mut Merged,
) -> Result<(), MaintainError> {
    let mut windows = Windows::default();
    for round in rounds(stretches, core.config.segment.own_bytes_min) {
        let mut writer = merge_writer(core, merged.created_ms).await?;
        if let Err(error) = write_round(core, &mut writer, &round, &mut windows, merged).await {
            writer.abandon().await;
            return Err(error);
        }
        merged.built.push(finish_segment(core, writer).await?);
    }
    for whole in windows.into_values().filter_map(|input| input.whole) {
        whole.release(&core.reactor).await;
    }
    Ok(())
}

/// Ends a segment, all of which is read back: nobody who closes the log waits for that.
async fn finish_segment<B: Backend>(
    core: &Core<B>,
    writer: SegmentWriter<'_, B>,
) -> Result<Built, MaintainError> {
    if core.is_stopping() {
        writer.abandon().await;
        return Err(MaintainError::Closing);
    }
    Ok(writer.finish().await?)
}

/// Writes stretches to a segment that they share. What is behind a cut in one of them gets segments of
/// its own.
async fn write_round<B: Backend>(
    core: &Rc<Core<B>>,
    shared: &mut SegmentWriter<'_, B>,
    round: &[&Stretch],
    windows: &mut Windows,
    merged: &mut Merged,
) -> Result<(), MaintainError> {
    for stretch in round {
        let Some(start) = stretch.start() else { continue };
        let compaction = compaction_of(core, stretch, windows).await?;
        let compaction = compaction.as_ref();
        let mut rest = copy_stretch(core, shared, stretch, start, compaction, windows).await?;
        while let Some(from) = rest {
            let mut writer = merge_writer(core, merged.created_ms).await?;
            match copy_stretch(core, &mut writer, stretch, from, compaction, windows).await {
                Ok(behind) => rest = behind,
                Err(error) => {
                    writer.abandon().await;
                    return Err(error);
                }
            }
            merged.built.push(finish_segment(core, writer).await?);
        }
        if let Some((rule, last)) = compaction.zip(stretch.runs.last()) {
            merged.compacted.push((stretch.partition, rule.end(last.end_offset)));
        }
    }
    Ok(())
}

/// What is live in `inputs`, by partition and then offset.
async fn plan_stretches<B: Backend>(core: &Core<B>, inputs: &BTreeSet<FileNumber>) -> Vec<Stretch> {
    let mut stretches = Vec::new();
    let now_ms = core.reactor.wall_ms();
    walk_partitions(core, |id, partition| {
        add_stretches(&core.state(), id, partition, inputs, now_ms, &mut stretches);
    })
    .await;
    stretches
}

async fn merge_writer<B: Backend>(
    core: &Rc<Core<B>>,
    created_ms: i64,
) -> Result<SegmentWriter<'_, B>, MaintainError> {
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

/// Whether the new segments cover what the old ones did: nothing may be deleted otherwise.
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
            return Err(ReadError::new(0, reason).into());
        }
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Stretches of partitions, in bytes; those of partition 7 are compacted.
    #[track_caller]
    fn check(stretches: &[(u32, u64)], want: &[&[(u32, u64)]]) {
        let stretch = |(at, (partition, bytes)): (usize, &(u32, u64))| {
            let run = RunRef {
                base_offset: Offset(at as u64),
                end_offset: Offset(at as u64 + 1),
                file: FileNumber(0),
                max_timestamp_ms: 0,
                bytes: *bytes,
                first_entry: 0,
                entry_count: 1,
            };
            Stretch {
                partition: PartitionId(*partition),
                runs: vec![run],
                log_start: Offset(0),
                config: Arc::new(PartitionConfig { compact: *partition == 7, ..PartitionConfig::default() }),
                compact: false,
                compacted_to: Offset(0),
                tombstones_to: Offset(u64::MAX),
                log_end: Offset(99),
            }
        };
        let stretches: Vec<_> = stretches.iter().enumerate().map(stretch).collect();
        let each = |stretch: &&Stretch| (stretch.partition.0, stretch.bytes());
        let found: Vec<Vec<_>> =
            rounds(&stretches, 100).iter().map(|round| round.iter().map(each).collect()).collect();
        assert_eq!(found, want);
    }

    #[test]
    fn many_partitions_make_as_few_segments_as_one_of_them_needs() {
        check(&[], &[]);
        check(&[(1, 5), (2, 6), (3, 7)], &[&[(1, 5), (2, 6), (3, 7)]]);
        check(
            &[(1, 5), (1, 6), (2, 7), (3, 8), (3, 9), (3, 10), (4, 11)],
            &[&[(1, 5), (2, 7), (3, 8), (4, 11)], &[(1, 6), (3, 9)], &[(3, 10)]],
        );
    }

    #[test]
    fn large_and_compacted_partitions_keep_to_themselves() {
        check(
            &[(1, 5), (2, 100), (2, 6), (7, 8), (7, 9), (8, 10)],
            &[&[(1, 5), (2, 6), (8, 10)], &[(7, 8)], &[(7, 9)], &[(2, 100)]],
        );
    }
}
