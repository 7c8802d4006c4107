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
use uuid::Uuid;

use crate::catalog::key_of;
use crate::refusal::{Refusal, outcome};
use crate::requests::Call;
use crate::security::{Operation, Resource};

/// A partition that exists.
pub(super) fn find(call: &Call, topic: &str, index: i32) -> Result<PartitionKey, Refusal> {
    call.broker.topics.check_not_internal(topic)?;
    let topic = call.broker.topics.topic(topic).filter(|topic| topic.partition(index).is_some());
    topic.map(|topic| key_of(&topic, index)).ok_or(Refusal::of(ResponseError::UnknownTopicOrPartition))
}

/// Has the controller decide the requests, and returns the outcome of each.
pub(super) async fn decide(call: &Call, requests: Vec<Result<Request, Refusal>>) -> Vec<Result<(), Refusal>> {
    let decided = call.broker.topology.decide(&Vec::from_iter(requests.iter().flatten().cloned())).await;
    let mut indexes = 0..;
    let outcome = |request: Result<Request, Refusal>| {
        let index = request.map(|_| indexes.next().unwrap_or_default())?;
        decided.as_ref().map_err(Clone::clone)?.get(&index).map_or(Ok(()), |refusal| Err(refusal.clone()))
    };
    requests.into_iter().map(outcome).collect()
}

/// Refuses a reassignment that changes the replication factor (KIP-860).
fn check_factor(call: &Call, key: PartitionKey, wanted: usize) -> Result<(), Refusal> {
    let factor = call.broker.topology.replicas(key).factor;
    if wanted == factor {
        return Ok(());
    }
    let why = format!("the request forbids changing the replication factor from {factor} to {wanted}");
    Err(Refusal::new(ResponseError::InvalidReplicationFactor, why))
}

pub(super) async fn alter(
    call: &Call,
    request: &AlterPartitionReassignmentsRequest,
) -> AlterPartitionReassignmentsResponse {
    let may_change_factor = request.allow_replication_factor_change;
    let response = AlterPartitionReassignmentsResponse::default()
        .with_error_message(None)
        .with_allow_replication_factor_change(may_change_factor);
    // The controller refuses the id of a deleted topic, but only this node can tell that it lacks a new one.
    let knows_all = request
        .topics
        .iter()
        .all(|topic| topic.partitions.iter().all(|it| find(call, &topic.name, it.partition_index).is_ok()));
    let refreshed = match knows_all && may_change_factor {
        true => call.refresh_access().await,
        false => call.broker.metadata.sync().await.map_err(Refusal::from),
    };
    if let Err(refusal) = refreshed {
        return response.with_error_code(refusal.code()).with_error_message(refusal.message());
    }
    if !call.access.allows(Operation::Alter, Resource::Cluster) {
        return response.with_error_code(ResponseError::ClusterAuthorizationFailed.code());
    }
    let mut requests = Vec::new();
    for topic in &request.topics {
        requests.extend(topic.partitions.iter().map(|asked| {
            let key = find(call, &topic.name, asked.partition_index)?;
            if let Some(target) = asked.replicas.as_ref().filter(|_| !may_change_factor) {
                check_factor(call, key, target.len())?;
            }
            let target = asked.replicas.as_ref().map(|ids| ids.iter().map(|id| id.0).collect());
            Ok(target.map_or(Request::CancelReassignment(key), |target| Request::Reassign(key, target)))
        }));
    }
    let mut outcomes = decide(call, requests).await.into_iter().map(outcome);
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
    let asked: Option<HashSet<_>> = request.topics.as_ref().map(|topics| {
        topics
            .iter()
            .flat_map(|topic| topic.partition_indexes.iter().map(|index| (topic.name.as_str(), *index)))
            .collect()
    });
    let moving = call.broker.topology.assignments(|_, assignment| assignment.target.is_some());
    let topics = moving.chunk_by(|a, b| a.0.topic == b.0.topic).filter_map(|moving| {
        let topic = call.broker.topics.topic_by_id(Uuid::from_u128(moving[0].0.topic))?;
        let moving = moving.iter().filter_map(|(key, assignment)| {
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
        Some(
            OngoingTopicReassignment::default()
                .with_name(TopicName(topic.name.to_string().into()))
                .with_partitions(moving.collect()),
        )
    });
    response.with_topics(topics.filter(|topic| !topic.partitions.is_empty()).collect())
}
