//! Prepares a data directory at the start of its node, whatever stage it is in.

use std::collections::BTreeMap;
use std::path::Path;

use thalweg::Log;

use crate::error::NodeError;
use crate::ids::{Member, feature_level_of};
use crate::image::NodeId;
use crate::membership::backups::{is_node_backup, rejoin};
use crate::membership::bootstrap::{Bootstrap, Bootstrapped};
use crate::membership::founding::{delete_partitions, forget_quorum};
use crate::membership::identity::{Identity, Stage, unusable};
use crate::membership::refusal;
use crate::quorum::Quorum;

/// Makes an empty directory the first node of a cluster of these seeds.
pub(crate) type Found = Box<dyn FnOnce(BTreeMap<NodeId, Member>) -> Result<(), String> + Send>;

/// Founds the quorum if that is due, and records that the directory needs no more preparation.
pub(crate) async fn become_member(
    identity: Identity,
    data_dir: &Path,
    quorum: &Quorum,
    log: &Log,
) -> Result<(), NodeError> {
    if let Stage::Founder(seed) = identity.stage.clone() {
        quorum.found(identity.node, log.identity(), seed).await?;
        quorum.raise_feature_level(feature_level_of(log)).await?;
    }
    if identity.stage != Stage::Member {
        Identity { stage: Stage::Member, ..identity }.save(data_dir)?;
    }
    Ok(())
}

/// Loads the directory's identity. An empty directory first has to get one.
pub(crate) async fn prepare(
    log: &Log,
    data_dir: &Path,
    bootstrap: Bootstrap<'_>,
    found: Found,
) -> Result<Identity, NodeError> {
    if is_node_backup(log, data_dir) {
        rejoin(data_dir, &bootstrap).await?;
    }
    let (transport, mut identity) = (bootstrap.transport, Identity::load(data_dir)?);
    let refuse = |reason: &str| Err(unusable(data_dir, reason));
    if identity.take_if(|it| it.stage == Stage::Bootstrapping).is_some() {
        delete_partitions(log, |_| true).await?;
    }
    if identity.is_none() && log.partitions().is_empty() {
        match bootstrap.run().await {
            Bootstrapped::Greeted(cluster) => {
                Identity { node: transport.node, cluster, stage: Stage::Member }.save(data_dir)?
            }
            Bootstrapped::Founder(seeds) => {
                tracing::info!(nodes = ?seeds.keys(), "all seeds are empty; founding a cluster");
                let founded = thalweg_remote::internal::threads::spawn_blocking(move || found(seeds)).await;
                let founded = founded.unwrap_or_else(|error| Err(error.to_string()));
                founded.map_err(|reason| unusable(data_dir, format!("cannot found a cluster: {reason}")))?;
            }
        }
        identity = Identity::load(data_dir)?;
    }
    let Some(identity) = identity else {
        return refuse(
            "it has the data of a single broker; run `thalweg cluster init` to make it the first node of a \
             cluster, or give a joining node an empty directory",
        );
    };
    refusal::check_start(data_dir, &identity)?;
    match identity.stage {
        Stage::Incomplete | Stage::Bootstrapping => {
            refuse("it is not a complete node yet; run `thalweg cluster init`")
        }
        _ if identity.node != transport.node => {
            refuse(&format!("it belongs to node {}, but node_id is {}", identity.node, transport.node))
        }
        Stage::Repaired => refuse(
            "it was repaired, or the cluster has refused its rebuilt quorum. It may lack acknowledged \
             records, so it cannot rejoin its cluster; empty it to copy everything from the other nodes, or \
             run `thalweg cluster recover-quorum` if it is the last",
        ),
        Stage::Founder(_) | Stage::Superseded => forget_quorum(log, &identity).await.map(|()| identity),
        Stage::Member => Ok(identity),
    }
}
