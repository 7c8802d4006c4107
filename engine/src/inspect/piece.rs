//! The entries of a dump, including those that format version 2 adds for replicas.

use serde::Serialize;

use crate::inspect::dump::Dumped;
use crate::manifest::ReplicaChange;
use crate::wal::replica::ReplicaControl;

/// One entry in the dump of a file of any format version.
#[derive(Clone, Debug, PartialEq, Eq, Serialize)]
#[serde(untagged)]
#[non_exhaustive]
pub enum DumpedPiece {
    /// An entry that exists in all format versions.
    Common(Dumped),
    /// An entry that occurs only in a data directory with replicas.
    Replica(DumpedReplica),
}

/// A dump entry about replicas. It adds to the preceding superblock, manifest edit, commit group or batch.
#[derive(Clone, Debug, PartialEq, Eq, Serialize)]
#[serde(tag = "kind", rename_all = "snake_case")]
#[allow(missing_docs)] // the fields are those of `docs/internals/format.md`
#[non_exhaustive]
pub enum DumpedReplica {
    /// The superblock's version, if it is not 1.
    Format { version: u8 },
    /// A control: the partition becomes a replica.
    Replicate { position: u64, partition: u32 },
    /// A control: the partition's batches that end after `end` are removed.
    Truncate { position: u64, partition: u32, end: u64 },
    /// A batch's leader epoch, if it is not 0.
    Epoch { leader_epoch: u32 },
    /// A change of the manifest: a replica's epochs, each with its first offset.
    Replica { partition: u32, epochs: Vec<(u32, u64)> },
    /// A change of the manifest: a truncation shortened the partition's run in that segment.
    Clipped { partition: u32, segment: u64, end: u64 },
}

impl DumpedReplica {
    pub(super) fn of_control(position: u64, control: ReplicaControl) -> DumpedReplica {
        match control {
            ReplicaControl::Replicate { partition } => {
                DumpedReplica::Replicate { position, partition: partition.0 }
            }
            ReplicaControl::Truncate { partition, end } => {
                DumpedReplica::Truncate { position, partition: partition.0, end: end.0 }
            }
        }
    }

    pub(super) fn of_change(change: &ReplicaChange) -> DumpedReplica {
        match change {
            ReplicaChange::Replica { partition, epochs } => {
                let epochs = epochs.entries().iter().map(|(epoch, start)| (epoch.0, start.0)).collect();
                DumpedReplica::Replica { partition: partition.0, epochs }
            }
            ReplicaChange::Clipped { file, partition, end } => {
                DumpedReplica::Clipped { partition: partition.0, segment: file.0, end: end.0 }
            }
        }
    }
}
