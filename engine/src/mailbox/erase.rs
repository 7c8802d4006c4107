//! The options, result and errors of [`Log::erase`](crate::Log::erase), and its request to a shard.

use std::collections::{BTreeMap, BTreeSet};
use std::fmt;
use std::sync::{Arc, OnceLock};

use crate::ids::{Offset, PartitionId, ShardId};
use crate::mailbox::append::AppendError;

/// What [`Log::erase`](crate::Log::erase) removes first. By default it removes nothing more from the disk.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, serde::Serialize, serde::Deserialize)]
pub struct EraseOptions {
    /// Compacts all compacted partitions up to their last durable record, regardless of `compact_lag_ms`.
    ///
    /// It also drops their tombstones regardless of `tombstone_age_ms`, because a key may be personal data
    /// too. A reader that has not reached such a tombstone then fails with `MissedTombstones`, unless it is
    /// a replay that began after the tombstone's values were gone. A replica keeps its tombstones, and so
    /// does a partition whose `tombstone_age_ms` is `u64::MAX`.
    pub compact: bool,
    /// With `compact`, leaves tombstones for their `tombstone_age_ms`, so that slow readers see them.
    pub keep_tombstones: bool,
}

/// The result of [`Log::erase`](crate::Log::erase).
#[derive(Clone, Debug, Default, PartialEq, Eq, serde::Serialize, serde::Deserialize)]
#[non_exhaustive]
pub struct Erased {
    /// The size of the segments that were written to replace others on disk.
    pub rewritten_bytes: u64,
    /// The kinds of copy that may remain.
    pub remains: BTreeSet<Remains>,
}

/// A kind of copy that [`Log::erase`](crate::Log::erase) does not reach. It always names the first three.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, serde::Serialize, serde::Deserialize)]
#[non_exhaustive]
pub enum Remains {
    /// Backups and exports. Delete them, and make new ones.
    Backups,
    /// The memory of this process and of readers, and the readers' position files.
    Readers,
    /// The blocks that the file system or the device has freed. Only encryption protects those.
    FreedBlocks,
    /// Files in `shard-*/quarantine` that a repair has set aside, or that are not this log's.
    Quarantine,
    /// Segments or objects that are corrupt, and so cannot be rewritten.
    Corrupt,
    /// Opaque batches that a trim has cut. They cannot be split.
    OpaqueBatches,
    /// Overwritten values and tombstones in compacted partitions: see [`EraseOptions::compact`].
    Uncompacted,
    /// Subscriptions' cursors, which name their partition. Open them with `Cursors::in_log` first.
    Cursors,
    /// Objects that the store keeps after their deletion, as with versioning, a hold or replication.
    StoreVersions,
    /// The other copies of this log's replicas.
    Replicas,
}

impl Remains {
    /// The name of the kind in Python and in the CLI's JSON, and a description.
    fn texts(self) -> (&'static str, &'static str) {
        match self {
            Remains::Backups => ("backups", "backups and exports"),
            Remains::Readers => ("readers", "readers' memory and position files"),
            Remains::FreedBlocks => ("freed_blocks", "blocks that the file system has freed"),
            Remains::Quarantine => ("quarantine", "files that were set aside in shard-*/quarantine"),
            Remains::Corrupt => ("corrupt", "corrupt segments or objects"),
            Remains::OpaqueBatches => ("opaque_batches", "opaque batches that are partly trimmed"),
            Remains::Uncompacted => ("uncompacted", "overwritten values and tombstones not compacted yet"),
            Remains::Cursors => ("cursors", "subscriptions' cursors of deleted partitions"),
            Remains::StoreVersions => ("store_versions", "versioned or held objects in the store"),
            Remains::Replicas => ("replicas", "other replicas"),
        }
    }

    /// The name in snake case, such as `freed_blocks`.
    #[must_use]
    pub fn name(self) -> &'static str {
        self.texts().0
    }
}

impl fmt::Display for Remains {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(self.texts().1)
    }
}

/// Why some removed records may not have been erased. No live record is lost, and the call can be repeated.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error, serde::Serialize, serde::Deserialize)]
#[non_exhaustive]
pub enum EraseError {
    /// The disk has no room for a new WAL file, or for the copy of a segment.
    #[error("shard {0}: no space to rewrite the files that hold removed records; free some, and erase again")]
    NoSpace(ShardId),
    /// The log has tiered data, and its tiered storage is not running.
    #[error("cannot erase records in the store, because tiered storage is not running; open the log with it")]
    NoTieredStorage,
    /// The store is unavailable, or has refused a request. Holds the reason.
    #[error("cannot erase records in the store: {0}")]
    Store(String),
    /// An I/O operation failed or timed out, or a backup in progress still needs a file. Holds the reason.
    #[error("cannot erase records on disk: {0}")]
    Disk(String),
    /// The log is read-only, is closed or has stopped, or this thread or process cannot wait for it.
    #[error(transparent)]
    Append(#[from] AppendError),
}

/// The result of one shard, or of the store.
#[derive(Clone, Debug, Default)]
pub struct ErasedPart {
    /// Its share of the log's result.
    pub erased: Erased,
    /// For each compacted partition: where it ends in a shard's segments, or how far the store is compacted.
    pub ends: BTreeMap<PartitionId, Offset>,
}

/// A request to a shard.
pub(crate) struct EraseCall {
    pub options: EraseOptions,
    /// The partition of the cursors, which is compacted in any case.
    pub cursors: Option<PartitionId>,
    /// None without tiered storage. A tiered partition is compacted up to its offset here: the store has no
    /// value before that which a tombstone must hide.
    pub stored: Option<Arc<BTreeMap<PartitionId, Offset>>>,
    pub result: OnceLock<Result<ErasedPart, EraseError>>,
}
