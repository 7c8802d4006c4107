//! The file that says which cluster a data directory belongs to.

use std::io;
use std::path::Path;

use serde::{Deserialize, Serialize};
use thalweg_io::small_file;

use crate::error::NodeError;
use crate::ids::ClusterId;
use crate::image::NodeId;
use crate::messages::Seed;

const FILE: &str = "cluster.json";

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub(crate) enum Stage {
    /// `cluster init` has to complete the directory.
    Incomplete,
    /// The first seed was making a cluster of its empty directory. The next start empties it again.
    Bootstrapping,
    /// The next start founds the quorum.
    Founder(Seed),
    Member,
    /// The quorum was rebuilt elsewhere. The next start sets the Raft log and the metadata log aside.
    Superseded,
    /// A repair may have removed records that this node has acknowledged, or its rebuilt quorum was refused.
    Repaired,
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub(crate) struct Identity {
    pub node: NodeId,
    pub cluster: ClusterId,
    pub stage: Stage,
}

/// Whether a data directory belongs to a cluster.
#[must_use]
pub fn is_node(data_dir: &Path) -> bool {
    small_file::exists(data_dir, FILE)
}

/// The [founder](crate::node::Node::founder) of the cluster that a data directory belongs to.
///
/// # Errors
/// [`NodeError::Directory`].
pub fn founder_of(data_dir: &Path) -> Result<u128, NodeError> {
    let identity = Identity::load(data_dir)?;
    Ok(identity.ok_or_else(|| unusable(data_dir, "it is not a node of a cluster"))?.cluster.founder)
}

pub(crate) fn unusable(data_dir: &Path, reason: impl ToString) -> NodeError {
    NodeError::Directory(data_dir.to_owned(), reason.to_string())
}

impl Identity {
    pub(crate) fn load(data_dir: &Path) -> Result<Option<Identity>, NodeError> {
        let path = data_dir.join(FILE);
        match small_file::read(data_dir, FILE) {
            Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(None),
            Err(error) => Err(unusable(&path, error)),
            Ok(bytes) => serde_json::from_slice(&bytes).map(Some).map_err(|error| unusable(&path, error)),
        }
    }

    /// The seed of the rebuilt quorum that the next start founds, if it does.
    pub(crate) fn rebuilt_seed(&self) -> Option<&Seed> {
        let (Stage::Founder(seed), 1..) = (&self.stage, self.cluster.generation) else { return None };
        Some(seed)
    }

    /// Replaces the file atomically and durably.
    pub(crate) fn save(&self, data_dir: &Path) -> Result<(), NodeError> {
        let write = || small_file::replace(data_dir, FILE, &serde_json::to_vec_pretty(self)?);
        write().map_err(|error| unusable(&data_dir.join(FILE), error))
    }
}

/// Writes a marker file. It names the cluster, so it does not outlive a restore or a rebuilt quorum.
pub(super) fn mark(data_dir: &Path, name: &str, cluster: &ClusterId) -> Result<(), NodeError> {
    let write = || small_file::replace(data_dir, name, &serde_json::to_vec(cluster)?);
    write().map_err(|error| unusable(&data_dir.join(name), error))
}

pub(super) fn is_marked(data_dir: &Path, name: &str, cluster: &ClusterId) -> Result<bool, NodeError> {
    match small_file::read(data_dir, name) {
        Ok(marker) => Ok(serde_json::from_slice::<ClusterId>(&marker).is_ok_and(|it| it == *cluster)),
        Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(false),
        Err(error) => Err(unusable(&data_dir.join(name), error)),
    }
}

#[test]
fn the_golden_identities_are_read_and_written() {
    crate::golden::check_json::<Identity>(include_str!("../../golden/identity.jsonl"));
}
