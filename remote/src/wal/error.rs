//! Errors of the object WAL.

use std::sync::Arc;

use thalweg::{ControlError, FetchError, Offset, ReplicaError};

use crate::store::StoreError;
use crate::tier::TierError;

/// Why an operation on a hybrid or diskless partition failed.
#[derive(Clone, Debug, thiserror::Error)]
#[non_exhaustive]
pub enum WalError {
    /// Too many records wait for the object store. Nothing was appended; retry later.
    #[error("the write buffer is full, because the object store is slow or unreachable; retry later")]
    Full,
    /// The store has not confirmed the records in time. They may still be committed.
    #[error("the object store has not confirmed the write in time; it may still be committed")]
    Timeout,
    /// Another process has taken over. Records that were not committed may or may not be there.
    #[error("fenced: another process has taken over the log in this object store")]
    Fenced,
    /// The partition was closed or deleted.
    #[error("the partition is closed")]
    Closed,
    /// A request to the object store failed.
    #[error(transparent)]
    Store(#[from] StoreError),
    /// Tiered storage failed.
    #[error(transparent)]
    Tier(Arc<TierError>),
    /// Committed records are in neither a segment nor a WAL object.
    #[error("{partition}: records are missing from the object store, from offset {from} until before {to}")]
    Missing {
        /// The partition's name.
        partition: String,
        /// The first missing offset.
        from: Offset,
        /// The next offset that the store has.
        to: Offset,
    },
    /// An earlier append was refused, and its caller has not received that. Retrying this call does not store
    /// the missing records: [`resume`](crate::modes::ObjectPartition::resume), and append them again.
    #[error(
        "partition {partition:?}: records are missing, because an append whose result was dropped or not \
         read was refused ({cause}); to go on, read any held results, call `resume`, append the missing \
         records again, and pass the mark that `resume` returns to `flush_since` in place of `flush`"
    )]
    EarlierAppendLost {
        /// The partition's name.
        partition: Arc<str>,
        /// Why the first lost append was refused.
        cause: Arc<WalError>,
    },
    /// The engine refused a write.
    #[error(transparent)]
    Engine(#[from] ReplicaError),
    /// Records could not be read.
    #[error(transparent)]
    Read(#[from] FetchError),
    /// A setting or a request cannot work, or a resource of the process is not available.
    #[error("{0}")]
    Invalid(String),
}

impl From<TierError> for WalError {
    fn from(error: TierError) -> WalError {
        match error {
            TierError::Store(error) => WalError::Store(error),
            TierError::Fenced { .. } => WalError::Fenced,
            error => WalError::Tier(Arc::new(error)),
        }
    }
}

impl From<ControlError> for WalError {
    fn from(error: ControlError) -> WalError {
        WalError::Engine(error.into())
    }
}
