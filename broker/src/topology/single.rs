//! A broker that leads every partition itself.

use bytes::Bytes;
use futures_util::future::BoxFuture;
use kafka_protocol::ResponseError;
use thalweg_cluster::controller::Request;
use thalweg_cluster::image::{Assignment, NodeId, PartitionKey};
use thalweg_cluster::node::Node;

use crate::metadata::{Refusals, refusals};
use crate::refusal::Refusal;
use crate::topology::{Endpoint, Leader, Listener, Replicas, Topology};

pub(crate) struct Single(pub NodeId);

impl Topology for Single {
    fn id(&self) -> NodeId {
        self.0
    }

    fn is_isolated(&self) -> bool {
        false
    }

    fn isolated(&self) -> BoxFuture<'_, ()> {
        Box::pin(std::future::pending())
    }

    fn registered(&self, listener: &Listener) -> Vec<Endpoint> {
        vec![Endpoint::own(self.0, listener)]
    }

    fn controller(&self) -> Option<NodeId> {
        Some(self.0)
    }

    fn default_replication_factor(&self) -> usize {
        1
    }

    fn leaders(&self, partitions: &[PartitionKey]) -> Vec<Option<Leader>> {
        vec![Some(Leader { node: self.0, epoch: None }); partitions.len()]
    }

    fn replicas(&self, _: PartitionKey) -> Replicas {
        Replicas {
            leader: Some(self.0),
            all: vec![self.0],
            factor: 1,
            in_sync: vec![self.0],
            ..Replicas::default()
        }
    }

    fn assignments(&self, _: fn(PartitionKey, &Assignment) -> bool) -> Vec<(PartitionKey, Assignment)> {
        Vec::new()
    }

    fn decide<'a>(&'a self, requests: &'a [Request]) -> BoxFuture<'a, Result<Refusals, Refusal>> {
        let refusals = refusals(requests, |request| match request {
            Request::Reassign(_, target) if *target == [self.0] => Ok(()),
            Request::Reassign(..) => Err(Refusal::new(
                ResponseError::InvalidReplicaAssignment,
                format!("the only broker is {}", self.0),
            )),
            Request::CancelReassignment(_) => Err(Refusal::of(ResponseError::NoReassignmentInProgress)),
            _ => Err(Refusal::of(ResponseError::ElectionNotNeeded)),
        });
        Box::pin(async { Ok(refusals) })
    }

    fn request(&self, _: NodeId, _: Bytes) -> BoxFuture<'_, Option<Bytes>> {
        Box::pin(async { None })
    }

    fn node(&self) -> Result<&Node, Refusal> {
        let why = "this is a single broker, not a node of a cluster";
        Err(Refusal::invalid(why))
    }
}
