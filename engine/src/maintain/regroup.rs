//! Writing each byte once with many partitions too.
//!
//! Sealing copies a WAL file that many partitions share into a segment sorted by partition. While commits
//! keep the device busy that would halve their throughput, so the file is promoted in place, as a *scattered*
//! segment. A merge *regroups* it when the device has room again, or when readers need it.

use thalweg_io::{Backend, Nanos};

use crate::config::SegmentConfig;
use crate::ids::FileNumber;
use crate::maintain::due::files_max;
use crate::state::{Core, SegmentState, State};
use crate::wal::ring::WalFile;

/// Each batch of a scattered segment takes an index entry of 48 bytes, and a read of 4 KiB.
const BATCH_BYTES_MIN: u64 = 1 << 10;
/// The device has room when it has not been busy for this long, µs.
const BUSY_FOR_US: u64 = 2_000_000;
/// After a read from a scattered segment, no more of them are made for this long, µs.
const NEEDED_FOR_US: u64 = 30_000_000;

/// The scattered segment that readers have read last, if that was recent.
fn being_read(state: &State, now: Nanos) -> Option<FileNumber> {
    state.scattered.last_read.filter(|(_, at)| now < at.plus_us(NEEDED_FOR_US)).map(|(file, _)| file)
}

/// Whether a full file is promoted however many partitions share it.
pub(super) fn may_scatter(config: &SegmentConfig, state: &State, file: &WalFile, now: Nanos) -> bool {
    // Compaction would rewrite the file soon anyway.
    let is_compacted = |id| state.partitions.get(id).is_some_and(|partition| partition.config.compact);
    let may_merge = config.run_bytes_min > 0;
    config.promote_partitions_max > 0
        && may_merge
        && file.was_busy
        && being_read(state, now).is_none()
        && file.batch_bytes >= BATCH_BYTES_MIN * file.batches
        // Each run takes memory.
        && file.batch_bytes >= config.run_bytes_min.saturating_mul(file.touched.len() as u64)
        && !(state.partitions.has_compacted() && file.touched.iter().copied().any(is_compacted))
}

/// How many scattered segments one merge takes. It holds them in memory, as sealing holds WAL files.
pub(super) fn inputs_max<B: Backend>(core: &Core<B>) -> usize {
    let files = files_max(&core.config, core.state().wal.file_bytes, core.wal_files_max);
    files.min(core.config.segment.merge_fan_in as usize)
}

/// The segments to regroup next, among those that `is_free` accepts: from the one that readers are at, or
/// else the newest, which retention keeps longest.
pub(super) fn pick_regroup<B: Backend>(
    core: &Core<B>,
    is_free: impl Fn(&SegmentState) -> bool,
) -> Option<Vec<FileNumber>> {
    let (state, now) = (core.state(), core.reactor.now());
    let read = being_read(&state, now).filter(|file| state.is_scattered(&core.config.segment, *file));
    if read.is_none() && state.scattered.busy_at.is_some_and(|at| now < at.plus_us(BUSY_FOR_US)) {
        return None;
    }
    let free = state.segments.values().filter(|it| it.is_scattered(&core.config.segment) && is_free(it));
    let mut free: Vec<_> = free.map(|segment| (segment.created_ms, segment.meta.file)).collect();
    free.sort_unstable();
    let (count, read_at) = (inputs_max(core), free.iter().position(|(_, file)| Some(*file) == read));
    let first = read_at.unwrap_or(free.len().saturating_sub(count));
    Some(Vec::from_iter(free[first..].iter().take(count).map(|(_, file)| *file))).filter(|it| !it.is_empty())
}
