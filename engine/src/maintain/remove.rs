//! Removes the files that nothing refers to any more, and retries the removals that fail.

use std::io;

use thalweg_io::{FileId, Op, OpenMode};

use crate::ids::FileNumber;
use crate::maintain::cause_of;
use crate::maintain::space::Space;
use crate::scheduler::Class;
use crate::state::failures::Job;
use crate::state::segments::Queue;
use crate::state::{Core, StateCell};

/// A file is freed in steps of this size. With the mount option `discard`, a commit waits behind a step: on a
/// virtual disk 1 ms for 1 MiB, and 17 ms for 32 MiB.
const STEP_BYTES: u64 = 1 << 20;
/// The step size while maintenance is behind.
const URGENT_STEP_BYTES: u64 = 16 << 20;
/// A step counts as a request of this size.
const STEP_COST_BYTES: usize = 16 << 10;

/// Removes a segment that has left the manifest permanently. If it is `unread`, it is truncated in steps, and
/// a late reader gets a short read and retries. Otherwise its readers continue, and the kernel frees its
/// blocks when the last one closes it.
pub(super) async fn remove_segment(core: &Core, file: FileNumber, unread: bool) {
    if defer_if_pinned(&core.state, file, unread) {
        return;
    }
    let steps = unread && core.reactor.truncates_aside() && !core.is_shared(file);
    let open = async { core.reactor.open(core.path(file), OpenMode::ReadWrite).await.ok() };
    let opened = if steps { open.await } else { None };
    let removed = remove_file(core, file).await;
    let Some((id, len)) = opened else { return };
    if removed {
        // The file is unlinked, so the kernel frees any remainder when it is closed or the process exits.
        let _ = shrink_file(core, id, len).await;
    }
    let _ = core.reactor.run(Op::Close { file: id }).await;
}

async fn shrink_file(core: &Core, file: FileId, mut len: u64) -> io::Result<()> {
    loop {
        let is_urgent = core.scheduler.backpressure.is_maintenance_urgent();
        let step = if is_urgent { URGENT_STEP_BYTES } else { STEP_BYTES };
        if len <= step || core.is_stopping() {
            return Ok(());
        }
        len -= step;
        let _permit = core.scheduler.permit(Class::Maintenance, STEP_COST_BYTES).await;
        core.reactor.run(Op::Truncate { file, len }).await?;
    }
}

/// Removes a file that is in no manifest and will not be again. Returns whether it is gone.
pub(super) async fn remove_file(core: &Core, file: FileNumber) -> bool {
    if defer_if_pinned(&core.state, file, false) {
        return false;
    }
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

fn defer_if_pinned(state: &StateCell, file: FileNumber, unread: bool) -> bool {
    let backup = &mut state.borrow_mut().backup;
    let is_pinned = backup.is_pinned(file);
    backup.deferred.extend(is_pinned.then_some((file, unread)));
    is_pinned
}

/// Removes the files that were kept only for a backup, once the backup has unpinned them. If the log closes
/// or needs their space first, the backup fails.
pub(super) async fn remove_unpinned(core: &Core) {
    let deferred = std::mem::take(&mut core.state_mut().backup.deferred);
    let holds_space = deferred.iter().any(|(file, _)| core.state().backup.is_pinned(*file));
    if core.is_stopping() || holds_space && Space::measure(core).is_short {
        core.state_mut().backup.release();
    }
    for (file, unread) in deferred {
        remove_segment(core, file, unread).await;
    }
}

/// Removes the replaced segments that still wait to be recycled, which the next open would quarantine.
pub(super) async fn remove_replaced(core: &Core) {
    let next = || core.state().segments.queue(Queue::Dead).find(|it| it.is_replaced).map(|it| it.meta.file);
    while let Some(file) = next() {
        core.state_mut().remove_segment(file);
        remove_segment(core, file, core.files.forget(file)).await;
    }
}

/// Retries the removals that have failed.
pub(super) async fn remove_left_over(core: &Core) {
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

fn defer_removal(state: &StateCell, file: FileNumber, error: &io::Error) {
    let mut state = state.borrow_mut();
    state.left_over.push(file);
    state.failures.failed(Job::Remove, cause_of(error), error);
}

async fn try_remove(core: &Core, file: FileNumber) -> io::Result<()> {
    core.check_manifest(|it| !it.knows(file), "a file leaves the manifest before it is removed");
    match core.reactor.run(Op::Remove { path: core.path(file) }).await {
        Err(error) if error.kind() != io::ErrorKind::NotFound => Err(error),
        _ => Ok(()),
    }
}
