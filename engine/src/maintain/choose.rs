//! Which segments to rewrite next: shared ones of short runs, which become fewer, those with little live
//! data, those of partitions whose keys were written over, and scattered ones.

use std::collections::BTreeSet;

use thalweg_io::{Backend, Nanos};

use crate::config::trigger::Backlog;
use crate::config::{PartitionConfig, SegmentConfig};
use crate::ids::{FileNumber, Offset, PartitionId};
use crate::maintain::headroom::headroom;
use crate::maintain::regroup::{inputs_max, pick_regroup};
use crate::maintain::setbacks::Setbacks;
use crate::maintain::walk::walk_partitions;
use crate::manifest::{SegmentKind, SegmentMeta};
use crate::state::partitions::{Partition, RunRef};
use crate::state::{Core, SegmentState, State};

/// Bytes of new runs that one compaction looks at, if no more are compacted already: what is behind the keys
/// that it remembers is copied for nothing.
pub(super) const NEW_BYTES_MAX: u64 = 1 << 30;

/// What may be rewritten at present.
pub(super) struct Scope<'a> {
    setbacks: &'a Setbacks,
    now: Nanos,
    /// Bytes that are free on the disk.
    free_bytes: u64,
    /// Those of them that the log may soon need for itself.
    reserve: u64,
}

impl<'a> Scope<'a> {
    pub(super) fn new<B: Backend>(core: &Core<B>, setbacks: &'a Setbacks) -> Scope<'a> {
        // The log goes first: it may need a file while this is written, and another soon after.
        let reserve = 2 * core.state().wal.file_bytes + headroom(core, &core.state());
        let free_bytes = core.reactor.with_backend(|backend| backend.free_bytes()).unwrap_or(u64::MAX);
        Scope { setbacks, now: core.reactor.now(), free_bytes, reserve }
    }

    /// Whether a rewrite of `file` failed recently.
    pub(super) fn has_failed(&self, file: FileNumber) -> bool {
        self.setbacks.rests(file, self.now)
    }

    fn has(&self, segment: &SegmentState) -> bool {
        segment.is_settled() && !self.has_failed(segment.meta.file)
    }

    /// Whether all of `files` may be rewritten at once.
    fn has_all(&self, state: &State, files: &[FileNumber]) -> bool {
        let known = || files.iter().filter_map(|file| state.segments.get(file));
        let live_bytes = known().map(|segment| segment.live_bytes).sum();
        let batch_bytes = known().map(|segment| segment.meta.batch_bytes).sum();
        self.fits(live_bytes, batch_bytes)
            && known().filter(|segment| self.has(segment)).count() == files.len()
    }

    /// Whether what is live of segments fits on the disk beside them.
    pub(super) fn fits(&self, live_bytes: u64, batch_bytes: u64) -> bool {
        // What frees more than it takes may take the last.
        let reserve = if live_bytes < batch_bytes / 2 { 0 } else { self.reserve };
        live_bytes <= self.free_bytes.saturating_sub(reserve)
    }
}

/// Which segments to rewrite next, if any: too many shared ones with short runs, or one with little
/// live data.
fn pick(state: &State, config: &SegmentConfig, scope: &Scope<'_>) -> Option<Vec<FileNumber>> {
    let free = state.segments.values().filter(|segment| scope.has(segment));
    let mut short: Vec<_> = free
        .clone()
        .filter(|segment| has_short_runs(&segment.meta, config.run_bytes_min))
        .map(|segment| segment.meta.file)
        .collect();
    let fan_in = config.merge_fan_in as usize;
    if short.len() >= fan_in {
        short.sort_unstable();
        short.truncate(fan_in);
        if scope.has_all(state, &short) {
            return Some(short);
        }
    }
    let sparse = free.filter(|segment| {
        is_sparse(segment, config) && scope.fits(segment.live_bytes, segment.meta.batch_bytes)
    });
    Some(vec![sparse.min_by_key(|segment| segment.meta.file)?.meta.file])
}

/// Whether so little of a segment is live that it should be rewritten.
pub(super) fn is_sparse(segment: &SegmentState, config: &SegmentConfig) -> bool {
    // The sizes come from the disk, and could overflow 64 bits.
    u128::from(segment.live_bytes) * 100
        < u128::from(segment.meta.batch_bytes) * u128::from(config.live_percent_min)
}

/// Whether merging a segment with others is worth writing each of its bytes once more.
fn has_short_runs(meta: &SegmentMeta, run_bytes_min: u64) -> bool {
    meta.kind == SegmentKind::Shared && meta.batch_bytes / u64::from(meta.runs.max(1)) < run_bytes_min
}

/// The runs that compaction may look at: from the first on, up to one with a record that is too young, or
/// that is kept nowhere else though it has to be.
pub(super) fn ripe_runs<'a>(
    state: &State,
    id: PartitionId,
    partition: &'a Partition,
    now_ms: i64,
) -> &'a [RunRef] {
    let PartitionConfig { compact, compact_lag_ms, .. } = *partition.config;
    let retention_limit = state.retention_limit(id, partition);
    let ripe = |run: &RunRef| {
        let old = || state.newest_ms(run, now_ms) <= now_ms.saturating_sub_unsigned(compact_lag_ms);
        (compact_lag_ms == 0 || old()) && run.end_offset <= retention_limit
    };
    let is_disabled = state.compaction.get(&id).is_some_and(|grace| grace.is_disabled);
    let count = partition.runs.iter().take_while(|run| compact && !is_disabled && ripe(run)).count();
    let runs = &partition.runs[..count];
    let Some(last) = runs.last() else { return runs };
    let limit = state.derived.removable_to(id, &partition.name, last.end_offset);
    &runs[..runs.partition_point(|run| run.end_offset <= limit)]
}

/// Where the records start that compaction has not looked at.
fn dirty_from(state: &State, id: PartitionId, partition: &Partition) -> Offset {
    state.compaction.get(&id).map_or(Offset(0), |it| it.searched_to).max(partition.compacted_to)
}

/// What compaction could take of `runs`.
fn backlog(state: &State, runs: &[RunRef], compacted_to: Offset, now_ms: i64) -> Backlog {
    let (clean, dirty) = runs.split_at(runs.partition_point(|run| run.end_offset <= compacted_to));
    let bytes = |runs: &[RunRef]| runs.iter().map(|run| run.bytes).sum();
    let oldest = dirty.first().and_then(|run| state.segments.get(&run.file));
    let age_ms = oldest.map_or(0, |segment| now_ms.saturating_sub(segment.created_ms));
    Backlog {
        clean_bytes: bytes(clean),
        dirty_bytes: bytes(dirty),
        dirty_age_ms: age_ms.try_into().unwrap_or(0),
    }
}

/// Those of `runs` that are compacted at once: all that were before, and new ones up to `new_bytes_max`,
/// but one at least.
fn taken_at_once(runs: &[RunRef], compacted_to: Offset, new_bytes_max: u64) -> &[RunRef] {
    let mut new = 0;
    let fits = |run: &&RunRef| {
        let before = new;
        new += if run.end_offset > compacted_to { run.bytes } else { 0 };
        before == 0 || new <= new_bytes_max
    };
    &runs[..runs.iter().take_while(fits).count()]
}

/// The runs that compaction may take and their sizes, if a partition is due for it.
pub(super) fn due_compaction<'a>(
    state: &State,
    id: PartitionId,
    partition: &'a Partition,
    now_ms: i64,
) -> Option<(&'a [RunRef], Backlog)> {
    let runs = ripe_runs(state, id, partition, now_ms);
    let trigger = state.triggers.get(&id).copied().unwrap_or_default();
    let backlog = backlog(state, runs, dirty_from(state, id, partition), now_ms);
    trigger.is_due(backlog, partition.config.segment_age_max_ms).then_some((runs, backlog))
}

/// The segments to rewrite so that a partition is compacted, if it is worth it and they may be.
fn to_compact(
    state: &State,
    id: PartitionId,
    partition: &Partition,
    now_ms: i64,
    scope: &Scope<'_>,
) -> Option<Vec<FileNumber>> {
    let (runs, _) = due_compaction(state, id, partition, now_ms)?;
    let taken = |new_bytes_max| {
        let runs = taken_at_once(runs, dirty_from(state, id, partition), new_bytes_max);
        let files: BTreeSet<_> = runs.iter().map(|run| run.file).collect();
        let files = Vec::from_iter(files);
        scope.has_all(state, &files).then_some(files)
    };
    // What is old is written anew each time, so as much new comes with it, if there is room for both.
    let old = runs.iter().filter(|run| run.end_offset <= partition.compacted_to);
    let old_bytes = old.map(|run| run.bytes).sum();
    taken(NEW_BYTES_MAX.max(old_bytes)).or_else(|| taken(NEW_BYTES_MAX))
}

/// Which segments to rewrite next, if any. Regrouping comes last, because it frees nothing.
pub(super) async fn pick_merge<B: Backend>(core: &Core<B>, setbacks: &Setbacks) -> Option<Vec<FileNumber>> {
    let scope = Scope::new(core, setbacks);
    let picked = pick(&core.state(), &core.config.segment, &scope);
    if picked.is_some() {
        return picked;
    }
    let Some(inputs) = pick_compaction(core, &scope).await else {
        let inputs = pick_regroup(core, |segment| scope.has(segment))?;
        // The disk may have room for only one.
        let fits = |inputs: &&[FileNumber]| scope.has_all(&core.state(), inputs);
        return [&inputs[..], &inputs[..1]].into_iter().find(fits).map(Vec::from);
    };
    // A compaction may take more segments than fit in memory, so the scattered ones are regrouped first.
    let scattered = inputs.iter().filter(|file| core.state().is_scattered(&core.config.segment, **file));
    let scattered: Vec<_> = scattered.take(inputs_max(core)).copied().collect();
    Some(if scattered.is_empty() { inputs } else { scattered })
}

/// The segments of the first partition whose keys were written over.
async fn pick_compaction<B: Backend>(core: &Core<B>, scope: &Scope<'_>) -> Option<Vec<FileNumber>> {
    if !core.state().partitions.has_compacted() {
        return None;
    }
    let now_ms = core.reactor.wall_ms();
    let mut first = None;
    walk_partitions(core, |id, partition| {
        if first.is_none() && to_compact(&core.state(), id, partition, now_ms, scope).is_some() {
            first = Some(id);
        }
    })
    .await;
    // What is taken now is decided now.
    let (state, id) = (core.state(), first?);
    to_compact(&state, id, state.partitions.get(id)?, now_ms, scope)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_compaction_takes_what_was_compacted_and_a_part_of_what_is_new() {
        let run = |at: u64| RunRef {
            base_offset: Offset(at),
            end_offset: Offset(at + 1),
            file: FileNumber(at),
            max_timestamp_ms: 0,
            bytes: 10,
            first_entry: 0,
            entry_count: 1,
        };
        let runs: Vec<_> = (0..9).map(run).collect();
        let taken =
            |compacted_to, new_bytes_max| taken_at_once(&runs, Offset(compacted_to), new_bytes_max).len();
        assert_eq!(taken(0, 39), 3);
        assert_eq!(taken(4, 39), 7);
        assert_eq!(taken(4, 0), 5, "one at least, however long");
        assert_eq!(taken(0, u64::MAX), 9);
    }
}
