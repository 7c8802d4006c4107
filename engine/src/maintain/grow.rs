//! Extends a short spare WAL file, before the commits move to it.
//!
//! 1. The file gets the space, and its new length is synced.
//! 2. The manifest records that length, so that recovery detects a truncation.
//!
//! A crash in between leaves a longer file, which the next opening truncates. The active file never grows
//! like this, because each commit would wait for the file system's journal while zeros are written to it.

use std::rc::Rc;

use thalweg_io::{BLOCK, Op};

use crate::maintain::MaintainError;
use crate::maintain::full_ring::fail_preparation;
use crate::maintain::prepare::{discard_spare, reserve};
use crate::maintain::seal::request_roll_by_age;
use crate::maintain::space::{require_space, reserve_bytes};
use crate::manifest::Change;
use crate::planted::{Planted, planted};
use crate::state::{Core, State};
use crate::wal::growth::{Sizing, first_bytes};
use crate::wal::ring::{Filling, SpareFile};

/// A longer file needs the space of this many: itself, its successor, and the copy that seals it.
const FILES_OF_SPACE: u64 = 3;
/// The time from a failure until the files may grow again, µs.
const PAUSE_US: u64 = 10_000_000;

/// The length of a file that takes the trims which free a full disk. Each partition may need one, with an
/// idle marker, before a segment can be deleted, and appends leave them half of the last file.
pub(super) fn trims_file_bytes(state: &State) -> u64 {
    let trims = ((2 * BLOCK * state.partitions.len()) as u64).min(state.segments.totals().disk_bytes);
    (2 * trims).next_power_of_two().clamp(first_bytes(state.wal.file_bytes), state.wal.file_bytes)
}

/// The length for the next spare file: what the log requires, as far as the disk has space.
pub(super) fn target_bytes(core: &Core) -> u64 {
    let state = core.state();
    let (wal, usual) = (&state.wal, state.wal.spare_bytes());
    let room = || core.free_bytes().saturating_sub(reserve_bytes(core, &state));
    if wal.spares.is_empty() && wal.end() < wal.file_bytes && room() < usual {
        // A short file soon needs a successor, if only for the trims.
        return first_bytes(wal.file_bytes);
    }
    let required = wal.required_bytes().max(trims_file_bytes(&state));
    let may_grow = required > usual && core.reactor.now() >= wal.growth.paused_until;
    match wal.sizing {
        Sizing::ByLoad if state.preparation.is_running() => wal.file_bytes,
        Sizing::ByLoad if may_grow => match room() / FILES_OF_SPACE / BLOCK as u64 * BLOCK as u64 {
            most if most >= required.min(2 * usual) => most.min(required),
            _ => usual,
        },
        _ => usual,
    }
}

/// Keeps the present length for a while, because a file of that length may still fit.
pub(super) fn pause_growth(core: &Core) {
    core.state_mut().wal.growth.paused_until = core.reactor.now().plus_us(PAUSE_US);
}

/// Extends a spare file to `len` bytes. If that fails, the WAL goes on with files of the present length.
pub(super) async fn grow_spare(core: &Rc<Core>, spare: SpareFile, len: u64) -> Result<(), MaintainError> {
    let is_optional = len > core.state().wal.spare_bytes();
    match hold_and_grow(core, spare, len).await {
        Err(error) if is_optional && !error.is_fatal() && !core.is_stopping() => {
            tracing::warn!(shard = core.shard.0, %error, "could not extend a WAL file");
            core.metrics.borrow_mut().background_errors += 1;
            fail_preparation(core, &error);
            pause_growth(core);
            Ok(())
        }
        grown => grown,
    }
}

/// Keeps the WAL from taking the file while it grows.
async fn hold_and_grow(core: &Rc<Core>, spare: SpareFile, len: u64) -> Result<(), MaintainError> {
    require_space(core, len - spare.len)?;
    let is_held = !planted(Planted::GrowingFileUsed);
    core.state_mut().wal.filling =
        is_held.then_some(Filling { number: spare.number, writing: true, wanted: false });
    let grown = grow(core, spare, len).await;
    // A partial allocation would keep the last of the disk from other files.
    let is_lost = grown.as_ref().is_err_and(|error| !error.is_fatal())
        && core.reactor.run(Op::Truncate { file: spare.id, len: spare.len }).await.is_err();
    {
        let wal = &mut core.state_mut().wal;
        wal.filling = None;
        if let Ok(filled_to) = grown {
            let held = wal.spares.iter_mut().find(|it| it.number == spare.number);
            *held.expect("a file stays spare while it grows") = SpareFile { len, filled_to, ..spare };
            wal.reach(len);
        }
    }
    if is_lost {
        discard_spare(core, spare).await?;
    }
    // A roll may have been postponed.
    request_roll_by_age(core);
    core.mailbox.wake();
    grown.map(drop)
}

/// Returns where the file's written blocks end.
async fn grow(core: &Rc<Core>, spare: SpareFile, len: u64) -> Result<u64, MaintainError> {
    let filled_to = reserve(&core.scheduler, spare.id, spare.len, len).await?;
    if !planted(Planted::GrowthNotSynced) {
        core.reactor.run(Op::Sync { file: spare.id }).await?;
    }
    if !planted(Planted::GrowthNotInManifest) {
        let bytes = if len < core.state().wal.file_bytes { len } else { 0 };
        core.commit_manifest(vec![Change::WalFileLength { file: spare.number, bytes }]).await?;
    }
    Ok(if spare.filled_to < spare.len { spare.filled_to } else { filled_to })
}
