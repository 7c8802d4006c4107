//! CreateTopics.

use std::collections::HashSet;

use kafka_protocol::ResponseError;
use kafka_protocol::messages::create_topics_request::CreatableTopic;
use kafka_protocol::messages::create_topics_response::{CreatableTopicConfigs, CreatableTopicResult};
use kafka_protocol::messages::{CreateTopicsRequest, CreateTopicsResponse};

use crate::catalog::NewPartitions;
use crate::refusal::{Refusal, duplicates};
use crate::requests::Call;
use crate::requests::mirroring::{ignores_tiering, is_portable};
use crate::requests::parts::run_all;
use crate::security::{Operation, Resource};
use crate::settings::{DEFINITIONS, Definition, Settings};

/// The partitions that one request may create, unless a single topic may have more.
const PARTITIONS_MAX: u32 = 100_000;

pub(crate) async fn answer(call: &Call, request: CreateTopicsRequest) -> CreateTopicsResponse {
    let refreshed = call.refresh_access().await;
    let repeated = duplicates(request.topics.iter().map(|topic| &topic.name));
    let (mut reported, mut creations, mut partitions) = (HashSet::new(), Vec::new(), 0);
    let topics = Vec::from_iter(request.topics.iter().filter(|topic| reported.insert(&topic.name)));
    for &topic in &topics {
        let why = "the topic appears more than once in the request";
        let allowed = match repeated.contains(&topic.name) {
            true => Err(Refusal::invalid(why)),
            false => refreshed.clone().and_then(|()| authorize(call, &topic.name)),
        };
        let allowed = allowed.and_then(|()| count_partitions(call, count_of(call, topic), &mut partitions));
        creations.push(async move {
            allowed?;
            create(call, topic, request.validate_only).await
        });
    }
    let results = topics.into_iter().zip(run_all(creations).await);
    let results = results.map(|(topic, result)| result.unwrap_or_else(refused).with_name(topic.name.clone()));
    CreateTopicsResponse::default().with_topics(results.collect())
}

pub(super) fn authorize(call: &Call, topic: &str) -> Result<(), Refusal> {
    let is_allowed = call.access.would_allow(Operation::Create, Resource::Cluster)
        || call.access.allows(Operation::Create, Resource::Topic(topic));
    if is_allowed { Ok(()) } else { Err(Refusal::of(ResponseError::TopicAuthorizationFailed)) }
}

/// Adds a topic's partitions to those of its request.
pub(super) fn count_partitions(call: &Call, count: i32, total: &mut u32) -> Result<(), Refusal> {
    let of_topic_max = call.broker.topics_config().partitions_max;
    // An invalid count gets its own error later.
    let count = u32::try_from(count).ok().filter(|count| (1..=of_topic_max).contains(count));
    *total = total.saturating_add(count.unwrap_or(1));
    let limit = PARTITIONS_MAX.max(of_topic_max);
    if *total > limit {
        let why =
            format!("a request may ask for at most {limit} partitions: send the remaining topics in another");
        return Err(Refusal::new(ResponseError::PolicyViolation, why));
    }
    Ok(())
}

fn count_of(call: &Call, topic: &CreatableTopic) -> i32 {
    match topic.num_partitions {
        -1 if topic.assignments.is_empty() => call.broker.topics_config().partitions as i32,
        -1 => topic.assignments.len() as i32,
        count => count,
    }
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
    // A setting without a value has its default.
    let given = topic
        .configs
        .iter()
        .filter_map(|config| Some((config.name.to_string(), config.value.as_ref()?.to_string())))
        .filter(|(key, value)| !ignores_tiering(call, &topic.name, key, value));
    let wanted =
        Settings::new(given).map_err(Refusal::from).and_then(|it| Ok((it, partitions_of(call, topic)?)));
    let created = call.broker.topics.create_topic(&topic.name, wanted, only_check).await?;
    let result = CreatableTopicResult::default().with_error_message(None);
    let result = if call.access.would_allow(Operation::DescribeConfigs, Resource::Topic(&topic.name)) {
        result
            .with_num_partitions(created.partitions)
            .with_replication_factor(created.replication_factor as i16)
            .with_configs(Some(describe(&call.broker.topics.with_defaults(created.settings))))
    } else if call.version >= 5 {
        result.with_topic_config_error_code(ResponseError::TopicAuthorizationFailed.code())
    } else {
        result
    };
    Ok(if only_check { result } else { result.with_topic_id(created.id) })
}

/// The partitions that are asked for, by number or by a list of who has them.
fn partitions_of(call: &Call, topic: &CreatableTopic) -> Result<NewPartitions, Refusal> {
    let new = NewPartitions::up_to(count_of(call, topic));
    if topic.assignments.is_empty() {
        return match topic.replication_factor {
            -1 => Ok(new),
            factor @ 1.. => {
                Ok(NewPartitions { replication_factor: Some(factor.unsigned_abs().into()), ..new })
            }
            factor => {
                let why = format!("replication factor {factor} is not supported: use 1 or more, or -1");
                Err(Refusal::new(ResponseError::InvalidReplicationFactor, why))
            }
        };
    }
    if topic.num_partitions != -1 || topic.replication_factor != -1 {
        let why = "specify either a partition count and replication factor or a replica assignment, not both";
        return Err(Refusal::invalid(why));
    }
    let mut sorted = Vec::from_iter(&topic.assignments);
    sorted.sort_unstable_by_key(|one| one.partition_index);
    let factor = sorted[0].broker_ids.len().max(1);
    if !sorted
        .iter()
        .zip(0..)
        .all(|(one, index)| one.partition_index == index && one.broker_ids.len() == factor)
    {
        let why = "partitions must be numbered consecutively from 0 and have the same number of brokers";
        return Err(Refusal::new(ResponseError::InvalidReplicaAssignment, why));
    }
    let replicas = sorted.iter().map(|one| one.broker_ids.iter().map(|id| id.0).collect()).collect();
    Ok(NewPartitions { replicas, replication_factor: Some(factor), ..new })
}

fn describe(settings: &Settings) -> Vec<CreatableTopicConfigs> {
    let one = |setting: &'static Definition| {
        let (source, value) = settings.sources_of_topic(setting).next()?;
        let config = CreatableTopicConfigs::default().with_name(setting.name.into());
        let config = config.with_read_only(!is_portable(setting.name, value));
        Some(config.with_value(Some(value.to_owned().into())).with_config_source(source as i8))
    };
    DEFINITIONS.iter().filter_map(one).collect()
}
