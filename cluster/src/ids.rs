//! Names and constants that every layer of a node uses.

use serde::{Deserialize, Serialize};

use crate::image::{FEATURE_LEVEL_3, PartitionKey};

/// The metadata log. Raft decides who leads it, and that node is the controller.
pub const METADATA: PartitionKey = PartitionKey { topic: 1, index: 0 };
/// The name of the metadata log in the engine.
pub const METADATA_NAME: &str = "broker/metadata";
/// The highest feature level that this version supports. Release e0d8571 supports level 1, and 0.1.1 level 2.
pub const FEATURE_LEVEL_MAX: u32 = FEATURE_LEVEL_3;

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct ClusterId {
    /// As clients see it.
    pub id: String,
    /// The identity of the first node's directory. The remote manifest has it as its owner.
    pub founder: u128,
    /// How often the quorum was rebuilt.
    pub generation: u32,
}

impl ClusterId {
    pub(crate) fn is_rebuild_of(&self, other: &ClusterId) -> bool {
        (&self.id, self.founder) == (&other.id, other.founder) && self.generation > other.generation
    }
}

/// The addresses at which others reach a node, each `host:port`.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub struct Member {
    /// Its first listener for clients.
    pub kafka: String,
    /// Its replication listener.
    pub wal: String,
    /// Its Raft listener.
    pub raft: String,
}

impl Member {
    /// A member with these addresses.
    pub fn new(kafka: impl Into<String>, wal: impl Into<String>, raft: impl Into<String>) -> Member {
        Member { kafka: kafka.into(), wal: wal.into(), raft: raft.into() }
    }
}
