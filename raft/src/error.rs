//! The errors of all layers.

use std::io;

use thalweg::{AppendError, ControlError, FetchError, ReplicaError};

/// The result of an operation of this crate.
pub type Result<T, E = Error> = std::result::Result<T, E>;

/// Why an operation failed.
#[derive(Debug, thiserror::Error)]
#[non_exhaustive]
pub enum Error {
    /// Stored or received bytes do not match their checksum, or the engine has found their file corrupt.
    #[error("checksum mismatch: {0}")]
    ChecksumMismatch(String),
    /// Bytes can't be decoded, or contradict the rest of the log.
    #[error("corrupt record: {0}")]
    CorruptRecord(String),
    /// The log ends before this index.
    #[error("entry {index} was not found: the log ends at {last}")]
    NotFound {
        /// The requested index.
        index: u64,
        /// The log's last index.
        last: u64,
    },
    /// The log starts after this index.
    #[error("entry {index} was compacted: the log starts at {first}")]
    Compacted {
        /// The requested index.
        index: u64,
        /// The log's first index.
        first: u64,
    },
    /// The request would break a rule of the log. Nothing was changed.
    #[error("invalid index {index}: {reason}")]
    InvalidIndex {
        /// The index at fault.
        index: u64,
        /// The rule.
        reason: String,
    },
    /// An entry, a membership or a message is over its limit. Nothing was changed.
    #[error("{what} of {bytes} B is over the limit of {limit} B")]
    TooLarge {
        /// What it is.
        what: &'static str,
        /// Its size.
        bytes: u64,
        /// The limit. For stored data, it follows from the engine's `limits.batch_bytes_max`.
        limit: u64,
    },
    /// The engine refused or failed. After a failed write, open the [`RaftStore`](crate::RaftStore) again:
    /// its logs may show entries that were not stored, and they refuse further writes.
    #[error("the log engine failed: {0}")]
    Engine(#[from] ReplicaError),
    /// The state machine failed.
    #[error("the state machine failed: {0}")]
    Application(Box<dyn std::error::Error + Send + Sync>),
    /// The request was refused, for example because there is no leader. It had no effect.
    #[error("the request was refused: {0}")]
    Refused(String),
    /// No response came in time. A proposal may still be applied.
    #[error("the request timed out; it may still take effect")]
    Timeout,
    /// The node has stopped. A proposal may still be applied by the others.
    #[error("the node has stopped")]
    Stopped,
    /// A stream failed.
    #[error(transparent)]
    Io(io::Error),
}

impl Error {
    /// Wraps an error of a state machine.
    pub fn application(error: impl Into<Box<dyn std::error::Error + Send + Sync>>) -> Error {
        Error::Application(error.into())
    }

    pub(crate) fn invalid_index(index: u64, reason: impl Into<String>) -> Error {
        Error::InvalidIndex { index, reason: reason.into() }
    }

    pub(crate) fn check_size(what: &'static str, bytes: u64, limit: u64) -> Result<()> {
        if bytes > limit { Err(Error::TooLarge { what, bytes, limit }) } else { Ok(()) }
    }
}

/// An error of this crate keeps its type when it passes through `Read` and `Write`.
impl From<io::Error> for Error {
    fn from(error: io::Error) -> Error {
        error.downcast().unwrap_or_else(Error::Io)
    }
}

impl From<Error> for io::Error {
    fn from(error: Error) -> io::Error {
        match error {
            Error::Io(error) => error,
            error => io::Error::other(error),
        }
    }
}

impl From<FetchError> for Error {
    fn from(error: FetchError) -> Error {
        match &error {
            FetchError::Storage { .. } => Error::ChecksumMismatch(error.to_string()),
            _ if error.is_corrupt() => Error::CorruptRecord(error.to_string()),
            _ => Error::Engine(error.into()),
        }
    }
}

impl From<ControlError> for Error {
    fn from(error: ControlError) -> Error {
        Error::Engine(error.into())
    }
}

impl From<AppendError> for Error {
    fn from(error: AppendError) -> Error {
        Error::Engine(error.into())
    }
}
