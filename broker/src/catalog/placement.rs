//! Checks the replicas that a client asks for, and has the controller place new partitions.

use std::collections::BTreeSet;

use kafka_protocol::ResponseError;
use serde::{Deserialize, Serialize};
use thalweg_cluster::controller::{Controller, Request};
use thalweg_cluster::image::{Image, NodeId};

use crate::catalog::TopicRecord;
use crate::metadata::Draft;
use crate::refusal::Refusal;

/// The partitions that a topic is to get.
#[derive(Clone, Serialize, Deserialize)]
pub(crate) struct NewPartitions {
    /// The topic's total partition count, including its existing partitions.
    pub count: i32,
    /// The replicas of each new partition. If it is empty, the controller chooses them.
    pub replicas: Vec<Vec<NodeId>>,
    /// None means the default for a new topic, and the current factor for an existing one.
    pub replication_factor: Option<usize>,
}

impl NewPartitions {
    pub(crate) fn up_to(count: i32) -> NewPartitions {
        NewPartitions { count, replicas: Vec::new(), replication_factor: None }
    }
}

/// Partitions that are added to a topic.
pub(super) struct Placement<'a> {
    /// The topic before the partitions are added. Its settings include the defaults.
    pub topic: &'a TopicRecord,
    pub added: usize,
    pub replicas: &'a [Vec<NodeId>],
    pub replication_factor: usize,
}

impl Placement<'_> {
    /// Tries each distinct choice of replicas on a cluster without partitions. The work therefore depends on
    /// the size of the request, and not on the counts in it.
    pub(super) fn check(&self, image: &Image) -> Result<(), Refusal> {
        let Placement { added, replicas, replication_factor, .. } = *self;
        if !replicas.is_empty() && (replicas.len() != added || replicas.iter().any(Vec::is_empty)) {
            let why = format!("each of the {added} new partitions needs its replicas");
            return Err(Refusal::new(ResponseError::InvalidReplicaAssignment, why));
        } else if replicas.is_empty() && replication_factor > 1 && image.nodes.len() == 1 {
            let why = format!(
                "replication factor {replication_factor} is not supported: this is a single-node broker; \
                 use 1 or -1"
            );
            return Err(Refusal::new(ResponseError::InvalidReplicationFactor, why));
        }
        let mut choices = Vec::from_iter(BTreeSet::from_iter(replicas).into_iter().cloned());
        choices.resize(choices.len().max(1), Vec::new());
        let mut empty = Image::default();
        empty.nodes.clone_from(&image.nodes);
        Controller::new(empty).decide(self.request(0, choices)).map(drop).map_err(|why| Refusal::from(&why))
    }

    pub(super) fn draft(&self, draft: &mut Draft<'_>) {
        let mut replicas = self.replicas.to_vec();
        replicas.resize(self.added, Vec::new());
        draft.assign(self.request(self.topic.partitions, replicas));
    }

    fn request(&self, first: u32, replicas: Vec<Vec<NodeId>>) -> Request {
        let (topic, min_isr) = (self.topic.id.as_u128(), self.topic.settings.min_isr());
        let replication_factor = self.replication_factor;
        match self.topic.in_store {
            true => Request::AddExternalPartitions { topic, first, replicas, replication_factor },
            false => Request::AddPartitions { topic, first, replicas, replication_factor, min_isr },
        }
    }
}
