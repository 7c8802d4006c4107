//! What a store of metadata may answer instead.

use super::entry::{Entry, LeaseId};

/// Metadata could not be read or changed.
#[derive(Clone, Debug, thiserror::Error)]
pub enum MetadataError {
    /// A condition does not hold: somebody else was faster. Nothing was written.
    #[error("{key}: {}", found_at(.found.as_deref()))]
    Conflict {
        /// The key whose condition it is, the first of those that do not hold.
        key: String,
        /// What is there.
        found: Option<Box<Entry>>,
    },
    /// The lease has ended, and its keys are gone.
    #[error("lease {:x} has ended", .0.0)]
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
    /// No answer: whether a write has happened is not known.
    #[error("{store} gave no answer: {reason}")]
    Unavailable {
        /// Where the metadata is.
        store: String,
        /// What was tried last.
        reason: String,
    },
    /// The store has answered, and asking again would change nothing.
    #[error("{store} refuses: {reason}")]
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
        Some(entry) => format!("it was changed, at revision {}", entry.revision.0),
        None => "it is not there".to_owned(),
    }
}
