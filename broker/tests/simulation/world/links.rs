//! Faults of the network that let heartbeats pass, and the rule for writes under them.

use std::time::Duration;

use thalweg_cluster::node::LINK_DEMOTION_TIME_MAX;
use tokio::time::timeout;

use super::network::{self, Link};
use super::{Sim, State};

/// The time in which writes resume after a fault of one node's links. After the verdict, Raft may need a
/// failure timeout to replace its leader.
pub(crate) const RESUME_WITHIN: Duration = LINK_DEMOTION_TIME_MAX.saturating_add(Duration::from_secs(2));
/// What the system's resolver takes while its first name server is down.
pub(crate) const SLOW_LOOKUP_MS: u64 = 5000;
const LOAD_MS: u64 = 10_000;

/// A fault of one node's links.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum LinkFault {
    /// Large packets are lost on their way from it, to it, or both.
    SendsOnlySmall,
    ReceivesOnlySmall,
    WrongMtu,
    /// A firewall forgets the connection on which it has sent the most to this node.
    Forgotten(i32),
    /// It gets so many bytes/s in each direction.
    Narrow(u64),
    RaftPortBlocked,
}

impl Sim {
    pub(crate) fn break_links(&self, node: i32, fault: LinkFault) {
        tracing::info!("node {node} gets {fault:?}");
        let own = self.address(node);
        let others = self.nodes().filter(|it| *it != node).map(|it| self.address(it));
        let (from_it, to_it) = (others.clone().map(|it| (own, it)), others.map(|it| (it, own)));
        let lose = |link: Link| network::lose_large_packets(link);
        match fault {
            LinkFault::SendsOnlySmall => from_it.for_each(lose),
            LinkFault::ReceivesOnlySmall => to_it.for_each(lose),
            LinkFault::WrongMtu => from_it.chain(to_it).for_each(lose),
            LinkFault::Forgotten(peer) => network::forget_connection((own, self.address(peer)), 0),
            LinkFault::Narrow(bytes_per_s) => network::limit_machine(own, bytes_per_s),
            LinkFault::RaftPortBlocked => {
                network::block_port(own, self.setup_of(node).cluster.raft_address.port());
            }
        }
    }

    /// As [`slowest_write`](Self::slowest_write), with records that fill several packets. The producers have
    /// Kafka's timeout of 30 s, so a former leader that keeps them waiting shows. None if writes stop.
    pub(crate) async fn slowest_large_write(&self, topic: &str) -> Option<Duration> {
        let record = "x".repeat(5000);
        let writing = self.slowest_write_of(topic, LOAD_MS, &record, 30_000);
        timeout(Duration::from_millis(LOAD_MS) + RESUME_WITHIN, writing).await.ok()
    }

    /// The rule: writes resume within the stated time, or a probe and an alert say why not. An error says
    /// how it is broken.
    pub(crate) async fn check_writes_resume_or_say_why(&self, topic: &str) -> Result<(), String> {
        let slowest = self.slowest_large_write(topic).await;
        let serving = || self.nodes().filter(|it| self.state(*it) == State::Serving);
        let fails_probe = serving().any(|it| self.readiness(it).is_err());
        let has_alert = serving().any(|it| self.has_alert(it));
        match slowest.is_some_and(|it| it < RESUME_WITHIN) || (fails_probe && has_alert) {
            true => Ok(()),
            false => Err(format!("a write takes {slowest:?}; probe: {fails_probe}, alert: {has_alert}")),
        }
    }

    /// Whether a node's metrics meet `ThalwegUnhealthy` or `ThalwegNodeIsolated`.
    fn has_alert(&self, node: i32) -> bool {
        self.node(node).is_some_and(|it| it.is_isolated() || !it.monitor().problems().is_empty())
    }
}
