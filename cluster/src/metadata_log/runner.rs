//! Connects a replicator to the clock, the peers and the controller.

use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll};
use std::time::Duration;

use futures_util::future::BoxFuture;
use futures_util::stream::FuturesUnordered;
use futures_util::{FutureExt, StreamExt};
use tokio::time::{Instant, Sleep, sleep};

use crate::calls;
use crate::controller::Request;
use crate::image::PartitionKey;
use crate::messages::{Command, Lane, Proposal};
use crate::metadata_log::MetadataLog;
use crate::replication::{Leadership, Output};

/// Requests of the replicator in one proposal.
const REQUESTS_AT_ONCE: usize = 2000;
const RETRY_AFTER: Duration = Duration::from_millis(20);

pub(super) struct Runner {
    shared: Arc<MetadataLog>,
    lane: Lane,
    /// The replicator's requests on their way.
    requests: FuturesUnordered<BoxFuture<'static, ()>>,
    started: Instant,
    timer: Pin<Box<Sleep>>,
}

impl Runner {
    pub(super) fn new(shared: Arc<MetadataLog>, lane: Lane, started: Instant) -> Runner {
        Runner {
            shared,
            lane,
            requests: FuturesUnordered::new(),
            started,
            timer: Box::pin(sleep(Duration::ZERO)),
        }
    }

    /// The replicator's time.
    pub(super) fn now(&self) -> Duration {
        self.started.elapsed()
    }

    /// Sends the frames and requests, and sets the timer. Returns the changes of leadership.
    pub(super) fn dispatch(
        &mut self,
        context: &mut Context<'_>,
        output: Output,
    ) -> Vec<(PartitionKey, Option<Leadership>)> {
        for frame in output.frames {
            if let Some(link) = self.shared.health.peers.link(frame.to()) {
                link.send(self.lane, frame);
            }
        }
        for requests in output.requests.chunks(REQUESTS_AT_ONCE) {
            self.requests.push(submit(self.shared.clone(), self.lane, requests.to_vec()).boxed());
        }
        while let Poll::Ready(Some(())) = self.requests.poll_next_unpin(context) {}
        // A timer that fires too early costs less than one that is set at every turn.
        if let Some(at) = output.deadline.map(|deadline| self.started + deadline) {
            if at < self.timer.deadline() || self.timer.is_elapsed() {
                self.timer.as_mut().reset(at);
            }
            if self.timer.poll_unpin(context).is_ready() {
                context.waker().wake_by_ref();
            }
        }
        output.leaderships
    }
}

/// Tries to deliver a replicator's requests until the replicator repeats them.
async fn submit(shared: Arc<MetadataLog>, lane: Lane, requests: Vec<Request>) {
    let deadline = Instant::now() + shared.local.config.replication().retry_after;
    if lane == Lane::Metadata {
        for request in requests {
            let _ = calls::command(&shared.health, Command::Decide(request), deadline).await;
        }
        return;
    }
    // A node that is still copying a compacted log lacks keys, and would delete replicas that it must keep.
    while matches!(requests[..], [Request::Register { .. } | Request::Rejoin { .. }])
        && !(shared.local.is_in_sync() && shared.local.is_admitted())
    {
        if Instant::now() >= deadline {
            return;
        }
        sleep(RETRY_AFTER).await;
    }
    let _ = shared.propose(&Proposal::of_requests(requests), deadline).await;
}
