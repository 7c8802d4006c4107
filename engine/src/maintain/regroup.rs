//! Avoids writing each byte twice under load, even when many partitions share a WAL file.
//!
//! Sealing copies a WAL file that many partitions share into a segment sorted by partition. While commits
//! keep the device busy, or leave too little of its budget, that would slow them. So the file is promoted in
//! place, as a *scattered* segment. A merge *regroups* it when the device has room again, or when readers
//! need it.
//!
//! Compacting or reading one small partition is no reason to copy all the others while the device is busy.

use thalweg_io::Nanos;

use crate::config::SegmentConfig;
use crate::ids::{FileNumber, WalPosition};
use crate::manifest::SegmentKind;
use crate::state::runs::RunRef;
use crate::state::segments::Queue;
use crate::state::summary::MINOR_ONE_IN;
use crate::state::{Core, State};
use crate::wal::ring::WalFile;

/// Each batch of a scattered segment takes an index entry of 48 bytes, and a read of 4 KiB.
const BATCH_BYTES_MIN: u64 = 1 << 10;
/// The device counts as busy for this long after sealing last found it so, µs.
const BUSY_FOR_US: u64 = 2_000_000;
/// After a read from a scattered segment, sealing creates no new ones for this long, µs.
const NEEDED_FOR_US: u64 = 30_000_000;

/// The scattered segment that readers have read last, if that was recent.
fn being_read(state: &State, now: Nanos) -> Option<FileNumber> {
    state.scattered.last_read.filter(|(_, at)| now < at.plus_us(NEEDED_FOR_US)).map(|(file, _)| file)
}

/// Whether the device is too busy to copy a full file.
pub(super) fn is_busy(core: &Core, file: &WalFile) -> bool {
    file.was_busy || !core.scheduler.budget().allows_copying()
}

/// Whether a full file may be promoted however many partitions share it.
pub(super) fn may_scatter(config: &SegmentConfig, state: &State, file: &WalFile, now: Nanos) -> bool {
    let may_merge = config.run_bytes_min > 0;
    config.promote_partitions_max > 0
        && may_merge
        && being_read(state, now).is_none()
        && file.batch_bytes >= BATCH_BYTES_MIN * file.batches
        // Each run takes memory.
        && file.batch_bytes >= config.run_bytes_min.saturating_mul(file.touched.len() as u64)
        // Compaction would rewrite the file soon anyway.
        && !(state.partitions.has_compacted() && has_much_to_compact(state, file))
}

fn has_much_to_compact(state: &State, file: &WalFile) -> bool {
    let stride = state.wal.stride();
    let [start, end] = [0, stride].map(|byte| WalPosition::new(file.sequence, byte, stride));
    let partitions = file.touched.iter().filter_map(|id| state.partitions.get(*id));
    let mut entries = partitions.filter(|it| it.config.compact).flat_map(|partition| {
        let [from, to] = [start, end].map(|at| partition.tail.partition_point(|entry| entry.position < at));
        partition.tail.range(from..to)
    });
    let bytes_max = file.batch_bytes / MINOR_ONE_IN;
    entries.try_fold(bytes_max, |left, entry| left.checked_sub(entry.len.into())).is_none()
}

/// Whether the device can afford to copy promoted segments.
pub(super) fn has_room_to_copy(core: &Core, state: &State) -> bool {
    let was_busy = state.scattered.busy_at.is_some_and(|at| core.reactor.now() < at.plus_us(BUSY_FOR_US));
    !was_busy && core.scheduler.budget().allows_copying()
}

/// Whether `run` is a minor part of a segment that was promoted less than `age_max_ms` ago, and that holds
/// partitions which are not compacted.
pub(super) fn is_minor_in_promoted(state: &State, run: &RunRef, age_max_ms: u64, now_ms: i64) -> bool {
    state.segments.get(run.file).is_some_and(|segment| {
        segment.meta.kind == SegmentKind::Promoted
            && !segment.lifetime.is_keyed()
            && run.bytes <= segment.kept_bytes() / MINOR_ONE_IN
            && now_ms.abs_diff(segment.created_ms) < age_max_ms
    })
}

/// The segments to regroup next: from the one that readers are at, or else the newest, which retention keeps
/// longest.
pub(super) fn propose_regrouping(core: &Core, state: &State, now_ms: i64) -> Vec<FileNumber> {
    let now = core.reactor.now();
    let read = being_read(state, now).filter(|file| state.segments.is_scattered(*file));
    if read.is_none() && !has_room_to_copy(core, state) {
        return Vec::new();
    }
    // A merge holds them in memory, as sealing holds WAL files.
    let sizes = &state.segments.sizes;
    let count = sizes.seal_files.min(sizes.config.merge_fan_in as usize);
    let available = state.segments.queue(Queue::Scattered).filter(|segment| segment.is_available(now_ms));
    let files = available.map(|segment| segment.meta.file);
    let from_read =
        read.map(|read| Vec::from_iter(files.clone().skip_while(|file| *file != read).take(count)));
    from_read.filter(|files| !files.is_empty()).unwrap_or_else(|| files.rev().take(count).collect())
}
