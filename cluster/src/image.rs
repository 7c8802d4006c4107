//! The cluster's metadata in memory: its nodes, and who stores and leads each partition.

use std::collections::{BTreeMap, BTreeSet};
use std::fmt;

use serde::{Deserialize, Serialize};
use thalweg::LeaderEpoch;

use crate::planted::{Planted, planted};

/// A broker's id, as Kafka's clients see it.
pub type NodeId = i32;

/// A partition of the cluster. A topic's id is never reused.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
#[non_exhaustive]
pub struct PartitionKey {
    /// The topic's id.
    pub topic: u128,
    /// The partition's index in its topic.
    pub index: u32,
}

impl PartitionKey {
    /// Topic ids below this are the broker's own. Their replication factor follows the size of the cluster.
    pub const INTERNAL_TOPICS: u128 = 256;

    /// Partition `index` of `topic`.
    #[must_use]
    pub fn new(topic: u128, index: u32) -> PartitionKey {
        PartitionKey { topic, index }
    }

    pub(crate) fn is_internal(self) -> bool {
        self.topic < PartitionKey::INTERNAL_TOPICS
    }
}

impl fmt::Display for PartitionKey {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{:032x}-{}", self.topic, self.index)
    }
}

/// One run of a node's process.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub struct Registration {
    /// The identity of its data directory. A wiped or repaired directory must get a new one.
    pub directory: u128,
    /// A random number that is new at each start.
    pub incarnation: u64,
    /// Replicas of a partition are spread over racks.
    pub rack: Option<String>,
    /// The host and port that each of its listeners advertises to clients.
    pub listeners: Vec<(String, u16)>,
}

impl Registration {
    /// A registration with these fields.
    #[must_use]
    pub fn new(directory: u128, incarnation: u64, rack: Option<String>) -> Registration {
        Registration { directory, incarnation, rack, listeners: Vec::new() }
    }
}

/// A node, as the controller knows it.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub struct Node {
    /// Its latest start.
    pub registration: Registration,
    /// Whether it is silent or shutting down. A fenced node leads nothing and joins no ISR.
    pub is_fenced: bool,
    /// Whether it is being removed. It gets no new replicas.
    pub is_draining: bool,
    /// How many checkpoints it has reported to have stored. A directory with fewer is an old copy.
    #[serde(default, skip_serializing_if = "is_zero")]
    pub checkpoint: u64,
    /// The roles that it leaves to healthier nodes. A new start ends that.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub demotion: Option<Demotion>,
}

/// What a node that runs but is unhealthy gives up. It keeps a role that no healthier node can take.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
#[non_exhaustive]
pub enum Demotion {
    /// Its leaderships.
    FromLeader,
    /// Those, and its place in each ISR. It goes on copying.
    FromIsr,
}

fn is_zero(number: &u64) -> bool {
    *number == 0
}

impl Node {
    pub(crate) fn new(registration: Registration) -> Node {
        Node { registration, is_fenced: false, is_draining: false, checkpoint: 0, demotion: None }
    }

    /// Whether a change from one to the other leaves replication as it is.
    pub(crate) fn is_same_peer(&self, other: &Node) -> bool {
        (&self.registration, self.is_fenced, self.demotion)
            == (&other.registration, other.is_fenced, other.demotion)
    }
}

/// Who stores and leads a partition.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub struct Assignment {
    /// The nodes that store it. The first is the preferred leader.
    pub replicas: Vec<NodeId>,
    /// The in-sync replicas (ISR): those that have every committed record, and can therefore be elected.
    pub isr: Vec<NodeId>,
    /// The topic's `min.insync.replicas`.
    pub min_isr: usize,
    /// None while no member of the ISR is alive.
    pub leader: Option<NodeId>,
    /// Grows when the leader changes or restarts, and when a replica is removed.
    pub epoch: LeaderEpoch,
    /// Grows with every change. A leader names it to change the ISR by compare-and-set.
    pub version: u64,
    /// During a reassignment, the replicas that will remain.
    pub target: Option<Vec<NodeId>>,
    /// During a reassignment, the replicas that it has added.
    pub adding: Vec<NodeId>,
    /// The epoch that the last unclean election began.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub unclean_epoch: Option<LeaderEpoch>,
    /// Whether its records are committed outside the cluster, in an object store. Its followers are standbys
    /// that store nothing, so every live one is in the ISR, and the [`Host`](crate::node::Host) opens it.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub is_external: bool,
}

impl Assignment {
    /// A new partition on these replicas, of which `isr` are alive. The first of those leads.
    pub(crate) fn new(replicas: Vec<NodeId>, isr: Vec<NodeId>, min_isr: usize) -> Assignment {
        let (leader, epoch) = (isr.first().copied(), LeaderEpoch(1));
        let (target, adding, unclean_epoch, is_external) = (None, Vec::new(), None, false);
        Assignment {
            replicas,
            isr,
            min_isr,
            leader,
            epoch,
            version: 0,
            target,
            adding,
            unclean_epoch,
            is_external,
        }
    }

    /// The ISR does not shrink below this, except when a member loses its disk. Replicas that are being added
    /// do not raise it, or writes would stop until they have caught up.
    #[must_use]
    pub fn isr_len_min(&self) -> usize {
        let settled = self.replicas.len().saturating_sub(self.adding.len()).max(1);
        if self.is_external || planted(Planted::IsrBelowMinimum) { 1 } else { self.min_isr.clamp(1, settled) }
    }

    /// The replicas that it has once a reassignment in progress is complete.
    #[must_use]
    pub fn final_replicas(&self) -> &[NodeId] {
        self.target.as_deref().unwrap_or(&self.replicas)
    }

    /// Whether a replica is out of sync, other than one that is being added.
    #[must_use]
    pub(crate) fn is_under_replicated(&self) -> bool {
        self.replicas.iter().any(|node| !self.isr.contains(node) && !self.adding.contains(node))
    }
}

/// One change of the metadata. The changes of one decision are committed and applied together.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub enum Change {
    /// A node's new state.
    Node(NodeId, Node),
    /// A partition's new state; none if it is deleted.
    Partition(PartitionKey, Option<Assignment>),
    /// A node has left the cluster.
    NodeRemoved(NodeId),
}

/// The result of all changes up to some point.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub struct Image {
    /// Every node that has registered.
    pub nodes: BTreeMap<NodeId, Node>,
    /// Every partition.
    pub partitions: BTreeMap<PartitionKey, Assignment>,
}

impl Image {
    /// One live node, and no partitions.
    #[must_use]
    pub fn of_single_node(id: NodeId) -> Image {
        let node = Node::new(Registration::new(0, 0, None));
        Image { nodes: [(id, node)].into(), ..Image::default() }
    }

    /// Applies the next change.
    pub fn apply(&mut self, change: &Change) {
        match change {
            Change::Node(id, node) => drop(self.nodes.insert(*id, node.clone())),
            Change::Partition(key, Some(assignment)) => {
                drop(self.partitions.insert(*key, assignment.clone()))
            }
            Change::Partition(key, None) => drop(self.partitions.remove(key)),
            Change::NodeRemoved(id) => drop(self.nodes.remove(id)),
        }
    }

    /// The changes that turn this image into `next`.
    pub(crate) fn changes_to(&self, next: &Image) -> Vec<Change> {
        let nodes = next.nodes.iter().filter(|(id, node)| self.nodes.get(id) != Some(node));
        let mut changes: Vec<_> = nodes.map(|(id, node)| Change::Node(*id, node.clone())).collect();
        let removed = self.nodes.keys().filter(|id| !next.nodes.contains_key(id));
        changes.extend(removed.map(|id| Change::NodeRemoved(*id)));
        let keys = BTreeSet::from_iter(self.partitions.keys().chain(next.partitions.keys()));
        let changed = keys.into_iter().filter(|key| self.partitions.get(key) != next.partitions.get(key));
        changes.extend(changed.map(|key| Change::Partition(*key, next.partitions.get(key).cloned())));
        changes
    }

    /// The partitions of one topic, in order.
    pub fn topic(&self, topic: u128) -> impl Iterator<Item = (&PartitionKey, &Assignment)> {
        self.partitions.range(PartitionKey::new(topic, 0)..=PartitionKey::new(topic, u32::MAX))
    }

    /// Whether a node is registered and not fenced.
    #[must_use]
    pub fn is_alive(&self, id: NodeId) -> bool {
        self.nodes.get(&id).is_some_and(|node| !node.is_fenced)
    }

    /// How many of `nodes`, other than `node`, are in its rack. A node without a rack shares it with none.
    pub(crate) fn in_rack(&self, node: NodeId, nodes: &[NodeId]) -> usize {
        let rack = |id: NodeId| self.nodes.get(&id)?.registration.rack.as_ref();
        rack(node).map_or(0, |own| nodes.iter().filter(|id| **id != node && rack(**id) == Some(own)).count())
    }

    pub(crate) fn demotion(&self, id: NodeId) -> Option<Demotion> {
        self.nodes.get(&id)?.demotion
    }

    /// Whether a node is demoted from an ISR that has its minimum in healthy members.
    pub(crate) fn is_kept_out(&self, id: NodeId, assignment: &Assignment) -> bool {
        let is_demoted = |id| self.demotion(id) == Some(Demotion::FromIsr);
        let healthy = assignment.isr.iter().filter(|it| self.is_alive(**it) && !is_demoted(**it));
        is_demoted(id) && !assignment.is_external && healthy.count() >= assignment.isr_len_min()
    }

    /// The incarnation of a node's latest start.
    #[must_use]
    pub fn incarnation(&self, id: NodeId) -> Option<u64> {
        self.nodes.get(&id).map(|node| node.registration.incarnation)
    }
}
