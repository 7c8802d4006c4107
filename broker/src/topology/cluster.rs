//! A cluster, as one of its nodes knows it.

use std::time::Duration;

use bytes::Bytes;
use futures_util::future::BoxFuture;
use serde::{Deserialize, Serialize};
use thalweg_cluster::controller::Request;
use thalweg_cluster::image::{Assignment, NodeId, PartitionKey};
use thalweg_cluster::node::Node;
use tokio::time::sleep;

use crate::metadata::{Command, Draft, Journal, Refusals, terms};
use crate::refusal::Refusal;
use crate::topology::listeners::{NamedListener, counterpart};
use crate::topology::{Endpoint, Leader, Listener, Replicas, Topology, default_replication_factor};

/// Requests to the controller in one command.
const REQUESTS_AT_ONCE: usize = 2000;
/// How often a request to a peer checks whether the peer has been fenced.
const CHECK_EVERY: Duration = Duration::from_millis(100);

/// Elections and reassignments, each of which the controller decides by itself.
#[derive(Serialize, Deserialize)]
pub(crate) struct Assign(Vec<Request>);

impl Command for Assign {
    const NAME: &'static str = "assign";
    type Output = Refusals;

    fn validate(&self, draft: &mut Draft<'_>) -> Refusals {
        self.0.iter().for_each(|request| draft.assign(request.clone()));
        Refusals::new()
    }

    fn finish(_: Refusals, refusals: Refusals) -> Result<Refusals, Refusal> {
        Ok(refusals)
    }
}

impl Topology for Node {
    fn id(&self) -> NodeId {
        Node::id(self)
    }

    fn is_isolated(&self) -> bool {
        Node::is_isolated(self)
    }

    fn isolated(&self) -> BoxFuture<'_, ()> {
        Box::pin(Node::isolated(self))
    }

    /// Listeners are matched by their position until their node has declared their names.
    fn registered(&self, listener: &Listener) -> Vec<Endpoint> {
        let metadata = self.metadata();
        let (nodes, named) = (&metadata.image.nodes, NamedListener::of_node(&metadata, self.id()));
        let own = nodes.get(&self.id()).map(|node| &node.registration.listeners);
        let position = own.and_then(|all| all.iter().position(|it| it == listener)).unwrap_or(0);
        let all = nodes.iter().filter_map(|(id, node)| {
            let (host, port) = match named.as_ref().zip(NamedListener::of_node(&metadata, *id)) {
                Some((own, theirs)) => counterpart(own, listener, &theirs)?,
                None => node.registration.listeners.get(position)?.clone(),
            };
            Some(Endpoint {
                id: *id,
                host,
                port,
                rack: node.registration.rack.clone(),
                is_fenced: node.is_fenced,
            })
        });
        all.collect()
    }

    fn controller(&self) -> Option<NodeId> {
        Node::controller(self)
    }

    fn default_replication_factor(&self) -> usize {
        let metadata = self.metadata();
        let configured = metadata.get(terms::REPLICATION_FACTOR).unwrap_or(self.config().replication_factor);
        default_replication_factor(&metadata.image, configured.into())
    }

    fn leaders(&self, partitions: &[PartitionKey]) -> Vec<Option<Leader>> {
        let assignments = &self.metadata().image.partitions;
        let leader = |it: &Assignment| Some(Leader { node: it.leader?, epoch: Some(it.epoch.0) });
        partitions.iter().map(|key| assignments.get(key).and_then(leader)).collect()
    }

    fn replicas(&self, partition: PartitionKey) -> Replicas {
        let image = &self.metadata().image;
        image.partitions.get(&partition).map_or_else(Replicas::default, |it| Replicas {
            leader: it.leader,
            epoch: Some(it.epoch.0),
            all: it.replicas.clone(),
            factor: it.final_replicas().len(),
            in_sync: it.isr.clone(),
            offline: it.replicas.iter().copied().filter(|node| !image.is_alive(*node)).collect(),
        })
    }

    fn assignments(
        &self,
        is_wanted: fn(PartitionKey, &Assignment) -> bool,
    ) -> Vec<(PartitionKey, Assignment)> {
        let all = &self.metadata().image.partitions;
        all.iter().filter(|(key, it)| is_wanted(**key, it)).map(|(key, it)| (*key, it.clone())).collect()
    }

    fn decide<'a>(&'a self, requests: &'a [Request]) -> BoxFuture<'a, Result<Refusals, Refusal>> {
        Box::pin(async move {
            let mut refusals = Refusals::new();
            for (first, some) in (0..).step_by(REQUESTS_AT_ONCE).zip(requests.chunks(REQUESTS_AT_ONCE)) {
                let refused = Journal::of_cluster(self.clone()).execute(Assign(some.to_vec())).await?;
                refusals.extend(refused.into_iter().map(|(index, why)| (first + index, why)));
            }
            Ok(refusals)
        })
    }

    fn request(&self, peer: NodeId, request: Bytes) -> BoxFuture<'_, Option<Bytes>> {
        Box::pin(async move {
            let fenced = async {
                while self.metadata().image.is_alive(peer) {
                    sleep(CHECK_EVERY).await;
                }
            };
            tokio::select! {
                biased;
                response = Node::request(self, peer, request) => response,
                () = fenced => None,
            }
        })
    }

    fn node(&self) -> Result<&Node, Refusal> {
        Ok(self)
    }
}
