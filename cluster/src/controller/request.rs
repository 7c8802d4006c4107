//! What nodes and operators ask of the controller, and why it refuses.

use serde::{Deserialize, Serialize};

use crate::image::{Demotion, NodeId, PartitionKey, Registration};

/// A request for a change of the metadata. Those of nodes may be lost, late or repeated.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub enum Request {
    /// A node has started.
    Register {
        /// The node.
        node: NodeId,
        /// This start.
        registration: Registration,
        /// The incarnation that it replaces, so that a late request of an earlier start has no effect.
        replaces: Option<u64>,
    },
    /// A leader proposes a new ISR.
    AlterIsr {
        /// The partition.
        key: PartitionKey,
        /// The version of the assignment that the proposal is based on.
        version: u64,
        /// The members, each with the incarnation whose progress the leader knows.
        isr: Vec<(NodeId, u64)>,
    },
    /// A node is silent or shutting down: other nodes take over its partitions.
    Fence(NodeId),
    /// A fenced node responds again.
    Unfence(NodeId),
    /// Places the partitions of a new topic on the live nodes, and on fenced ones if those are too few.
    CreateTopic {
        /// Its id.
        topic: u128,
        /// Its number of partitions.
        partitions: u32,
        /// The replicas of each.
        replication_factor: usize,
        /// Its `min.insync.replicas`.
        min_isr: usize,
    },
    /// Deletes a topic's partitions.
    DeleteTopic(u128),
    /// Moves a partition to these nodes. Its present replicas stay until enough of those are in sync, and
    /// until one of those is [verified](Self::CompleteReassignment).
    Reassign(PartitionKey, Vec<NodeId>),
    /// Makes a partition's first replica its leader.
    ElectPreferred(PartitionKey),
    /// Gives a partition without a leader any live replica, which hands over to the one with the longest log.
    /// Committed records may be lost.
    ElectUnclean(PartitionKey),
    /// Adds partitions to a topic, or creates it with its first ones.
    AddPartitions {
        /// Its id.
        topic: u128,
        /// The number of partitions that it has.
        first: u32,
        /// The replicas of each new partition. An empty list leaves the choice to the controller.
        replicas: Vec<Vec<NodeId>>,
        /// The number of replicas that the controller chooses.
        replication_factor: usize,
        /// The topic's `min.insync.replicas`.
        min_isr: usize,
    },
    /// Changes a topic's `min.insync.replicas`.
    SetMinIsr(u128, usize),
    /// Returns a partition to the replicas that it had before its reassignment.
    CancelReassignment(PartitionKey),
    /// A node has found its replica corrupt, and leaves the ISR to copy it again.
    Discard(PartitionKey, NodeId),
    /// Marks a node as being removed, or takes that back.
    SetDraining(NodeId, bool),
    /// Forgets a node that has no replicas.
    RemoveNode(NodeId),
    /// As [`AddPartitions`](Self::AddPartitions), for partitions that are
    /// [external](crate::image::Assignment::is_external).
    AddExternalPartitions {
        /// The topic's id.
        topic: u128,
        /// The number of partitions that it has.
        first: u32,
        /// The nodes that may lead each new partition. An empty list leaves the choice to the controller.
        replicas: Vec<Vec<NodeId>>,
        /// The number of nodes that the controller chooses.
        replication_factor: usize,
    },
    /// As [`Register`](Self::Register), for a node that has checkpoints. If they are fewer than it has
    /// reported, it leaves every ISR.
    Rejoin {
        /// The node.
        node: NodeId,
        /// This start.
        registration: Registration,
        /// The incarnation that it replaces.
        replaces: Option<u64>,
        /// How many checkpoints its directory has stored.
        checkpoint: u64,
    },
    /// A node has stored more checkpoints.
    ReportCheckpoint {
        /// The node.
        node: NodeId,
        /// Its present start.
        incarnation: u64,
        /// How many its directory has stored.
        checkpoint: u64,
    },
    /// A replica lacks committed records. It leaves the ISR, even as its last member.
    Disqualify {
        /// The partition.
        key: PartitionKey,
        /// The version of the assignment that the request is based on.
        version: u64,
        /// The replica's node.
        node: NodeId,
    },
    /// A leader that has not begun to lead names a replica with a better log.
    HandOver {
        /// The partition.
        key: PartitionKey,
        /// The version of the assignment that the request is based on.
        version: u64,
        /// The successor.
        node: NodeId,
        /// The start of the successor that has reported its log.
        incarnation: u64,
        /// Whether this completes an unclean election.
        is_unclean: bool,
    },
    /// A replica that stays has read its whole log, so a reassignment may delete the others. For an external
    /// partition, the controller makes this request itself if the leader has to [hand over](super::Handover).
    CompleteReassignment {
        /// The partition.
        key: PartitionKey,
        /// The version of the assignment that the request is based on.
        version: u64,
    },
    /// A complete copy in an object store takes a partition's place. Every live node of the partition can
    /// continue from it, so all are in sync. The sender has checked that it is not being reassigned.
    SwitchStorage {
        /// The partition.
        key: PartitionKey,
        /// Whether it is [external](crate::image::Assignment::is_external) from now on.
        is_external: bool,
        /// The topic's `min.insync.replicas`.
        min_isr: usize,
    },
    /// Sets or ends a node's demotion, and moves the roles that healthier nodes can take now.
    Demote {
        /// The node.
        node: NodeId,
        /// Its present start.
        incarnation: u64,
        /// What it gives up.
        demotion: Option<Demotion>,
    },
}

/// Why the controller changed nothing.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, thiserror::Error)]
#[non_exhaustive]
pub enum Refusal {
    /// The metadata has changed since the sender read it.
    #[error("the request is based on outdated metadata")]
    Outdated,
    /// The node has never registered.
    #[error("node {0} is not in the cluster")]
    UnknownNode(NodeId),
    /// The partition does not exist.
    #[error("partition {0} does not exist")]
    UnknownPartition(PartitionKey),
    /// The topic's id is in use.
    #[error("topic {0:032x} already exists")]
    TopicExists(u128),
    /// There are too few live nodes.
    #[error("the replication factor must be from 1 to {alive}, the number of live nodes, and is {wanted}")]
    ReplicationFactor {
        /// The requested factor.
        wanted: usize,
        /// The live nodes.
        alive: usize,
    },
    /// The list of replicas is empty or has duplicates.
    #[error("the replicas must be one or more different nodes, and are {0:?}")]
    InvalidReplicas(Vec<NodeId>),
    /// The partition has the leader that the election would give it.
    #[error("partition {0} needs no election")]
    ElectionNotNeeded(PartitionKey),
    /// No replica qualifies for this kind of election.
    #[error("partition {0} has no replica that can be elected")]
    NoCandidate(PartitionKey),
    /// There is nothing to cancel.
    #[error("partition {0} is not being reassigned")]
    NoReassignment(PartitionKey),
    /// The node must be drained first.
    #[error("node {0} still has replicas")]
    NodeInUse(NodeId),
    /// The node is being removed.
    #[error("node {0} is being removed, and takes no new replicas")]
    NodeDraining(NodeId),
}
