//! Extends a short WAL file ahead of its commits, which go on meanwhile.
//!
//! 1. The file gets the space, and its new length is synced.
//! 2. The manifest records that length, so that recovery detects a truncation.
//! 3. If the commits are small, the new part is prewritten.
//!
//! Commits end at [`WalFile::len`](crate::wal::ring::WalFile::len), which moves only after step 2, and only
//! past zeros that are written. A crash before step 2 leaves a longer file, which the next opening truncates.
//! If a file can't grow, the WAL goes on in a new short one, so that the old one can be sealed.

use std::io;
use std::rc::Rc;

use thalweg_io::{AlignedBuf, BLOCK, Durability, FileId, Op};

use crate::ids::FileNumber;
use crate::maintain::prepare::{reserve, should_prewrite};
use crate::maintain::seal::request_roll_by_age;
use crate::maintain::space::reserve_bytes;
use crate::maintain::{MaintainError, RETRY_AFTER_US};
use crate::manifest::Change;
use crate::planted::{Planted, planted};
use crate::state::Core;
use crate::state::failures::Cause;
use crate::wal::growth::{END_BYTES, GrowthFailure, Sizing, step_bytes};

/// The size of a write of zeros. The commit after each one waits for the file system's journal, so these
/// writes are not split or spread out as other background I/O is.
const ZEROS_BYTES: u64 = 256 << 10;

/// One extension of the active file.
struct Plan {
    file: FileNumber,
    id: FileId,
    from: u64,
    to: u64,
    /// Where the zeros end. In a file that reaches the full size, they last until a spare is prewritten.
    zeros_to: u64,
}

/// The bytes that the active file should have free: also those of a quarter of a second of load.
fn lead_bytes(core: &Core) -> u64 {
    let state = core.state();
    match state.wal.sizing {
        Sizing::ByLoad => state.wal_lead().max(core.scheduler.appended_bytes_per_s() / 4),
        Sizing::Full => state.wal.file_bytes,
        Sizing::Shrinking => state.wal_margin(),
    }
}

pub(crate) fn is_growth_due(core: &Core) -> bool {
    core.state().is_growth_due(|| lead_bytes(core))
}

/// Chooses the new length: the longest that the disk has space for, up to what the load calls for.
fn plan(core: &Core) -> io::Result<Plan> {
    let state = core.state();
    let (wal, lead) = (&state.wal, lead_bytes(core));
    let active = wal.short_file().expect("only a short file grows");
    let in_blocks = |len: u64| len.next_multiple_of(BLOCK as u64).min(wal.file_bytes);
    let (from, used) = (active.len, wal.growth.needed.max(active.position + END_BYTES));
    let rate = if wal.sizing == Sizing::ByLoad { core.scheduler.appended_bytes_per_s() } else { 0 };
    let ahead = (3 * lead).max(2 * rate);
    let is_last = ahead > wal.file_bytes / 4;
    let most = if is_last { wal.file_bytes } else { in_blocks(used + ahead) };
    let least = in_blocks(used.max(from + step_bytes(wal.file_bytes))).min(most);
    let (free, reserve) = (core.free_bytes(), reserve_bytes(core, &state));
    let halve = |to: &u64| (*to > least).then(|| to - (to - least).div_ceil(2 * BLOCK as u64) * BLOCK as u64);
    // Leave the space to seal the file, or nothing could ever free it.
    let to = std::iter::successors(Some(most), halve).find(|to| free >= to - from + reserve.max(*to));
    let to = to.ok_or(io::ErrorKind::StorageFull)?;
    let zeros_to = if is_last { in_blocks(used + wal.file_bytes / 4).min(to) } else { to };
    Ok(Plan { file: active.number, id: active.id, from, to, zeros_to })
}

/// Extends the active file if that is due. Returns whether it has grown.
///
/// # Errors
/// Only a fatal one. After any other, the WAL wants a spare file until a retry succeeds.
pub(super) async fn grow_if_due(core: &Rc<Core>) -> Result<bool, MaintainError> {
    let now = core.reactor.now();
    let retried = core.state_mut().wal.growth.failure.take_if(|failure| now >= failure.retry_at);
    if retried.is_some() {
        core.mailbox.wake();
    }
    if !is_growth_due(core) {
        return Ok(false);
    }
    core.state_mut().wal.growth.is_running = true;
    let grown = grow(core).await;
    let failure = grown.as_ref().err().map(|error| {
        let is_full = error.cause() == Cause::NoSpace;
        if !is_full && retried.is_none() && !core.is_stopping() {
            tracing::warn!(shard = core.shard.0, %error, "could not extend the WAL file; retrying");
        }
        core.metrics.borrow_mut().background_errors += u64::from(!is_full);
        let reason = (!is_full).then(|| format!("extending its file failed: {error}").into());
        GrowthFailure { reason, retry_at: core.reactor.now().plus_us(RETRY_AFTER_US) }
    });
    {
        let growth = &mut core.state_mut().wal.growth;
        (growth.is_running, growth.needed, growth.failure) = (false, 0, failure);
    }
    core.scheduler.backpressure.set_lacks_spare(false);
    core.mailbox.wake();
    // A roll may have been postponed.
    request_roll_by_age(core);
    match grown {
        Err(error) if error.is_fatal() => Err(error),
        grown => Ok(grown.is_ok()),
    }
}

async fn grow(core: &Rc<Core>) -> Result<(), MaintainError> {
    let (Plan { file, id, from, to, zeros_to }, file_bytes) = (plan(core)?, core.state().wal.file_bytes);
    // The manifest is ahead if an earlier attempt failed in step 3.
    let listed = core.manifest.lock().await.manifest.wal_file_bytes(file, file_bytes).max(from);
    let mut filled = listed;
    if to > listed {
        let recorded = async {
            filled = reserve(&core.scheduler, id, listed, to).await?;
            if !planted(Planted::GrowthNotSynced) {
                sync_active(core, id).await?;
            }
            if !planted(Planted::GrowthNotInManifest) {
                let bytes = if to < file_bytes { to } else { 0 };
                core.commit_manifest(vec![Change::WalFileLength { file, bytes }]).await?;
            }
            Ok::<_, MaintainError>(())
        };
        if let Err(error) = recorded.await {
            if !error.is_fatal() && core.state().halted.is_none() {
                // A partial allocation would keep the last of the disk from a spare file.
                let _ = core.reactor.run(Op::Truncate { file: id, len: listed }).await;
            }
            return Err(error);
        }
    }
    let mut at = if filled > listed { filled } else { from };
    release(core, if planted(Planted::ZerosOverCommits) { to } else { at }, from..at);
    while at < zeros_to && should_write_zeros(core, at) {
        let end = zeros_to.min(at + ZEROS_BYTES);
        core.reactor.write(id, at, AlignedBuf::zeroed((end - at) as usize), Durability::Volatile).await.1?;
        release(core, end, at..end);
        at = end;
    }
    release(core, to, at..at);
    Ok(())
}

/// Syncs the active file. A failure may lose the write of a commit whose own sync then succeeds. So no commit
/// is acknowledged meanwhile, and a failure stops the shard.
async fn sync_active(core: &Core, file: FileId) -> io::Result<()> {
    core.state_mut().wal.growth.is_syncing = true;
    let synced = core.reactor.run(Op::Sync { file }).await;
    match &synced {
        Ok(()) => core.state_mut().wal.growth.is_syncing = false,
        Err(error) => core.halt(&format!("syncing the extended WAL file failed: {error}")),
    }
    synced?;
    // The failed sync of a commit may have lost the new length, so wait for the commits in flight.
    let end = core.state().wal.next_group;
    while core.state().wal.durable.next() < end && core.state().halted.is_none() {
        core.reactor.sleep_us(100).await;
    }
    core.state().halted.as_ref().map_or(Ok(()), |reason| Err(io::Error::other(reason.to_string())))
}

/// Whether the commits gain by zeros at `at`. Large ones would only wait for them.
fn should_write_zeros(core: &Core, at: u64) -> bool {
    let large = core.config.large_commit_bytes();
    core.scheduler.commit_bytes() <= large
        && core.state().wal.growth.needed <= at + large
        && should_prewrite(core)
        && !core.is_closing()
}

/// Lets commits use the active file up to `len`. Its bytes in `zeros` have just been written.
fn release(core: &Core, len: u64, zeros: std::ops::Range<u64>) {
    let mut state = core.state_mut();
    let active = state.wal.active.as_mut().expect("a file stays active while it grows");
    active.filled_to = if zeros.is_empty() { active.filled_to.min(active.len) } else { zeros.end };
    active.len = active.len.max(len);
    core.mailbox.wake();
}
