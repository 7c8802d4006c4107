//! A node's part of a backup, and how a node starts from it.
//!
//! Such a directory has no identity file. It calls no node and touches no store until its own cluster has
//! greeted it, so backups that are started elsewhere, or all at once, form no second cluster.

use std::io::ErrorKind;
use std::path::Path;

use serde::{Deserialize, Serialize};
use thalweg::Log;
use thalweg_io::small_file;

use crate::error::NodeError;
use crate::ids::ClusterId;
use crate::image::NodeId;
use crate::membership::bootstrap::Bootstrap;
use crate::membership::identity::{Identity, Stage, is_node, unusable};
use crate::quorum;

const FILE: &str = "node-backup.json";
/// The engine's mark, which keeps a directory off every object store.
const ENGINE_MARK: &str = "BACKUP";

/// Where a copy of a node's directory comes from. A backup gets this file once all its parts are complete.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub struct BackupLabel {
    /// What all parts of one backup share. None for a plain copy or a snapshot.
    pub backup: Option<String>,
    /// The node.
    pub node: NodeId,
    /// The identity of its data directory, if this is no plain copy.
    pub directory: Option<u128>,
    pub(crate) cluster: ClusterId,
    /// The URL of the cluster's object store, if it has one and this is no plain copy.
    pub store: Option<String>,
}

impl BackupLabel {
    /// That of a backup or of a plain copy.
    ///
    /// # Errors
    /// [`NodeError::Directory`] if it is neither.
    pub fn load(directory: &Path) -> Result<BackupLabel, NodeError> {
        if let Some(Identity { node, cluster, .. }) = Identity::load(directory)? {
            return Ok(BackupLabel { backup: None, node, directory: None, cluster, store: None });
        }
        match small_file::read(directory, FILE) {
            Err(error) if error.kind() == ErrorKind::NotFound => Err(unusable(
                directory,
                format!("it is not a node's part of a complete backup, because it has no {FILE}"),
            )),
            Err(error) => Err(unusable(&directory.join(FILE), error)),
            Ok(bytes) => serde_json::from_slice(&bytes).map_err(|it| unusable(&directory.join(FILE), it)),
        }
    }

    /// Marks a backup as complete.
    ///
    /// # Errors
    /// [`NodeError::Directory`].
    pub fn save(&self, directory: &Path) -> Result<(), NodeError> {
        let write = || small_file::replace(directory, FILE, &serde_json::to_vec_pretty(self)?);
        write().map_err(|error| unusable(&directory.join(FILE), error))
    }

    /// Takes that back, if there is a backup, so that it can be replaced.
    ///
    /// # Errors
    /// [`NodeError::Directory`].
    pub fn remove(directory: &Path) -> Result<(), NodeError> {
        remove_file(directory, FILE)
    }

    /// See [`Node::founder`](crate::node::Node::founder).
    #[must_use]
    pub fn founder(&self) -> u128 {
        self.cluster.founder
    }
}

fn remove_file(directory: &Path, name: &str) -> Result<(), NodeError> {
    if !small_file::exists(directory, name) {
        return Ok(());
    }
    std::fs::remove_file(directory.join(name)).map_err(|error| unusable(&directory.join(name), error))
}

/// Whether a log is a node's part of a backup, and has not rejoined its cluster.
#[must_use]
pub fn is_node_backup(log: &Log, data_dir: &Path) -> bool {
    let has_quorum = || log.partitions().iter().any(|it| it.name().starts_with(quorum::PARTITIONS));
    !is_node(data_dir) && (small_file::exists(data_dir, FILE) || log.is_from_backup() && has_quorum())
}

/// Whether the next start of a directory founds a quorum that was rebuilt.
#[must_use]
pub fn is_rebuilt(data_dir: &Path) -> bool {
    Identity::load(data_dir).ok().flatten().is_some_and(|it| it.rebuilt_seed().is_some())
}

/// Makes a backup a member again once its cluster calls. It then catches up as any old copy does.
pub(super) async fn rejoin(data_dir: &Path, bootstrap: &Bootstrap<'_>) -> Result<(), NodeError> {
    let (BackupLabel { node, cluster, .. }, own) = (BackupLabel::load(data_dir)?, bootstrap.transport.node);
    if node != own {
        return Err(unusable(data_dir, format!("it is a backup of node {node}, but node_id is {own}")));
    }
    let reason = format!(
        "the data directory is a backup of node {node}, and waits for its running cluster to make contact; \
         if the node has moved, run `thalweg cluster add-node {node}`; if the cluster is lost, or to test \
         the backup, run `thalweg cluster restore`"
    );
    if bootstrap.wait_for_greeting(&reason).await != cluster {
        let reason = "it is a backup of another cluster, or from before a restore or a rebuilt quorum; empty \
                      it to copy everything from the other nodes";
        return Err(unusable(data_dir, reason));
    }
    remove_file(data_dir, ENGINE_MARK)?;
    Identity { node, cluster, stage: Stage::Member }.save(data_dir)
}

#[test]
fn the_golden_label_is_read_and_written() {
    crate::golden::check_json::<BackupLabel>(include_str!("../../golden/backup_label.jsonl"));
}
