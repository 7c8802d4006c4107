//! Why the history does not go on, and what to do about it.

use thalweg::{FetchError, Offset};

use super::manifest::catalog::Conflict;
use crate::leases::MetadataError;
use crate::leases::owner::{ClaimError, OwnedError};
use crate::store::StoreError;

/// Why the history did not go on.
#[derive(Debug, thiserror::Error)]
pub enum TierError {
    /// The object store did not do what it was asked to.
    #[error(transparent)]
    Store(#[from] StoreError),
    /// Records can't be read, so they are on disk only. All others are in the store.
    #[error(transparent)]
    Unread(#[from] FetchError),
    /// Another owner has the history. Nothing is uploaded any more.
    #[error(
        "{store}: the history has another owner, {owner:032x}, since step {number} (epoch {epoch}); this \
         log uploads nothing any more. Only one data directory may keep its history there: `thalweg recover` \
         takes it over for a new one"
    )]
    Fenced {
        /// Where the store is.
        store: String,
        /// Who has it.
        owner: u128,
        /// The owner's epoch.
        epoch: u32,
        /// The step that was his.
        number: u64,
    },
    /// The right to upload can't be had at present. It is asked for again.
    #[error("uploads wait for their lease: {0}")]
    Lease(#[from] ClaimError),
    /// The lease has ended, and another owner has come. Nothing is uploaded any more.
    #[error("{0}; this log uploads nothing any more. Only one data directory may keep its history there")]
    LeaseLost(OwnedError),
    /// A step in the store is damaged, or of a newer version.
    #[error("{store}: {name}: {reason}")]
    Damaged {
        /// Where the store is.
        store: String,
        /// The object.
        name: String,
        /// What is wrong.
        reason: String,
    },
    /// The store lacks steps that this log has taken.
    #[error(
        "{store}: the history ends with step {found}, and this log has taken step {copied} already: this is \
         another place than before, or it has lost something. Going on would cut off what has left the \
         disk. Give the place that it had; if that is lost for good, `thalweg tier begin` starts a new \
         history with what is on disk"
    )]
    Behind {
        /// Where the store is.
        store: String,
        /// The last step in the store.
        found: u64,
        /// The last step of the copy on the log's own disk.
        copied: u64,
    },
    /// The data directory is an older state of itself.
    #[error(
        "{store}: the history has gone on to step {found}, and this data directory knows of {copied} steps: \
         it is an older copy of itself, from a backup or a snapshot. Records appended to it would get \
         offsets that the history has already. `thalweg recover` makes a new directory of all that it has"
    )]
    Older {
        /// Where the store is.
        store: String,
        /// The last step in the store.
        found: u64,
        /// The last step of the copy on the log's own disk.
        copied: u64,
    },
    /// A partition ends before its history does.
    #[error(
        "{partition} ends with offset {log_end} on disk and with {kept_end} in {store}: the data directory \
         is an older copy of itself, or was cut. Records appended to it would get offsets that the history \
         has already. `thalweg recover` makes a new directory of all that it has"
    )]
    Shorter {
        /// Where the store is.
        store: String,
        /// The partition.
        partition: String,
        /// Where it ends on disk.
        log_end: Offset,
        /// Where its history ends.
        kept_end: Offset,
    },
    /// The history has been stopped.
    #[error("the history has been stopped")]
    Stopped,
    /// A mistake of ours has ended it.
    #[error(
        "the history ended by a mistake in this program; nothing leaves the disk until the log is opened \
         again: {0}"
    )]
    Panicked(String),
    /// A mistake of ours has ended an upload. It is tried again.
    #[error("an upload ended by a mistake in this program: {0}")]
    UploadPanicked(String),
    /// A step would break a rule: a mistake of ours.
    #[error(transparent)]
    Conflict(#[from] Conflict),
}

impl TierError {
    /// Whether the same may succeed a little later.
    #[must_use]
    pub fn is_retryable(&self) -> bool {
        match self {
            TierError::Store(error) => error.is_retryable(),
            TierError::Lease(ClaimError::Metadata(error)) => {
                matches!(error, MetadataError::Unavailable { .. })
            }
            other => matches!(other, TierError::Lease(_)),
        }
    }

    /// The former name of [`is_retryable`](Self::is_retryable).
    #[must_use]
    #[deprecated(note = "use `is_retryable`")]
    pub fn is_passing(&self) -> bool {
        self.is_retryable()
    }

    /// The same once more, if nothing can go on behind it: everybody is told.
    pub(crate) fn as_fatal(&self) -> Option<TierError> {
        match self {
            TierError::Fenced { store, owner, epoch, number } => {
                let (store, owner, epoch, number) = (store.clone(), *owner, *epoch, *number);
                Some(TierError::Fenced { store, owner, epoch, number })
            }
            TierError::LeaseLost(lost) => Some(TierError::LeaseLost(lost.clone())),
            TierError::Panicked(message) => Some(TierError::Panicked(message.clone())),
            _ => None,
        }
    }
}
