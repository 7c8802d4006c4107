//! Keeps a node stopped whose rebuilt quorum was refused. Its supervisor would otherwise retry until the
//! cluster is down for a moment. Nothing is deleted until the operator has chosen what to keep.

use std::path::Path;

use crate::error::NodeError;
use crate::membership::founding::mark_repaired;
use crate::membership::identity::{Identity, Stage, is_marked, mark, unusable};

pub(super) const REFUSED: &str = "REFUSED";
const OTHER_WAYS: &str = "To replace the cluster's metadata with this copy, stop all its nodes and repeat \
    `thalweg cluster recover-quorum` here. To test a backup, run `thalweg cluster restore --new-cluster`";

/// Refuses a rebuilt quorum that has never served, because the cluster still runs in this `place`. Its
/// replicas are as the loss has left them, so it can rejoin as any other survivor does.
#[must_use]
pub fn withdraw_rebuild(data_dir: &Path, place: &str) -> NodeError {
    let withdraw = || {
        let Some(identity) = Identity::load(data_dir)? else { return Ok(()) };
        mark(data_dir, REFUSED, &identity.cluster)?;
        Identity { stage: Stage::Superseded, ..identity }.save(data_dir)
    };
    let cause = format!("its quorum was rebuilt, but the cluster still runs {place}");
    withdraw().err().unwrap_or_else(|| refusal(data_dir, &cause))
}

/// Fails until the operator has deleted the marker of [`withdraw_rebuild`], or has rebuilt the quorum again.
pub(super) fn check_start(data_dir: &Path, identity: &Identity) -> Result<(), NodeError> {
    match is_marked(data_dir, REFUSED, &identity.cluster)? {
        true => Err(refusal(data_dir, "the cluster has refused its rebuilt quorum")),
        false => Ok(()),
    }
}

fn refusal(data_dir: &Path, cause: &str) -> NodeError {
    let reason = format!(
        "{cause}. If the quorum was rebuilt once here and once on another node, delete the file {REFUSED} \
         here to rejoin with this node's records. Otherwise move this directory aside, and rejoin with an \
         empty one. {OTHER_WAYS}"
    );
    unusable(data_dir, reason)
}

/// Refuses a rebuilt quorum that may have served. Its replicas may then have diverged from the cluster's.
pub(super) fn withdraw_after_start(data_dir: &Path, place: &str) -> NodeError {
    let reason = format!(
        "its quorum was rebuilt, but the cluster still runs {place}. To rejoin that cluster, move this \
         directory aside and start with an empty one. It may have the only copy of some records, which \
         `thalweg log read` shows. {OTHER_WAYS}"
    );
    mark_repaired(data_dir).err().unwrap_or_else(|| unusable(data_dir, reason))
}
