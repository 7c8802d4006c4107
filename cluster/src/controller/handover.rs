//! The requests that replace a healthy leader, which may have acknowledged records that are not committed.
//!
//! There are two: a preferred election, and the completion of a reassignment that drops the leader. The
//! caller of the controller has the leader commit those records first.

use thalweg::LeaderEpoch;

use crate::controller::{Request, completion};
use crate::image::{Image, NodeId, PartitionKey};

/// The leadership that a planned change ends.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct Handover {
    /// The partition.
    pub key: PartitionKey,
    /// Its present leader.
    pub leader: NodeId,
    /// The epoch of that leader.
    pub epoch: LeaderEpoch,
}

impl Handover {
    /// The handover that `request` would cause now. The cluster's own partitions need none, because they
    /// acknowledge only committed records.
    #[must_use]
    pub fn of(image: &Image, request: &Request) -> Option<Handover> {
        let (Request::ElectPreferred(key) | Request::CompleteReassignment { key, .. }) = *request else {
            return None;
        };
        let assignment = image.partitions.get(&key).filter(|_| !key.is_internal())?;
        let leader = assignment.leader?;
        let replaces_leader = if let Request::CompleteReassignment { version, .. } = *request {
            version == assignment.version
                && completion::is_ready(image, assignment)
                && completion::drops_live_leader(image, assignment)
        } else {
            let preferred = assignment.replicas[0];
            preferred != leader && assignment.isr.contains(&preferred) && image.is_alive(preferred)
        };
        replaces_leader.then_some(Handover { key, leader, epoch: assignment.epoch })
    }
}
