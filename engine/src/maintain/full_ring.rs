//! The WAL ring of a prepared log: as many files as a steady load uses, with all their blocks written.
//!
//! `prepare.rs` creates and fills the files, as it does for any log. A file in use is never filled, because
//! the zeros would race with commits. It retires instead, and a new file takes its place.
//!
//! The files matter on a slow volume. At 20,000 appends a second on the emulated disk `small-cloud`, the p99
//! is 5.9 ms (5.9–6.0) with them, and 9.9 ms (9.5–10.0) with `prefault_cache` alone. On `cloud`, that setting
//! alone does as well.

use std::rc::Rc;

use crate::ids::FileNumber;
use crate::mailbox::prepare::PrepareError;
use crate::maintain::MaintainError;
use crate::maintain::prepare::prepare_spare;
use crate::maintain::seal::request_roll_by_age;
use crate::maintain::space::Space;
use crate::state::Core;
use crate::state::failures::{Cause, Job};
use crate::wal::ring::WalRing;

/// The number of files in a prepared ring: those of one seal, as many that fill meanwhile, and two spares.
pub(crate) fn ring_files(core: &Core) -> usize {
    (2 * core.state().segments.sizes.seal_files + 2).min(core.wal_files_max)
}

fn missing_files(core: &Core) -> usize {
    ring_files(core).saturating_sub(core.state().wal.files())
}

/// The files in use that have unwritten blocks, and are not retiring yet.
fn files_to_retire(wal: &WalRing) -> Vec<FileNumber> {
    let used = wal.full.iter().chain(&wal.active);
    let unwritten = used.filter(|file| file.filled_to.max(file.position) < wal.file_bytes);
    unwritten.map(|file| file.number).filter(|number| !wal.retiring.contains(number)).collect()
}

/// The free bytes that `files` more files need, if every other shard adds one at the same time.
fn needed_bytes(core: &Core, space: &Space, files: usize) -> u64 {
    let (files, wal) = (files as u64 + u64::from(core.shards) - 1, &core.state().wal);
    // The two files that are reserved for the WAL will have the full size too.
    space.reserved_bytes.saturating_add(files * wal.file_bytes + 2 * (wal.file_bytes - wal.spare_bytes()))
}

fn no_space(core: &Core, files: usize) -> PrepareError {
    PrepareError::NoSpace {
        shard: core.shard,
        needed_bytes: needed_bytes(core, &Space::measure(core), files),
    }
}

fn require_room(core: &Core, files: usize) -> Result<(), PrepareError> {
    let space = Space::measure(core);
    let fits = !space.is_short && space.free_bytes >= needed_bytes(core, &space, files);
    if files == 0 || fits { Ok(()) } else { Err(no_space(core, files)) }
}

/// Checks that the whole ring fits, so that a preparation that must fail takes no space.
///
/// # Errors
/// [`PrepareError::NoSpace`].
pub(crate) fn require_ring_space(core: &Core) -> Result<(), PrepareError> {
    let wal = &core.state().wal;
    let used = wal.full.iter().chain(&wal.active).map(|file| file.listed_len);
    let short = used.chain(wal.spares.iter().map(|spare| spare.len)).filter(|len| *len < wal.file_bytes);
    let missing = missing_files(core) + short.count();
    // The other shards probably lack as many.
    let others = usize::from(core.shards) - 1;
    require_room(core, missing + missing.saturating_sub(1) * others)
}

/// Whether to add a file that the WAL does not need yet.
pub(super) fn wants_extra_file(core: &Core) -> bool {
    let preparation = &core.state().preparation;
    let is_idle = core.scheduler.commit_bytes() == 0;
    missing_files(core) > 0
        && (preparation.is_running() || preparation.keeps_ring && is_idle && require_room(core, 1).is_ok())
}

/// Adds such a file. Appends do not depend on it, so a failure only ends the preparation.
pub(super) async fn add_extra_file(core: &Rc<Core>) -> Result<(), MaintainError> {
    if let Err(error) = require_room(core, 1) {
        core.state_mut().preparation.fail(error);
        return Ok(());
    }
    match prepare_spare(core).await {
        Err(error) if !error.is_fatal() => {
            fail_preparation(core, &error);
            Ok(())
        }
        result => result,
    }
}

/// Ends the preparation, because a file could not be added or filled.
pub(super) fn fail_preparation(core: &Core, error: &MaintainError) {
    let error = match error.cause() {
        Cause::NoSpace => no_space(core, missing_files(core).max(1)),
        _ => PrepareError::Failed { shard: core.shard, reason: format!("a WAL file: {error}").into() },
    };
    core.state_mut().preparation.fail(error);
}

/// Returns whether the ring is complete. Once its spares are, retires the files that have unwritten blocks.
///
/// # Errors
/// If a job that the ring depends on has failed.
pub(crate) fn advance_ring(core: &Core) -> Result<bool, PrepareError> {
    let state = core.state();
    let (wal, missing) = (&state.wal, missing_files(core));
    let has_spares = missing == 0
        && wal.filling.is_none()
        && !wal.spares.is_empty()
        && wal.spares.iter().all(|spare| spare.filled_to >= wal.file_bytes);
    let unwritten = files_to_retire(wal);
    if has_spares && unwritten.is_empty() && wal.retiring.is_empty() {
        return Ok(true);
    }
    if let Some(error) = &state.preparation.error {
        return Err(error.clone());
    }
    if state.out_of_space {
        return Err(no_space(core, missing.max(1)));
    }
    if let Some(reason) = state.failures.of(Job::Prepare).or_else(|| state.failures.of(Job::Seal)) {
        return Err(PrepareError::Failed { shard: core.shard, reason });
    }
    drop(state);
    if has_spares && !unwritten.is_empty() {
        require_room(core, 1)?;
        core.state_mut().wal.retiring.extend(unwritten);
        core.maintain.notify(usize::MAX);
    }
    // An empty file is given a header first, and then needs a second request.
    request_roll_by_age(core);
    Ok(false)
}
