//! The errors of a reader of many partitions.

use std::path::PathBuf;
use std::sync::Arc;

use crate::api::shared::{AttachError, PositionError};
use crate::ids::Offset;
use crate::mailbox::fetch::FetchError;

/// Why a [`PrefixReader`](super::PrefixReader) cannot open, read or store its position.
///
/// An error that has a [`partition`](Self::partition) stops only that one. It comes again on each of the
/// partition's turns, until its cause has passed or the program calls [`seek`](super::PrefixReader::seek).
#[derive(Debug, thiserror::Error)]
#[non_exhaustive]
pub enum PrefixError {
    /// Records were trimmed before the reader had returned them.
    #[error(
        "{partition:?}: the reader is at offset {offset}, but the records before {log_start} were trimmed; \
         to go on without them, seek this partition to its earliest offset"
    )]
    #[non_exhaustive]
    Overtaken {
        /// The partition's name.
        partition: Arc<str>,
        /// The reader's offset.
        offset: Offset,
        /// The partition's first offset.
        log_start: Offset,
    },
    /// Compaction has dropped a tombstone that the reader had not read, so it would keep a deleted key.
    #[error(
        "{partition:?}: the reader is at offset {offset}, but compaction has dropped tombstones up to {end}; \
         seek this partition to its earliest offset and rebuild its state, or to {offset} to go on \
         without them"
    )]
    #[non_exhaustive]
    MissedTombstones {
        /// The partition's name.
        partition: Arc<str>,
        /// The reader's offset.
        offset: Offset,
        /// The offset after the last tombstone that was dropped.
        end: Offset,
    },
    /// The log may have lost records that the reader has returned, so the offset may mean other records.
    #[error(
        "{partition:?}: the position, at offset {offset}, belongs to records that the log has since lost in \
         a restore, rollback or repair; seek this partition to its earliest offset and rebuild its state"
    )]
    #[non_exhaustive]
    RolledBack {
        /// The partition's name.
        partition: Arc<str>,
        /// The stored offset.
        offset: Offset,
    },
    /// The whole position belongs to another log or prefix.
    #[error("the position {path:?} belongs to {reason}; reset the reader, or choose another name")]
    #[non_exhaustive]
    Mismatch {
        /// The position's file.
        path: PathBuf,
        /// What the position belongs to.
        reason: String,
    },
    /// The reader was opened without a name.
    #[error("the reader has no name, and so no stored position")]
    Unnamed,
    /// The position's file cannot be used.
    #[error(transparent)]
    Position(#[from] PositionError),
    /// The log or one of its partitions cannot be read.
    #[error(transparent)]
    Attach(#[from] AttachError),
    /// The reader cannot learn of some or all new records, or was inherited through `fork`.
    #[error(transparent)]
    Follow(#[from] FetchError),
}

impl PrefixError {
    /// The name of the partition that has failed, if the others can still be read.
    #[must_use]
    pub fn partition(&self) -> Option<&Arc<str>> {
        match self {
            PrefixError::Overtaken { partition, .. }
            | PrefixError::MissedTombstones { partition, .. }
            | PrefixError::RolledBack { partition, .. } => Some(partition),
            PrefixError::Attach(AttachError::Fetch(error)) => Some(&error.partition),
            _ => None,
        }
    }
}
