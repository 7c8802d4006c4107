//! Spare WAL files, whose blocks are written ahead of use so that a commit changes no file system metadata.
//!
//! A commit into blocks that were never written also waits for the file system's journal, and takes up to
//! four times as long. So the WAL *recycles* a dead segment if there is one, and otherwise *prewrites* a new
//! file with zeros, as fast as commits will need it and the device's budget allows. Appends never wait for
//! the zeros, because the space is reserved. Large commits, long lingers and a log that grows flat out get
//! none.

use std::io;
use std::path::PathBuf;
use std::rc::Rc;

use thalweg_io::{AlignedBuf, Durability, FileId, Op, OpenMode, Reply};

use crate::ids::FileNumber;
use crate::maintain::MaintainError;
use crate::maintain::full_ring::{fail_preparation, wants_extra_file};
use crate::maintain::grow::target_bytes;
use crate::maintain::remove::remove_file;
use crate::maintain::seal::{close_later, request_roll_by_age};
use crate::maintain::space::Space;
use crate::manifest::Change;
use crate::planted::{Planted, planted};
use crate::scheduler::{Class, Estimate, REQUEST_BYTES_MAX, Scheduler};
use crate::state::{Core, SegmentState, StateCell};
use crate::wal::growth::Sizing;
use crate::wal::ring::{Filling, SpareFile};

/// A buffer of zeros, large enough for any request of a zero-fill of `len` bytes.
fn zeros(len: u64) -> AlignedBuf {
    AlignedBuf::zeroed(len.min(REQUEST_BYTES_MAX as u64) as usize)
}

/// Writes zeros from `from` to `to`.
///
/// # Errors
/// If a write fails.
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

/// Reserves `len` bytes for a file that has `written` ones. Where the file system cannot reserve space, it
/// writes zeros. Returns where the written blocks end.
pub(crate) async fn reserve(scheduler: &Scheduler, file: FileId, written: u64, len: u64) -> io::Result<u64> {
    let reply = scheduler.reactor().start(Op::Allocate { file, len }).await.result?;
    let filled = if matches!(reply, Reply::Unreserved) { len } else { written };
    zero_fill(scheduler, file, written, filled).await?;
    Ok(filled)
}

/// Durably creates a file of `len` bytes at `path` that reads as zeros. Returns its handle, and where its
/// written blocks end.
///
/// # Errors
/// If an I/O operation fails. No file is left at `path` then.
async fn make_file(scheduler: &Scheduler, path: PathBuf, len: u64) -> io::Result<(FileId, u64)> {
    let reactor = scheduler.reactor();
    let temporary = path.with_extension("tmp");
    match reactor.run(Op::Remove { path: temporary.clone() }).await {
        Err(error) if error.kind() != io::ErrorKind::NotFound => return Err(error),
        _ => {}
    }
    let (file, _) = reactor.open(&temporary, OpenMode::CreateNew).await?;
    let made = async {
        let filled = reserve(scheduler, file, 0, len).await?;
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

/// The next step in keeping spare WAL files ready.
pub(super) enum Spare {
    /// Reuse a dead promoted segment, whose blocks are already written.
    Recycled(FileNumber),
    /// Extend a short spare file to this length.
    Short(SpareFile, u64),
    /// Zero-fill a spare file whose blocks are not all written.
    Unfilled(SpareFile),
    /// Create a new file.
    New,
    /// Create a new file that only a [prepared](crate::Log::prepare) log keeps.
    Extra,
    /// Remove a spare file that is retiring, before anything else.
    Retired(FileNumber),
}

/// The most spare files to keep when they come from dead segments, and so cost no writes.
const RECYCLED_SPARES_MAX: usize = 3;

/// A dead segment waits at most this long for the ring to have room for it, ms.
const DEAD_WAIT_MS: u64 = 10_000;

/// A shard that appends more per second needs throughput, which writing each byte twice would halve.
const PREWRITTEN_BYTES_PER_S_MAX: u64 = 100_000_000;

/// Commits that linger this long would hardly gain by zeros, and their program wants few writes, µs.
const LONG_LINGER_US: u32 = 100_000;

/// A commit of batches of this size is large on any device.
const LARGE_BATCH_BYTES: u64 = 128 << 10;

/// The size from which commits gain less by prewritten blocks than the zeros cost. The gain is a few writes
/// to the file system's journal, so it grows with the device's latency.
fn large_commit_bytes(core: &Core, estimate: &Estimate) -> u64 {
    let batch_bytes = core.state().wal.active.as_ref().map_or(0, |it| it.batch_bytes / it.batches.max(1));
    // Commits into unwritten blocks take up to four times as long, and so gather four times as many batches.
    // That must not make a load of moderate rate look large, or it would never get written blocks again.
    let by_rate = (4 * PREWRITTEN_BYTES_PER_S_MAX).saturating_mul(estimate.latency_min_ns) / 1_000_000_000;
    let most = match batch_bytes >= LARGE_BATCH_BYTES {
        true => LARGE_BATCH_BYTES,
        false => u64::from(core.config.group.bytes_max) / 2,
    };
    by_rate.min(2 * estimate.bytes_per_latency()).min(most).max(core.config.large_commit_bytes())
}

/// Whether to write zeros: a program waits for them, or the I/O budget allows it, the commits are small and
/// their rate is moderate.
fn should_prewrite(core: &Core) -> bool {
    let (scheduler, budget) = (&core.scheduler, core.scheduler.budget());
    core.state().preparation.is_running()
        || budget.allows_prewriting()
            && core.config.group.linger_us < LONG_LINGER_US
            && scheduler.commit_bytes() < large_commit_bytes(core, &budget.estimate)
            && scheduler.appended_bytes_per_s() < PREWRITTEN_BYTES_PER_S_MAX
}

/// Whether commits should leave the active file for a spare that has more written blocks.
pub(crate) fn should_roll_early(core: &Core) -> bool {
    let state = core.state();
    state.wal.has_better_spare()
        && !state.out_of_space
        && core.scheduler.commit_bytes() > 0
        && should_prewrite(core)
}

/// Whether to write more zeros now. The WAL can't use a file while a write of zeros to it is in flight.
fn may_fill(core: &Core) -> bool {
    let is_wanted = core.scheduler.backpressure.lacks_spare() || core.state().roll_wanted;
    // Only a commit rolls early, so on an idle shard a preparation would wait for that in vain.
    let yields = !core.state().preparation.is_running() && should_roll_early(core);
    let is_replacing = core.state().erasure.is_running && !core.state().wal.retiring.is_empty();
    should_prewrite(core) && !is_wanted && !yields && !is_replacing && !core.is_closing()
}

/// The next step for the spare files, if the ring needs one.
pub(super) fn wanted_spare(core: &Core) -> Option<Spare> {
    let (state, len) = (core.state(), target_bytes(core));
    if let Some(spare) = state.wal.spares.iter().find(|spare| state.wal.retiring.contains(&spare.number)) {
        return Some(Spare::Retired(spare.number));
    }
    let short =
        state.wal.spares.iter().filter(|spare| spare.len < len && state.wal.sizing != Sizing::Shrinking);
    let short = short.max_by_key(|spare| spare.filled_to).map(|spare| Spare::Short(*spare, len));
    let unfilled = state.wal.spares.iter().filter(|spare| spare.filled_to < spare.len);
    let unfilled =
        unfilled.max_by_key(|spare| spare.filled_to).filter(|_| may_fill(core)).copied().map(Spare::Unfilled);
    if state.wal.files() >= core.wal_files_max {
        return short.or(unfilled);
    }
    if let Some(dead) = state.segments.recyclable().filter(|_| takes_dead(core)) {
        return Some(Spare::Recycled(dead));
    }
    if short.is_some() {
        return short;
    }
    if core.is_closing() {
        // The last appends may need a file, and so does sealing the active one.
        return state.wal.spares.is_empty().then_some(Spare::New);
    }
    // Keep a second spare while the WAL fills quickly.
    let fills_quickly = !should_prewrite(core) || !state.wal.full.is_empty();
    let wanted = 1 + usize::from(fills_quickly && !state.wal.is_short());
    if state.wal.spares.len() < wanted {
        return Some(Spare::New);
    }
    unfilled.or_else(|| wants_extra_file(core).then_some(Spare::Extra))
}

/// Whether the ring has room for a dead promoted segment.
pub(super) fn takes_dead(core: &Core) -> bool {
    let state = core.state();
    state.wal.files() < core.wal_files_max
        && !state.wal.is_short()
        && state.wal.spares.len() < RECYCLED_SPARES_MAX
        && !state.borrows_reserve
        && !state.erasure.is_running
}

/// Whether a dead promoted segment should wait for a place in the ring, while `ahead` others already do.
/// Outside the ring it adds nothing to the recovery time.
pub(super) fn awaits_recycling(core: &Core, dead: &SegmentState, ahead: usize) -> bool {
    let now_ms = core.reactor.wall_ms();
    ahead < RECYCLED_SPARES_MAX
        && !core.state().wal.is_short()
        && !core.state().erasure.is_running
        && core.scheduler.commit_bytes() > 0
        && dead.removed.is_some_and(|removed| now_ms.abs_diff(removed.last_ms) < DEAD_WAIT_MS)
        && core.state().segments.purge_time_ms(dead, 1).is_some_and(|due_ms| now_ms < due_ms)
        && !Space::measure(core).is_short
}

/// Adds a file to the WAL ring. It can be used before it is prewritten.
pub(crate) async fn prepare_spare(core: &Rc<Core>) -> Result<(), MaintainError> {
    let number: FileNumber = core.state_mut().take_file_number();
    let (len, file_bytes) = (target_bytes(core), core.state().wal.file_bytes);
    let (id, filled_to) = make_file(&core.scheduler, core.path(number), len).await?;
    // Add the file to the manifest before using it, so that recovery detects its loss.
    if let Err(error) = core.commit_manifest(Change::add_wal_file(number, len, file_bytes)).await {
        let error = MaintainError::from(error);
        let _ = core.reactor.run(Op::Close { file: id }).await;
        if !error.is_fatal() {
            remove_file(core, number).await;
        }
        return Err(error);
    }
    let mut state = core.state_mut();
    state.wal.spares.push_back(SpareFile { number, id, len, filled_to });
    state.wal.reach(len);
    state.out_of_space = state.borrows_reserve;
    core.mailbox.wake();
    Ok(())
}

/// Fills a spare file with zeros, until the WAL takes it or filling is no longer worthwhile.
pub(super) async fn fill_spare(core: &Rc<Core>, spare: SpareFile) -> Result<(), MaintainError> {
    let number = spare.number;
    core.state_mut().wal.filling = Some(Filling { number, writing: false, wanted: false });
    let written = write_zeros(core, spare).await.map_err(MaintainError::from);
    let written = written.inspect_err(|error| fail_preparation(core, error));
    let ours = core.state().wal.is_filling(number);
    if ours {
        core.state_mut().wal.filling = None;
    }
    if ours && written.is_err() {
        discard_spare(core, spare).await?;
    }
    // A roll may have been postponed while this file was being written.
    request_roll_by_age(core);
    written
}

/// Removes a spare if the ring is over its size limit, as it can be after recovery.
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
    assert!(!core.state().wal.is_filling(number), "a spare is not closed while it is being filled");
    if let Err(error) = core.commit_manifest(vec![Change::WalFileRemoved(number)]).await {
        core.state_mut().wal.spares.push_back(spare);
        return Err(error.into());
    }
    core.state_mut().wal.retiring.retain(|retiring| *retiring != number);
    close_later(core, spare.id);
    remove_file(core, number).await;
    Ok(())
}

/// Takes a spare file out of the ring after a write to it has failed, because a commit would fail there too.
pub(super) async fn discard_spare(core: &Rc<Core>, spare: SpareFile) -> Result<(), MaintainError> {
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
    let SpareFile { number, id: file, len, filled_to: mut at } = spare;
    let mut zeros = zeros(len);
    while at < len && may_fill(core) && target_bytes(core) <= len {
        core.scheduler.pace_prewriting(len - at, core.state().wal.prewritten_bytes().saturating_sub(at));
        let want = (REQUEST_BYTES_MAX as u64).min(len - at) as usize;
        let permit = core.scheduler.permit(Class::Prewrite, want).await;
        if core.is_closing() || !set_writing(&core.state, number, true) {
            return Ok(());
        }
        assert!(core.state().wal.spares.iter().any(|it| it.number == number), "zeros go only to a spare");
        zeros.set_len(permit.bytes());
        let (back, written) = core.reactor.write(file, at, zeros, Durability::Volatile).await;
        zeros = back;
        // After a failed write `writing` stays set, so the WAL can't take the file even if it is waiting.
        written?;
        at += zeros.len() as u64;
        if let Some(spare) = core.state_mut().wal.spares.iter_mut().find(|spare| spare.number == number) {
            spare.filled_to = at;
        }
        if !set_writing(&core.state, number, false) {
            core.mailbox.wake();
            return Ok(());
        }
    }
    // The WAL must not take the file while the sync is in flight, because it may seal and close it.
    if !set_writing(&core.state, number, true) {
        return Ok(());
    }
    core.reactor.run(Op::Sync { file }).await?;
    if !set_writing(&core.state, number, false) {
        core.mailbox.wake();
    }
    Ok(())
}

/// Records whether a write of zeros or a sync is in flight on a file. Returns false if the WAL has taken the
/// file or is waiting for it. Filling must then stop, and the WAL gets the file.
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
