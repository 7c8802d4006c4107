//! AlterPartitionReassignments and ListPartitionReassignments (KIP-455).

use std::collections::HashSet;

use kafka_protocol::ResponseError;
use kafka_protocol::messages::alter_partition_reassignments_response::{
    ReassignablePartitionResponse, ReassignableTopicResponse,
};
use kafka_protocol::messages::list_partition_reassignments_response::{
    OngoingPartitionReassignment, OngoingTopicReassignment,
};
use kafka_protocol::messages::{
    AlterPartitionReassignmentsRequest, AlterPartitionReassignmentsResponse, BrokerId,
    ListPartitionReassignmentsRequest, ListPartitionReassignmentsResponse, TopicName,
};
use thalweg_cluster::controller::Request;
use thalweg_cluster::image::PartitionKey;

use crate::refusal::{Refusal, outcome};
use crate::requests::Call;
use crate::security::{Operation, Resource};
use crate::topology::{key_of, refusal_of};

/// A partition that exists.
pub(super) fn find(call: &Call, topic: &str, index: i32) -> Result<PartitionKey, Refusal> {
    call.broker.topics.check_not_internal(topic)?;
    let topic = call.broker.topics.topic(topic).filter(|topic| topic.partition(index).is_some());
    topic.map(|topic| key_of(&topic, index)).ok_or(Refusal::of(ResponseError::UnknownTopicOrPartition))
}

/// Has the controller decide the requests, and returns the outcome of each. On a single broker, `alone` does.
pub(super) async fn decide(
    call: &Call,
    requests: Vec<Result<Request, Refusal>>,
    alone: impl Fn(Request) -> Result<(), Refusal>,
) -> Vec<Result<(), Refusal>> {
    let Some(cluster) = &call.broker.cluster else {
        return requests.into_iter().map(|it| alone(it?)).collect();
    };
    let decided = cluster.decide(&Vec::from_iter(requests.iter().flatten().cloned())).await;
    let mut indexes = 0..;
    let outcome = |request: Result<Request, Refusal>| {
        let index = request.map(|_| indexes.next().unwrap_or_default())?;
        decided.as_ref().map_err(Clone::clone)?.get(&index).map_or(Ok(()), |refusal| Err(refusal_of(refusal)))
    };
    requests.into_iter().map(outcome).collect()
}

pub(super) async fn alter(
    call: &Call,
    request: &AlterPartitionReassignmentsRequest,
) -> AlterPartitionReassignmentsResponse {
    let response = AlterPartitionReassignmentsResponse::default().with_error_message(None);
    if !call.access.allows(Operation::Alter, Resource::Cluster) {
        return response.with_error_code(ResponseError::ClusterAuthorizationFailed.code());
    }
    let mut requests = Vec::new();
    for topic in &request.topics {
        requests.extend(topic.partitions.iter().map(|asked| {
            let key = find(call, &topic.name, asked.partition_index)?;
            let target = asked.replicas.as_ref().map(|ids| ids.iter().map(|id| id.0).collect());
            Ok(target.map_or(Request::CancelReassignment(key), |target| Request::Reassign(key, target)))
        }));
    }
    let node = call.broker.config.node_id;
    let alone = |request| match request {
        Request::Reassign(_, target) if target == [node] => Ok(()),
        Request::Reassign(..) => {
            Err(Refusal::new(ResponseError::InvalidReplicaAssignment, format!("the only broker is {node}")))
        }
        _ => Err(Refusal::of(ResponseError::NoReassignmentInProgress)),
    };
    let mut outcomes = decide(call, requests, alone).await.into_iter().map(outcome);
    let topics = request.topics.iter().map(|topic| {
        let partitions = topic.partitions.iter().zip(&mut outcomes).map(|(asked, (code, message))| {
            let result = ReassignablePartitionResponse::default().with_partition_index(asked.partition_index);
            result.with_error_code(code).with_error_message(message)
        });
        ReassignableTopicResponse::default()
            .with_name(topic.name.clone())
            .with_partitions(partitions.collect())
    });
    response.with_responses(topics.collect())
}

pub(super) fn list(
    call: &Call,
    request: &ListPartitionReassignmentsRequest,
) -> ListPartitionReassignmentsResponse {
    let response = ListPartitionReassignmentsResponse::default().with_error_message(None);
    if !call.access.allows(Operation::Describe, Resource::Cluster) {
        return response.with_error_code(ResponseError::ClusterAuthorizationFailed.code());
    }
    let Some(cluster) = &call.broker.cluster else { return response };
    let asked: Option<HashSet<_>> = request.topics.as_ref().map(|topics| {
        topics
            .iter()
            .flat_map(|topic| topic.partition_indexes.iter().map(|index| (topic.name.as_str(), *index)))
            .collect()
    });
    let (all, metadata) = (call.broker.topics.topics(), cluster.node.metadata());
    let topics = all.iter().map(|topic| {
        let moving = metadata.image.topic(topic.id.as_u128()).filter_map(|(key, assignment)| {
            let (index, target) = (key.index.cast_signed(), assignment.target.as_ref()?);
            let removing = assignment.replicas.iter().filter(|node| !target.contains(node));
            asked.as_ref().is_none_or(|asked| asked.contains(&(&*topic.name, index))).then(|| {
                OngoingPartitionReassignment::default()
                    .with_partition_index(index)
                    .with_replicas(assignment.replicas.iter().copied().map(BrokerId).collect())
                    .with_adding_replicas(assignment.adding.iter().copied().map(BrokerId).collect())
                    .with_removing_replicas(removing.copied().map(BrokerId).collect())
            })
        });
        OngoingTopicReassignment::default()
            .with_name(TopicName(topic.name.to_string().into()))
            .with_partitions(moving.collect())
    });
    response.with_topics(topics.filter(|topic| !topic.partitions.is_empty()).collect())
}
