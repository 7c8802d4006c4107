//! The state of the cluster, for operators.
//!
//! The metadata records a failure late, and never without a controller. So the status also goes by which
//! members respond to this node.

use std::collections::BTreeMap;
use std::time::Duration;

use futures_util::future::join_all;
use serde::{Deserialize, Serialize};
use tokio::time::timeout;

use crate::health::Liveness;
use crate::ids::Member;
use crate::image::{self, NodeId, PartitionKey};
use crate::messages::{Call, Reply};
use crate::metadata_log::Event;
use crate::node::Node;
use crate::node::admission::notes;

const REPORT_TIMEOUT: Duration = Duration::from_secs(2);

/// What a member is doing.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
#[non_exhaustive]
pub enum NodeState {
    /// It was added or restarted, and does not accept clients yet.
    Joining,
    /// It serves.
    Up,
    /// It is fenced, or silent.
    Down,
    /// Its partitions are moving to other nodes.
    Draining,
}

impl NodeState {
    fn of(known: Option<&image::Node>, liveness: Liveness) -> NodeState {
        let Some(known) = known else { return NodeState::Joining };
        match liveness {
            Liveness::Dead | Liveness::Unknown => NodeState::Down,
            _ if known.is_fenced => NodeState::Down,
            Liveness::Alive(beat, _) if beat.incarnation != known.registration.incarnation => {
                NodeState::Joining
            }
            Liveness::Alive(..) if known.is_draining => NodeState::Draining,
            Liveness::Alive(..) => NodeState::Up,
        }
    }

    /// The state in a word.
    #[must_use]
    pub fn name(self) -> &'static str {
        match self {
            NodeState::Joining => "joining",
            NodeState::Up => "up",
            NodeState::Down => "down",
            NodeState::Draining => "draining",
        }
    }
}

/// One member.
#[derive(Clone, Debug, Serialize, Deserialize)]
#[non_exhaustive]
pub struct NodeStatus {
    /// Its id.
    pub id: NodeId,
    /// What it is doing.
    pub state: NodeState,
    /// Where it is.
    pub addresses: Member,
    /// Its rack.
    pub rack: Option<String>,
    /// Whether it votes in Raft.
    pub is_voter: bool,
    /// The partitions of topics that it leads.
    pub leaders: u64,
    /// Its replicas of topics' partitions.
    pub replicas: u64,
    /// Its replicas of the broker's own partitions.
    pub internal_replicas: u64,
    /// The records that its replicas lack, by the leaders that have reported.
    pub lag_records: u64,
    /// How far it has applied the metadata log, if it has reported.
    pub metadata_offset: Option<u64>,
    /// The checksum of its metadata at that offset, if it has joined.
    pub metadata_digest: Option<u32>,
    /// Why the node that was asked can't connect to it, or what fails on that link.
    pub error: Option<String>,
    /// The highest feature level that it supports, if it responds.
    pub feature_level_max: Option<u32>,
    /// What keeps it from making progress, and how its settings differ from the cluster's.
    #[serde(default)]
    pub problems: Vec<String>,
    /// Whether it leaves its roles to healthier nodes.
    #[serde(default)]
    pub is_demoted: bool,
}

/// The cluster, as one node sees it.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
#[non_exhaustive]
pub struct ClusterStatus {
    /// Its id.
    pub cluster_id: String,
    /// The leader of the metadata log.
    pub controller: Option<NodeId>,
    /// The leader of Raft.
    pub raft_leader: Option<NodeId>,
    /// The members.
    pub nodes: Vec<NodeStatus>,
    /// Removed members that Raft still counts on.
    pub leaving: Vec<NodeId>,
    /// The partitions of all topics.
    pub partitions: u64,
    /// Partitions with a replica that is down or not in sync. This and the next two include the broker's own.
    pub under_replicated: u64,
    /// Partitions without a running leader. Without a majority of the voters, all are offline.
    pub offline: u64,
    /// Partitions that are being reassigned.
    pub moving: u64,
    /// The cluster's feature level. The oldest clusters do not report it.
    #[serde(default = "first_feature_level")]
    pub feature_level: u32,
}

fn first_feature_level() -> u32 {
    1
}

impl Node {
    /// The records that each follower lacks of the partitions that this node leads.
    pub async fn lag(&self) -> BTreeMap<NodeId, u64> {
        self.0.metadata_log.ask(Event::Lag).await.unwrap_or_default()
    }

    /// What this node knows without asking others: no lag, offsets or digests.
    #[must_use]
    pub fn local_status(&self) -> ClusterStatus {
        let (state, voters) = (self.local().quorum.state(), self.local().quorum.voters());
        let liveness = BTreeMap::from_iter(state.members.keys().map(|id| (*id, self.0.health.liveness(*id))));
        let lost_majority = self.0.health.lost_majority();
        let mut status = ClusterStatus {
            cluster_id: self.cluster_id().to_owned(),
            controller: state.controller(),
            raft_leader: self.local().quorum.leader(),
            leaving: state.leaving.keys().copied().collect(),
            feature_level: self.local().feature_level(),
            ..ClusterStatus::default()
        };
        let metadata = self.metadata();
        let is_silent = |id: &NodeId| matches!(liveness.get(id), Some(Liveness::Dead));
        // A controller replaces a failed leader. One that it keeps may be cut off only from this node.
        let is_lost =
            |leader: &NodeId| lost_majority.is_some() || (state.controller().is_none() && is_silent(leader));
        let mut counts: BTreeMap<NodeId, [u64; 3]> = BTreeMap::new();
        for (key, assignment) in &metadata.image.partitions {
            let is_internal = key.topic < PartitionKey::INTERNAL_TOPICS;
            status.partitions += u64::from(!is_internal);
            let leader = assignment.leader.filter(|id| !is_lost(id));
            status.under_replicated +=
                u64::from(assignment.is_under_replicated() || assignment.isr.iter().any(is_silent));
            status.offline += u64::from(leader.is_none());
            status.moving += u64::from(assignment.target.is_some());
            for node in &assignment.replicas {
                let [leaders, replicas, internal] = counts.entry(*node).or_default();
                *leaders += u64::from(!is_internal && leader == Some(*node));
                *(if is_internal { internal } else { replicas }) += 1;
            }
        }
        for (id, member) in &state.members {
            let (known, mut addresses) = (metadata.image.nodes.get(id), member.clone());
            if let Some((host, port)) = known.and_then(|node| node.registration.listeners.first()) {
                addresses.kafka =
                    if host.contains(':') { format!("[{host}]:{port}") } else { format!("{host}:{port}") };
            }
            let [leaders, replicas, internal_replicas] = counts.get(id).copied().unwrap_or_default();
            let mut problems = [self.0.health.problems(*id), notes(&metadata, *id)].concat();
            problems.extend(lost_majority.clone().filter(|_| *id == self.id()));
            status.nodes.push(NodeStatus {
                id: *id,
                state: NodeState::of(known, liveness[id]),
                addresses,
                rack: known.and_then(|node| node.registration.rack.clone()),
                is_voter: voters.contains(id),
                leaders,
                replicas,
                internal_replicas,
                lag_records: 0,
                metadata_offset: None,
                metadata_digest: None,
                error: self.0.health.peers.trouble(*id).or_else(|| self.0.health.peers.fault(*id)),
                feature_level_max: self.0.health.supported_feature_level(*id),
                problems,
                is_demoted: state.image.demotion(*id).is_some(),
            });
        }
        status
    }

    /// The status, with the reports of the nodes that respond.
    pub async fn status(&self) -> ClusterStatus {
        let mut status = self.local_status();
        let asked: Vec<_> = status
            .nodes
            .iter()
            .map(|it| it.id)
            .filter(|id| !matches!(self.0.health.liveness(*id), Liveness::Dead))
            .collect();
        let replies =
            join_all(asked.iter().map(|id| timeout(REPORT_TIMEOUT, self.call(*id, Call::Report)))).await;
        for (id, reply) in asked.into_iter().zip(replies) {
            let Some(node) = status.nodes.iter_mut().find(|node| node.id == id) else { continue };
            match reply {
                Ok(Reply::Report(report)) => {
                    (node.metadata_offset, node.metadata_digest) =
                        (Some(report.applied.0), Some(report.digest));
                    for follower in &mut status.nodes {
                        follower.lag_records += report.lag.get(&follower.id).unwrap_or(&0);
                    }
                }
                // Only a node that has not joined responds with this.
                Ok(Reply::Heartbeat(beat)) => {
                    (node.state, node.metadata_offset) = (NodeState::Joining, Some(beat.applied.0));
                }
                _ => {}
            }
        }
        status
    }
}
