//! The messages with which a node finds its cluster. Unlike a greeting, they need neither the cluster's id
//! nor that of the node at the other end.

use serde::{Deserialize, Serialize};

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
}

/// The response to an announcement.
#[derive(Clone, Debug, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub(crate) enum Discovered {
    /// A node with an empty directory that knows of no cluster. `seeds` is a checksum of its seed list.
    Empty { node: NodeId, directory: u128, addresses: Member, seeds: u32 },
    /// A member of a cluster, with the replication addresses that others have announced to it.
    Member { node: NodeId, moved: Vec<String> },
}

impl Discovered {
    pub(crate) fn node(&self) -> NodeId {
        let (Discovered::Empty { node, .. } | Discovered::Member { node, .. }) = self;
        *node
    }
}
