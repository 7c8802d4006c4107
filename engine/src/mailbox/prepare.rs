//! The response to [`Log::prepare`](crate::Log::prepare), to which every shard contributes.

use std::sync::atomic::{AtomicUsize, Ordering};
use std::sync::{Arc, OnceLock};

use crate::ids::ShardId;
use crate::mailbox::append::AppendError;
use crate::mailbox::slot::Slot;

/// Why a log was not prepared. Unless it has ended, it works as an unprepared log does.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error, serde::Serialize, serde::Deserialize)]
#[non_exhaustive]
pub enum PrepareError {
    /// The WAL files do not fit on the disk beside the space that the log keeps free.
    #[error(
        "shard {shard}: no space to prepare the log, which needs {needed_bytes} B free including its \
         reserve; free some, or use the log unprepared"
    )]
    NoSpace {
        /// The shard.
        shard: ShardId,
        /// The free space that it needs.
        needed_bytes: u64,
    },
    /// An I/O operation failed or timed out, or the cache exceeds the memory limit.
    #[error("shard {shard}: could not prepare the log: {reason}")]
    Failed {
        /// The shard.
        shard: ShardId,
        /// The cause.
        reason: Arc<str>,
    },
    /// The log is closed or has stopped, or this thread or process cannot wait for it.
    #[error(transparent)]
    Append(#[from] AppendError),
}

/// Collects the shards' results, and resolves the ticket when the last shard drops it.
pub(crate) struct PrepareReply {
    slot: Arc<Slot<Result<(), PrepareError>>>,
    /// The number of shards that are not prepared yet.
    unprepared: AtomicUsize,
    first_error: OnceLock<PrepareError>,
}

impl PrepareReply {
    pub(crate) fn new(slot: Arc<Slot<Result<(), PrepareError>>>, shards: usize) -> Arc<PrepareReply> {
        Arc::new(PrepareReply { slot, unprepared: AtomicUsize::new(shards), first_error: OnceLock::new() })
    }

    /// Records the result of one shard.
    pub(crate) fn respond(self: Arc<Self>, result: Result<(), PrepareError>) {
        match result {
            Ok(()) => _ = self.unprepared.fetch_sub(1, Ordering::Relaxed),
            Err(error) => _ = self.first_error.set(error),
        }
    }
}

impl Drop for PrepareReply {
    fn drop(&mut self) {
        let error = self.first_error.take().unwrap_or(AppendError::Closed.into());
        self.slot.fill(if *self.unprepared.get_mut() == 0 { Ok(()) } else { Err(error) });
    }
}
