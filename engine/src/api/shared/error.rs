//! The errors of a reader in another process.

use std::path::PathBuf;

use crate::api::lookup::PartitionError;
use crate::ids::Offset;
use crate::mailbox::fetch::FetchError;
use crate::recovery::open::OpenError;

/// Why a [`LogView`](crate::LogView) or a [`SharedReader`](crate::SharedReader) cannot open, or has ended.
///
/// ```
/// # use thalweg::*;
/// # let dir = tempfile::tempdir()?;
/// # let data = dir.path().join("data");
/// # let engine = Engine::open(Config::small(&data))?;
/// let view = LogView::open(&data)?;
/// assert!(matches!(view.partition("unknown"), Err(AttachError::NoSuchPartition(_))));
/// # Ok::<(), Box<dyn std::error::Error>>(())
/// ```
#[derive(Debug, thiserror::Error)]
#[non_exhaustive]
pub enum AttachError {
    /// No running writer shares its tail.
    #[error("no running process shares the tail of {0}")]
    NotShared(PathBuf),
    /// The writer has closed the log or died, and the reader has returned all its durable records. A reader
    /// from [`open`](crate::SharedReader::open) gets this only if it has also returned records that were not
    /// durable, at [`ReadLevel::Accepted`](crate::ReadLevel::Accepted): their offsets may be reused.
    #[error("the writer of {0} has stopped")]
    WriterStopped(PathBuf),
    /// The partition does not exist, or was deleted.
    #[error("there is no partition {0:?}")]
    NoSuchPartition(String),
    /// Only the writer knows a replica's high watermark, and so which of its records will stay.
    #[error(
        "partition {0:?} is a replica, and only its owner knows which records are committed; while no writer \
         runs, `thalweg log read` shows all that are stored"
    )]
    Replica(String),
    /// The data directory or the shared memory cannot be read.
    #[error(transparent)]
    Open(#[from] OpenError),
    /// The offset is outside the log, or its records are corrupt.
    #[error(transparent)]
    Fetch(#[from] PartitionError<FetchError>),
    /// The directory no longer holds the log that the reader has read, as after a restore from a backup.
    #[error("{0} was removed, replaced or rolled back while it was being read")]
    Replaced(PathBuf),
}

/// Why a [`NamedReader`](crate::NamedReader) cannot open, read or store its position.
///
/// ```
/// # use thalweg::*;
/// # let dir = tempfile::tempdir()?;
/// # let data = dir.path().join("data");
/// # let engine = Engine::open(Config::small(&data))?;
/// # let orders = engine.create("orders", Default::default())?;
/// # let positions = dir.path().join("positions");
/// let reader = match NamedReader::open(&data, "orders", &positions, "billing", ReadFrom::Earliest) {
///     // Retention has passed the stored position, and this program accepts the loss.
///     Err(PositionError::Overtaken { .. }) => {
///         NamedReader::reset(&data, "orders", &positions, "billing", ReadFrom::Earliest)?
///     }
///     opened => opened?,
/// };
/// # Ok::<(), Box<dyn std::error::Error>>(())
/// ```
#[derive(Debug, thiserror::Error)]
#[non_exhaustive]
pub enum PositionError {
    /// The name is empty, or too long for a file's name.
    #[error(
        "{0:?} cannot name a reader: use 1 to 246 bytes, where `/`, `%` and control characters count as 3"
    )]
    InvalidName(String),
    /// Another reader has this name.
    #[error("another reader is using the position {0:?}; stop it, or choose another name")]
    InUse(PathBuf),
    /// The log or the partition was replaced, or has lost records before the position, so the offset may
    /// mean other records.
    #[error(
        "the position {path:?}, at offset {offset}, belongs to {reason}; \
         reset the reader to the offset from which it should go on, or delete that file"
    )]
    #[non_exhaustive]
    Mismatch {
        /// The position's file.
        path: PathBuf,
        /// The stored offset.
        offset: Offset,
        /// What the position belongs to.
        reason: &'static str,
    },
    /// Records after the position were trimmed before the reader had processed them.
    #[error(
        "the position {path:?} is at offset {offset}, but the records before {log_start} were trimmed; \
         to go on without them, reset the reader to the earliest offset"
    )]
    #[non_exhaustive]
    Overtaken {
        /// The position's file.
        path: PathBuf,
        /// The stored offset.
        offset: Offset,
        /// The partition's first offset.
        log_start: Offset,
    },
    /// Compaction has dropped a tombstone that the reader had not read, so it would keep a deleted key.
    #[error(
        "the position {path:?} is at offset {offset}, but compaction has dropped tombstones up to {end}; \
         reset the reader to the earliest offset and rebuild its state, or to {offset} to go on without them"
    )]
    #[non_exhaustive]
    MissedTombstones {
        /// The position's file.
        path: PathBuf,
        /// The reader's offset.
        offset: Offset,
        /// The offset after the last tombstone that was dropped.
        end: Offset,
    },
    /// The file holds no intact position that this release can read.
    #[error(
        "cannot read the position {path:?}: {reason}; \
         reset the reader to the offset from which it should go on, or delete that file"
    )]
    #[non_exhaustive]
    Corrupt {
        /// The position's file.
        path: PathBuf,
        /// What is wrong with it.
        reason: String,
    },
    /// Storing this offset would skip records that the reader has not returned.
    #[error("cannot store offset {offset}: the reader has only reached {reached}")]
    #[non_exhaustive]
    Unread {
        /// The offset to store.
        offset: Offset,
        /// The offset after the last batch that was read.
        reached: Offset,
    },
    /// The reader was inherited through `fork`.
    #[error("the position {0:?} belongs to the parent of this forked process")]
    Forked(PathBuf),
    /// A file cannot be opened, written or synced.
    #[error("{path:?}: {source}")]
    #[non_exhaustive]
    Io {
        /// The file.
        path: PathBuf,
        /// The operating system's error.
        source: std::io::Error,
    },
    /// The log cannot be read.
    #[error(transparent)]
    Attach(#[from] AttachError),
}
