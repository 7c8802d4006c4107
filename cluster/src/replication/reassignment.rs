//! A replica that stays reads its whole log before a reassignment deletes the others.
//!
//! If it is corrupt, it is repaired from one of those first. The reassignment waits while none is intact.

use std::sync::{Arc, Weak};
use std::time::Duration;

use thalweg::{FetchError, Offset, PartitionId, Replica};

use crate::controller::Request;
use crate::controller::completion::verifier;
use crate::image::PartitionKey;
use crate::replication::context::{Completion, Context, Pending};
use crate::replication::verification::read_on;

/// The replicas that one node reads at once.
pub(super) const SCANS_MAX: usize = 4;
/// A replica that has failed is read again after this multiple of `retry_after`, unless it was replaced.
const BACKOFF_FACTOR: u32 = 30;

#[derive(Default)]
pub(super) enum Scan {
    #[default]
    Idle,
    /// Dropping `_wanted` stops the reads.
    Reading {
        replica: PartitionId,
        _wanted: Arc<()>,
    },
    Intact(Pending),
    Failed {
        replica: PartitionId,
        at: Duration,
    },
}

impl Scan {
    /// Forgets all but a failure, whose backoff must outlast the epochs that a repair starts.
    pub(super) fn stop(&mut self) {
        if !matches!(self, Scan::Failed { .. }) {
            *self = Scan::Idle;
        }
    }

    /// `replica` is none unless it has all committed records. Returns whether a timeout may need another
    /// call.
    pub(super) fn advance(
        &mut self,
        context: &mut Context,
        key: PartitionKey,
        replica: Option<&Replica>,
    ) -> bool {
        let is_verifier = |it: &&_| verifier(&context.image, it) == Some(context.own.node);
        let assignment = context.image.partitions.get(&key).filter(is_verifier);
        let (Some(replica), Some(assignment)) = (replica, assignment.cloned()) else {
            self.stop();
            return false;
        };
        let (id, backoff) = (replica.partition().id(), context.config.retry_after * BACKOFF_FACTOR);
        match self {
            Scan::Reading { .. } => false,
            Scan::Intact(pending) => {
                if !pending.advance(context, &assignment) {
                    let request = Request::CompleteReassignment { key, version: assignment.version };
                    pending.send(context, &assignment, request);
                }
                true
            }
            Scan::Failed { replica, at } if *replica == id && context.now < *at + backoff => true,
            Scan::Idle | Scan::Failed { .. } => {
                let (wanted, node) = (Arc::new(()), context.node.clone());
                let reading = read_all(replica.clone(), context.config.read_bytes, Arc::downgrade(&wanted));
                context.spawn(key, assignment.epoch, async move {
                    let _permit = node.scans.acquire().await;
                    Completion::Scanned(reading.await)
                });
                *self = Scan::Reading { replica: id, _wanted: wanted };
                false
            }
        }
    }

    pub(super) fn finish(&mut self, is_intact: bool, now: Duration) {
        if let Scan::Reading { replica, .. } = *self {
            *self =
                if is_intact { Scan::Intact(Pending::default()) } else { Scan::Failed { replica, at: now } };
        }
    }
}

/// None if the result is no longer wanted.
async fn read_all(replica: Replica, bytes_max: u32, wanted: Weak<()>) -> Option<Result<(), FetchError>> {
    let (mut next, end) = (Ok(Offset(0)), replica.describe().await?.flushed);
    while let Ok(from) = next
        && from < end
        && wanted.strong_count() > 0
    {
        next = read_on(&replica, from, bytes_max).await;
    }
    wanted.upgrade().map(|_| next.map(drop))
}
