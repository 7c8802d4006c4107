//! CreatePartitions: a topic gets more of them (KIP-195).

use std::collections::HashSet;

use kafka_protocol::ResponseError;
use kafka_protocol::messages::create_partitions_request::CreatePartitionsTopic;
use kafka_protocol::messages::create_partitions_response::CreatePartitionsTopicResult;
use kafka_protocol::messages::{CreatePartitionsRequest, CreatePartitionsResponse};

use crate::catalog::NewPartitions;
use crate::refusal::{Refusal, duplicates, outcome};
use crate::requests::Call;
use crate::requests::create_topics::count_partitions;
use crate::requests::parts::run_all;
use crate::security::{Operation, Resource};

pub(crate) async fn answer(call: &Call, request: CreatePartitionsRequest) -> CreatePartitionsResponse {
    let refreshed = call.refresh_access().await;
    let repeated = duplicates(request.topics.iter().map(|topic| &topic.name));
    let (mut reported, mut parts, mut partitions) = (HashSet::new(), Vec::new(), 0);
    let topics = Vec::from_iter(request.topics.iter().filter(|topic| reported.insert(&topic.name)));
    for &topic in &topics {
        let why = "the topic appears more than once in the request";
        let allowed = match repeated.contains(&topic.name) {
            true => Err(Refusal::invalid(why)),
            false => refreshed.clone().and_then(|()| count_partitions(call, topic.count, &mut partitions)),
        };
        parts.push(async move {
            allowed?;
            grow(call, topic, request.validate_only).await
        });
    }
    let results = topics.into_iter().zip(run_all(parts).await).map(|(topic, result)| {
        let (code, message) = outcome(result);
        let result = CreatePartitionsTopicResult::default().with_name(topic.name.clone());
        result.with_error_code(code).with_error_message(message)
    });
    CreatePartitionsResponse::default().with_results(results.collect())
}

async fn grow(call: &Call, topic: &CreatePartitionsTopic, only_check: bool) -> Result<(), Refusal> {
    if !call.access.allows(Operation::Alter, Resource::Topic(&topic.name)) {
        return Err(Refusal::of(ResponseError::TopicAuthorizationFailed));
    }
    let topics = &call.broker.topics;
    topics.check_not_internal(&topic.name)?;
    let assignments = topic.assignments.iter().flatten();
    let replicas = assignments.map(|one| one.broker_ids.iter().map(|id| id.0).collect()).collect();
    let new = NewPartitions { replicas, ..NewPartitions::up_to(topic.count) };
    Ok(topics.grow_topic(&topic.name, new, only_check).await?)
}
