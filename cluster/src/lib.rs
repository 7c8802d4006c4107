//! Replication of partitions between nodes. A [`controller`] decides changes of the metadata [`image`], and
//! each node's [`replication`] follows them; those are state machines without clocks or sockets. A [`node`]
//! runs them, with Raft to appoint the controller.
//!
//! The other modules are those of [`thalweg_remote`], under their former paths and names. New programs should
//! depend on `thalweg-remote` directly.
//!
//! # Layers
//!
//! A module imports only from those after it in this table, and a type's methods are in the module that
//! defines it. Each part of a running node owns its state, and holds the parts below it.
//!
//! | Module | Job |
//! |---|---|
//! | `node` | Starts and stops the parts, and accepts other nodes' connections. |
//! | `membership` | Founds, joins and leaves a cluster. |
//! | `metadata_log` | Changes, replicates and applies the metadata, and runs the replicators. |
//! | `calls`, `health` | Send requests and heartbeats to other nodes. |
//! | `local` | Holds this node's identity, feature level and applied metadata. |
//! | `quorum`, `peer` | Run Raft and the connections between nodes. |
//! | `messages`, `records`, `config` | Define what nodes send, what the metadata log stores, and settings. |
//! | `replication`, `controller`, `image` | Make the decisions, as state machines. |

#![forbid(unsafe_code)]

mod calls;
pub mod config;
pub mod controller;
mod error;
#[cfg(test)]
mod golden;
mod health;
mod ids;
pub mod image;
mod local;
mod membership;
mod messages;
mod metadata_log;
#[doc(hidden)]
pub mod net;
pub mod node;
pub mod peer;
#[cfg(feature = "planted")]
pub mod planted;
#[cfg(not(feature = "planted"))]
mod planted;
mod quorum;
mod records;
pub mod replication;

// Renamed enums are re-exports rather than type aliases: variants cannot be imported through an alias.

/// Object stores: [`thalweg_remote::store`].
pub mod store {
    pub use thalweg_remote::store::*;

    /// The former name of [`PutOutcome`].
    #[deprecated(note = "use `PutOutcome`")]
    pub use thalweg_remote::store::PutOutcome as Claim;
    /// The former name of [`put_if_absent`].
    #[deprecated(note = "use `put_if_absent`")]
    pub use thalweg_remote::store::put_if_absent as claim;

    /// The former name of [`StoreFuture`].
    #[deprecated(note = "use `StoreFuture`")]
    pub type Answer<'a, T> = StoreFuture<'a, T>;

    /// The former name of [`RetryingStore`].
    #[deprecated(note = "use `RetryingStore`")]
    pub type Patient = RetryingStore;

    /// The former name of [`RetryConfig`].
    #[deprecated(note = "use `RetryConfig`")]
    pub type PatientConfig = RetryConfig;

    /// The former name of [`RetryConfigError`].
    #[deprecated(note = "use `RetryConfigError`")]
    pub type PatientConfigError = RetryConfigError;

    /// The former name of [`StoreStats`].
    #[deprecated(note = "use `StoreStats`")]
    pub type StoreFigures = StoreStats;

    /// The former name of [`OperationStats`].
    #[deprecated(note = "use `OperationStats`")]
    pub type OperationFigures = OperationStats;
}

/// Tiered storage: [`thalweg_remote::tier`].
pub mod tier {
    pub use thalweg_remote::tier::*;

    /// The former name of [`CorruptObject`].
    #[deprecated(note = "use `CorruptObject`")]
    pub type DamagedObject = CorruptObject;

    /// The state of the remote manifest.
    pub mod catalog {
        pub use thalweg_remote::tier::catalog::*;

        /// The former name of [`PartitionEntry`].
        #[deprecated(note = "use `PartitionEntry`")]
        pub type Kept = PartitionEntry;
    }
}

/// Leases and metadata stores: [`thalweg_remote::leases`].
pub mod metadata {
    pub use thalweg_remote::leases::*;

    /// The former name of [`WatchEvent`].
    #[deprecated(note = "use `WatchEvent`")]
    pub use thalweg_remote::leases::WatchEvent as News;

    /// The former name of [`MetadataFuture`].
    #[deprecated(note = "use `MetadataFuture`")]
    pub type Answer<'a, T> = MetadataFuture<'a, T>;

    /// The layout of the keys.
    pub mod keys {
        pub use thalweg_remote::leases::keys::*;

        /// The former name of [`Resource`].
        #[deprecated(note = "use `Resource`")]
        pub use thalweg_remote::leases::keys::Resource as Thing;
    }
}
