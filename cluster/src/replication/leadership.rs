//! The handle through which producers write to a partition that this node leads.

use thalweg::detail::WriteResult;
use thalweg::{Batch, LeaderEpoch, Offset, Partition, Replica, Ticket};
use tokio::sync::watch;

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(super) struct Status {
    pub high_watermark: Offset,
    pub has_enough_replicas: bool,
}

/// This node stopped leading the partition before the records were committed. They may still be.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
#[error("this node no longer leads the partition")]
#[non_exhaustive]
pub struct NotLeader;

/// One epoch of this node as a partition's leader. Cheap to clone; threads share it freely.
#[derive(Clone, Debug)]
pub struct Leadership {
    pub(super) replica: Replica,
    pub(super) epoch: LeaderEpoch,
    pub(super) epoch_start: Offset,
    /// Its sender is dropped when the epoch ends.
    pub(super) status: watch::Receiver<Status>,
}

impl Leadership {
    /// The leader epoch.
    #[must_use]
    pub fn epoch(&self) -> LeaderEpoch {
        self.epoch
    }

    /// The partition, for consumers: they see what is committed.
    #[must_use]
    pub fn partition(&self) -> &Partition {
        self.replica.partition()
    }

    /// The end of the committed records. None until it has reached the start of the epoch: before that it may
    /// be below what an earlier leader reported (KIP-207).
    #[must_use]
    pub fn high_watermark(&self) -> Option<Offset> {
        Some(self.status.borrow().high_watermark).filter(|offset| *offset >= self.epoch_start)
    }

    /// Whether enough members of the ISR are alive. If not, a write with `acks=all` should be refused.
    #[must_use]
    pub fn has_enough_replicas(&self) -> bool {
        self.status.borrow().has_enough_replicas
    }

    /// Appends a batch. The ticket resolves when it is flushed on this node, which is what `acks=1` means.
    pub fn append(&self, batch: impl Into<Batch>) -> Ticket<WriteResult> {
        self.replica.write(self.epoch).append(batch).submit()
    }

    /// As [`append`](Self::append), but refused unless the batch gets exactly `offset`.
    pub fn append_at(&self, offset: Offset, batch: impl Into<Batch>) -> Ticket<WriteResult> {
        self.replica.write(self.epoch).append_at(offset, self.epoch, batch).submit()
    }

    /// The replica, to read records that are not committed yet, and its epochs.
    #[must_use]
    pub fn replica(&self) -> &Replica {
        &self.replica
    }

    /// The end of the log when the epoch began.
    #[must_use]
    pub fn epoch_start(&self) -> Offset {
        self.epoch_start
    }

    /// Whether the epoch has ended, as far as this node knows.
    #[must_use]
    pub fn has_ended(&self) -> bool {
        self.status.has_changed().is_err()
    }

    /// Resolves when the records before `end` are flushed on every member of the ISR. It has no timeout.
    ///
    /// # Errors
    /// [`NotLeader`].
    pub async fn committed(&self, end: Offset) -> Result<(), NotLeader> {
        if self.status.borrow().high_watermark >= end {
            return Ok(());
        }
        let mut status = self.status.clone();
        status.wait_for(|status| status.high_watermark >= end).await.map(drop).map_err(|_| NotLeader)
    }
}
