//! Keeps free space on the disk, so that the WAL can go on for small writes after bulk writes have filled it.

use thalweg_io::Backend;

use crate::mailbox::append::AppendError;
use crate::state::{Core, State};

/// For each shard: a segment that is being sealed, a spare WAL file, and the growth between two checks.
const HEADROOM_FILES: u64 = 3;

/// The free bytes that bulk writes leave. The bound by what is stored keeps a small disk usable.
pub(crate) fn headroom<B: Backend>(core: &Core<B>, state: &State) -> u64 {
    if core.mailbox.classify.get().is_none() {
        return 0;
    }
    let mut stored = 0;
    let most = HEADROOM_FILES * state.wal.file_bytes * u64::from(core.shards);
    for segment in state.segments.values() {
        stored += segment.live_bytes;
        if stored / 3 >= most {
            return most;
        }
    }
    stored / 3
}

/// Measures the free space, and publishes why appends are refused.
pub(super) fn check_space<B: Backend>(core: &Core<B>) {
    let wanted = headroom(core, &core.state());
    let free = || core.reactor.with_backend(|backend| backend.free_bytes());
    let lacks_headroom = wanted > 0 && free().is_some_and(|free| free < wanted);
    let mut state = core.state_mut();
    state.lacks_headroom = lacks_headroom;
    let error = state.capacity_error();
    if error.is_none() {
        core.mailbox.progress.set_exhausted(false);
    }
    let nearly_full = lacks_headroom.then_some(AppendError::OutOfSpace { shard: core.shard });
    core.mailbox.progress.set_shortage(error.or(nearly_full));
}
