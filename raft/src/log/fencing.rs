//! Finds out whether a store has lost a write, and keeps a replaced store from writing.

use futures_util::future::try_join_all;
use thalweg::detail::WriteResult;
use thalweg::{AppendError, LeaderEpoch, Partition, Replica, ReplicaError, Ticket};

use crate::Result;
use crate::wait::{block_on, wait};

/// The epoch of the first store after the engine has opened. It has no predecessor to fence.
const FIRST_EPOCH: LeaderEpoch = LeaderEpoch(1);

/// Asks whether a replica has accepted all writes so far, including those whose results nobody awaits.
pub(super) struct Probe {
    ticket: Ticket<WriteResult>,
    version: u64,
}

impl Probe {
    /// `version` counts the writes that were submitted. The caller must keep others from being submitted.
    pub(super) fn send(replica: &Replica, epoch: LeaderEpoch, version: u64) -> Probe {
        // `describe` would overtake queued writes. This follows them, and its refusal names the version.
        Probe { ticket: replica.write(epoch).if_version(u64::MAX).submit(), version }
    }

    pub(super) fn all_accepted(self) -> Result<bool> {
        match wait(self.ticket) {
            Err(ReplicaError::UnexpectedVersion { actual, .. }) => Ok(actual == self.version),
            Ok(_)
            | Err(ReplicaError::Fenced { .. } | ReplicaError::Append(AppendError::NoSuchPartition(_))) => {
                Ok(false)
            }
            Err(error) => Err(error.into()),
        }
    }
}

/// Waits for the queued writes of earlier epochs, and has the engine refuse their later ones.
pub(super) fn fence(partitions: impl Iterator<Item = (Partition, LeaderEpoch)>) -> Result<()> {
    let writes = partitions
        .filter(|(_, epoch)| *epoch > FIRST_EPOCH)
        .map(|(partition, epoch)| async move { partition.to_replica().await?.write(epoch).submit().await });
    Ok(block_on(try_join_all(writes)).map(drop)?)
}
