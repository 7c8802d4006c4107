//! Errors of tiered storage.

use std::sync::Arc;

use thalweg::detail::FileNumber;
use thalweg::{FetchError, Offset};

use crate::leases::MetadataError;
use crate::leases::owner::{ClaimError, OwnedError};
use crate::store::{Failure, ObjectStore, Operation, StoreError};

const OLDER_DIRECTORY: &str = "Use the newer directory if you have it. Otherwise run `thalweg tier accept`, \
    which names what is lost and keeps local topics. To test this copy, run that with a copy of the store";

/// Why a tiered storage operation failed.
#[derive(Clone, Debug, thiserror::Error)]
pub enum TierError {
    /// A request to the object store failed.
    #[error(transparent)]
    Store(#[from] StoreError),
    /// Some records cannot be read from disk, so they were not uploaded. All others were.
    #[error(transparent)]
    Unread(#[from] FetchError),
    /// Another owner has taken over the store. Uploads have stopped.
    #[error(
        "{store}: fenced by another owner, {owner:032x}, at manifest version {number} (epoch {epoch}), so \
         this log cannot upload. Only one data directory may use a store: give this one its own, or run \
         `thalweg recover` to take the store over for a new directory"
    )]
    Fenced {
        /// Where the store is.
        store: String,
        /// The identity of the owner's data directory.
        owner: u128,
        /// The owner's epoch.
        epoch: u32,
        /// The manifest version that the owner wrote.
        number: u64,
    },
    /// The upload lease is not available at present. The request is retried.
    #[error("uploads are waiting for their lease: {0}")]
    Lease(#[from] ClaimError),
    /// The lease expired and another owner took it. Uploads have stopped.
    #[error(
        "{0}; this log has stopped uploading. Only one data directory may use a store: check which broker \
         should own it"
    )]
    LeaseLost(OwnedError),
    /// A manifest version is corrupt, or has a newer format.
    #[error("{store}: {name}: {reason}")]
    Damaged {
        /// Where the store is.
        store: String,
        /// The object.
        name: String,
        /// What is wrong.
        reason: String,
    },
    /// The store lacks manifest versions that this log has committed.
    #[error(
        "{store}: the remote manifest is at version {found}, but this data directory has committed version \
         {copied}. Either the store's URL changed or the store lost objects. Continuing would lose \
         offloaded records. Restore the previous URL, the mount, or the missing objects in catalog/, for \
         example from the bucket's versions. Only if that store is lost permanently, run \
         `thalweg tier accept` for an older copy of it, or `thalweg tier begin` for an empty store. Both \
         give up records that are not on disk. A program can call `take_over` or `give_up` instead"
    )]
    Behind {
        /// Where the store is.
        store: String,
        /// The last version in the store.
        found: u64,
        /// The last version in the local copy.
        copied: u64,
    },
    /// The data directory was restored from an older copy.
    #[error(
        "{store}: the remote manifest is at version {found}, but this data directory knows only version \
         {copied}: it is an older copy, from a backup or a snapshot. New records would reuse offsets that \
         are already in the store. {OLDER_DIRECTORY}"
    )]
    Older {
        /// Where the store is.
        store: String,
        /// The last version in the store.
        found: u64,
        /// The last version in the local copy.
        copied: u64,
    },
    /// Another copy of the data directory has started on the store.
    #[error(
        "{store}: another copy of this data directory has started on the store since this one was last \
         used, so it is an older copy. {OLDER_DIRECTORY}"
    )]
    Superseded {
        /// Where the store is.
        store: String,
    },
    /// A running broker uses the store.
    #[error(
        "{store} is in use: a broker still runs on it, and this data directory must not take it over. To \
         test a copy of a directory, give it a copy of the store. To replace that broker, stop it, and run \
         `thalweg tier accept`"
    )]
    InUse {
        /// Where the store is.
        store: String,
    },
    /// The store lacks something that the data directory has committed to it.
    #[error(
        "{store} lacks {lacks} of this data directory: it is an older copy of the store, is another store, \
         or has lost objects. Continuing could lose acknowledged records. Restore the previous URL, or \
         complete the copy. Only if the newer store is lost permanently, run `thalweg tier accept`, which \
         names what is lost and keeps local topics. A program can call `take_over` instead"
    )]
    StaleStore {
        /// Where the store is.
        store: String,
        /// What is missing.
        lacks: String,
    },
    /// A partition ends earlier on disk than in the store.
    #[error(
        "{partition} ends at offset {log_end} on disk, but at {kept_end} in {store}: the data directory is \
         an older copy, or was truncated. New records would reuse offsets that are already in the store. \
         {OLDER_DIRECTORY}"
    )]
    Shorter {
        /// Where the store is.
        store: String,
        /// The partition.
        partition: String,
        /// Where it ends on disk.
        log_end: Offset,
        /// Where it ends in the store.
        kept_end: Offset,
    },
    /// The cursors of subscriptions cannot be read from the log for an upload, or stored in it by a recovery.
    #[error("cannot copy the cursors of subscriptions between the log and its store: {0}")]
    Cursors(String),
    /// A program's data directory does not own its store. The message names the ways out.
    #[error("{0}")]
    NotOwner(Arc<str>),
    /// Nobody has stated `tiered` for some local partitions of a program's log. All tiered ones are uploaded.
    #[error(
        "it is undecided whether to upload {}. State tiered=true to upload all of a partition's records, or \
         tiered=false to keep them local: in the settings that open it, with `configure`, or with \
         `thalweg log configure NAME --tiered true|false`. In Rust, call `with_tiered`",
        list_names(.names, *.count)
    )]
    #[non_exhaustive]
    Undecided {
        /// The first few of their names.
        names: Vec<Arc<str>>,
        /// How many they are.
        count: usize,
    },
    /// Tiered storage has been stopped.
    #[error("tiered storage has been stopped")]
    Stopped,
    /// The worker panicked.
    #[error(
        "tiered storage stopped after an internal error; records stay on disk until the log is reopened: \
         {0}"
    )]
    Panicked(String),
    /// An upload panicked. It is retried.
    #[error("an upload failed with an internal error and will be retried: {0}")]
    UploadPanicked(String),
    /// A manifest version would violate an invariant.
    #[error(transparent)]
    Conflict(#[from] Conflict),
}

fn list_names(names: &[Arc<str>], count: usize) -> String {
    let listed = Vec::from_iter(names.iter().map(|name| format!("{name:?}"))).join(", ");
    if count > names.len() { format!("{listed} and {} more", count - names.len()) } else { listed }
}

impl TierError {
    /// Whether the failure is transient, so that a retry may succeed.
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

    /// Whether the store shows that it holds another log, or is newer than the data directory. A store that
    /// lacks something shows neither: its mount or its objects may come back.
    pub(crate) fn denies_ownership(&self) -> bool {
        use TierError::{Fenced, Older, Shorter, Superseded};
        matches!(self, Fenced { .. } | Older { .. } | Superseded { .. } | Shorter { .. })
    }

    /// Whether the error stops the worker.
    pub(crate) fn is_fatal(&self) -> bool {
        matches!(self, TierError::Fenced { .. } | TierError::LeaseLost(_) | TierError::Panicked(_))
    }
}

/// Why a manifest version cannot be applied.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum Conflict {
    /// It does not follow the current version.
    #[error("version {found} of the remote manifest does not follow version {last}")]
    Order {
        /// The current version.
        last: u64,
        /// The version that was refused.
        found: u64,
    },
    /// An object is added twice, or removed without being there.
    #[error("a change to the remote manifest conflicts with the state of object {0}")]
    Object(FileNumber),
    /// A partition is changed without being there.
    #[error("a change to the remote manifest conflicts with the state of partition {0}")]
    Partition(u32),
    /// Offsets would be missing, or stored twice.
    #[error(
        "{name}: the records in object {file} begin at offset {base}, but the previous ones end at {end}"
    )]
    Seam {
        /// The partition's name.
        name: String,
        /// The object.
        file: FileNumber,
        /// Where the run begins.
        base: Offset,
        /// Where the run should begin.
        end: Offset,
    },
}

/// The error for uploads that have ended although the store lacks something.
pub(crate) fn not_uploaded(store: &dyn ObjectStore, reason: &str) -> TierError {
    StoreError::new(store.url(), Operation::Create, "segment/", Failure::Other, reason).into()
}

/// The error for a corrupt object.
pub(crate) fn corrupt(store: &dyn ObjectStore, name: &str, reason: &str) -> StoreError {
    StoreError::new(store.url(), Operation::Get, name, Failure::Damaged, reason)
}
