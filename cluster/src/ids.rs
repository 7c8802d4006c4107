//! Names and constants that every layer of a node uses.

use serde::{Deserialize, Serialize};
use thalweg::Log;
use thalweg::internal::LogExt;
use thalweg::internal::wire::NEWEST_VERSION;

use crate::image::{NodeId, PartitionKey};

/// The metadata log. Raft decides who leads it, and that node is the controller.
pub const METADATA: PartitionKey = PartitionKey { topic: 1, index: 0 };
/// The name of the metadata log in the engine.
pub const METADATA_NAME: &str = "broker/metadata";
/// The highest feature level, which decides what the nodes of a cluster may store and send. At this one they
/// write format version 4. Raft has the cluster's level, and the metadata log has a copy.
pub(crate) const FEATURE_LEVEL: u32 = 4;
/// The level of the previous release, and the lowest at which a node serves.
pub(crate) const FEATURE_LEVEL_MIN: u32 = 3;

/// The lowest level of a cluster that may copy this log's batches.
pub(crate) fn feature_level_of(log: &Log) -> u32 {
    if log.format_version() >= NEWEST_VERSION { FEATURE_LEVEL } else { FEATURE_LEVEL_MIN }
}

/// A generation has the number of rebuilds in its millions, and the last one's node in its tens. The ones are
/// for releases before 0.1.4, which add 1 and only compare generations.
const PER_REBUILD: u32 = 1_000_000;
const PER_NODE: u32 = 10;
/// A prime, so that node ids in round steps stay distinct.
const NODE_MODULUS: u32 = 99_991;

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct ClusterId {
    /// As clients see it.
    pub id: String,
    /// The identity of the first node's directory. The remote manifest has it as its owner.
    pub founder: u128,
    /// Rises with each rebuild of the quorum.
    pub generation: u32,
}

impl ClusterId {
    pub(crate) fn rebuild_on(&mut self, node: NodeId) {
        let step = PER_REBUILD + node.cast_unsigned() % NODE_MODULUS * PER_NODE;
        self.generation = (self.generation / PER_REBUILD * PER_REBUILD).saturating_add(step);
    }

    fn is_same_cluster(&self, other: &ClusterId) -> bool {
        (&self.id, self.founder) == (&other.id, other.founder)
    }

    pub(crate) fn is_rebuild_of(&self, other: &ClusterId) -> bool {
        self.is_same_cluster(other) && self.generation > other.generation && !self.is_rival_of(other)
    }

    /// Whether both were rebuilt equally often, but last on different nodes.
    pub(crate) fn is_rival_of(&self, other: &ClusterId) -> bool {
        let agree_in = |unit| self.generation / unit == other.generation / unit;
        self.is_same_cluster(other) && agree_in(PER_REBUILD) && !agree_in(PER_NODE)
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

#[test]
fn a_rebuild_by_an_older_release_succeeds_a_quorum_and_is_no_rival() {
    let of = |generation| ClusterId { id: "id".into(), founder: 1, generation };
    for before in [0, 1, 1_000_020] {
        let (mut one, mut other) = (of(before), of(before));
        one.rebuild_on(1001);
        other.rebuild_on(101_001);
        assert!(one.is_rival_of(&other) && !one.is_rebuild_of(&other) && !other.is_rebuild_of(&one));
        assert!(one.is_rebuild_of(&of(before)) && of(before + 1).is_rebuild_of(&of(before)));
    }
}
