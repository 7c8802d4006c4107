//! Gives back the WAL space that a small log does not need, when its shard closes.
//!
//! The manifest changes first, because recovery accepts a file that is too long or unlisted, and refuses one
//! that is too short or missing. No step needs free space, and a failure only leaves the WAL larger.

use std::io;
use std::rc::Rc;

use thalweg_io::Op;

use crate::maintain::MaintainError;
use crate::maintain::grow::trims_file_bytes;
use crate::maintain::prepare::zero_fill;
use crate::maintain::remove::remove_file;
use crate::maintain::seal::close_later;
use crate::maintain::space::reserve_bytes;
use crate::manifest::Change;
use crate::planted::{Planted, planted};
use crate::state::Core;
use crate::wal::growth::{END_BYTES, Sizing, first_bytes};

/// A log whose segments take as much as this many WAL files keeps its WAL. It would gain little, and its next
/// run would have to prewrite the files again.
const LARGE_LOG_FILES: u64 = 4;
/// A close seals more groups than this if they are mostly padding. With the free space that it keeps, the WAL
/// would take well over 1 MiB. Sealing less would make many tiny segments.
const UNSEALED_BYTES_MAX: u64 = 512 << 10;

/// Decides whether the WAL will shrink, and has the background tasks seal its padding away. Call it when a
/// closing shard has stored its last append.
pub(crate) fn plan_shrinking(core: &Core) {
    let state = &mut *core.state_mut();
    let stored = state.segments.totals().disk_bytes;
    if state.wal.sizing != Sizing::ByLoad || stored >= LARGE_LOG_FILES * state.wal.file_bytes {
        return;
    }
    let (reserve, kept) = (reserve_bytes(core, state), trims_file_bytes(state));
    let wal = &mut state.wal;
    (wal.sizing, wal.growth.reached) = (Sizing::Shrinking, kept);
    let used = || wal.full.iter().chain(&wal.active).filter(|file| file.position > 0);
    let batch_bytes: u64 = used().map(|file| file.batch_bytes).sum();
    let has_space = core.free_bytes() >= reserve + 2 * (batch_bytes + wal.growth.reached);
    if has_space && wal.unsealed_bytes() > UNSEALED_BYTES_MAX.max(2 * batch_bytes) {
        let unmarked = Vec::from_iter(used().map(|file| file.number).filter(|it| !wal.retiring.contains(it)));
        wal.retiring.extend(unmarked);
    }
    core.maintain.notify(usize::MAX);
}

/// Removes all spare files but one, and truncates the others. Call it after the shard's last group and last
/// task.
pub(crate) async fn shrink_wal(core: &Rc<Core>) {
    if let Err(error) = shrink(core).await {
        tracing::warn!(shard = core.shard.0, %error, "could not give back the unused space of the WAL");
    }
}

async fn shrink(core: &Rc<Core>) -> Result<(), MaintainError> {
    let (surplus, lengths, (active, unwritten)) = {
        let wal = &core.state().wal;
        // Until a header has recorded recovery's cut, the groups after it must stay intact.
        let active =
            wal.active.as_ref().filter(|it| it.position > 0 || wal.full.is_empty() || core.has_clean_wal);
        let Some(active) = active.filter(|_| wal.sizing == Sizing::Shrinking) else { return Ok(()) };
        let mut surplus = Vec::from_iter(wal.spares.iter().copied());
        surplus.sort_by_key(|spare| (spare.len.min(wal.spare_bytes()), spare.filled_to));
        let spare = surplus.pop_if(|_| !planted(Planted::ShrinkKeepsNoSpare));
        // Recovery leaves a file whose truncation was interrupted, and needs a spare for that.
        let free = if spare.is_some() { first_bytes(wal.file_bytes) } else { wal.file_bytes };
        let full = wal.full.iter().map(|file| (file, file.position + END_BYTES));
        let used = full.chain([(active, active.position + free)]).filter(|(file, _)| !file.is_resized);
        let used = used.map(|(file, kept)| (file.number, file.id, file.len, kept));
        let files = used.chain(spare.map(|it| (it.number, it.id, it.len, wal.spare_bytes())));
        let lengths = files.filter(|(.., len, kept)| kept < len).map(|(file, id, _, kept)| (file, id, kept));
        let end = active.listed_len.min(active.position + first_bytes(wal.file_bytes));
        (surplus, Vec::from_iter(lengths), (active.id, active.filled_to.max(active.position)..end))
    };
    let removed = surplus.iter().map(|spare| Change::WalFileRemoved(spare.number));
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
    for spare in &surplus {
        close_later(core, spare.id);
        remove_file(core, spare.number).await;
    }
    truncate().await?;
    if !unwritten.is_empty() {
        zero_fill(&core.scheduler, active, unwritten.start, unwritten.end).await?;
    }
    if !surplus.is_empty() {
        // After a power cut, the next opening would otherwise keep the spares in quarantine.
        core.reactor.run(Op::SyncDir { path: core.dir.clone() }).await?;
    }
    Ok(())
}
