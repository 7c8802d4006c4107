//! The free space that the log leaves: a *reserve* that only reclaiming may use, so that a deletion always
//! frees a full disk, and *headroom* above it, so that small writes go on after bulk writes have stopped.
//!
//! A broker refuses records first. At the reserve it refuses offset commits, new transactions, producer
//! snapshots, and markers in partitions where their transaction has no records. Other markers, commits and
//! aborts, changes of topics and a cluster's metadata may use the reserve up. Clients cannot repeat those
//! writes to drain it, because each transaction has to begin first.
//!
//! When a full follower catches up to the end of a transaction, a topic's records stay outside the reserve.
//! Those of the partitions that store groups and transactions may use it.

use std::io;

use crate::planted::{Planted, planted};
use crate::state::failures::Job;
use crate::state::{Core, State};

/// For each shard: a segment that is being sealed, a spare WAL file, and the growth between two checks.
const HEADROOM_FILES: u64 = 3;
/// For the manifest's next edits, and the padding of a rewrite's outputs.
const MARGIN_BYTES: u64 = 128 << 10;

/// The bytes that are kept free on the device: for each shard, enough to rewrite its largest segment, or for
/// one more WAL file and for sealing the one before it. The bound by what is stored keeps a small disk
/// usable.
pub(crate) fn reserve_bytes(core: &Core, state: &State) -> u64 {
    let (segments, sizes) = (&state.segments, &state.segments.sizes);
    // A larger segment has an oversized batch, or is from an earlier release. Punching holes frees those.
    let largest = segments.largest_bytes.min(sizes.segment_bytes_max + sizes.segment_bytes_max / 8);
    let wanted = largest.max(2 * sizes.wal_file_bytes) + MARGIN_BYTES;
    let reserve = core.scheduler.reservation.set(wanted.min(segments.totals().disk_bytes / 2));
    if planted(Planted::NoReserve) { 0 } else { reserve }
}

/// The free bytes that bulk writes leave beside the reserve.
pub(crate) fn headroom_bytes(core: &Core, state: &State) -> u64 {
    let most = HEADROOM_FILES * state.wal.file_bytes * u64::from(core.shards);
    core.mailbox.classify.get().map_or(0, |_| most.min(state.segments.totals().kept_bytes / 3))
}

/// The free space, as rewrites see it.
#[derive(Clone, Copy, Debug)]
pub(super) struct Space {
    pub free_bytes: u64,
    /// The bytes that only a rewrite that frees space may use.
    pub reserved_bytes: u64,
    /// Whether writes are refused for lack of space, or soon will be.
    pub is_short: bool,
}

impl Space {
    pub(super) fn measure(core: &Core) -> Space {
        let (state, free_bytes) = (core.state(), core.free_bytes());
        let kept = reserve_bytes(core, &state) + headroom_bytes(core, &state);
        let file_bytes = state.wal.spare_bytes();
        let is_short = state.out_of_space || free_bytes < kept + file_bytes;
        // The WAL has priority: it may need a file during the rewrite, and another soon after.
        Space { free_bytes, reserved_bytes: kept + 2 * file_bytes, is_short }
    }

    /// The bytes available to a rewrite that frees no space.
    pub(super) fn room_bytes(&self) -> u64 {
        self.free_bytes.saturating_sub(self.reserved_bytes)
    }

    pub(super) fn has_room_for(&self, bytes: u64) -> bool {
        bytes <= self.room_bytes()
    }
}

/// Checks that the log may grow by `bytes` without taking from the reserve.
///
/// # Errors
/// A `StorageFull` error if it may not.
pub(super) fn require_space(core: &Core, bytes: u64) -> io::Result<()> {
    let (free, reserve) = (core.free_bytes(), reserve_bytes(core, &core.state()));
    // Without a reserve, the file system decides.
    if reserve == 0 || free >= reserve.saturating_add(bytes) {
        return Ok(());
    }
    let reason = format!("{free} B are free, of which {reserve} B are reserved for reclaiming space");
    Err(io::Error::new(io::ErrorKind::StorageFull, reason))
}

/// Checks that the WAL may have another file of `file_bytes`. It gets one from the reserve when its last file
/// is nearly used up, because the deletions that free the disk have to be written somewhere.
///
/// # Errors
/// A `StorageFull` error if it may not.
pub(super) fn require_wal_space(core: &Core, file_bytes: u64) -> io::Result<()> {
    let Err(error) = require_space(core, file_bytes) else { return Ok(()) };
    let mut state = core.state_mut();
    let left = state.wal.active.as_ref().map_or(0, |active| state.wal.end().saturating_sub(active.position));
    // Borrow early if there is space for sealing, which returns the file's space: no removal is rejected
    // then. Otherwise borrow only as a last resort.
    let left_min =
        if core.free_bytes() >= 2 * file_bytes { file_bytes / 4 } else { file_bytes / 16 + (16 << 10) };
    if state.out_of_space && state.wal.spares.is_empty() && left < left_min {
        state.borrows_reserve = true;
        return Ok(());
    }
    Err(error)
}

/// Accepts appends again once another WAL file would fit. For when the ring wants no file any more, so that
/// no retry would find the space.
pub(super) fn end_shortage(core: &Core) {
    let mut state = core.state_mut();
    let has_recovered = state.out_of_space
        && !state.borrows_reserve
        && !state.wal.spares.is_empty()
        && !state.failures.is_retrying(Job::Seal)
        && core.free_bytes() >= reserve_bytes(core, &state) + state.wal.spare_bytes();
    if has_recovered {
        state.out_of_space = false;
        drop(state);
        check_space(core);
        core.mailbox.wake();
    }
}

/// Measures the free space, and publishes why appends are refused.
pub(super) fn check_space(core: &Core) {
    let mut state = core.state_mut();
    let (reserve, headroom) = (reserve_bytes(core, &state), headroom_bytes(core, &state));
    let lacks_headroom = headroom > 0 && core.free_bytes() < reserve + headroom;
    state.lacks_headroom = lacks_headroom;
    // Without a spare, the borrowed file may not be allocated yet.
    let owed = if state.wal.spares.is_empty() { state.wal.spare_bytes() } else { 0 };
    if state.borrows_reserve && core.free_bytes() >= reserve + owed {
        state.borrows_reserve = false;
        state.out_of_space &= state.wal.spares.is_empty();
    }
    let error = state.capacity_error();
    if error.is_none() {
        core.mailbox.progress.set_exhausted(false);
    }
    let nearly_full = lacks_headroom.then(|| state.no_space_error());
    core.mailbox.progress.set_shortage(error.or(nearly_full));
}
