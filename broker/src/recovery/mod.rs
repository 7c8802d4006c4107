//! Recovery of a broker or a cluster from its object store.
//!
//! The store has each log as of another moment. `bucket` runs the steps that make one consistent state of
//! them, over the logs with keys (`journals`) and the topics' `partitions`. `scan` finds the transactions
//! that are open in those, and `outcomes` decides how each ends. `restore` adds a cluster's backups,
//! and `accept` keeps a directory that is older or newer than the store.
//! `defaults`, `applied` and `retention` keep an omission or a recovery from shortening what topics keep.
//!
//! Recovery first fences the previous owner, in the remote manifests and in the object WALs. It uploads its
//! result before the directory can start, so it can be repeated after a crash.

mod accept;
mod applied;
mod bucket;
mod defaults;
mod fencing;
mod heal;
mod journals;
mod new_store;
mod outcomes;
mod partitions;
mod reading;
mod restore;
mod retention;
mod scan;

pub use accept::{Acceptance, Continued};
pub(crate) use applied::Applied;
pub use bucket::{Recovery, RecoveryError, bring_metadata_home, drill, recover};
pub(crate) use defaults::{STATED, StatedDefaults};
pub(crate) use fencing::fence_after_restore;
pub use heal::heal_metadata;
pub(crate) use journals::coordinator_of;
pub use new_store::begin_store_of_node;
pub(crate) use new_store::partitions_in;
pub(crate) use restore::Restore;
pub use restore::{NodeBackup, RestoreError, RestoreOptions, Restored};
pub(crate) use retention::DefaultsChange;
