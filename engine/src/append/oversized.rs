//! Requests that are too large for the next WAL file. The active file is extended to end with such a request.
//!
//! The ring keeps its usual size: an extended file is sealed soon, and is not reused at that length.

use std::io;
use std::sync::Arc;
use std::task::{Context, Poll, Waker};

use thalweg_io::{BLOCK, FileId, Op, Reply};

use crate::append::capacity::Capacity;
use crate::append::committer::Committer;
use crate::config::{CONTROL_RESERVE, GROUP_OVERHEAD};
use crate::mailbox::append::AppendError;
use crate::mailbox::priority::Priority;
use crate::mailbox::slot::Slot;
use crate::maintain::prepare::zero_fill;
use crate::maintain::space::{headroom_bytes, reserve_bytes};
use crate::manifest::is_full;
use crate::planted::{Planted, planted};
use crate::state::{Core, State};

/// The result of a task that the commit pipeline waits for.
pub(super) type Awaited<T> = Option<Arc<Slot<T>>>;

/// Takes the task's result, if there is a task.
fn poll<T>(awaited: &mut Awaited<T>) -> Option<Poll<T>> {
    let polled = awaited.as_ref()?.poll(&mut Context::from_waker(Waker::noop()));
    awaited.take_if(|_| polled.is_ready());
    Some(polled)
}

/// The largest request that an empty WAL file holds without an extension.
pub(crate) fn request_bytes_max(file_bytes: u64) -> u64 {
    file_bytes.saturating_sub(GROUP_OVERHEAD + 2 * BLOCK as u64 + CONTROL_RESERVE)
}

/// Reserves the space first, because a commit that finds the disk full stops the shard.
async fn extend(core: &Core, file: FileId, from: u64, to: u64) -> io::Result<()> {
    let reply = core.reactor.start(Op::Allocate { file, len: to }).await.result?;
    if matches!(reply, Reply::Unreserved) {
        zero_fill(&core.scheduler, file, from, to).await?;
    }
    core.reactor.run(Op::Sync { file }).await
}

impl Committer {
    /// Extends the active file for a request of `bytes`. Returns `None` once the file is long enough.
    pub(super) fn extend_file(&mut self, state: &mut State, bytes: u64) -> Option<Capacity> {
        // The request takes the file's reserve, so the deletions that free a full disk need another file.
        if state.wal.spares.is_empty() {
            self.note_spare(false);
            return Some(state.capacity_error().map_or(Capacity::Pending, Capacity::Refused));
        }
        self.core.scheduler.backpressure.set_lacks_spare(false);
        let Some(active) = &state.wal.active else { unreachable!("the caller has started a file") };
        let (file, from) = (active.id, active.len);
        let is_unused = from >= active.position || planted(Planted::WalFileOverfilled);
        assert!(is_unused, "an extension zeroes or truncates only the bytes after the last group");
        let to = (active.position + bytes + GROUP_OVERHEAD + BLOCK as u64).next_multiple_of(BLOCK as u64);
        if to <= from {
            return None;
        }
        if self.in_flight.is_empty() {
            if !self.has_space(state, from, to) {
                return Some(Capacity::Refused(state.no_space_error()));
            }
            state.wal.active.iter_mut().for_each(|active| active.is_resized = true);
            let (core, reply) = (self.core.clone(), self.extending.insert(Arc::new(Slot::new())).clone());
            self.core.reactor.spawn(async move {
                let extended = extend(&core, file, from, to).await;
                if extended.is_err() {
                    // A partial allocation would keep the last of the disk from smaller appends.
                    let _ = core.reactor.run(Op::Truncate { file, len: from }).await;
                }
                reply.fill(extended.map(|()| to));
            });
        }
        Some(Capacity::Pending)
    }

    /// Whether an extension leaves the headroom, the reserve, and the space to seal the longest file.
    fn has_space(&self, state: &State, from: u64, to: u64) -> bool {
        let priority = state.arrivals.front().map(|first| self.pipeline.priority(state, &first.arrival));
        let headroom = if priority == Some(Priority::Bulk) { headroom_bytes(&self.core, state) } else { 0 };
        let copy = state.wal.full.iter().map(|file| file.position).fold(to, u64::max);
        self.core.free_bytes() >= to - from + copy.max(reserve_bytes(&self.core, state)) + headroom
    }

    /// Returns `None` if no extension is in progress, and otherwise whether it has just ended. Until it ends,
    /// the active file and the first queued request must not change.
    pub(super) fn await_extension(&mut self) -> Option<bool> {
        let Poll::Ready(extended) = poll(&mut self.extending)? else { return Some(false) };
        let shard = self.core.shard;
        match extended {
            Ok(len) => self.core.state_mut().wal.active.iter_mut().for_each(|active| active.len = len),
            Err(error) if is_full(&error) => {
                let error = self.core.state().no_space_error();
                self.reject_first(&error);
            }
            Err(error) => {
                let reason = format!("extending its file for a large batch failed: {error}").into();
                self.reject_first(&AppendError::WalFull { shard, reason });
            }
        }
        Some(true)
    }
}
