//! The changes that a manifest edit can contain.

use std::sync::Arc;

use crate::config::StoredSettings;
use crate::ids::{FileNumber, GroupNumber, Offset, PartitionId, WalSequence};
use crate::manifest::history::History;
use crate::manifest::prefix::TieredPrefix;
use crate::manifest::replicas::ReplicaChange;

/// How a segment was created.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum SegmentKind {
    /// A WAL file that became a segment in place.
    Promoted,
    /// Written from a WAL file, with the partitions too small for segments of their own.
    Shared,
    /// Written from a WAL file or a merge, for one partition.
    Own,
    /// Merged from other segments.
    Merged,
}

/// A segment's manifest entry. Its other metadata is in its own footer.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct SegmentMeta {
    /// The segment's file number.
    pub file: FileNumber,
    /// Length of the file, a multiple of 4,096.
    pub file_bytes: u64,
    /// The checksum of the footer, which the segment's trailer also holds.
    pub footer_crc: u32,
    /// The number of runs, one for each partition in the segment.
    pub runs: u32,
    /// How the segment was created.
    pub kind: SegmentKind,
    /// Bytes of batches in it, of all partitions.
    pub batch_bytes: u64,
}

/// One change.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Change {
    /// Adds a preallocated file to the WAL ring.
    WalFileAdded(FileNumber),
    /// A file leaves the WAL ring: promoted to a segment, or no longer needed.
    WalFileRemoved(FileNumber),
    /// Sets the length that a WAL file must have. It needs format version 4.
    WalFileLength {
        /// The file.
        file: FileNumber,
        /// A multiple of 4,096, or 0 for the full length, which a file has when it is added.
        bytes: u64,
    },
    /// Everything before this WAL file is in segments.
    Floor {
        /// The first WAL file that is still needed.
        sequence: WalSequence,
        /// The first group of that file. Every earlier group was durable.
        group: GroupNumber,
    },
    /// Adds a segment.
    SegmentAdded(SegmentMeta),
    /// Removes a segment, because it was replaced or has no live records.
    SegmentRemoved(FileNumber),
    /// Creates a partition.
    PartitionCreated {
        /// The new partition's id.
        partition: PartitionId,
        /// The new partition's settings.
        config: StoredSettings,
        /// First offset kept.
        log_start: Offset,
        /// The new partition's name.
        name: Arc<str>,
    },
    /// Deletes a partition.
    PartitionDeleted(PartitionId),
    /// A log start offset moves forward.
    Trimmed {
        /// The partition.
        partition: PartitionId,
        /// First offset kept.
        log_start: Offset,
    },
    /// A partition's settings change.
    Configured {
        /// The partition.
        partition: PartitionId,
        /// The new settings.
        config: StoredSettings,
    },
    /// Ids below this one have been allocated. Those without a partition belong to deleted ones.
    NextPartition(PartitionId),
    /// File numbers below this one have been allocated.
    NextFile(FileNumber),
    /// Atomic appends up to this number that have a part on this shard are resolved.
    JointResolved(u64),
    /// Groups up to this one were durable when the log was last closed.
    Durable(GroupNumber),
    /// Replaces the shard's history. It needs format version 3.
    History(History),
    /// Compaction has dropped tombstones. It needs format version 3, and is ignored for a deleted partition.
    TombstonesDropped {
        /// The partition.
        partition: PartitionId,
        /// The offset after the last of them.
        end: Offset,
    },
    /// A tiered partition was trimmed. It needs format version 4, and is ignored for a deleted partition.
    TieredPrefix(PartitionId, TieredPrefix),
    /// Changes a replica. It needs format version 2, and comes after an edit's other changes.
    Replica(ReplicaChange),
}

impl Change {
    /// Adds a file of `len` bytes to a WAL whose full-size files have `file_bytes`.
    pub(crate) fn add_wal_file(file: FileNumber, len: u64, file_bytes: u64) -> Vec<Change> {
        let length = (len < file_bytes).then_some(Change::WalFileLength { file, bytes: len });
        [Change::WalFileAdded(file)].into_iter().chain(length).collect()
    }

    /// The clean-close mark: ends the edit that closes a shard whose WAL has nothing after group `last`. It
    /// is just a repeated change, so every release can read it. The next edit or open cancels it.
    pub(crate) fn clean_close(last: GroupNumber) -> [Change; 2] {
        [Change::Durable(last), Change::Durable(last)]
    }

    pub(crate) fn ends_with_clean_close(changes: &[Change]) -> bool {
        let others = changes.partition_point(|change| !matches!(change, Change::Replica(_)));
        matches!(&changes[..others], [.., Change::Durable(first), Change::Durable(second)] if first == second)
    }
}

/// A step from one revision of the manifest to the next.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Edit {
    /// The revision after the edit. Unless it is a snapshot, the edit applies only to the revision before.
    pub revision: u64,
    /// Whether the edit starts from an empty manifest.
    pub snapshot: bool,
    /// The changes, in order.
    pub changes: Vec<Change>,
}
