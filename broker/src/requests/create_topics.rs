//! CreateTopics.

use std::collections::HashSet;

use kafka_protocol::ResponseError;
use kafka_protocol::messages::create_topics_request::CreatableTopic;
use kafka_protocol::messages::create_topics_response::{CreatableTopicConfigs, CreatableTopicResult};
use kafka_protocol::messages::{BrokerId, CreateTopicsRequest, CreateTopicsResponse};

use crate::requests::refusal::Refusal;
use crate::requests::{Call, duplicates};
use crate::security::{Operation, Resource};
use crate::topics::{DEFINITIONS, Definition, Settings};

pub(crate) async fn answer(call: &Call, request: CreateTopicsRequest) -> CreateTopicsResponse {
    let repeated = duplicates(request.topics.iter().map(|topic| &topic.name));
    let (mut results, mut reported) = (Vec::new(), HashSet::new());
    for topic in &request.topics {
        let name = topic.name.clone();
        if repeated.contains(&name) {
            if reported.insert(&topic.name) {
                let error = Refusal::new(
                    ResponseError::InvalidRequest,
                    "the topic appears more than once in the request",
                );
                results.push(refused(error).with_name(name));
            }
            continue;
        }
        let made = create(call, topic, request.validate_only).await;
        results.push(made.unwrap_or_else(refused).with_name(name));
    }
    CreateTopicsResponse::default().with_topics(results)
}

fn refused(error: Refusal) -> CreatableTopicResult {
    CreatableTopicResult::default()
        .with_error_code(error.code())
        .with_error_message(error.message())
        .with_num_partitions(-1)
        .with_replication_factor(-1)
}

async fn create(
    call: &Call,
    topic: &CreatableTopic,
    only_check: bool,
) -> Result<CreatableTopicResult, Refusal> {
    let may = |resource| call.access.allows(Operation::Create, resource);
    if !may(Resource::Cluster) && !may(Resource::Topic(&topic.name)) {
        return Err(Refusal::of(ResponseError::TopicAuthorizationFailed));
    }
    let topics = &call.broker.topics;
    // Clients that create a topic at every start ignore only TOPIC_ALREADY_EXISTS, so that comes first.
    topics.check_new(&topic.name, 1)?;
    // A setting without a value has its default.
    let given = topic
        .configs
        .iter()
        .filter_map(|config| Some((config.name.to_string(), config.value.as_ref()?.to_string())));
    let settings = Settings::new(given)?;
    call.broker.check_settings(&settings)?;
    let settings = topics.with_defaults(settings);
    settings.check_together()?;
    let partitions = partitions_of(call, topic)?;
    topics.check_new(&topic.name, partitions)?;
    let result = CreatableTopicResult::default().with_error_message(None);
    let result = if call.access.allows(Operation::DescribeConfigs, Resource::Topic(&topic.name)) {
        result
            .with_num_partitions(partitions)
            .with_replication_factor(1)
            .with_configs(Some(describe(&settings)))
    } else if call.version >= 5 {
        result.with_topic_config_error_code(ResponseError::TopicAuthorizationFailed.code())
    } else {
        result
    };
    if only_check {
        return Ok(result);
    }
    let made = call.broker.topics.create(&topic.name, partitions, settings).await?;
    Ok(result.with_topic_id(made.id))
}

/// How many partitions are asked for, by number or by a list of who has them.
fn partitions_of(call: &Call, topic: &CreatableTopic) -> Result<i32, Refusal> {
    let node = BrokerId(call.broker.config.node_id);
    if !topic.assignments.is_empty() {
        if topic.num_partitions != -1 || topic.replication_factor != -1 {
            let why =
                "specify either a partition count and replication factor or a replica assignment, not both";
            return Err(Refusal::new(ResponseError::InvalidRequest, why));
        }
        let mut indexes: Vec<_> = topic.assignments.iter().map(|one| one.partition_index).collect();
        indexes.sort_unstable();
        let in_a_row = indexes.iter().zip(0..).all(|(index, wanted)| *index == wanted);
        if !in_a_row || topic.assignments.iter().any(|one| one.broker_ids != [node]) {
            let why = format!(
                "partitions must be numbered consecutively from 0 and assigned to broker {} only",
                node.0
            );
            return Err(Refusal::new(ResponseError::InvalidReplicaAssignment, why));
        }
        return Ok(indexes.len() as i32);
    }
    if !matches!(topic.replication_factor, -1 | 1) {
        let why = format!(
            "replication factor {} is not supported: this is a single-node broker; use 1 or -1",
            topic.replication_factor
        );
        return Err(Refusal::new(ResponseError::InvalidReplicationFactor, why));
    }
    let default = call.broker.config.topics.partitions as i32;
    Ok(if topic.num_partitions == -1 { default } else { topic.num_partitions })
}

fn describe(settings: &Settings) -> Vec<CreatableTopicConfigs> {
    let one = |setting: &'static Definition| {
        let (source, value) = settings.sources(setting).next()?;
        let config = CreatableTopicConfigs::default().with_name(setting.name.into());
        Some(config.with_value(Some(value.to_owned().into())).with_config_source(source as i8))
    };
    DEFINITIONS.iter().filter_map(one).collect()
}
