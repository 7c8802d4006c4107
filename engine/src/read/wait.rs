//! Step 4: wait at the end of the log for more records.

use std::rc::Rc;

use crate::config::ReadConfig;
use crate::ids::PartitionId;
use crate::mailbox::fetch::{FetchError, FetchRequest, Found};
use crate::planted::{Planted, planted};
use crate::read::fetch::{serve_deferred, serve_from_memory};
use crate::read::locate::visible_end;
use crate::state::{Core, State};

/// Tells a reader from `Latest` where it starts. Every append made before it has its offsets by now, and
/// none made after it.
pub(crate) fn resolve_latest(state: &State, request: &FetchRequest) {
    if let Some(error) = state.view_shortfall(request.partition) {
        return request.slot.fill(Err(error));
    }
    let found = state.partitions.get(request.partition).map(|partition| Found {
        // Earlier appends may not be visible yet, and a fetch beyond the visible end is refused.
        next: visible_end(partition, request),
        log_start: partition.log_start,
        durable_end: partition.flushed,
        // Records above a replica's high watermark may still be replaced.
        end: if partition.replica.is_some() { partition.high_watermark() } else { partition.log_end },
        ..Found::default()
    });
    request.slot.fill(found.ok_or(FetchError::NoSuchPartition(request.partition)));
}

/// Keeps a fetch until its partition has more records.
pub(crate) fn wait_at_end(config: &ReadConfig, state: &mut State, request: FetchRequest) {
    if let Some(error) = state.halt_error() {
        return request.refuse(&error);
    }
    if state.waiting_count >= config.waiting_max as usize {
        state.forget_unwanted();
    }
    if state.waiting_count >= config.waiting_max as usize {
        return request.slot.fill(Err(FetchError::TooManyWaiting(state.shard)));
    }
    let list = state.waiting.entry(request.partition).or_default();
    let before = list.len();
    if list.len() == list.capacity() {
        list.retain(FetchRequest::is_wanted);
    }
    list.push(request);
    let now = list.len();
    state.waiting_count = state.waiting_count + now - before;
}

/// Retries the fetches that wait at the end of `partition`.
pub(crate) fn wake_readers(core: &Rc<Core>, partition: PartitionId) {
    wake_from_memory(&core.config.read, &mut core.state_mut(), partition);
    serve_deferred(core);
}

/// As [`wake_readers`], on any thread: fetches that need I/O are left for [`serve_deferred`].
pub(crate) fn wake_from_memory(config: &ReadConfig, state: &mut State, partition: PartitionId) {
    if state.waiting_count == 0 || planted(Planted::WaitingReadersForgotten) {
        return;
    }
    let Some(waiting) = state.waiting.remove(&partition) else { return };
    state.waiting_count -= waiting.len();
    waiting.into_iter().for_each(|request| serve_from_memory(config, state, request));
}
