//! The messages with which a node finds its cluster. Unlike a greeting, they need neither the cluster's id
//! nor that of the node at the other end.

use std::sync::Mutex;

use serde::{Deserialize, Serialize};
use thalweg_io::mutex::lock;

use crate::ids::{ClusterId, Member};
use crate::image::NodeId;

/// Who a node is, and where others reach it.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub(crate) struct Announcement {
    pub from: NodeId,
    pub directory: u128,
    pub incarnation: u64,
    /// None while its directory is empty.
    pub cluster: Option<ClusterId>,
    pub addresses: Member,
    /// Its `cluster.name`.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub name: Option<String>,
}

/// This node's `cluster.name`, until it has read the cluster's from the metadata log. It matters only for
/// empty directories, because all others know their cluster's id.
#[derive(Default)]
pub(crate) struct ClusterName(Mutex<Option<String>>);

impl ClusterName {
    pub(crate) fn new(name: Option<String>) -> ClusterName {
        ClusterName(Mutex::new(name))
    }

    pub(crate) fn get(&self) -> Option<String> {
        lock(&self.0).clone()
    }

    pub(crate) fn set(&self, name: Option<String>) {
        *lock(&self.0) = name;
    }

    /// Compares it with a caller's. Both nodes log the reason.
    pub(crate) fn check(&self, node: NodeId, caller: NodeId, theirs: Option<&str>) -> Result<(), String> {
        let ours = self.get();
        if ours.as_deref() == theirs {
            return Ok(());
        }
        let [ours, theirs] =
            [ours.as_deref(), theirs].map(|name| name.map_or("unset".into(), |it| format!("`{it}`")));
        Err(format!("cluster.name is {ours} for node {node}, but {theirs} for node {caller}"))
    }
}

/// The response to an announcement.
#[derive(Clone, Debug, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub(crate) enum Discovered {
    /// A node with an empty directory that knows of no cluster. `seeds` is a checksum of its seed list.
    Empty { node: NodeId, directory: u128, addresses: Member, seeds: u32 },
    /// A member of a cluster, with the replication addresses that others have announced to it.
    Member {
        node: NodeId,
        moved: Vec<String>,
        /// Only for a caller from a rival quorum. Releases before 0.1.4 ignore it.
        #[serde(default, skip_serializing_if = "Option::is_none")]
        rival: Option<Standing>,
    },
}

/// What decides between two quorums that were rebuilt after the same loss.
#[derive(Clone, Copy, Debug, Serialize, Deserialize)]
pub(crate) struct Standing {
    pub generation: u32,
    pub has_several_voters: bool,
    pub is_serving: bool,
}

impl Discovered {
    pub(crate) fn node(&self) -> NodeId {
        let (Discovered::Empty { node, .. } | Discovered::Member { node, .. }) = self;
        *node
    }
}
