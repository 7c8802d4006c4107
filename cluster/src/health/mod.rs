//! The failure detector: which members respond, and whether they and this node make progress. It only
//! observes. The Raft leader and the controller act on what it finds.
//!
//! | File | Job |
//! |---|---|
//! | `heartbeats`, `peers` | Exchanges heartbeats; keeps each peer's link and last response. |
//! | `link` | Whether a peer that responds also gets frames and Raft's connections. |
//! | `clocks` | The peers' opinion on this host's clock. |
//! | `lease` | How long this node may assume that it is not fenced. |
//! | `monitor` | The problems of this process. |
//! | `vitals`, `triage` | Compares the nodes' problems; decides who should be demoted. |
//!
//! The Raft leader commits a demotion in Raft, because that needs no working controller. The controller then
//! copies it to the metadata log, and moves the node's roles.

mod clocks;
mod heartbeats;
mod lease;
mod link;
mod monitor;
mod peers;
mod triage;
mod vitals;

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

pub use monitor::Monitor;
pub(crate) use peers::Liveness;
use tokio::sync::watch;
use tokio::time::Instant;

use crate::controller::Request;
use crate::health::lease::Lease;
use crate::health::link::PROBE_TICKS_MIN;
use crate::health::peers::{HEARTBEAT_TICKS, Peers};
use crate::health::triage::CONFIRM_AFTER_MIN;
use crate::health::vitals::Checkup;
use crate::image::{Image, NodeId};
use crate::local::Local;
use crate::messages::Heartbeat;
use crate::peer::delivery::TIMEOUT_TICKS_MIN;

pub(crate) const TICK: Duration = Duration::from_millis(100);

/// How long a write can wait on a failing link until a node is demoted, at the default failure timeout.
pub const LINK_DEMOTION_TIME_MAX: Duration = {
    // The step before the write's own may end just short of a stall.
    let first_link = 2 * TIMEOUT_TICKS_MIN;
    // Heartbeats spread the doubt, a probe stalls on a second link, and heartbeats move the blame.
    let second_link = 2 * HEARTBEAT_TICKS + PROBE_TICKS_MIN + TIMEOUT_TICKS_MIN;
    TICK.saturating_mul(first_link + second_link).saturating_add(CONFIRM_AFTER_MIN)
};

pub(crate) struct Health {
    pub local: Arc<Local>,
    pub peers: Peers,
    checkup: Checkup,
    lease: Lease,
    is_isolated: watch::Sender<bool>,
    is_stopping: AtomicBool,
}

impl Health {
    pub(crate) fn new(local: Arc<Local>) -> Health {
        Health {
            peers: Peers::new(local.config.failure_timeout()),
            local,
            checkup: Checkup::default(),
            lease: Lease::new(),
            is_isolated: watch::Sender::new(false),
            is_stopping: false.into(),
        }
    }

    /// Makes the responses to heartbeats say that this node is leaving.
    pub(crate) fn set_stopping(&self) {
        self.is_stopping.store(true, Ordering::Relaxed);
    }

    /// Whether a majority of the voters has responded within the failure timeout.
    pub(crate) fn has_lease(&self) -> bool {
        !self.lease.has_expired()
    }

    pub(crate) fn is_isolated(&self) -> bool {
        !self.has_lease() || *self.is_isolated.borrow()
    }

    pub(crate) async fn isolated(&self) {
        let _ = self.is_isolated.subscribe().wait_for(|is_isolated| *is_isolated).await;
    }

    pub(crate) fn liveness(&self, node: NodeId) -> Liveness {
        if node == self.local.id {
            Liveness::Alive(self.heartbeat(node), Duration::MAX)
        } else {
            self.peers.liveness(node)
        }
    }

    /// Why this node sees no majority of the voters, and the way out.
    pub(crate) fn lost_majority(&self) -> Option<String> {
        let (voters, mut missing) = (self.local.quorum.voters(), Vec::new());
        for id in &voters {
            match self.liveness(*id) {
                Liveness::Alive(heartbeat, _) if !self.local.quorum.has_node(*id, heartbeat.directory) => {
                    missing.push(format!("node {id} has lost its data"));
                }
                Liveness::Dead => missing.push(format!("node {id} does not respond")),
                _ => {}
            }
        }
        (2 * missing.len() >= voters.len().max(1)).then(|| {
            format!(
                "there is no majority of the voters ({}); start those nodes or repair the network; only if \
                 their data is lost permanently, stop all nodes and run `thalweg cluster recover-quorum` on \
                 the one with the newest metadata",
                missing.join(", ")
            )
        })
    }

    /// The requests that fence the nodes that have failed, and unfence those that are back. No node could
    /// register before this one took its role, at `since`. A node that responds is fenced too if it `is_out`.
    pub(crate) fn fencing(
        &self,
        image: &Image,
        since: Instant,
        knows_it: fn(&Heartbeat) -> bool,
        is_out: impl Fn(NodeId) -> bool,
    ) -> Vec<Request> {
        let decide = |(id, known): (&NodeId, &crate::image::Node)| {
            let is_current = |beat: &Heartbeat| beat.incarnation == known.registration.incarnation;
            let must_go = |beat: &Heartbeat| beat.is_leaving || is_out(*id);
            match (self.liveness(*id), known.is_fenced) {
                (Liveness::Dead, false) => Some(Request::Fence(*id)),
                (Liveness::Alive(beat, _), false) if is_current(&beat) && must_go(&beat) => {
                    Some(Request::Fence(*id))
                }
                // Its process has ended, and the next one is slow to register.
                (Liveness::Alive(beat, alive), false)
                    if !is_current(&beat)
                        && alive.min(since.elapsed()) >= self.local.config.failure_timeout() =>
                {
                    Some(Request::Fence(*id))
                }
                (Liveness::Alive(beat, _), true)
                    if is_current(&beat) && !must_go(&beat) && knows_it(&beat) =>
                {
                    Some(Request::Unfence(*id))
                }
                _ => None,
            }
        };
        image.nodes.iter().filter_map(decide).collect()
    }

    /// The highest level that a member supports, if it is running.
    pub(crate) fn supported_feature_level(&self, member: NodeId) -> Option<u32> {
        if member == self.local.id {
            return self.local.dialer.process.map(|it| it.feature_level_max);
        }
        self.peers.supported_feature_level(member)
    }
}
