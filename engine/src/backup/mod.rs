//! Online backup. A backup takes a snapshot of all shards, links or copies their files to a staging
//! directory, verifies them there, and replaces the target with that directory. It has its own thread and
//! backends, so a slow target does not block any shard.
//!
//! A restore copies and checks a backup with the same code.

mod check;
mod copy;
mod error;
mod job;
mod marker;
mod progress;
mod recheck;
mod restore;
mod snapshot;
mod stage;
mod target;
mod tree;

pub use error::BackupError;
pub(crate) use job::{Job, resolve_target};
pub(crate) use marker::{MARKER_NAME, Marker};
pub use progress::BackupProgress;
pub(crate) use progress::Status;
pub(crate) use recheck::ALWAYS_BYTES_MAX;
#[cfg(feature = "planted")]
pub(crate) use restore::restore_trees;
pub use restore::{RestoreError, restore, restore_with_progress};
pub(crate) use tree::Tree;
