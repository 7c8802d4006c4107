//! Holds back the controller's planned changes of leader, until each leader has committed the records that it
//! has acknowledged. Other changes do not wait for these.
//!
//! A request whose leader does not catch up in time is dropped. Its sender repeats it: the controller's
//! duties, or the replica that has verified itself for a reassignment.

use std::collections::{BTreeMap, BTreeSet};
use std::task::{Context, Poll};

use futures_util::StreamExt;
use futures_util::future::BoxFuture;
use futures_util::stream::FuturesUnordered;

use crate::controller::{Handover, Request};
use crate::image::{Image, NodeId, PartitionKey};
use crate::metadata_log::Host;

/// The handovers that one leader was asked to prepare, and those that it has prepared.
type Response = (Vec<Handover>, Vec<Handover>);

#[derive(Default)]
pub(super) struct Handovers {
    waiting: BTreeMap<PartitionKey, Request>,
    responses: FuturesUnordered<BoxFuture<'static, Response>>,
}

impl Handovers {
    /// Keeps the requests that would replace a healthy leader, and returns the others.
    pub(super) fn hold_back(
        &mut self,
        requests: Vec<Request>,
        image: &Image,
        host: &dyn Host,
    ) -> Vec<Request> {
        let mut others = Vec::new();
        let mut by_leader = BTreeMap::<NodeId, Vec<Handover>>::new();
        for request in requests {
            let Some(handover) = Handover::of(image, &request) else {
                others.push(request);
                continue;
            };
            if self.waiting.insert(handover.key, request).is_none() {
                by_leader.entry(handover.leader).or_default().push(handover);
            }
        }
        for asked in by_leader.into_values() {
            let preparing = host.prepare_handovers(asked.clone());
            self.responses.push(Box::pin(async move { (asked, preparing.await) }));
        }
        others
    }

    /// The requests that may be decided now.
    pub(super) fn poll(&mut self, context: &mut Context<'_>, image: &Image) -> Vec<Request> {
        let mut ready = Vec::new();
        while let Poll::Ready(Some((asked, prepared))) = self.responses.poll_next_unpin(context) {
            let prepared = BTreeSet::from_iter(prepared.iter().map(|handover| handover.key));
            for handover in asked {
                let request = self.waiting.remove(&handover.key).expect("each handover has its request");
                // A leader of a later epoch has not stopped its writes.
                if prepared.contains(&handover.key) && Handover::of(image, &request) == Some(handover) {
                    ready.push(request);
                }
            }
        }
        ready
    }
}
