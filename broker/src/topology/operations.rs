//! What `thalweg cluster` asks of a running node. Kafka has no requests for it, so it travels as the settings
//! of a resource type of its own, and gets the listener's TLS, authentication and ACLs.

use std::collections::BTreeMap;

use kafka_protocol::ResponseError;
use serde::{Deserialize, Serialize};
use thalweg_cluster::controller::{self, Controller, Request, plan_moves};
use thalweg_cluster::image::{Image, NodeId, PartitionKey};
use thalweg_cluster::node::{ChangeError, Member, Proposal, Record};

use crate::catalog::{Catalog, TopicError};
use crate::config::host_and_port;
use crate::metadata::REPLICATION_TIMEOUT;
use crate::refusal::Refusal;
use crate::topology::{Cluster, refusal_of};

/// The resource type in DescribeConfigs and IncrementalAlterConfigs. Describing the resource `status` gives a
/// [`ClusterStatus`](thalweg_cluster::node::ClusterStatus) in JSON, and `metadata` gives the metadata log.
pub const RESOURCE_TYPE: i8 = 100;
/// The setting whose value is a [`ClusterOperation`] in JSON.
pub const OPERATION_KEY: &str = "operation";

const REQUESTS_AT_ONCE: usize = 2000;
const ADDRESS_BYTES_MAX: usize = 300;
const NODES_MAX: usize = 1000;

/// A change of the cluster. Each can be repeated.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
#[non_exhaustive]
pub enum ClusterOperation {
    /// Adds a member, changes its addresses, or stops draining it.
    AddNode(NodeId, Member),
    /// Starts to move all partitions off a node.
    Drain(NodeId),
    /// Removes a node that has no replicas.
    RemoveNode(NodeId),
    /// Starts the moves that even out the replicas and the preferred leaders.
    Rebalance {
        /// The replicas that each partition should have; by default as many as it has.
        replication_factor: Option<u16>,
        /// Only this topic.
        topic: Option<String>,
    },
    /// Sets what each node sends for reassignments, bytes/s. None restores the nodes' settings.
    Throttle(Option<u64>),
}

fn invalid(why: impl Into<String>) -> Refusal {
    Refusal::new(ResponseError::InvalidRequest, why)
}

impl Cluster {
    /// Decides requests in proposals of a bounded size. Returns the refusals by index.
    pub(crate) async fn decide(
        &self,
        requests: &[Request],
    ) -> Result<BTreeMap<usize, controller::Refusal>, ChangeError> {
        let mut refusals = BTreeMap::new();
        for (first, some) in (0..).step_by(REQUESTS_AT_ONCE).zip(requests.chunks(REQUESTS_AT_ONCE)) {
            let build = || Ok::<_, ChangeError>((Proposal::of_requests(some.to_vec()), ()));
            let (outcome, ()) = self.node.change(REPLICATION_TIMEOUT, build).await?;
            refusals.extend(outcome.refusals.into_iter().map(|(index, refusal)| (first + index, refusal)));
        }
        Ok(refusals)
    }

    async fn decide_all(&self, requests: &[Request]) -> Result<(), Refusal> {
        let refusals = self.decide(requests).await?;
        // A topic may have been deleted meanwhile.
        let refusal = refusals.values().find(|it| !matches!(it, controller::Refusal::UnknownPartition(_)));
        refusal.map_or(Ok(()), |refusal| Err(refusal_of(refusal)))
    }

    pub(crate) async fn operate(
        &self,
        catalog: &Catalog,
        operation: ClusterOperation,
    ) -> Result<(), Refusal> {
        self.node.sync(REPLICATION_TIMEOUT).await?;
        let mut image = self.node.metadata().image.clone();
        match operation {
            ClusterOperation::AddNode(id, member) => {
                self.check_member(id, &member)?;
                self.node.add_member(id, member, REPLICATION_TIMEOUT).await?;
                let is_draining = image.nodes.get(&id).is_some_and(|node| node.is_draining);
                self.decide_all(is_draining.then_some(Request::SetDraining(id, false)).as_slice()).await
            }
            ClusterOperation::Drain(id) if !self.node.members().contains_key(&id) => {
                Err(invalid(format!("node {id} is not in the cluster")))
            }
            ClusterOperation::Drain(id) if !image.nodes.contains_key(&id) => Ok(()),
            ClusterOperation::Drain(id) => {
                if image.nodes.iter().all(|(other, node)| *other == id || node.is_fenced || node.is_draining)
                {
                    return Err(invalid(format!("node {id} is the last node that is up")));
                }
                let mut requests = vec![Request::SetDraining(id, true)];
                let changes = Controller::new(image.clone()).decide(requests[0].clone());
                changes.iter().flatten().for_each(|change| image.apply(change));
                requests.extend(plan(catalog, &image, |_, present| Some(present))?);
                self.decide_all(&requests).await
            }
            ClusterOperation::RemoveNode(id) => {
                let is_drained = image.partitions.values().all(|it| !it.replicas.contains(&id));
                if !is_drained || image.nodes.get(&id).is_some_and(|node| !node.is_draining) {
                    return Err(invalid(format!("node {id} has not been drained")));
                }
                Ok(self.node.remove_member(id, REPLICATION_TIMEOUT).await?)
            }
            ClusterOperation::Rebalance { replication_factor: Some(0), .. } => {
                Err(invalid("the replication factor must be at least 1"))
            }
            ClusterOperation::Rebalance { replication_factor, topic } => {
                let topic =
                    topic.map(|name| catalog.topic(&name).ok_or(TopicError::Unknown(name))).transpose()?;
                let factor = |key: PartitionKey, present| {
                    let is_chosen = topic.as_ref().is_none_or(|topic| topic.id.as_u128() == key.topic);
                    is_chosen.then_some(replication_factor.map_or(present, usize::from))
                };
                self.decide_all(&plan(catalog, &image, factor)?).await
            }
            ClusterOperation::Throttle(Some(..1024)) => Err(invalid("the throttle must be at least 1 KiB/s")),
            ClusterOperation::Throttle(rate) => {
                let build = || Ok::<_, Refusal>((Proposal::of_records(vec![Record::throttle(rate)]), ()));
                self.node.change(REPLICATION_TIMEOUT, build).await.map(drop)
            }
        }
    }

    fn check_member(&self, id: NodeId, member: &Member) -> Result<(), Refusal> {
        let mut others = self.node.members();
        others.remove(&id);
        if id < 0 || others.len() >= NODES_MAX {
            return Err(invalid(format!("a cluster has at most {NODES_MAX} nodes, with ids of 0 or more")));
        }
        for address in [&member.kafka, &member.wal, &member.raft] {
            if address.len() > ADDRESS_BYTES_MAX || host_and_port(address).is_none() {
                return Err(invalid(format!("{address:?} is not a host:port that others can connect to")));
            }
            if let Some((other, _)) =
                others.iter().find(|(_, it)| [&it.kafka, &it.wal, &it.raft].contains(&address))
            {
                return Err(invalid(format!("{address} is an address of node {other}")));
            }
        }
        Ok(())
    }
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
        let name = catalog.locate(error.key).map(|(topic, _)| topic.name.clone()).unwrap_or_default();
        let why = format!("topic {name:?}: {error}; add a node, or lower its replication factor");
        Refusal::new(ResponseError::InvalidReplicationFactor, why)
    })?;
    Ok(moves.into_iter().map(|(key, target)| Request::Reassign(key, target)).collect())
}
