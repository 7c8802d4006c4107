//! Which brokers there are, and which of them lead and store a partition. Request handlers and coordinators
//! ask a [`Topology`], and so work alike on a single broker and in a cluster.

mod cluster;
pub(crate) mod handovers;
mod listeners;
mod operation;
mod peer_request;
mod single;

use bytes::Bytes;
use futures_util::future::BoxFuture;
use kafka_protocol::ResponseError;
use thalweg_cluster::controller::Request;
use thalweg_cluster::image::{Assignment, Image, NodeId, PartitionKey};
use thalweg_cluster::node::Node;

pub(crate) use self::cluster::Assign;
pub(crate) use self::listeners::{NamedListener, security_protocol};
pub(crate) use self::operation::shown;
pub use self::operation::{ClusterOperation, OPERATION_KEY, RESOURCE_TYPE};
pub(crate) use self::peer_request::PeerRequest;
pub(crate) use self::single::Single;
use crate::metadata::Refusals;
use crate::refusal::Refusal;

/// The topic id of the group partitions, and the start of their names in the engine.
pub(crate) const GROUPS: u128 = 2;
pub(crate) const GROUPS_PREFIX: &str = "broker/groups/";
/// The partitions in which a cluster stores its groups and their offsets.
pub(crate) const GROUP_PARTITIONS: usize = 16;

/// The partition of a cluster that stores a group.
pub(crate) fn partition_of(group: &str) -> usize {
    crc32c::crc32c(group.as_bytes()) as usize % GROUP_PARTITIONS
}

/// The partition whose leader coordinates a group or a transactional id.
pub(crate) fn coordinator_key(id: &str) -> PartitionKey {
    PartitionKey::new(GROUPS, partition_of(id) as u32)
}

/// The configured one, unless there are fewer nodes.
pub(crate) fn default_replication_factor(image: &Image, configured: usize) -> usize {
    image.nodes.values().filter(|node| !node.is_draining).count().min(configured).max(1)
}

/// The host and port that a listener of this broker advertises.
pub(crate) type Listener = (String, u16);

/// A broker, as the clients of one listener reach it.
pub(crate) struct Endpoint {
    pub id: NodeId,
    pub host: String,
    pub port: u16,
    pub rack: Option<String>,
    pub is_fenced: bool,
}

impl Endpoint {
    fn own(id: NodeId, (host, port): &Listener) -> Endpoint {
        Endpoint { id, host: host.clone(), port: *port, rack: None, is_fenced: false }
    }
}

/// The broker that leads a partition.
#[derive(Clone, Copy)]
pub(crate) struct Leader {
    pub node: NodeId,
    /// None if it is the only broker, and so is never elected.
    pub epoch: Option<u32>,
}

/// Who leads and stores a partition.
#[derive(Default)]
pub(crate) struct Replicas {
    pub leader: Option<NodeId>,
    /// As in [`Leader`].
    pub epoch: Option<u32>,
    pub all: Vec<NodeId>,
    /// Their number once a reassignment has ended.
    pub factor: usize,
    pub in_sync: Vec<NodeId>,
    pub offline: Vec<NodeId>,
}

pub(crate) trait Topology: Send + Sync {
    /// The id of this broker.
    fn id(&self) -> NodeId;

    /// Whether this broker is cut off from the others, which probably lead its partitions by now.
    fn is_isolated(&self) -> bool;

    /// Resolves when it [is isolated](Self::is_isolated).
    fn isolated(&self) -> BoxFuture<'_, ()>;

    /// The brokers, including the fenced ones.
    fn registered(&self, listener: &Listener) -> Vec<Endpoint>;

    /// The live brokers, of which there is at least one.
    fn brokers(&self, listener: &Listener) -> Vec<Endpoint> {
        let live = Vec::from_iter(self.registered(listener).into_iter().filter(|it| !it.is_fenced));
        if live.is_empty() { vec![Endpoint::own(self.id(), listener)] } else { live }
    }

    fn controller(&self) -> Option<NodeId>;

    fn default_replication_factor(&self) -> usize;

    /// The leaders of partitions, all from one state of the metadata.
    fn leaders(&self, partitions: &[PartitionKey]) -> Vec<Option<Leader>>;

    fn replicas(&self, partition: PartitionKey) -> Replicas;

    /// The controller's assignments that `is_wanted` accepts, in the order of their keys.
    fn assignments(
        &self,
        is_wanted: fn(PartitionKey, &Assignment) -> bool,
    ) -> Vec<(PartitionKey, Assignment)>;

    /// Has the controller decide elections and reassignments.
    fn decide<'a>(&'a self, requests: &'a [Request]) -> BoxFuture<'a, Result<Refusals, Refusal>>;

    /// Sends a request to another broker. It has no timeout, but gives up as soon as that broker is fenced.
    fn request(&self, peer: NodeId, request: Bytes) -> BoxFuture<'_, Option<Bytes>>;

    /// The node that `thalweg cluster` and the cluster's metrics are about.
    fn node(&self) -> Result<&Node, Refusal>;

    /// The coordinator of a group or a transactional id.
    fn coordinator(&self, id: &str) -> Option<NodeId> {
        Some(self.leaders(&[coordinator_key(id)]).pop()??.node)
    }

    /// The error for a group partition that this broker does not serve. It agrees with FindCoordinator,
    /// because some clients give up if the broker that they were sent to denies being the coordinator.
    fn coordinator_error(&self, index: usize) -> ResponseError {
        let leader = self.leaders(&[PartitionKey::new(GROUPS, index as u32)]).pop().flatten();
        match leader.is_some_and(|it| it.node == self.id()) && !self.is_isolated() {
            true => ResponseError::CoordinatorLoadInProgress,
            false => ResponseError::NotCoordinator,
        }
    }
}
