//! New segments take the place of WAL entries and of older segments, some partitions at a time:
//! a hundred thousand of them would hold commits up for tens of milliseconds.

use std::collections::BTreeSet;

use thalweg_io::{Backend, Reactor};

use crate::ids::{FileNumber, PartitionId, WalPosition};
use crate::maintain::walk::STEP_PARTITIONS;
use crate::planted::{Planted, planted};
use crate::segment::{Built, Run};
use crate::state::partitions::RunRef;
use crate::state::{SegmentState, State, StateCell};

/// Lets partitions refer to the runs of `built`, which the manifest has, and no longer to those
/// of `replaced`. Each partition changes over at once; what was trimmed or deleted meanwhile is
/// left out.
pub(super) async fn adopt<B: Backend>(
    reactor: &Reactor<B>,
    state: &StateCell,
    built: &[Built],
    replaced: &BTreeSet<FileNumber>,
) {
    let mut runs: Vec<(FileNumber, &Run)> =
        built.iter().flat_map(|built| built.runs.iter().map(|run| (built.meta.file, run))).collect();
    runs.sort_unstable_by_key(|(_, run)| (run.partition, run.base_offset));
    expect_segments(&mut state.borrow_mut(), built);
    let groups: Vec<_> = runs.chunk_by(|(_, a), (_, b)| a.partition == b.partition).collect();
    for step in groups.chunks(STEP_PARTITIONS) {
        step.iter().for_each(|runs| adopt_runs(&mut state.borrow_mut(), runs, replaced));
        reactor.yield_now().await;
    }
    let mut state = state.borrow_mut();
    for built in built {
        if let Some(segment) = state.segments.get_mut(&built.meta.file) {
            segment.arriving = false;
        }
    }
}

/// Drops sealed entries of `touched` partitions that lie before `floor`. They stay while their
/// bytes are cached: reads there need no disk.
pub(super) async fn drop_sealed_entries<B: Backend>(
    reactor: &Reactor<B>,
    state: &StateCell,
    touched: Vec<PartitionId>,
    floor: WalPosition,
) {
    let mut look = std::mem::take(&mut state.borrow_mut().lingering);
    look.extend(touched);
    look.sort_unstable();
    look.dedup();
    for step in look.chunks(STEP_PARTITIONS) {
        step.iter().for_each(|id| drop_sealed_entries_of(&mut state.borrow_mut(), *id, floor));
        reactor.yield_now().await;
    }
}

fn drop_sealed_entries_of(state: &mut State, id: PartitionId, floor: WalPosition) {
    let cached_from = state.cache.start().unwrap_or(WalPosition(u64::MAX));
    let Some(partition) = state.partitions.get_mut(id) else { return };
    while partition.tail.front().is_some_and(|e| e.position < floor && e.position < cached_from) {
        partition.tail.pop_front();
    }
    if partition.tail.is_empty() {
        partition.tail.shrink_to_fit();
    }
    if partition.tail.front().is_some_and(|entry| entry.position < floor) {
        state.lingering.push(id);
    }
}

/// Counts segments as wanted whole: adopting takes off what is not.
fn expect_segments(state: &mut State, built: &[Built]) {
    for Built { meta, created_ms, runs } in built {
        let live_bytes = runs.iter().map(|run| run.bytes).sum();
        let segment = SegmentState {
            live_bytes,
            live_runs: runs.len() as u32,
            arriving: true,
            ..SegmentState::new(meta.clone(), *created_ms, runs)
        };
        state.segments.insert(meta.file, segment);
    }
}

/// One partition's change over.
fn adopt_runs(state: &mut State, runs: &[(FileNumber, &Run)], replaced: &BTreeSet<FileNumber>) {
    let Some((_, first)) = runs.first() else { return };
    let partition = state.partitions.get_mut(first.partition);
    if let Some(partition) = partition
        && !replaced.is_empty()
    {
        partition.runs.retain(|run| !replaced.contains(&run.file));
        if partition.config.compact {
            // On a quiet shard the tail cache would serve what compaction removed indefinitely.
            let end = runs.iter().map(|(_, run)| run.end_offset).max().unwrap_or(first.end_offset);
            let compacted = partition.tail.partition_point(|entry| entry.end_offset() <= end);
            partition.tail.drain(..compacted);
        }
    }
    for (file, run) in runs {
        let created_ms = state.segments.get(file).map_or(i64::MAX, |segment| segment.created_ms);
        match state.partitions.get_mut(run.partition) {
            Some(partition) if run.end_offset > partition.log_start => {
                partition.add_run(RunRef::new(*file, run, created_ms));
            }
            _ => state.release_run(*file, run.bytes),
        }
    }
    // A truncation may have overtaken sealing. A merge that it overtakes starts over.
    let replica = state.partitions.get(first.partition).and_then(|partition| partition.replica.as_ref());
    if let Some(end) = replica.and_then(|replica| replica.truncated_to)
        && replaced.is_empty()
        && !planted(Planted::SealedRunNotClipped)
    {
        state.clip_runs(first.partition, end);
    }
}
