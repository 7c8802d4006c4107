//! Gives back the WAL space that a small log does not need, when its shard closes.
//!
//! The manifest changes first, because recovery accepts a file that is too long or unlisted, and refuses one
//! that is too short or missing. No step needs free space, and a failure only leaves the WAL larger.

use std::io;
use std::rc::Rc;

use thalweg_io::{BLOCK, Op};

use crate::maintain::MaintainError;
use crate::maintain::prepare::zero_fill;
use crate::maintain::remove::remove_file;
use crate::maintain::seal::close_later;
use crate::maintain::space::reserve_bytes;
use crate::manifest::Change;
use crate::planted::{Planted, planted};
use crate::state::{Core, State};
use crate::wal::growth::{END_BYTES, Sizing, first_bytes};
use crate::wal::ring::WalFile;

/// A log whose segments take as much as this many WAL files keeps its WAL. It would gain little, and its next
/// run would have to prewrite the files again.
const LARGE_LOG_FILES: u64 = 4;
/// A close seals a larger WAL if most of it is padding. Sealing less would make many tiny segments.
const UNSEALED_BYTES_MAX: u64 = 1 << 20;

/// Decides whether the WAL will shrink, and has the background tasks seal its padding away. Call it when a
/// closing shard has stored its last append.
pub(crate) fn plan_shrinking(core: &Core) {
    let state = &mut *core.state_mut();
    let is_large = state.segments.totals().disk_bytes >= LARGE_LOG_FILES * state.wal.file_bytes;
    if state.wal.sizing != Sizing::ByLoad || is_large {
        return;
    }
    let (reserve, wal) = (reserve_bytes(core, state), &mut state.wal);
    wal.sizing = Sizing::Shrinking;
    let used = || wal.full.iter().chain(&wal.active).filter(|file| file.position > 0);
    let batch_bytes: u64 = used().map(|file| file.batch_bytes).sum();
    let has_space = core.free_bytes() >= reserve + 2 * (batch_bytes + first_bytes(wal.file_bytes));
    if has_space && wal.unsealed_bytes() > UNSEALED_BYTES_MAX.max(2 * batch_bytes) {
        let unmarked = Vec::from_iter(used().map(|file| file.number).filter(|it| !wal.retiring.contains(it)));
        wal.retiring.extend(unmarked);
    }
    core.maintain.notify(usize::MAX);
}

/// The length to which a file is truncated, if that is worthwhile. The rest is for the next run's first
/// commits, and for the trims and deletions that free a disk which has filled by then.
fn kept_bytes(state: &State, file: &WalFile) -> Option<u64> {
    let (used, margin) = (file.position + END_BYTES, state.wal_margin().next_multiple_of(BLOCK as u64));
    if planted(Planted::ShrinkKeepsNoSpace) {
        return Some(file.position.max(BLOCK as u64)).filter(|len| *len < file.len && !file.is_resized);
    }
    (file.len > used + 3 * margin && !file.is_resized).then_some(used + 2 * margin)
}

/// Removes the spare files, and truncates the others. Call it after the shard's last group and last task.
pub(crate) async fn shrink_wal(core: &Rc<Core>) {
    if let Err(error) = shrink(core).await {
        tracing::warn!(shard = core.shard.0, %error, "could not give back the unused space of the WAL");
    }
}

async fn shrink(core: &Rc<Core>) -> Result<(), MaintainError> {
    let (spares, lengths, active) = {
        let state = core.state();
        let wal = &state.wal;
        // Until the active file has a header, the other files may be all that shows where the log ends.
        let active = wal.active.as_ref().filter(|active| active.position > 0 || wal.full.is_empty());
        let Some(active) = active.filter(|_| wal.sizing == Sizing::Shrinking) else { return Ok(()) };
        let used = wal.full.iter().chain([active]);
        let lengths = Vec::from_iter(used.filter_map(|it| Some((it.number, it.id, kept_bytes(&state, it)?))));
        let unwritten =
            active.filled_to.max(active.position)..kept_bytes(&state, active).unwrap_or(active.len);
        // A file that is nearly full needs a successor for the trims and deletions.
        let kept = usize::from(active.position + END_BYTES + state.wal_margin() > active.len);
        (Vec::from_iter(wal.spares.iter().skip(kept).copied()), lengths, (active.id, unwritten))
    };
    let removed = spares.iter().map(|spare| Change::WalFileRemoved(spare.number));
    let changes =
        removed.chain(lengths.iter().map(|&(file, _, bytes)| Change::WalFileLength { file, bytes }));
    let changes = Vec::from_iter(changes);
    let truncate = async || {
        for &(_, file, len) in &lengths {
            core.reactor.run(Op::Truncate { file, len }).await?;
        }
        io::Result::Ok(())
    };
    if planted(Planted::ShrunkBeforeManifest) {
        truncate().await?;
    }
    if !changes.is_empty() {
        core.commit_manifest(changes).await?;
    }
    for spare in &spares {
        close_later(core, spare.id);
        remove_file(core, spare.number).await;
    }
    truncate().await?;
    let (file, unwritten) = active;
    if !unwritten.is_empty() {
        zero_fill(&core.scheduler, file, unwritten.start, unwritten.end).await?;
    }
    if !spares.is_empty() {
        // After a power cut, the next opening would otherwise keep the spares in quarantine.
        core.reactor.run(Op::SyncDir { path: core.dir.clone() }).await?;
    }
    Ok(())
}
