//! Makes one data directory of the backups of a cluster's nodes, and of its object store.
//!
//! `sources` chooses the best copy of each partition, and `store` decides whether the store may be taken
//! over. `merge` joins the backup's metadata with the store's, and `copy` adds the records that the store
//! lacks. `steps` runs those, and then reconciles the result as any recovery does.

mod copy;
mod error;
mod merge;
mod sources;
mod steps;
mod store;

pub use error::RestoreError;
pub use sources::NodeBackup;
pub(crate) use steps::Restore;
pub use steps::{RestoreOptions, Restored};
