//! Switches partitions from WAL entries and old segments to new segments. It yields between steps, because
//! switching 100,000 partitions at once would stall commits for tens of milliseconds.

use std::collections::{BTreeMap, BTreeSet};

use thalweg_io::Reactor;

use crate::ids::{FileNumber, Offset, PartitionId, WalPosition};
use crate::maintain::walk::STEP_PARTITIONS;
use crate::planted::{Planted, planted};
use crate::segment::{Built, Run};
use crate::state::lifetime::Lifetime;
use crate::state::runs::{RunKind, RunRef};
use crate::state::{SegmentState, State, StateCell};

/// The segments that new ones replace. Empty if the new segments come from sealing.
#[derive(Default)]
pub(super) struct Replaced {
    pub files: BTreeSet<FileNumber>,
    /// Each partition's log start offset at the time of the copy, which omits the batches before it.
    pub log_starts: BTreeMap<PartitionId, Offset>,
}

/// Points the partitions at the runs of `built`, which must be in the manifest, instead of those of
/// `replaced`. Each partition switches atomically. Runs that were trimmed or deleted meanwhile are left out.
pub(super) async fn adopt(reactor: &Reactor, state: &StateCell, built: &[Built], replaced: &Replaced) {
    let mut runs: Vec<(FileNumber, &Run)> =
        built.iter().flat_map(|built| built.runs.iter().map(|run| (built.meta.file, run))).collect();
    runs.sort_unstable_by_key(|(_, run)| (run.partition, run.base_offset));
    expect_segments(&mut state.borrow_mut(), built);
    let groups: Vec<_> = runs.chunk_by(|(_, a), (_, b)| a.partition == b.partition).collect();
    for step in groups.chunks(STEP_PARTITIONS) {
        step.iter().for_each(|runs| adopt_runs(&mut state.borrow_mut(), runs, replaced, reactor.wall_ms()));
        reactor.yield_now().await;
    }
    let mut state = state.borrow_mut();
    for built in built {
        state.segments.update(built.meta.file, |segment| segment.arriving = false);
    }
}

/// Drops the sealed WAL entries before `floor` from the `touched` partitions. Entries stay while their bytes
/// are in the tail cache, because they can be read without disk I/O.
pub(super) async fn drop_sealed_entries(
    reactor: &Reactor,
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
    while let Some(entry) = partition.tail.pop_front_if(|entry| entry.position < floor.min(cached_from)) {
        assert!(partition.is_sealed(&entry), "a batch leaves the WAL only once it is sealed or trimmed");
    }
    if partition.tail.is_empty() {
        partition.tail.shrink_to_fit();
    }
    if partition.tail.front().is_some_and(|entry| entry.position < floor) {
        state.lingering.push(id);
    }
}

/// Registers the new segments as fully live. Adoption then subtracts the runs that are no longer needed.
fn expect_segments(state: &mut State, built: &[Built]) {
    for Built { meta, created_ms, runs } in built {
        let lifetime = Lifetime::of_runs(&state.partitions, runs);
        let segment = SegmentState::new(meta.clone(), *created_ms, lifetime, runs);
        state.segments.insert(SegmentState { arriving: true, ..segment });
    }
}

/// A merged run that stores an arrival time has no oldest time, so it inherits that of the run it replaces.
fn new_run(state: &State, file: FileNumber, run: &Run, now_ms: i64) -> RunRef {
    let Some(segment) = state.segments.get(file) else { unreachable!("the segment is expected") };
    let new = RunRef::new(file, run, segment.meta.kind, segment.created_ms);
    let partition = state.partitions.get(run.partition).filter(|_| new.kind == RunKind::Merged);
    // A stored oldest time may be an arrival, so only the batches tell the oldest timestamp.
    if partition.is_some_and(|it| it.config.expire_by_timestamp) {
        return RunRef { oldest_ms: 0, ..new };
    }
    let old = partition
        .filter(|_| new.late_s > 0)
        .and_then(|it| it.runs.get(it.runs.partition_point(|old| old.end_offset <= run.base_offset)));
    old.map_or(new, |old| RunRef { oldest_ms: old.oldest_ms.min(now_ms), ..new })
}

/// Switches one partition to its new runs.
fn adopt_runs(state: &mut State, runs: &[(FileNumber, &Run)], replaced: &Replaced, now_ms: i64) {
    let Some((_, first)) = runs.first() else { return };
    let new = Vec::from_iter(runs.iter().map(|(file, run)| new_run(state, *file, run, now_ms)));
    let partition = state.partitions.get_mut(first.partition);
    if let Some(partition) = partition
        && !replaced.files.is_empty()
    {
        partition.runs.remove_segments(|file| replaced.files.contains(&file));
        if partition.config.compact {
            // On a quiet shard the tail cache would serve what compaction removed indefinitely.
            let end = runs.iter().map(|(_, run)| run.end_offset).max().unwrap_or(first.end_offset);
            let compacted = partition.tail.partition_point(|entry| entry.end_offset() <= end);
            partition.tail.drain(..compacted);
        }
    }
    let copied_from = replaced.log_starts.get(&first.partition).copied().unwrap_or_default();
    for run in new {
        add_run(state, first.partition, run, copied_from);
    }
    // The replica may have been truncated during sealing. A merge starts over in that case instead.
    let replica = state.partitions.get(first.partition).and_then(|partition| partition.replica.as_ref());
    if let Some(end) = replica.and_then(|replica| replica.truncated_to)
        && replaced.files.is_empty()
        && !planted(Planted::SealedRunNotClipped)
    {
        state.clip_runs(first.partition, end);
    }
}

/// Gives a partition a run whose first batch holds `copied_from` or a later offset.
fn add_run(state: &mut State, id: PartitionId, run: RunRef, copied_from: Offset) {
    let Some(partition) = state.partitions.get_mut(id) else {
        return state.release_run(id, run, Offset(0), None);
    };
    let (log_start, within_ms) = (partition.log_start, partition.config.segment_age_max_ms);
    if run.end_offset <= log_start {
        return state.release_run(id, run, Offset(0), within_ms);
    }
    partition.runs.insert(run);
    if run.base_offset.max(copied_from) < log_start {
        let bytes = run.bytes_before(log_start) - run.bytes_before(copied_from);
        state.segments.remove_records(run.file, within_ms, |segment| segment.trimmed_bytes += bytes);
    }
    // This run may have replaced one that kept small segments from being merged.
    let at = partition.runs.starting_at(run.base_offset).unwrap_or_default();
    let neighbours =
        [at.checked_sub(1), Some(at + 1)].into_iter().flatten().filter_map(|at| partition.runs.get(at));
    for neighbour in neighbours.filter(|_| run.kind == RunKind::Merged) {
        if state.segments.get(neighbour.file).is_some_and(|segment| segment.is_isolated) {
            state.segments.update(neighbour.file, |segment| segment.is_isolated = false);
        }
    }
}
