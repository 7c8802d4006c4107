//! Errors of a metadata store.

use super::entry::{Entry, LeaseId};

/// Metadata could not be read or changed.
#[derive(Clone, Debug, thiserror::Error)]
pub enum MetadataError {
    /// A condition failed because of a concurrent write. Nothing was written.
    #[error("{key}: {}", found_at(.found.as_deref()))]
    Conflict {
        /// The key whose condition it is, the first of those that do not hold.
        key: String,
        /// What is there.
        found: Option<Box<Entry>>,
    },
    /// The lease has ended, and its keys are gone.
    #[error("lease {:x} has expired or was revoked", .0.0)]
    NoSuchLease(LeaseId),
    /// The value is over the limit.
    #[error("{key}: a value of {size} B is over the limit of {limit} B")]
    TooLarge {
        /// The key.
        key: String,
        /// Its bytes.
        size: usize,
        /// The most there may be.
        limit: usize,
    },
    /// The store did not respond. A write may or may not have been applied.
    #[error("{store} did not respond: {reason}")]
    Unavailable {
        /// Where the metadata is.
        store: String,
        /// What was tried last.
        reason: String,
    },
    /// The store rejected the request, and a retry would not help.
    #[error("{store} rejected the request: {reason}")]
    Refused {
        /// Where the metadata is.
        store: String,
        /// What it said.
        reason: String,
    },
    /// A value that this version does not understand.
    #[error("{key}: {reason}; was it written by a newer version?")]
    Malformed {
        /// The key.
        key: String,
        /// What is wrong with it.
        reason: String,
    },
}

fn found_at(found: Option<&Entry>) -> String {
    match found {
        Some(entry) => format!("the key was changed concurrently, at revision {}", entry.revision.0),
        None => "the key does not exist".to_owned(),
    }
}
