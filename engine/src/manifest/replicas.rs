//! What format version 2 adds to the manifest: which partitions are replicas, their epochs, and truncated
//! runs.

use crate::ids::{FileNumber, LeaderEpoch, Offset, PartitionId};
use crate::manifest::edit::Change;
use crate::manifest::epochs::EpochTable;
use crate::manifest::state::Manifest;
use crate::wire::{Fields, Malformed, push_uvarint};

const REPLICA_TAG: u8 = 14;
const CLIPPED_TAG: u8 = 15;
/// Bytes of an entry of an epoch table.
const EPOCH_BYTES: usize = 12;

/// A change that only an edit of version 2 may hold.
#[derive(Clone, Debug, PartialEq, Eq)]
#[allow(missing_docs)] // the variants describe their fields
pub enum ReplicaChange {
    /// The partition is a replica, and this is its whole epoch table.
    Replica { partition: PartitionId, epochs: EpochTable },
    /// A truncation removed the batches from `end` on from the partition's run in `file`.
    Clipped { file: FileNumber, partition: PartitionId, end: Offset },
}

impl ReplicaChange {
    pub(super) fn has_tag(tag: u8) -> bool {
        matches!(tag, REPLICA_TAG | CLIPPED_TAG)
    }

    pub(super) fn push(&self, out: &mut Vec<u8>) {
        match self {
            ReplicaChange::Replica { partition, epochs } => {
                out.push(REPLICA_TAG);
                out.extend_from_slice(&u64::from(partition.0).to_le_bytes());
                push_uvarint(out, epochs.entries().len() as u64);
                for (epoch, start) in epochs.entries() {
                    out.extend_from_slice(&epoch.0.to_le_bytes());
                    out.extend_from_slice(&start.0.to_le_bytes());
                }
            }
            ReplicaChange::Clipped { file, partition, end } => {
                out.push(CLIPPED_TAG);
                out.extend_from_slice(&u64::from(partition.0).to_le_bytes());
                out.extend_from_slice(&file.0.to_le_bytes());
                out.extend_from_slice(&end.0.to_le_bytes());
            }
        }
    }

    /// Reads what follows the tag and the partition.
    pub(super) fn read(
        tag: u8,
        partition: PartitionId,
        fields: &mut Fields<'_>,
    ) -> Result<ReplicaChange, Malformed> {
        if tag == CLIPPED_TAG {
            let file = FileNumber(fields.u64("clipped file")?);
            return Ok(ReplicaChange::Clipped { file, partition, end: Offset(fields.u64("clipped end")?) });
        }
        let count = fields.uvarint("epoch count")?;
        if count > (fields.remaining() / EPOCH_BYTES) as u64 {
            return Err(Malformed::Impossible { field: "epoch count", value: count });
        }
        let entry = |_| Ok((LeaderEpoch(fields.u32("epoch")?), Offset(fields.u64("epoch start")?)));
        let epochs = EpochTable::new((0..count).map(entry).collect::<Result<_, Malformed>>()?);
        let epochs = epochs.ok_or(Malformed::Impossible { field: "order of epochs", value: count })?;
        Ok(ReplicaChange::Replica { partition, epochs })
    }
}

impl Manifest {
    /// Where a truncation ended the partition's run in `file`.
    pub(crate) fn clip(&self, file: FileNumber, partition: PartitionId) -> Option<Offset> {
        self.clips.get(&(file, partition)).copied()
    }

    /// Whether a truncation ended any run in `file`.
    pub(crate) fn is_clipped(&self, file: FileNumber) -> bool {
        self.clips.range((file, PartitionId(0))..=(file, PartitionId(u32::MAX))).next().is_some()
    }

    /// Completes an edit whose other `changes` are applied. A replica change for a segment or partition that
    /// is gone is ignored: it may have been queued before the removal.
    pub(super) fn apply_to_replicas(&mut self, changes: &[Change]) {
        let Manifest { segments, partitions, epochs, clips, .. } = self;
        let is_kept = |file: &FileNumber, partition: &PartitionId| {
            segments.contains_key(file) && partitions.contains_key(partition)
        };
        let mut may_free_clips = false;
        for change in changes {
            match change {
                Change::PartitionDeleted(partition) => may_free_clips |= epochs.remove(partition).is_some(),
                Change::SegmentRemoved(_) => may_free_clips = true,
                Change::Replica(ReplicaChange::Replica { partition, epochs: table })
                    if partitions.contains_key(partition) =>
                {
                    epochs.insert(*partition, table.clone());
                }
                Change::Replica(ReplicaChange::Clipped { file, partition, end })
                    if is_kept(file, partition) =>
                {
                    let clip = clips.entry((*file, *partition)).or_insert(*end);
                    *clip = (*clip).min(*end);
                }
                _ => {}
            }
        }
        if may_free_clips {
            clips.retain(|(file, partition), _| is_kept(file, partition));
        }
    }

    /// The replicas' part of a snapshot.
    pub(super) fn replica_changes(&self) -> impl Iterator<Item = Change> {
        let replica = |(partition, epochs): (&PartitionId, &EpochTable)| ReplicaChange::Replica {
            partition: *partition,
            epochs: epochs.clone(),
        };
        let clips = self.clips.iter();
        let clips = clips.map(|(&(file, partition), &end)| ReplicaChange::Clipped { file, partition, end });
        self.epochs.iter().map(replica).chain(clips).map(Change::Replica)
    }
}
