//! ElectLeaders (KIP-460): preferred and unclean elections.

use std::collections::BTreeMap;

use kafka_protocol::ResponseError;
use kafka_protocol::messages::elect_leaders_response::{PartitionResult, ReplicaElectionResult};
use kafka_protocol::messages::{ElectLeadersRequest, ElectLeadersResponse, TopicName};
use thalweg_cluster::controller::{Handover, Request};
use thalweg_cluster::image::{Assignment, PartitionKey};
use thalweg_cluster::node::Node;

use crate::refusal::{Refusal, outcome};
use crate::requests::Call;
use crate::requests::reassignments::{decide, find};
use crate::security::{Operation, Resource};
use crate::topology::handovers;

const PREFERRED: i8 = 0;
const UNCLEAN: i8 = 1;

pub(super) async fn answer(call: &Call, request: &ElectLeadersRequest) -> ElectLeadersResponse {
    let synced = call.broker.metadata.sync().await;
    let (is_preferred, is_allowed) =
        (request.election_type == PREFERRED, call.access.allows(Operation::Alter, Resource::Cluster));
    let error = match request.election_type {
        _ if !is_allowed => Some(ResponseError::ClusterAuthorizationFailed),
        _ if synced.is_err() => Some(ResponseError::RequestTimedOut),
        PREFERRED | UNCLEAN => None,
        _ => Some(ResponseError::InvalidRequest),
    };
    let asked: Vec<(TopicName, Vec<i32>)> = match &request.topic_partitions {
        Some(topics) => topics.iter().map(|topic| (topic.topic.clone(), topic.partitions.clone())).collect(),
        None if error.is_some() => Vec::new(),
        None => {
            let all = call.broker.topics.topics().into_iter();
            all.map(|it| (TopicName(it.name.to_string().into()), (0..it.partitions.len() as i32).collect()))
                .collect()
        }
    };
    let elect = if is_preferred { Request::ElectPreferred } else { Request::ElectUnclean };
    let check =
        |name: &str, index| error.map_or_else(|| find(call, name, index), |error| Err(Refusal::of(error)));
    let mut requests = Vec::new();
    for (name, indexes) in &asked {
        requests.extend(indexes.iter().map(|index| check(name, *index).map(elect)));
    }
    // The broker's own partitions cannot be named here, so they are part of "all".
    if request.topic_partitions.is_none() && error.is_none() {
        let internal = call.broker.topology.assignments(|key, _| key.topic < PartitionKey::INTERNAL_TOPICS);
        requests.extend(internal.into_iter().map(|(key, _)| Ok(elect(key))));
    }
    if let Ok(node) = call.broker.topology.node() {
        prepare_leaders(node, &mut requests).await;
    }
    let mut outcomes = decide(call, requests).await.into_iter().map(|result| match result {
        Err(refusal) if is_preferred && refusal.error() == ResponseError::EligibleLeadersNotAvailable => {
            outcome::<()>(Err(Refusal::of(ResponseError::PreferredLeaderNotAvailable)))
        }
        result => outcome(result),
    });
    // As in Kafka, "all" reports only the partitions that needed an election.
    let is_reported =
        |code| request.topic_partitions.is_some() || code != ResponseError::ElectionNotNeeded.code();
    let topics = asked.into_iter().map(|(name, indexes)| {
        let results = indexes.into_iter().zip(&mut outcomes).filter(|(_, (code, _))| is_reported(*code));
        let results = results.map(|(index, (code, message))| {
            PartitionResult::default()
                .with_partition_id(index)
                .with_error_code(code)
                .with_error_message(message)
        });
        ReplicaElectionResult::default().with_topic(name).with_partition_result(results.collect())
    });
    let response = ElectLeadersResponse::default().with_replica_election_results(topics.collect());
    response.with_error_code(error.filter(|_| call.version >= 1).map_or(0, |error| error.code()))
}

/// Has the leaders that the elections replace commit their acknowledged records, and refuses the elections
/// for which that has failed.
async fn prepare_leaders(node: &Node, requests: &mut [Result<Request, Refusal>]) {
    let handover_of = |request: &Request| Handover::of(&node.metadata().image, request);
    let asked = Vec::from_iter(requests.iter().flatten().filter_map(handover_of));
    let prepared = handovers::prepare(node, asked).await;
    let prepared = BTreeMap::from_iter(prepared.into_iter().map(|handover| (handover.key, handover)));
    let image = &node.metadata().image;
    for request in requests {
        let Ok(Request::ElectPreferred(key)) = *request else { continue };
        let keeps_leader = |it: &Assignment| it.leader.is_none_or(|leader| leader == it.replicas[0]);
        if key.topic < PartitionKey::INTERNAL_TOPICS || image.partitions.get(&key).is_none_or(keeps_leader) {
            continue;
        }
        // The assignment may have changed during the wait, and the controller may have a later one.
        let why = match Handover::of(image, &Request::ElectPreferred(key)) {
            Some(handover) if prepared.get(&key) == Some(&handover) => continue,
            Some(_) => "the followers or the object store lack records that the leader has acknowledged",
            None => "the preferred replica is not in sync",
        };
        *request = Err(Refusal::new(ResponseError::PreferredLeaderNotAvailable, why));
    }
}
