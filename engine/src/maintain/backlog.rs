//! Measures how far maintenance is behind, for [backpressure](crate::scheduler::backpressure).

use crate::maintain::dirty::{NEW_BYTES_MAX, due_compaction, patience_ms, stored_bytes};
use crate::maintain::space::Space;
use crate::maintain::walk::walk_partitions;
use crate::state::failures::Job;
use crate::state::{Core, State};

/// Segment backlog that slows no producer, in WAL files: enough for several sealing steps.
const TOLERATED_FILES: u64 = 8;
/// A large log tolerates one part in this many of its size as well.
const TOLERATED_ONE_IN: u64 = 16;

/// Appends slow down when the backlog exceeds two sealing steps, and almost stop before the ring is full.
pub(crate) fn update_wal_backlog(core: &Core, state: &State) {
    let (wal, step_files) = (&state.wal, state.segments.sizes.seal_files as u64);
    let limit = (core.wal_files_max as u64).min(4 * step_files + 4) * wal.file_bytes;
    // Sealing a file at an even pace may take as long as filling the next.
    let tolerated = (limit / 2).max(2 * wal.file_bytes);
    let backlog = wal.full.iter().map(|file| file.listed_len).sum::<u64>()
        + wal.active.as_ref().map_or(0, |file| file.position.min(wal.file_bytes));
    core.scheduler.backpressure.set_wal_backlog(backlog, tolerated, limit);
}

/// Counts the bytes of segments that wait to be removed, rewritten or compacted. Work that maintenance can't
/// do, because it fails or lacks space, is *blocked*: slowing producers would not help it.
pub(super) async fn update_segment_backlog(core: &Core) {
    let space = Space::measure(core);
    let (mut backlog, mut blocked, mut tolerated) = (0u64, 0u64, 0u64);
    let mut count = |bytes: u64, is_possible: bool| {
        let sum = if is_possible { &mut backlog } else { &mut blocked };
        *sum = sum.saturating_add(bytes);
    };
    if core.state().partitions.has_compacted() {
        let (now_ms, patience_ms) = (core.reactor.wall_ms(), patience_ms(core));
        walk_partitions(core, |id, partition| {
            let state = core.state();
            let Some((runs, _)) = due_compaction(&state, id, partition, now_ms, patience_ms) else {
                return;
            };
            let mut segments = runs.iter().filter_map(|run| state.segments.get(run.file));
            let may_start = state.segments.compaction_credit >= 0 && segments.all(|it| it.backoff.is_none());
            let (clean_bytes, dirty_bytes) = stored_bytes(&state, id, partition, runs);
            let input = clean_bytes + dirty_bytes.min(NEW_BYTES_MAX);
            count(dirty_bytes, may_start && space.has_room_for(input));
            // Compaction waits for dirty bytes on purpose, because it rewrites the clean ones each time.
            tolerated += 2 * clean_bytes;
        })
        .await;
    }
    let state = core.state();
    let totals = state.segments.totals();
    count(totals.dead_bytes, !state.failures.is_retrying(Job::Retain));
    count(totals.sparse_bytes.saturating_sub(totals.blocked_bytes), !space.is_short);
    count(totals.blocked_bytes, false);
    tolerated += totals.kept_bytes / TOLERATED_ONE_IN + TOLERATED_FILES * state.wal.file_bytes;
    core.scheduler.backpressure.set_segment_backlog(backlog, blocked, tolerated);
}
