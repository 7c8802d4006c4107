//! Carries out the operations of `thalweg cluster`, on a node that has caught up with the metadata log.

use std::time::Duration;

use futures_util::future::join_all;
use kafka_protocol::ResponseError;
use thalweg_cluster::controller::{Controller, Request, plan_internal_moves, plan_moves};
use thalweg_cluster::image::{Image, NodeId, PartitionKey};
use thalweg_cluster::node::{Member, NODES_MAX, Node, Proposal, Record};

use crate::catalog::{Catalog, TopicError};
use crate::config::host_and_port;
use crate::metadata::REPLICATION_TIMEOUT;
use crate::refusal::Refusal;
use crate::settings::THROTTLE_MIN;
use crate::topology::{ClusterOperation, PeerRequest, Topology};

const DISCARD_TIMEOUT: Duration = Duration::from_secs(3);
const ADDRESS_BYTES_MAX: usize = 300;

async fn decide_all(node: &Node, requests: &[Request]) -> Result<(), Refusal> {
    let refusals = node.decide(requests).await?;
    // A topic may have been deleted meanwhile.
    let refusal = refusals.values().find(|it| it.error() != ResponseError::UnknownTopicOrPartition);
    refusal.map_or(Ok(()), |refusal| Err(refusal.clone()))
}

pub(super) async fn operate(
    node: &Node,
    catalog: &Catalog,
    operation: ClusterOperation,
) -> Result<(), Refusal> {
    let mut image = node.metadata().image.clone();
    match operation {
        ClusterOperation::AddNode(id, member) => {
            check_member(node, id, &member)?;
            node.add_member(id, member, REPLICATION_TIMEOUT).await?;
            let is_draining = image.nodes.get(&id).is_some_and(|node| node.is_draining);
            decide_all(node, is_draining.then_some(Request::SetDraining(id, false)).as_slice()).await
        }
        ClusterOperation::Drain(id) if !node.members().contains_key(&id) => {
            Err(Refusal::invalid(format!("node {id} is not in the cluster")))
        }
        ClusterOperation::Drain(id) if !image.nodes.contains_key(&id) => Ok(()),
        ClusterOperation::Drain(id) => {
            if image.nodes.iter().all(|(other, node)| *other == id || node.is_fenced || node.is_draining) {
                return Err(Refusal::invalid(format!("node {id} is the last node that is up")));
            }
            let mut requests = vec![Request::SetDraining(id, true)];
            let changes = Controller::new(image.clone()).decide(requests[0].clone());
            changes.iter().flatten().for_each(|change| image.apply(change));
            requests.extend(plan(catalog, &image, |_, present| Some(present))?);
            decide_all(node, &requests).await
        }
        ClusterOperation::RemoveNode(id) => {
            let is_drained = image.partitions.values().all(|it| !it.replicas.contains(&id));
            if !is_drained || image.nodes.get(&id).is_some_and(|node| !node.is_draining) {
                return Err(Refusal::invalid(format!("node {id} has not been drained")));
            }
            Ok(node.remove_member(id, REPLICATION_TIMEOUT).await?)
        }
        ClusterOperation::Rebalance { replication_factor: Some(0), .. } => {
            Err(Refusal::invalid("the replication factor must be at least 1"))
        }
        ClusterOperation::Rebalance { replication_factor, topic } => {
            let topic =
                topic.map(|name| catalog.topic(&name).ok_or(TopicError::Unknown(name))).transpose()?;
            let factor = |key: PartitionKey, present| {
                let is_chosen = topic.as_ref().is_none_or(|topic| topic.id.as_u128() == key.topic);
                is_chosen.then_some(replication_factor.map_or(present, usize::from))
            };
            // The controller is about to start the internal moves anyway; this way the caller waits for them.
            decide_all(node, &[plan_internal_moves(&image), plan(catalog, &image, factor)?].concat()).await
        }
        ClusterOperation::DiscardSetAside => discard_set_aside(node).await,
        ClusterOperation::Throttle(Some(..THROTTLE_MIN)) => {
            Err(Refusal::invalid("the throttle must be at least 1 KiB/s"))
        }
        ClusterOperation::Throttle(rate) => {
            let build = || Ok::<_, Refusal>((Proposal::of_records(vec![Record::throttle(rate)]), ()));
            node.change(REPLICATION_TIMEOUT, build).await.map(drop)
        }
    }
}

async fn discard_set_aside(node: &Node) -> Result<(), Refusal> {
    let ask = |id: NodeId| async move {
        let request = PeerRequest::DiscardSetAside.tag().to_vec();
        let asking = tokio::time::timeout(DISCARD_TIMEOUT, node.request(id, request.into()));
        (!matches!(asking.await, Ok(Some(_)))).then_some(id)
    };
    let missed = Vec::from_iter(join_all(node.members().into_keys().map(ask)).await.into_iter().flatten());
    match missed.is_empty() {
        true => Ok(()),
        false => Err(Refusal::invalid(format!(
            "the nodes {missed:?} were not reached: repeat this when they are up"
        ))),
    }
}

fn check_member(node: &Node, id: NodeId, member: &Member) -> Result<(), Refusal> {
    let mut others = node.members();
    others.remove(&id);
    if id < 0 || others.len() >= NODES_MAX {
        return Err(Refusal::invalid(format!(
            "a cluster has at most {NODES_MAX} nodes, with ids of 0 or more"
        )));
    }
    for address in [&member.kafka, &member.wal, &member.raft] {
        if address.len() > ADDRESS_BYTES_MAX || host_and_port(address).is_none() {
            return Err(Refusal::invalid(format!(
                "{address:?} is not a host:port that others can connect to"
            )));
        }
        if let Some((other, _)) =
            others.iter().find(|(_, it)| [&it.kafka, &it.wal, &it.raft].contains(&address))
        {
            return Err(Refusal::invalid(format!("{address} is an address of node {other}")));
        }
    }
    Ok(())
}

/// The reassignments of topics' partitions. `factor` gets a partition with its present replication factor.
fn plan(
    catalog: &Catalog,
    image: &Image,
    factor: impl Fn(PartitionKey, usize) -> Option<usize>,
) -> Result<Vec<Request>, Refusal> {
    let factor = |key: PartitionKey| {
        factor(key, image.partitions[&key].final_replicas().len())
            .filter(|_| key.topic >= PartitionKey::INTERNAL_TOPICS)
    };
    let moves = plan_moves(image, factor).map_err(|error| {
        let name =
            catalog.registry.locate(error.key).map(|(topic, _)| topic.name.clone()).unwrap_or_default();
        let why = format!("topic {name:?}: {error}; add a node, or lower its replication factor");
        Refusal::new(ResponseError::InvalidReplicationFactor, why)
    })?;
    Ok(moves.into_iter().map(|(key, target)| Request::Reassign(key, target)).collect())
}
