//! Files that nothing refers to any more go: if the disk refuses, later.

use std::cell::RefCell;
use std::io;

use thalweg_io::{Backend, FileId, Op, OpenMode};

use crate::ids::FileNumber;
use crate::maintain::cause_of;
use crate::scheduler::governor::Work;
use crate::state::failures::Job;
use crate::state::{Core, State};

/// Bytes of a file that are given back at once. With the mount option `discard` the device is told of them,
/// and a commit behind that waits: 17 ms for 32 MiB on a virtual disk, 1 ms for this.
const STEP_BYTES: u64 = 1 << 20;
/// What such a step takes of the pace of background writes, bytes.
const STEP_COST_BYTES: usize = 16 << 10;

/// Removes a segment that is in no manifest and will not be again. If it is `unread` it goes a piece at a
/// time: a reader that slips in finds it short, and looks again. Else whoever has it open reads on, and
/// its blocks go with its last reader.
pub(super) async fn remove_segment<B: Backend>(core: &Core<B>, file: FileNumber, unread: bool) {
    let steps = unread && core.reactor.truncates_aside();
    let open = async { core.reactor.open(core.path(file), OpenMode::ReadWrite).await.ok() };
    let opened = if steps { open.await } else { None };
    let removed = remove_file(core, file).await;
    let Some((id, len)) = opened else { return };
    if removed {
        // It has no name any more: what is left of it when the engine ends goes by itself.
        let _ = shrink_file(core, id, len).await;
    }
    let _ = core.reactor.run(Op::Close { file: id }).await;
}

async fn shrink_file<B: Backend>(core: &Core<B>, file: FileId, mut len: u64) -> io::Result<()> {
    while len > STEP_BYTES && !core.is_stopping() {
        len -= STEP_BYTES;
        let _permit = core.governor.permit(Work::Upkeep, STEP_COST_BYTES).await;
        core.reactor.run(Op::Truncate { file, len }).await?;
    }
    Ok(())
}

/// Removes a file that is in no manifest and will not be again. Returns whether it is gone.
pub(super) async fn remove_file<B: Backend>(core: &Core<B>, file: FileNumber) -> bool {
    let removed = try_remove(core, file).await;
    if let Err(error) = &removed {
        tracing::warn!(
            shard = core.shard.0,
            file = file.0,
            %error,
            "could not remove an unused file; will retry"
        );
        defer_removal(&core.state, file, error);
    }
    removed.is_ok()
}

/// Tries those again that could not be removed.
pub(super) async fn remove_left_over<B: Backend>(core: &Core<B>) {
    let left = std::mem::take(&mut core.state_mut().left_over);
    for file in left {
        if let Err(error) = try_remove(core, file).await {
            defer_removal(&core.state, file, &error);
        }
    }
    let mut state = core.state_mut();
    if state.left_over.is_empty() {
        state.failures.succeeded(Job::Remove);
    }
}

fn defer_removal(state: &RefCell<State>, file: FileNumber, error: &io::Error) {
    let mut state = state.borrow_mut();
    state.left_over.push(file);
    state.failures.failed(Job::Remove, cause_of(error), error);
}

async fn try_remove<B: Backend>(core: &Core<B>, file: FileNumber) -> io::Result<()> {
    match core.reactor.run(Op::Remove { path: core.path(file) }).await {
        Err(error) if error.kind() != io::ErrorKind::NotFound => Err(error),
        _ => Ok(()),
    }
}
