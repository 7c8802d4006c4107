//! CreatePartitions: a topic gets more of them (KIP-195).

use std::collections::HashSet;

use kafka_protocol::ResponseError;
use kafka_protocol::messages::create_partitions_request::CreatePartitionsTopic;
use kafka_protocol::messages::create_partitions_response::CreatePartitionsTopicResult;
use kafka_protocol::messages::{BrokerId, CreatePartitionsRequest, CreatePartitionsResponse};

use crate::refusal::{Refusal, duplicates, outcome};
use crate::requests::Call;
use crate::security::{Operation, Resource};

pub(crate) async fn answer(call: &Call, request: CreatePartitionsRequest) -> CreatePartitionsResponse {
    let repeated = duplicates(request.topics.iter().map(|topic| &topic.name));
    let (mut results, mut reported) = (Vec::new(), HashSet::new());
    for topic in request.topics.iter().filter(|topic| reported.insert(&topic.name)) {
        let (code, message) = outcome(match repeated.contains(&topic.name) {
            true => Err(Refusal::new(
                ResponseError::InvalidRequest,
                "the topic appears more than once in the request",
            )),
            false => grow(call, topic, request.validate_only).await,
        });
        let result = CreatePartitionsTopicResult::default().with_name(topic.name.clone());
        results.push(result.with_error_code(code).with_error_message(message));
    }
    CreatePartitionsResponse::default().with_results(results)
}

async fn grow(call: &Call, topic: &CreatePartitionsTopic, only_check: bool) -> Result<(), Refusal> {
    if !call.access.allows(Operation::Alter, Resource::Topic(&topic.name)) {
        return Err(Refusal::of(ResponseError::TopicAuthorizationFailed));
    }
    let (topics, node) = (&call.broker.topics, BrokerId(call.broker.config.node_id));
    topics.check_not_internal(&topic.name)?;
    // Some clients send an empty list for none.
    let assignments = topic.assignments.as_ref().filter(|assignments| !assignments.is_empty());
    if let Some(cluster) = &call.broker.cluster {
        let replicas = assignments
            .map(|all| all.iter().map(|one| one.broker_ids.iter().map(|id| id.0).collect()).collect());
        return cluster.grow_topic(topics, &topic.name, topic.count, replicas, only_check).await;
    }
    if let Some(assignments) = assignments {
        topics.grow(&topic.name, topic.count, true).await?;
        let new = topic.count as usize
            - topics.topic(&topic.name).map_or(0, |known| known.partitions.len()).min(topic.count as usize);
        if assignments.len() != new || assignments.iter().any(|one| one.broker_ids != [node]) {
            let why = format!("each of the {new} new partitions must be assigned to broker {} only", node.0);
            return Err(Refusal::new(ResponseError::InvalidReplicaAssignment, why));
        }
    }
    Ok(topics.grow(&topic.name, topic.count, only_check).await?)
}
