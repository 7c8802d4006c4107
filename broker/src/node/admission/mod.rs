//! Checks a node against its cluster's *terms* before it registers, and keeps those terms current.
//!
//! | File | Job |
//! |---|---|
//! | `settings` | Which settings must agree, and whether a node that differs follows or is refused. |
//! | `review` | Decides the cluster's values from its members' declarations, and judges one node. |
//! | `store` | Verifies that the node's object store is the cluster's. |
//! | `task` | Commits those decisions, and admits the node. |
//!
//! A cluster from below feature level 3 has no terms until all its members have returned or were removed.
//! Until then each node uses its own settings.
//!
//! A node copies the metadata log first, to learn the terms. It uploads no records until it is admitted.
//!
//! The first terms are recorded when the cluster forms, after `cluster init`, or once all members have
//! started at level 3. Until then, a node takes an omitted default from its own partitions. So that the
//! choice deletes no records, a cluster with topics takes the highest of its nodes' retentions, compaction
//! lags, `max.message.bytes` and `min.insync.replicas`, and only the cleanup policies that all nodes have. A
//! node that was already running with another value keeps it, also through restarts.

mod review;
mod settings;
mod store;
mod task;
#[cfg(test)]
mod tests;

pub(super) use review::Applicant;
pub(super) use store::{StoreCheck, open_store};
pub(super) use task::AdmissionTask;
