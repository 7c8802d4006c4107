//! The file that says which cluster a data directory belongs to.

use std::io;
use std::path::Path;

use serde::{Deserialize, Serialize};
use thalweg_io::small_file;

use crate::image::NodeId;
use crate::node::NodeError;
use crate::quorum::state::Seed;

const FILE: &str = "cluster.json";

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
    pub(super) fn is_rebuild_of(&self, other: &ClusterId) -> bool {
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

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub(super) enum Stage {
    /// `cluster init` has to complete the directory.
    Incomplete,
    /// The first seed was making a cluster of its empty directory. The next start empties it again.
    Bootstrapping,
    /// The next start founds the quorum.
    Founder(Seed),
    Member,
    /// The quorum was rebuilt elsewhere. The next start deletes the Raft log and the metadata log.
    Superseded,
    /// A repair may have removed records that this node has acknowledged, or its rebuilt quorum was refused.
    Repaired,
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub(super) struct Identity {
    pub node: NodeId,
    pub cluster: ClusterId,
    pub stage: Stage,
}

/// Whether a data directory belongs to a cluster.
#[must_use]
pub fn is_node(data_dir: &Path) -> bool {
    small_file::exists(data_dir, FILE)
}

pub(super) fn unusable(data_dir: &Path, reason: impl ToString) -> NodeError {
    NodeError::Directory(data_dir.to_owned(), reason.to_string())
}

impl Identity {
    pub(super) fn load(data_dir: &Path) -> Result<Option<Identity>, NodeError> {
        let path = data_dir.join(FILE);
        match small_file::read(data_dir, FILE) {
            Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(None),
            Err(error) => Err(unusable(&path, error)),
            Ok(bytes) => serde_json::from_slice(&bytes).map(Some).map_err(|error| unusable(&path, error)),
        }
    }

    /// Replaces the file atomically and durably.
    pub(super) fn save(&self, data_dir: &Path) -> Result<(), NodeError> {
        let write = || small_file::replace(data_dir, FILE, &serde_json::to_vec_pretty(self)?);
        write().map_err(|error| unusable(&data_dir.join(FILE), error))
    }
}

#[test]
fn the_golden_identities_are_read_and_written() {
    crate::golden::check_json::<Identity>(include_str!("../../golden/identity.jsonl"));
}
