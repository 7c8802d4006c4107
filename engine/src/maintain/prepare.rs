//! Spare WAL files: zero-filled ahead of use, so that a commit changes no extent of the file system.
//!
//! A commit into blocks never written costs 1.4 to 2.9 times as much, and with a journalling file
//! system it is the journal that a lost write then cuts. Appends never wait for the zeros: the space is
//! reserved. While commits are large, files are not filled, because that would write each byte twice.

use std::io;
use std::path::PathBuf;
use std::rc::Rc;

use thalweg_io::{AlignedBuf, Durability, FileId, Op, OpenMode, Reply};

use crate::ids::FileNumber;
use crate::maintain::MaintainError;
use crate::maintain::remove::remove_file;
use crate::maintain::seal::close_later;
use crate::manifest::Change;
use crate::planted::{Planted, planted};
use crate::scheduler::{Class, REQUEST_BYTES_MAX, Scheduler};
use crate::state::{Core, StateCell};
use crate::wal::ring::{Filling, SpareFile};

/// Zeros for the largest request that writing `len` bytes of them takes.
fn zeros(len: u64) -> AlignedBuf {
    AlignedBuf::zeroed(len.min(REQUEST_BYTES_MAX as u64) as usize)
}

/// Writes zeros from `from` to `to`.
///
/// # Errors
/// The host's.
pub(crate) async fn zero_fill(scheduler: &Scheduler, file: FileId, from: u64, to: u64) -> io::Result<()> {
    let (mut at, mut zeros) = (from, zeros(to - from));
    while at < to {
        let permit =
            scheduler.permit(Class::Maintenance, (REQUEST_BYTES_MAX as u64).min(to - at) as usize).await;
        zeros.set_len(permit.bytes());
        let (back, written) = scheduler.reactor().write(file, at, zeros, Durability::Volatile).await;
        written?;
        zeros = back;
        at += zeros.len() as u64;
    }
    Ok(())
}

/// Makes a file of `len` bytes that reads as zeros, durable under `path`; `filled` writes them too, as is
/// done where no space can be reserved. Returns whether they are written.
///
/// # Errors
/// The host's; nothing is left under `path` then.
pub(crate) async fn make_file(
    scheduler: &Scheduler,
    path: PathBuf,
    len: u64,
    filled: bool,
) -> io::Result<(FileId, bool)> {
    let reactor = scheduler.reactor();
    let temporary = path.with_extension("tmp");
    match reactor.run(Op::Remove { path: temporary.clone() }).await {
        Err(error) if error.kind() != io::ErrorKind::NotFound => return Err(error),
        _ => {}
    }
    let (file, _) = reactor.open(&temporary, OpenMode::CreateNew).await?;
    let made = async {
        let reply = reactor.start(Op::Allocate { file, len }).await.result?;
        let filled = filled || matches!(reply, Reply::Unreserved);
        if filled {
            zero_fill(scheduler, file, 0, len).await?;
        }
        reactor.run(Op::Sync { file }).await?;
        let (from, to) = (temporary.clone(), path.clone());
        match planted(Planted::NoDirectorySyncOfWal) {
            true => reactor.run(Op::Rename { from, to }).await?,
            false => scheduler.put(from, to).await?,
        }
        Ok(filled)
    };
    match made.await {
        Ok(filled) => Ok((file, filled)),
        Err(error) => {
            let _ = reactor.run(Op::Close { file }).await;
            let _ = reactor.run(Op::Remove { path: temporary }).await;
            // It has this name if only the sync of the name failed.
            let _ = reactor.run(Op::Remove { path }).await;
            Err(error)
        }
    }
}

/// How the next spare file is come by.
pub(super) enum Spare {
    /// A promoted segment that nobody needs any more: its blocks are written already.
    Recycled(FileNumber),
    /// A spare file that was left unfilled while commits were large.
    Unfilled(SpareFile),
    /// A new file.
    New,
    /// A spare file goes first, because it is retiring.
    Retired(FileNumber),
}

/// Spare files that are kept when they cost nothing: from dead segments.
const RECYCLED_SPARES_MAX: usize = 3;

/// Writing a large commit's bytes twice costs more than converting its extent.
fn has_large_commits(core: &Core) -> bool {
    core.scheduler.commit_bytes() >= core.config.large_commit_bytes()
}

/// Whether the ring should have one more file, and which.
pub(super) fn wanted_spare(core: &Core) -> Option<Spare> {
    let state = core.state();
    if let Some(spare) = state.wal.spares.iter().find(|spare| state.wal.retiring.contains(&spare.number)) {
        return Some(Spare::Retired(spare.number));
    }
    let is_large = has_large_commits(core);
    let unfilled = state.wal.spares.iter().find(|spare| !is_large && spare.filled_to < state.wal.file_bytes);
    let unfilled = unfilled.copied().map(Spare::Unfilled);
    if state.wal.files() >= core.wal_files_max {
        return unfilled;
    }
    let spares = state.wal.spares.len();
    if let Some(dead) = state.segments.recyclable().filter(|_| keeps_dead(core)) {
        return Some(Spare::Recycled(dead));
    }
    // A second one while the WAL fills quickly.
    let wanted = 1 + usize::from(is_large || !state.wal.full.is_empty());
    if spares < wanted { Some(Spare::New) } else { unfilled }
}

/// Whether a dead promoted segment waits for the ring to have room for it.
pub(super) fn keeps_dead(core: &Core) -> bool {
    let state = core.state();
    state.wal.files() < core.wal_files_max
        && state.wal.spares.len() < RECYCLED_SPARES_MAX
        && !state.borrows_reserve
}

/// Adds a file to the WAL ring. Filled with zeros before it is used if `filled`; else it can be
/// used at once, and is filled until it is.
pub(crate) async fn prepare_spare(core: &Rc<Core>, filled: bool) -> Result<(), MaintainError> {
    let number: FileNumber = core.state_mut().take_file_number();
    let file_bytes = core.state().wal.file_bytes;
    let (id, filled) = make_file(&core.scheduler, core.path(number), file_bytes, filled).await?;
    // Named in the manifest before it is used: if it is missing later, that is a loss.
    if let Err(error) = core.commit_manifest(vec![Change::WalFileAdded(number)]).await {
        let error = MaintainError::from(error);
        let _ = core.reactor.run(Op::Close { file: id }).await;
        if !error.is_fatal() {
            remove_file(core, number).await;
        }
        return Err(error);
    }
    let spare = SpareFile { number, id, filled_to: if filled { file_bytes } else { 0 } };
    {
        let mut state = core.state_mut();
        state.wal.spares.push_back(spare);
        state.out_of_space = state.borrows_reserve;
    }
    if filled {
        return Ok(());
    }
    core.mailbox.wake();
    fill_spare(core, spare).await
}

/// Fills a spare file with zeros, until the log takes it or commits become large.
pub(super) async fn fill_spare(core: &Rc<Core>, spare: SpareFile) -> Result<(), MaintainError> {
    let number = spare.number;
    core.state_mut().wal.filling = Some(Filling { number, writing: false, wanted: false });
    let written = write_zeros(core, spare).await;
    let ours = core.state().wal.is_filling(number);
    if ours {
        core.state_mut().wal.filling = None;
    }
    if ours && written.is_err() {
        discard_spare(core, spare).await?;
    }
    Ok(written?)
}

/// Recovery may have added files beyond the ring's size; let them go when they are free.
pub(super) async fn remove_surplus_spare(core: &Rc<Core>) -> Result<(), MaintainError> {
    let surplus = {
        let wal = &core.state().wal;
        let over = wal.files() > core.wal_files_max && wal.spares.len() > 1;
        wal.spares.back().map(|spare| spare.number).filter(|number| over && !wal.is_filling(*number))
    };
    let Some(number) = surplus else { return Ok(()) };
    remove_spare(core, number).await
}

/// Takes a spare file that is not being filled out of the ring, and removes it.
pub(super) async fn remove_spare(core: &Rc<Core>, number: FileNumber) -> Result<(), MaintainError> {
    let spare = {
        let spares = &mut core.state_mut().wal.spares;
        spares.iter().position(|spare| spare.number == number).and_then(|at| spares.remove(at))
    };
    let Some(spare) = spare else { return Ok(()) };
    if let Err(error) = core.commit_manifest(vec![Change::WalFileRemoved(number)]).await {
        core.state_mut().wal.spares.push_back(spare);
        return Err(error.into());
    }
    core.state_mut().wal.retiring.retain(|retiring| *retiring != number);
    close_later(core, spare.id);
    remove_file(core, number).await;
    Ok(())
}

/// Takes a spare file out of the ring that could not be filled: a group would fail there too.
async fn discard_spare(core: &Rc<Core>, spare: SpareFile) -> Result<(), MaintainError> {
    core.state_mut().wal.spares.retain(|each| each.number != spare.number);
    core.state_mut().wal.retiring.retain(|retiring| *retiring != spare.number);
    // Wake the shard: a commit group may be waiting for a file.
    core.mailbox.wake();
    let _ = core.reactor.run(Op::Close { file: spare.id }).await;
    core.commit_manifest(vec![Change::WalFileRemoved(spare.number)]).await?;
    remove_file(core, spare.number).await;
    Ok(())
}

async fn write_zeros(core: &Core, spare: SpareFile) -> io::Result<()> {
    if has_large_commits(core) {
        return Ok(());
    }
    let SpareFile { number, id: file, filled_to: mut at } = spare;
    let len = core.state().wal.file_bytes;
    let mut zeros = zeros(len);
    while at < len && !has_large_commits(core) {
        let want = (REQUEST_BYTES_MAX as u64).min(len - at) as usize;
        let permit = core.scheduler.permit(Class::Maintenance, want).await;
        if core.is_stopping() || !set_writing(&core.state, number, true) {
            return Ok(());
        }
        zeros.set_len(permit.bytes());
        let (back, written) = core.reactor.write(file, at, zeros, Durability::Volatile).await;
        zeros = back;
        // The log does not get what could not be written, even if it waits for it.
        written?;
        if !set_writing(&core.state, number, false) {
            core.mailbox.wake();
            return Ok(());
        }
        at += zeros.len() as u64;
    }
    // Nothing of this may be in flight on a file that the log has: it may seal and close it.
    if !set_writing(&core.state, number, true) {
        return Ok(());
    }
    core.reactor.run(Op::Sync { file }).await?;
    if let Some(spare) = core.state_mut().wal.spares.iter_mut().find(|spare| spare.number == number) {
        spare.filled_to = spare.filled_to.max(at);
    }
    if !set_writing(&core.state, number, false) {
        core.mailbox.wake();
    }
    Ok(())
}

/// Notes that zeros are being written to a file or synced, or no longer. Returns false if the log
/// has taken it, or waits for it: it gets it.
fn set_writing(state: &StateCell, number: FileNumber, writing: bool) -> bool {
    let mut state = state.borrow_mut();
    let Some(filling) = &mut state.wal.filling else { return false };
    if filling.number != number {
        return false;
    }
    filling.writing = writing;
    if filling.wanted {
        state.wal.filling = None;
        return false;
    }
    true
}
