//! What a repair must know about replicas, so that it restores no truncated batch and loses no epoch.

use std::collections::BTreeMap;

use crate::ids::{FileNumber, Offset, PartitionId};
use crate::inspect::remains::Remains;
use crate::manifest::{EpochTable, Manifest, ReplicaChange};
use crate::record::BatchKind;
use crate::segment::Run;
use crate::wal::replica::{AnyControl, ReplicaControl};

/// The manifest's replicas, with what the readable part of the WAL adds.
#[derive(Default)]
pub(super) struct RepairedReplicas {
    epochs: BTreeMap<PartitionId, EpochTable>,
    /// An upper bound on the end offset of each replica's records in segments.
    sealed_ends: BTreeMap<PartitionId, Offset>,
}

impl RepairedReplicas {
    pub(super) fn new(stored: &Manifest, remains: &Remains) -> RepairedReplicas {
        let mut replicas = RepairedReplicas { epochs: stored.epochs.clone(), sealed_ends: BTreeMap::new() };
        for (group, at, header) in remains.groups().flat_map(|group| group.whole()) {
            match group.any_control(at, header) {
                Some(AnyControl::Replica(ReplicaControl::Replicate { partition })) => {
                    replicas.epochs.entry(partition).or_default();
                }
                Some(AnyControl::Replica(ReplicaControl::Truncate { partition, end })) => {
                    replicas.continue_at(partition, end).truncate(end);
                }
                // A batch below the replica's end implies a truncation, even if that control is unreadable.
                _ if header.kind != BatchKind::Control
                    && (header.leader_epoch.0 > 0 || replicas.has(header.partition)) =>
                {
                    let base = header.base_offset;
                    replicas.continue_at(header.partition, base).record(header.leader_epoch, base);
                }
                _ => {}
            }
        }
        replicas
    }

    fn continue_at(&mut self, partition: PartitionId, offset: Offset) -> &mut EpochTable {
        let end = self.sealed_ends.entry(partition).or_insert(offset);
        *end = (*end).min(offset);
        self.epochs.entry(partition).or_default()
    }

    pub(super) fn has(&self, partition: PartitionId) -> bool {
        self.epochs.contains_key(&partition)
    }

    /// The offset from which the partition's batches in `file` were truncated, if they were.
    pub(super) fn clip(&self, stored: &Manifest, file: FileNumber, partition: PartitionId) -> Option<Offset> {
        stored.clip(file, partition).into_iter().chain(self.sealed_ends.get(&partition).copied()).min()
    }

    /// The epoch tables as manifest changes. They must be saved there, because a repair restarts the WAL.
    pub(super) fn changes(&self) -> impl Iterator<Item = ReplicaChange> {
        let tables = self.epochs.iter();
        tables.map(|(id, epochs)| ReplicaChange::Replica { partition: *id, epochs: epochs.clone() })
    }
}

/// The part of `run` that remains after a truncation to `clip`.
pub(super) fn live_part(run: &Run, clip: Option<Offset>) -> Option<Run> {
    let Some(end) = clip else { return Some(*run) };
    (end > run.base_offset).then(|| Run { end_offset: run.end_offset.min(end), ..*run })
}
