//! The result of an operation on a durable log, for async and for blocking programs.

use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll};

use futures_util::future::BoxFuture;
use thalweg::{AppendError, FetchError, Offset, PartitionError};

use crate::leases::MetadataError;
use crate::threads::block_on;
use crate::tier::TierError;
use crate::wal::WalError;

/// Why an operation on a [`DurableLog`](super::DurableLog) or a subscription failed.
#[derive(Debug, thiserror::Error)]
#[non_exhaustive]
pub enum LogError {
    /// The engine refused an append.
    #[error(transparent)]
    Append(#[from] PartitionError<AppendError>),
    /// The partition cannot be read.
    #[error(transparent)]
    Fetch(#[from] PartitionError<FetchError>),
    /// An object log failed.
    #[error(transparent)]
    Object(#[from] WalError),
    /// An upload failed.
    #[error(transparent)]
    Tier(#[from] TierError),
    /// The cursors' store failed. A checkpoint may or may not be stored.
    #[error(transparent)]
    Cursors(#[from] MetadataError),
    /// The subscription's name is empty, too long, or has control characters.
    #[error("{0:?} is not a subscription's name: it must have 1 to 249 bytes and no control characters")]
    BadName(String),
    /// Compaction has dropped a tombstone that the subscription had not read, so it would keep a deleted key.
    #[error(
        "subscription {subscription:?} is at offset {offset}, but compaction has dropped tombstones of \
         {partition:?} up to {end}; seek to 0 and rebuild its state, or to {offset} to go on without them"
    )]
    #[non_exhaustive]
    MissedTombstones {
        /// The subscription's name.
        subscription: Arc<str>,
        /// The partition's name.
        partition: String,
        /// The stored offset.
        offset: Offset,
        /// The offset after the last tombstone that was dropped.
        end: Offset,
    },
    /// A cursor cannot lie beyond the partition's durable records.
    #[error("subscription {subscription:?} cannot be at offset {offset}: {partition:?} ends at {end}")]
    #[non_exhaustive]
    BeyondEnd {
        /// The subscription's name.
        subscription: Arc<str>,
        /// The partition's name.
        partition: String,
        /// The offset that was given or stored.
        offset: Offset,
        /// The end of the partition.
        end: Offset,
    },
}

/// Await it in any runtime, or [`wait`](Self::wait) for it. An append starts when it is called; the other
/// operations start only then.
#[must_use = "await or wait for it to learn whether it succeeded"]
pub struct Operation<T>(BoxFuture<'static, Result<T, LogError>>);

impl<T> Operation<T> {
    /// Wraps a future, for an implementation of [`DurableLog`](super::DurableLog).
    pub fn new(work: impl Future<Output = Result<T, LogError>> + Send + 'static) -> Operation<T> {
        Operation(Box::pin(work))
    }

    /// Blocks until it has ended.
    ///
    /// # Errors
    /// Those of the operation.
    pub fn wait(self) -> Result<T, LogError> {
        block_on(self)
    }
}

impl<T> Future for Operation<T> {
    type Output = Result<T, LogError>;

    fn poll(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<Self::Output> {
        self.0.as_mut().poll(context)
    }
}

impl<T> std::fmt::Debug for Operation<T> {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Operation").finish_non_exhaustive()
    }
}
