//! Compares two replicas of a partition by their leader epochs and offsets, without reading any record.

use serde::{Deserialize, Serialize};
use thalweg::detail::ReplicaInfo;
use thalweg::{LeaderEpoch, Offset};

use crate::replication::checkpoints::Checkpoint;

/// The offsets that a log has, and the leaders that gave them out.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub(super) struct Shape {
    pub log_start: Offset,
    pub log_end: Offset,
    /// Each epoch with its first offset, ascending.
    pub epochs: Vec<(LeaderEpoch, Offset)>,
}

impl Shape {
    pub(super) fn last_epoch(&self) -> LeaderEpoch {
        self.epochs.last().map_or(LeaderEpoch(0), |(epoch, _)| *epoch)
    }

    /// The end of the last epoch that both logs have, in the log where it is shorter.
    pub(super) fn common_end(&self, other: &Shape) -> Offset {
        let start_of = |index: usize| other.epochs.get(index).map_or(other.log_end, |(_, start)| *start);
        let mut end = self.log_end;
        for (epoch, start) in self.epochs.iter().rev() {
            if let Ok(index) = other.epochs.binary_search_by_key(epoch, |(epoch, _)| *epoch) {
                return end.min(start_of(index + 1));
            }
            end = *start;
        }
        // Epoch 0 is in neither table: it has the records from before the partition was replicated.
        end.min(start_of(0))
    }

    /// The later of the two log starts. Below it the logs cannot be compared: one has no records there, and
    /// its epoch table is unreliable.
    pub(super) fn floor(&self, other: &Shape) -> Offset {
        self.log_start.max(other.log_start)
    }

    /// The offset up to which this log has the other's records, except for those that either has trimmed.
    pub(super) fn covers(&self, other: &Shape) -> Offset {
        self.common_end(other).max(self.floor(other)).min(self.log_end)
    }
}

/// What a replica holds, and how much of that it knows to be committed.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub(super) struct Position {
    pub shape: Shape,
    /// A lower bound on the high watermark.
    pub committed: Offset,
    /// The last epoch in which the replica is known to have matched its leader.
    pub epoch: LeaderEpoch,
}

impl Position {
    /// The engine's own high watermark does not count: tiered storage raises it over records that may differ
    /// from the uploaded ones.
    pub(super) fn new(info: &ReplicaInfo, checkpoint: Option<Checkpoint>) -> Position {
        let shape = Shape { log_start: info.log_start, log_end: info.log_end, epochs: info.epochs.clone() };
        let (stored, epoch) = checkpoint.map(|it| (it.high_watermark, it.epoch)).unwrap_or_default();
        let committed = stored.min(info.log_end).max(info.log_start);
        Position { committed, epoch: epoch.max(shape.last_epoch()), shape }
    }

    /// Whether an unclean election may have taken back the records that it has as committed.
    pub(super) fn predates(&self, unclean_epoch: Option<LeaderEpoch>) -> bool {
        Some(self.epoch) < unclean_epoch
    }

    /// Whether it has a committed record that `log` lacks.
    pub(super) fn disproves(&self, log: &Shape) -> bool {
        log.covers(&self.shape) < self.committed
    }

    /// Orders replicas by the committed records that they have, as far as `all` know of any. Then comes the
    /// later epoch, and then the longer log (KIP-966).
    pub(super) fn rank<'a>(&self, all: impl Iterator<Item = &'a Position>) -> (Offset, LeaderEpoch, Offset) {
        let committed = all.map(|other| self.shape.covers(&other.shape).min(other.committed)).max();
        (committed.unwrap_or_default(), self.shape.last_epoch(), self.shape.log_end)
    }
}
