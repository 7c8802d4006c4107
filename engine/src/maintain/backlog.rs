//! Measures how far maintenance is behind, for [backpressure](crate::scheduler::backpressure).

use thalweg_io::Backend;

use crate::maintain::choose::{due_compaction, is_sparse};
use crate::maintain::due::files_max;
use crate::maintain::walk::walk_partitions;
use crate::state::failures::Job;
use crate::state::{Core, SegmentState};
use crate::wal::ring::WalRing;

/// Segment backlog that slows no producer, in WAL files: enough for several sealing steps.
const TOLERATED_FILES: u64 = 8;
/// A large log tolerates one part in this many of its size as well.
const TOLERATED_ONE_IN: u64 = 16;

/// Appends slow down when more waits than two sealing steps take, and almost stop before the ring is full.
pub(crate) fn update_wal_backlog<B: Backend>(core: &Core<B>, wal: &WalRing) {
    let step_files = files_max(&core.config, wal.file_bytes, core.wal_files_max) as u64;
    let tolerated = (core.wal_files_max as u64).min(4 * step_files + 4) * wal.file_bytes / 2;
    let backlog =
        wal.full.len() as u64 * wal.file_bytes + wal.active.as_ref().map_or(0, |file| file.position);
    core.scheduler.backpressure.set_wal_backlog(backlog, tolerated);
}

/// Counts the bytes of segments that wait to be removed, rewritten or compacted. Work that maintenance can't
/// do, because it fails or lacks space, does not count: slowing producers would not help it.
pub(super) async fn update_segment_backlog<B: Backend>(core: &Core<B>) {
    let (mut backlog, mut tolerated) = (0, 0);
    if core.state().is_merging && core.state().partitions.has_compacted() {
        let now_ms = core.reactor.wall_ms();
        walk_partitions(core, |id, partition| {
            if let Some((_, due)) = due_compaction(&core.state(), id, partition, now_ms) {
                backlog += due.dirty_bytes;
                // Compaction waits for this much on purpose, because it rewrites the clean part each time.
                tolerated += 2 * due.clean_bytes;
            }
        })
        .await;
    }
    let state = core.state();
    let is_garbage = |segment: &&SegmentState| match segment.live_runs {
        _ if segment.arriving => false,
        0 => !state.failures.is_retrying(Job::Retain),
        _ => state.is_merging && is_sparse(segment, &core.config.segment),
    };
    let garbage = state.segments.values().filter(is_garbage);
    backlog +=
        garbage.map(|segment| segment.meta.batch_bytes.saturating_sub(segment.live_bytes)).sum::<u64>();
    let live_bytes: u64 = state.segments.values().map(|segment| segment.live_bytes).sum();
    tolerated += TOLERATED_FILES * state.wal.file_bytes + live_bytes / TOLERATED_ONE_IN;
    core.scheduler.backpressure.set_segment_backlog(backlog, tolerated);
}
