//! What `thalweg cluster` asks of a running node. Kafka has no requests for it, so it travels as the settings
//! of a resource type of its own, and gets the listener's TLS, authentication and ACLs.

use serde::{Deserialize, Serialize};
use thalweg_cluster::image::NodeId;
use thalweg_cluster::node::{Member, Metadata, Record};

/// The resource type in DescribeConfigs and IncrementalAlterConfigs. Describing the resource `status` gives a
/// [`ClusterStatus`](thalweg_cluster::node::ClusterStatus) in JSON, and `metadata` gives the metadata log.
pub const RESOURCE_TYPE: i8 = 100;
/// The setting whose value is a [`ClusterOperation`] in JSON.
pub const OPERATION_KEY: &str = "operation";

/// A change of the cluster. Each can be repeated.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
#[non_exhaustive]
pub enum ClusterOperation {
    /// Adds a member, changes its addresses, or stops draining it.
    AddNode(NodeId, Member),
    /// Starts to move all partitions off a node.
    Drain(NodeId),
    /// Removes a node that has no replicas.
    RemoveNode(NodeId),
    /// Starts the moves that even out the replicas and the preferred leaders.
    Rebalance {
        /// The replicas that each partition should have; by default as many as it has.
        replication_factor: Option<u16>,
        /// Only this topic.
        topic: Option<String>,
    },
    /// Sets what each node sends for reassignments, bytes/s. None restores the nodes' settings.
    Throttle(Option<u64>),
    /// Has every node delete what it has set aside since the quorum was rebuilt.
    DiscardSetAside,
}

/// The keys and values of the metadata log, without secrets.
pub(crate) fn shown(metadata: &Metadata) -> Vec<(String, String)> {
    let show = |Record { key, value, .. }: Record| {
        let is_secret = key.starts_with("user/") || key.starts_with("login/");
        let value = value.filter(|_| !is_secret).map(|value| String::from_utf8_lossy(&value).into_owned());
        (key, value.unwrap_or_else(|| "(hidden)".to_owned()))
    };
    metadata.records().map(show).collect()
}
