//! A node tells the seeds and the members where it is. A member that hears of a new node, or of new
//! addresses, has Raft record them.

use std::collections::BTreeSet;
use std::io;
use std::sync::Arc;
use std::time::Duration;

use futures_util::future::join_all;
use tokio::time::{Instant, sleep};

use crate::calls;
use crate::config::{ClusterConfig, is_host_and_port};
use crate::error::NodeError;
use crate::health::Liveness;
use crate::ids::Member;
use crate::image::NodeId;
use crate::membership::{Membership, rebuild, rivals};
use crate::messages::Command;
use crate::peer::discovery::{Announcement, Discovered};
use crate::peer::transport::{Rejection, Transport};
use crate::peer::wire::within;

pub(super) const ANNOUNCE_EVERY: Duration = Duration::from_millis(500);
/// The most members that a cluster may have.
pub const NODES_MAX: usize = 1000;

/// What an empty node announces. None if only the operator knows its addresses.
pub(crate) fn announcement(
    config: &ClusterConfig,
    transport: &Transport,
    incarnation: u64,
    listeners: &[(String, u16)],
) -> Option<Announcement> {
    let addresses = config.member(listeners.first().filter(|_| config.announces())?);
    let Transport { node: from, directory, .. } = *transport;
    Some(Announcement { from, directory, incarnation, cluster: None, addresses, name: config.name.clone() })
}

/// A rebuilt node recognizes this text, so it is part of the peer protocol.
pub(super) fn invalid_addresses(id: NodeId) -> String {
    format!("an address of node {id} is not a host:port that others can connect to")
}

/// Each address with its response.
pub(super) async fn announce_to(
    addresses: BTreeSet<String>,
    own: &Announcement,
    transport: &Transport,
    config: &ClusterConfig,
) -> Vec<(String, io::Result<Discovered>)> {
    let announce = |address: String| async move {
        let response = match transport.resolve(&address).await {
            Ok(_) => within(config.failure_timeout(), transport.announce(&address, own)).await,
            Err(error) => Err(error),
        };
        (address, response)
    };
    join_all(addresses.into_iter().map(announce)).await
}

/// Announces a member while others may not know where it is. A healthy cluster sends nothing.
pub(crate) async fn announce(node: Arc<Membership>, own: Announcement) -> Result<(), NodeError> {
    let (config, mut targets) = (&node.local.config, BTreeSet::new());
    loop {
        let mut members = node.local.members();
        let is_recorded = members.remove(&node.local.id).as_ref() == Some(&own.addresses);
        let is_registered = node.local.applied.is_registered();
        if !is_recorded || !is_registered || node.health.is_isolated() || node.local.quorum.leader().is_none()
        {
            targets.extend(members.into_values().map(|member| member.wal));
            targets.extend(node.local.quorum.addresses.unrecorded());
            targets.extend(config.seed_addresses());
        } else if members.keys().any(|id| matches!(node.health.liveness(*id), Liveness::Dead)) {
            // If all seeds were wiped, this keeps them from founding another cluster.
            targets = config.seed_addresses();
        } else {
            targets.clear();
        }
        let asked = std::mem::take(&mut targets);
        for (address, response) in announce_to(asked, &own, &node.local.dialer.transport, config).await {
            match response {
                // Two nodes that have moved, and are not seeds, find each other only in this way.
                Ok(Discovered::Member { moved, .. }) => targets.extend(moved.into_iter().take(NODES_MAX)),
                Ok(Discovered::Empty { .. }) => {}
                Err(error) => tracing::debug!(address, %error, "could not announce this node"),
            }
        }
        sleep(ANNOUNCE_EVERY).await;
    }
}

impl Membership {
    /// Returns the response to an announcement, and the member to [record](Self::record_member), if any.
    pub(crate) fn hear(
        &self,
        caller: Announcement,
    ) -> Result<(Discovered, Option<(NodeId, Member)>), Rejection> {
        let quorum = &self.local.quorum;
        let is_rival = caller.cluster.as_ref().is_some_and(|it| it.is_rival_of(&self.local.dialer.cluster));
        let (moved, rival) = (quorum.addresses.unrecorded(), is_rival.then(|| rivals::standing(self)));
        let response = Discovered::Member { node: self.local.id, moved, rival };
        if is_rival || caller.incarnation == self.local.registration.incarnation {
            return Ok((response, None));
        }
        if caller.cluster.as_ref().is_some_and(|it| it.is_rebuild_of(&self.local.dialer.cluster)) {
            // A restored copy must not take over the address of its original.
            return rebuild::check_replaceable(self).map(|()| (response, None));
        }
        self.check_announcement(&caller).map_err(Rejection::Other)?;
        let Announcement { from, directory, incarnation, addresses, cluster, .. } = caller;
        let (recorded, obstacle) = (quorum.state().members.get(&from).cloned(), self.health.lost_majority());
        let is_due = recorded.as_ref().map_or(cluster.is_none(), |recorded| *recorded != addresses);
        let registered = quorum.state().image.nodes.get(&from).map(|it| it.registration.directory);
        if quorum.has_node(from, directory) {
            let image = &quorum.state().image;
            let has_rival = image.is_alive(from) && image.incarnation(from) != Some(incarnation);
            // It may be a copy whose original only this node cannot reach. The Raft leader decides that.
            if is_due && has_rival && obstacle.is_none() && quorum.leader().is_some() {
                return Err(Rejection::Other(format!("node {from} is still up at another address")));
            }
            quorum.addresses.set(from, addresses.clone(), recorded);
        } else if let Some(reason) = obstacle {
            return Err(Rejection::Other(reason));
        } else if quorum.leader().is_none() {
            return Err(Rejection::Other(self.why_not_joined()));
        } else if is_due && quorum.state().image.is_alive(from) {
            // One node's broken link is not enough to give a member's id to another directory.
            return Err(Rejection::Other(format!("node {from} is still up with another data directory")));
        } else if is_due && cluster.is_some() && registered.is_some_and(|it| it != directory) {
            // Its successor may have the only copy of newer records.
            return Err(Rejection::Other(format!(
                "node {from} was replaced: empty this directory to rejoin"
            )));
        } else {
            quorum.addresses.forget(from);
        }
        Ok((response, (is_due && obstacle.is_none()).then_some((from, addresses))))
    }

    fn check_announcement(&self, caller: &Announcement) -> Result<(), String> {
        let (own, state, id) = (&self.local.dialer.cluster, self.local.quorum.state(), caller.from);
        if caller.cluster.is_none() {
            self.local.dialer.transport.name.check(self.local.id, id, caller.name.as_deref())?;
        }
        let Member { kafka, wal, raft } = &caller.addresses;
        let has_rival = match self.health.liveness(id) {
            Liveness::Alive(heartbeat, _) => heartbeat.incarnation != caller.incarnation,
            health => !matches!(health, Liveness::Dead),
        };
        if caller.cluster.as_ref().is_some_and(|it| (&it.id, it.founder) != (&own.id, own.founder)) {
            Err(format!("it belongs to another cluster, {}", own.id))
        } else if state.retired.contains(&caller.directory) || state.leaving.contains_key(&id) {
            Err(Rejection::Removed.to_string())
        } else if id < 0 || (state.members.len() >= NODES_MAX && !state.members.contains_key(&id)) {
            Err(format!("a cluster has at most {NODES_MAX} nodes, with ids of 0 or more"))
        } else if ![kafka, wal, raft].into_iter().all(|address| is_host_and_port(address)) {
            Err(invalid_addresses(id))
        } else if has_rival && self.health.peers.link(id).is_none_or(|link| link.address() != wal) {
            Err(format!("node {id} is still running at another address: is node_id unique?"))
        } else {
            Ok(())
        }
    }

    /// The node announces itself again if this fails.
    pub(crate) async fn record_member(&self, node: NodeId, member: Member) {
        let (address, deadline) = (member.wal.clone(), Instant::now() + ANNOUNCE_EVERY);
        if calls::command(&self.health, Command::AddMember(node, member), deadline).await.is_ok() {
            tracing::info!(node, address, "recorded the addresses that a node has announced");
        }
    }
}
