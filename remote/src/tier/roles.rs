//! Tiered storage in a cluster: leaders upload and rewrite, and one node commits and applies retention.
//!
//! Partitions have the same name on every node, but not the same id. Each node therefore gives the manifest's
//! entries the ids of its own partitions, in memory.

use std::collections::BTreeMap;
use std::time::Duration;

use bytes::Bytes;
use futures_util::future::BoxFuture;
use thalweg::{Offset, Retention};

/// The owner of a manifest that belongs to no data directory. An object WAL keeps other processes out of it.
pub(crate) const OBJECT_WAL_OWNER: u128 = 1;

/// What a node does with the store that it shares with others. Roles may overlap while they change hands.
pub trait Roles: Send + Sync + 'static {
    /// Whether this node leads the partition of that name, and therefore uploads and rewrites it.
    fn leads(&self, partition: &str) -> bool;

    /// Whether this node applies retention, finds garbage, and commits for the others.
    fn maintains(&self) -> bool;

    /// Whether this node deletes garbage in place of the one that maintains the store, because that one has
    /// responded for less than `wait`. Each process counts the grace period itself, so a new one deletes
    /// nothing.
    fn replaces_new_maintainer(&self, _wait: Duration) -> bool {
        false
    }

    /// The retention that these partitions have now. A partition that the result lacks loses no records.
    fn retentions(&self, partitions: Vec<String>) -> BoxFuture<'_, BTreeMap<String, Retention>>;

    /// Those of the partitions that have certainly been deleted.
    fn deleted(&self, partitions: Vec<String>) -> BoxFuture<'_, Vec<String>>;

    /// The offset from which on a partition's log restates all that its earlier records say. If the store
    /// ends inside an earlier batch, uploads go on after that batch instead of failing.
    fn restated_from(&self, _partition: &str) -> Offset {
        Offset(0)
    }

    /// Whether the store is known to be the right one. Until then, the manifest trims only replicas that are
    /// [attached](super::TierExt::attach).
    fn trusts_store(&self) -> bool {
        true
    }

    /// Passes a request to [`commit_forwarded`](super::TierExt::commit_forwarded) on the node that
    /// maintains the store, and returns the response. Without a response this node commits by itself, and
    /// races with the others.
    fn forward_commit(&self, _request: Bytes) -> BoxFuture<'_, Option<Bytes>> {
        Box::pin(async { None })
    }
}
