//! The broker as a node of a cluster.
//!
//! Topics, users and ACLs follow the replicated metadata log. Any node checks an admin request itself, and
//! proposes the change to the controller on the condition that the keys it has read are unchanged. Groups and
//! transactions are stored in partitions of their own, whose leaders coordinate them.

mod operations;
pub(crate) mod replicas;
mod topics;

use std::sync::Arc;
use std::sync::atomic::AtomicBool;

use thalweg::Watermarks;
use thalweg_cluster::image::{Image, NodeId, PartitionKey};
use thalweg_cluster::node::Node;

pub use operations::{ClusterOperation, OPERATION_KEY, RESOURCE_TYPE};
pub(crate) use topics::{NewPartitions, refusal_of};

use crate::catalog::{OFFSETS_TOPIC_ID, PRODUCERS, Topic};
use crate::groups::partition_of;
use crate::node::roles::Led;
use crate::partition::{Commit, Leader, TopicPartition};
use crate::producers::ProducersSnapshot;
use crate::topology::replicas::Replicas;

/// The topic id of the group partitions, and the start of their names in the engine.
pub(crate) const GROUPS: u128 = OFFSETS_TOPIC_ID.as_u128();
pub(crate) const GROUPS_PREFIX: &str = "broker/groups/";
/// The keys that say up to where DeleteRecords has trimmed a partition, by topic id and index.
pub(crate) const LOG_STARTS: &str = "log-start/";

/// What a broker has in addition when it is a node.
pub(crate) struct Cluster {
    pub node: Node,
    pub replicas: Replicas,
    pub(crate) led: Arc<Led>,
    /// Whether the node's metadata is no older than its start.
    pub(crate) is_registered: AtomicBool,
}

/// A live node, as the clients of one listener reach it.
pub(crate) struct Endpoint {
    pub id: NodeId,
    pub host: String,
    pub port: u16,
    pub rack: Option<String>,
}

/// A partition of a topic, as the cluster knows it.
pub(crate) fn key_of(topic: &Topic, index: i32) -> PartitionKey {
    PartitionKey::new(topic.id.as_u128(), index.cast_unsigned())
}

/// The partition whose leader coordinates a group or a transactional id.
pub(crate) fn coordinator_key(id: &str) -> PartitionKey {
    PartitionKey::new(GROUPS, partition_of(id) as u32)
}

/// The key in the metadata log under which something is kept for a partition.
pub(crate) fn partition_record_key(prefix: &str, key: PartitionKey) -> String {
    format!("{prefix}{}/{}", uuid::Uuid::from_u128(key.topic), key.index)
}

impl Cluster {
    /// A partition that this node has started to lead, with the last snapshot of its producers.
    pub(crate) fn leading(
        &self,
        key: PartitionKey,
        commit: Commit,
        marks: Watermarks,
        refreshes_min: Option<(std::sync::Weak<crate::tiering::History>, u64)>,
    ) -> TopicPartition {
        let noted: Option<ProducersSnapshot> =
            self.node.metadata().get(&partition_record_key(PRODUCERS, key));
        let partition = TopicPartition::leading(key.index.cast_signed(), commit, marks, noted.as_ref());
        partition.in_cluster(Leader { key, node: self.node.clone(), refreshes_min })
    }

    /// Tells tiered storage the name of a replica that this node leads now, or that it does not lead it.
    pub(crate) fn set_led(&self, key: PartitionKey, name: Option<Arc<str>>) {
        self.led.set(key, name);
    }

    /// The live nodes, each by the listener that has the same position as the one that advertises `own` here.
    pub(crate) fn endpoints(&self, image: &Image, own: &(String, u16)) -> Vec<Endpoint> {
        let listeners = image.nodes.get(&self.node.id()).map(|node| &node.registration.listeners);
        let position = listeners.and_then(|all| all.iter().position(|it| it == own)).unwrap_or(0);
        let live = image.nodes.iter().filter(|(_, node)| !node.is_fenced);
        let endpoints = live.filter_map(|(id, node)| {
            let (host, port) = node.registration.listeners.get(position)?.clone();
            Some(Endpoint { id: *id, host, port, rack: node.registration.rack.clone() })
        });
        endpoints.collect()
    }

    /// The coordinator of a group, for a client of the listener that advertises `own`.
    pub(crate) fn coordinator(&self, group: &str, own: &(String, u16)) -> Option<Endpoint> {
        let (metadata, key) = (self.node.metadata(), coordinator_key(group));
        let leader = metadata.image.partitions.get(&key)?.leader.filter(|_| !self.node.is_isolated())?;
        self.endpoints(&metadata.image, own).into_iter().find(|endpoint| endpoint.id == leader)
    }
}
