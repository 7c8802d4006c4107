//! Finds the partitions that are due for compaction, and the segments to rewrite for them.
//!
//! While the disk is busy, a small partition waits until the other partitions' records in its segments have
//! expired. It waits no longer than `max.compaction.lag.ms`, `segment.ms` or half of
//! `maintenance.purge_within_ms` allow.

use std::collections::BTreeSet;

use crate::config::PartitionSettings;
use crate::config::memory::KEYS_MAX;
use crate::config::trigger::Backlog;
use crate::ids::{FileNumber, Offset, PartitionId};
use crate::maintain::ages::Ages;
use crate::maintain::layout::erasable_to;
use crate::maintain::policy::{Job, Reason};
use crate::maintain::regroup::{has_room_to_copy, is_minor_in_promoted};
use crate::maintain::space::Space;
use crate::maintain::walk::walk_partitions;
use crate::record::is_ahead;
use crate::state::partitions::Partition;
use crate::state::runs::{RunKind, RunRef};
use crate::state::{Core, SegmentState, State};

/// The most unpacked bytes of dirty runs that one compaction takes, unless the partition has more clean bytes
/// than that. It also limits how much the compaction copies of other partitions.
pub(super) const NEW_BYTES_MAX: u64 = 1 << 30;
/// The same for a run that may be about to end, so that even a short one completes a step.
const SHORT_RUN_NEW_BYTES_MAX: u64 = 32 << 20;

/// The leading runs that compaction may process. They end before the first run that has a record younger than
/// the compaction lag, or that must not change yet, as when it still awaits upload.
pub(super) fn ripe_runs<'a>(
    state: &State,
    id: PartitionId,
    partition: &'a Partition,
    now_ms: i64,
) -> &'a [RunRef] {
    let PartitionSettings { compact, compact_lag_ms, .. } = partition.config.values;
    if !compact || state.compaction.get(&id).is_some_and(|grace| grace.is_disabled) {
        return &[];
    }
    let compact_lag_ms = if state.erasure.targets.contains_key(&id) { 0 } else { compact_lag_ms };
    let (retention_limit, expiry_ms) = (state.retention_limit(id, partition), state.clock.expiry_at(now_ms));
    let ages = Ages::new(state, partition, now_ms);
    let is_ripe = |run: &&RunRef| {
        let old = || ages.of_run(run) <= expiry_ms.saturating_sub_unsigned(compact_lag_ms);
        (compact_lag_ms == 0 || old()) && run.end_offset <= retention_limit && !run.is_page()
    };
    let runs = &partition.runs[..partition.runs.iter().take_while(is_ripe).count()];
    let Some(last) = runs.last() else { return runs };
    let limit = state.derived.removable_to(id, &partition.name, last.end_offset);
    &runs[..runs.partition_point(|run| run.end_offset <= limit)]
}

/// The first offset that compaction has not scanned.
fn dirty_from(state: &State, id: PartitionId, partition: &Partition) -> Offset {
    state.compaction.get(&id).map_or(Offset(0), |it| it.searched_to).max(partition.compacted_to)
}

/// The stored bytes of the clean and of the dirty ones among a partition's `runs`.
pub(super) fn stored_bytes(
    state: &State,
    id: PartitionId,
    partition: &Partition,
    runs: &[RunRef],
) -> (u64, u64) {
    let from = dirty_from(state, id, partition);
    let (clean, dirty) = runs.split_at(runs.partition_point(|run| run.end_offset <= from));
    (bytes(clean), bytes(dirty))
}

/// The clean and dirty bytes of `runs`, and the age of the dirty ones. It counts unpacked bytes, because
/// clean runs are often compressed better, and would otherwise be rewritten too often.
fn backlog(state: &State, runs: &[RunRef], compacted_to: Offset, now_ms: i64) -> Backlog {
    let (clean, dirty) = runs.split_at(runs.partition_point(|run| run.end_offset <= compacted_to));
    let dirty_since_ms = |run: &RunRef| match run.kind {
        // A merged segment has the age of its newest input.
        RunKind::Merged => Some(run.oldest_ms),
        _ => state.segments.get(run.file).map(|segment| segment.created_ms),
    };
    // A time from a clock that was ahead must not postpone the compaction.
    let age_of =
        |since_ms| if is_ahead(since_ms, now_ms) { i64::MAX } else { now_ms.saturating_sub(since_ms) };
    let age_ms = dirty.first().and_then(dirty_since_ms).map_or(0, age_of);
    Backlog {
        clean_bytes: clean.iter().map(RunRef::unpacked_bytes).sum(),
        dirty_bytes: dirty.iter().map(RunRef::unpacked_bytes).sum(),
        dirty_age_ms: age_ms.try_into().unwrap_or(0),
    }
}

fn bytes(runs: &[RunRef]) -> u64 {
    runs.iter().map(|run| run.bytes).sum()
}

/// The runs for one compaction: all clean ones, and dirty ones up to `new_bytes_max`, but at least one. One
/// scan takes all their keys, so no run is copied without being compacted. Under a memory limit it needs
/// several passes for that. Fewer runs would rewrite the clean ones far more often.
fn taken_at_once(runs: &[RunRef], compacted_to: Offset, new_bytes_max: u64) -> &[RunRef] {
    let (old, new) = runs.split_at(runs.partition_point(|run| run.end_offset <= compacted_to));
    let Some(first) = new.first() else { return runs };
    let mut new_bytes = 0;
    let fits = |run: &&RunRef| {
        new_bytes += run.unpacked_bytes();
        new_bytes <= new_bytes_max && run.end_offset.0 - first.base_offset.0 <= KEYS_MAX as u64
    };
    &runs[..old.len() + new.iter().take_while(fits).count().max(1)]
}

/// How long compaction waits before it takes a minor run out of a promoted segment, ms. That also copies the
/// segment's other runs, which slows commits on a busy device. Retention may remove those runs meanwhile.
pub(super) fn patience_ms(core: &Core) -> u64 {
    if has_room_to_copy(core, &core.state()) { 0 } else { core.mailbox.maintenance().purge_within_ms / 2 }
}

/// The runs that compaction may take and their sizes, if a partition is due for it.
pub(super) fn due_compaction<'a>(
    state: &State,
    id: PartitionId,
    partition: &'a Partition,
    now_ms: i64,
    patience_ms: u64,
) -> Option<(&'a [RunRef], Backlog)> {
    let runs = ripe_runs(state, id, partition, now_ms);
    let trigger = state.triggers.get(&id).copied().unwrap_or_default();
    let backlog_of = |runs: &[RunRef]| backlog(state, runs, dirty_from(state, id, partition), now_ms);
    // At a deadline no run waits. Otherwise each would reach it alone, and have all clean runs rewritten.
    let deadlines = [partition.config.segment_age_max_ms, trigger.dirty_age_max_ms];
    let is_overdue = || deadlines.into_iter().flatten().any(|it| backlog_of(runs).dirty_age_ms >= it);
    let waits = |run: &RunRef| patience_ms > 0 && is_minor_in_promoted(state, run, patience_ms, now_ms);
    let runs = &runs[..runs.iter().position(waits).filter(|_| !is_overdue()).unwrap_or(runs.len())];
    let backlog = backlog_of(runs);
    trigger.is_due(backlog, partition.config.segment_age_max_ms).then_some((runs, backlog))
}

/// The offset before which a partition is known to have neither superseded values nor tombstones.
pub(super) fn erased_to(state: &State, id: PartitionId) -> Offset {
    state.compaction.get(&id).map_or(Offset(0), |it| it.erased_to)
}

/// As [`due_compaction`], during an erasure. A tombstone may need a second compaction.
fn due_erasure<'a>(
    state: &State,
    id: PartitionId,
    partition: &'a Partition,
    now_ms: i64,
) -> Option<(&'a [RunRef], Backlog)> {
    let (target, runs) = (state.erasure.targets.get(&id)?, ripe_runs(state, id, partition, now_ms));
    let runs = &runs[..runs.partition_point(|run| run.base_offset < target.end)];
    let (from, end) = (dirty_from(state, id, partition), target.end.min(runs.last()?.end_offset));
    let tombstones_to = erasable_to(state, id, partition).min(end).min(partition.compacted_to);
    let is_due = from < end || erased_to(state, id).max(target.tried_to) < tombstones_to;
    is_due.then(|| (runs, backlog(state, runs, from, now_ms)))
}

/// The segment, if a compaction may take it. An erasure does not wait for the retry of a failed rewrite.
fn available(state: &State, file: FileNumber, now_ms: i64) -> Option<&SegmentState> {
    state
        .segments
        .get(file)
        .filter(|it| it.is_available(now_ms) || state.erasure.is_running && it.is_settled())
}

/// The segments of some partitions that are due.
#[derive(Default)]
pub(super) struct Compaction {
    inputs: BTreeSet<FileNumber>,
    /// The live bytes of the inputs, and the part of them that belongs to the due partitions.
    input_bytes: u64,
    due_bytes: u64,
    /// See [`patience_ms`].
    patience_ms: u64,
    /// The most dirty bytes of a partition, unless it has more clean ones.
    new_bytes_max: u64,
    /// Whether any partition is due, and whether one was left out for lack of space.
    pub is_due: bool,
    pub lacks_space: bool,
}

impl Compaction {
    /// Collects the partitions that are due. They are compacted together, because each would otherwise copy
    /// the others out of the segments that they share.
    pub(super) async fn collect(core: &Core, space: Space) -> Compaction {
        let mut compaction = Compaction::default();
        if core.state().partitions.has_compacted() {
            let now_ms = core.reactor.wall_ms();
            compaction.patience_ms = patience_ms(core);
            let may_end = core.is_closing() || core.state().ending.is_early(core.reactor.now());
            let is_short = may_end && !core.state().erasure.is_running;
            compaction.new_bytes_max = if is_short { SHORT_RUN_NEW_BYTES_MAX } else { NEW_BYTES_MAX };
            walk_partitions(core, |id, it| compaction.add(&core.state(), id, it, space, now_ms)).await;
        }
        compaction
    }

    fn add(&mut self, state: &State, id: PartitionId, partition: &Partition, space: Space, now_ms: i64) {
        if self.input_bytes >= NEW_BYTES_MAX {
            return;
        }
        let due = match state.erasure.is_running {
            true => due_erasure(state, id, partition, now_ms),
            false => due_compaction(state, id, partition, now_ms, self.patience_ms),
        };
        let Some((runs, backlog)) = due else { return };
        self.is_due = true;
        // Copying other partitions uses credit, which appends earn. A partition with a deadline needs none.
        let has_deadline = partition.config.segment_age_max_ms.is_some()
            || state.triggers.get(&id).is_some_and(|trigger| trigger.dirty_age_max_ms.is_some());
        let may_copy = state.segments.compaction_credit >= 0 || has_deadline || state.erasure.is_running;
        // Clean runs are rewritten each time, so take as many dirty bytes, if there is space for both.
        for new_bytes_max in [self.new_bytes_max.max(backlog.clean_bytes), self.new_bytes_max] {
            let runs = taken_at_once(runs, dirty_from(state, id, partition), new_bytes_max);
            let new = runs.iter().filter(|run| !self.inputs.contains(&run.file));
            let available = |run: &RunRef| available(state, run.file, now_ms);
            let Some(segments) = new.map(available).collect::<Option<Vec<_>>>() else { continue };
            let input_bytes = self.input_bytes + segments.iter().map(|it| it.live_bytes).sum::<u64>();
            let due_bytes = self.due_bytes + bytes(runs);
            // Beyond this limit, other partitions are moved out first, a few segments at a time.
            let written = input_bytes.min(due_bytes + NEW_BYTES_MAX);
            self.lacks_space |= !space.has_room_for(written);
            if space.has_room_for(written) && (may_copy || input_bytes <= due_bytes) {
                self.inputs.extend(segments.iter().map(|segment| segment.meta.file));
                (self.input_bytes, self.due_bytes) = (input_bytes, due_bytes);
                return;
            }
        }
    }

    /// The next step towards this compaction, unless its segments have changed since they were collected.
    pub(super) fn job(&self, state: &State, now_ms: i64) -> Option<Job> {
        let sizes = &state.segments.sizes;
        let inputs =
            self.inputs.iter().map(|file| available(state, *file, now_ms)).collect::<Option<Vec<_>>>()?;
        let first = |count: usize, wanted: &dyn Fn(&SegmentState) -> bool| {
            let files = inputs.iter().filter(|it| wanted(it)).take(count).map(|it| it.meta.file);
            Some(Vec::from_iter(files)).filter(|files| !files.is_empty())
        };
        // A merge holds scattered segments in memory, and a compaction may take too many for that.
        let fan_in = sizes.config.merge_fan_in as usize;
        let scattered = first(sizes.seal_files.min(fan_in), &|segment| segment.is_scattered(sizes));
        let bystander_bytes = self.input_bytes.saturating_sub(self.due_bytes);
        let is_shared = |it: &SegmentState| it.live_runs > 1 && it.live_bytes > sizes.pack_bytes;
        let shared = || first(fan_in, &is_shared).filter(|_| bystander_bytes > NEW_BYTES_MAX);
        if let Some(files) = scattered.or_else(shared) {
            return Some(Job::Rewrite(files, Reason::Regroup));
        }
        // Partitions that are not compacted are moved out only once, so they need no credit.
        let keyed_bytes = inputs.iter().filter(|it| it.lifetime.is_keyed()).map(|it| it.live_bytes).sum();
        let reason = Reason::Compact { bystander_bytes: bystander_bytes.min(keyed_bytes) };
        Some(Job::Rewrite(first(usize::MAX, &|_| true)?, reason))
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::record::Savings;

    #[test]
    fn a_compaction_takes_what_was_compacted_and_a_part_of_what_is_new() {
        let runs = Vec::from_iter((0..9).map(|at| RunRef::example(at..at + 1, at, 10, 0)));
        let taken =
            |compacted_to, new_bytes_max| taken_at_once(&runs, Offset(compacted_to), new_bytes_max).len();
        assert_eq!(taken(0, 39), 3);
        assert_eq!(taken(4, 39), 7);
        assert_eq!(taken(4, 0), 5, "one at least, however long");
        assert_eq!(taken(0, u64::MAX), 9);
        let packed = Vec::from_iter(runs.iter().map(|run| RunRef { savings: Savings::of(9), ..*run }));
        assert_eq!(taken_at_once(&packed, Offset(0), 39).len(), 2, "it counts unpacked bytes");
    }

    #[test]
    fn it_takes_no_more_records_than_it_can_remember_keys() {
        let half = KEYS_MAX as u64 / 2;
        let runs = Vec::from_iter((0..9).map(|at| RunRef::example(at * half..(at + 1) * half, at, 10, 0)));
        assert_eq!(taken_at_once(&runs, Offset(half), u64::MAX).len(), 3);
    }
}
