//! Why a restore fails.

use thalweg::ReplicaError;
use thalweg_cluster::node::NodeError;
use thalweg_remote::store::StoreError;
use thalweg_remote::tier::TierError;

use crate::metadata::JournalError;
use crate::recovery::RecoveryError;
use crate::tiering::HistoryError;

/// Why a cluster was not restored.
#[derive(Debug, thiserror::Error)]
#[non_exhaustive]
pub enum RestoreError {
    /// The backups, the store or the settings do not fit. Nothing was changed.
    #[error("{0}")]
    Refused(String),
    /// One node's backup cannot be read.
    #[error("cannot read {partition} in {backup}: {reason}; leave that directory out to use other replicas")]
    Unreadable {
        /// Its directory.
        backup: String,
        /// The partition's name in the engine.
        partition: String,
        /// The engine's error.
        reason: String,
    },
    /// The new directory takes no more records.
    #[error("cannot write to the new data directory")]
    Write(#[from] ReplicaError),
    /// The object store failed.
    #[error(transparent)]
    Store(#[from] StoreError),
    /// The remote manifest cannot be read or changed.
    #[error(transparent)]
    Tier(#[from] TierError),
    /// The store could not be taken over.
    #[error(transparent)]
    Takeover(#[from] RecoveryError),
    /// The broker's state could not be read or stored.
    #[error(transparent)]
    State(#[from] HistoryError),
    /// The broker's metadata is malformed, or cannot be written.
    #[error(transparent)]
    Journal(#[from] JournalError),
    /// The cluster's metadata is malformed.
    #[error(transparent)]
    Node(#[from] NodeError),
}
