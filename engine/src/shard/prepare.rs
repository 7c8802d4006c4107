//! Serves [`Log::prepare`](crate::Log::prepare): pays now for what the first appends would otherwise pay for.
//!
//! The task that keeps spare WAL files does the I/O. This one only watches it, so that it can respond even if
//! the disk hangs.

use std::rc::Rc;
use std::sync::Arc;

use thalweg_io::Backend;

use crate::append::watchdog::{IoStatus, Watchdog, Watched};
use crate::config::memory::Memory;
use crate::mailbox::append::AppendError;
use crate::mailbox::prepare::{PrepareError, PrepareReply};
use crate::maintain::full_ring::{advance_ring, require_ring_space, ring_files};
use crate::state::Core;
use crate::wal::growth::Sizing;

/// How often the task looks at the ring, µs.
const RECHECK_US: u64 = 5000;
/// The bytes that are faulted in between two turns of the shard: one huge page.
const STEP_BYTES: usize = 2 << 20;

/// Faults in the whole tail cache, and registers it with the backend.
pub(super) fn prefault_cache(core: &Core) {
    core.state_mut().cache.prefault();
    let region = core.state().cache.region().clone();
    core.reactor.with_backend(|backend| backend.register(&region));
}

/// Starts to prepare the shard, or joins the preparation that is running.
pub(super) fn start_preparing(core: &Rc<Core>, reply: Arc<PrepareReply>) {
    if core.is_read_only {
        return reply.respond(Ok(()));
    }
    let is_first = core.state().preparation.replies.is_empty();
    if is_first && let Err(error) = require_memory(core).and_then(|()| require_ring_space(core)) {
        return reply.respond(Err(error));
    }
    core.state_mut().preparation.replies.push(reply);
    if is_first {
        core.maintain.notify(usize::MAX);
        let task_core = core.clone();
        core.reactor.spawn(async move {
            prepare_memory(&task_core).await;
            let result = await_ring(&task_core).await;
            let mut state = task_core.state_mut();
            if result.is_ok() {
                state.wal.sizing = Sizing::Full;
            }
            state.preparation.end(&result);
        });
    }
}

/// The default cache fits the memory limit. An explicit one may not, and faulting it in would be fatal.
fn require_memory(core: &Core) -> Result<(), PrepareError> {
    let (bytes, limit) = (core.config.cache.bytes.saturating_mul(core.shards.into()), Memory::limit().0);
    if bytes < limit {
        return Ok(());
    }
    let reason = format!("its caches take {bytes} B, and the memory limit is {limit} B; lower cache.bytes");
    Err(PrepareError::Failed { shard: core.shard, reason: reason.into() })
}

/// Starts the threads that commits need, and faults in the cache in steps, between which commits go on.
async fn prepare_memory(core: &Core) {
    let commits = core.config.group.in_flight_max as usize;
    core.reactor.with_backend(|backend| backend.keep_commit_threads(commits));
    if core.state().cache.is_prefaulted() {
        return;
    }
    let region = core.state().cache.region().clone();
    let len = region.chunks() * region.chunk_bytes();
    for start in (0..len).step_by(STEP_BYTES) {
        region.prefault_range(start..len.min(start + STEP_BYTES));
        core.reactor.yield_now().await;
    }
    prefault_cache(core);
}

/// Waits until the ring is complete, or cannot become so.
async fn await_ring(core: &Core) -> Result<(), PrepareError> {
    let timeout_ms = core.config.commit.io_timeout_ms;
    let mut watchdog = Watchdog::new(timeout_ms);
    // Appends may use files up as fast as they are written. After a whole ring, they meet no first-use cost.
    let last_sequence = core.state().wal.next_sequence.0 + ring_files(core) as u64;
    loop {
        if core.is_closing() {
            return Err(core.state().halt_error().unwrap_or(AppendError::Closed).into());
        }
        if advance_ring(core)? || core.state().wal.next_sequence.0 > last_sequence {
            return Ok(());
        }
        // With nothing in flight, the task waits for the scheduler to admit a request.
        let awaited = core.reactor.oldest_in_flight().unwrap_or((u64::MAX, core.scheduler.bytes()));
        if watchdog.check(Some(Watched::Operation(awaited)), core.reactor.now()) == IoStatus::TimedOut {
            let reason = format!("I/O timed out after {timeout_ms} ms (commit.io_timeout_ms)").into();
            return Err(PrepareError::Failed { shard: core.shard, reason });
        }
        core.reactor.sleep_us(RECHECK_US).await;
    }
}
