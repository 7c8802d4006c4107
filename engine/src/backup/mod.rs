//! Online backup. It takes a snapshot of all shards, links or copies their files to a staging directory, and
//! puts that in the target's place. It has its own thread and backends, so a slow target holds up no shard.

mod copy;
mod error;
mod job;
mod progress;
mod snapshot;
mod target;
mod tree;

pub use error::BackupError;
pub(crate) use job::Job;
pub use progress::BackupProgress;
pub(crate) use progress::Status;
pub(crate) use target::MARKER_NAME;
pub(crate) use tree::Tree;
