//! CreateTopics.

use std::collections::HashSet;

use kafka_protocol::ResponseError;
use kafka_protocol::messages::create_topics_request::CreatableTopic;
use kafka_protocol::messages::create_topics_response::{CreatableTopicConfigs, CreatableTopicResult};
use kafka_protocol::messages::{CreateTopicsRequest, CreateTopicsResponse};
use uuid::Uuid;

use crate::refusal::{Refusal, duplicates};
use crate::requests::Call;
use crate::security::{Operation, Resource};
use crate::settings::{DEFINITIONS, Definition, Settings};
use crate::topology::NewPartitions;

pub(crate) async fn answer(call: &Call, request: CreateTopicsRequest) -> CreateTopicsResponse {
    let repeated = duplicates(request.topics.iter().map(|topic| &topic.name));
    let (repeated, mut reported, mut creations) = (&repeated, HashSet::new(), Vec::new());
    for topic in request.topics.iter().filter(|topic| reported.insert(&topic.name)) {
        creations.push(async move {
            let why = "the topic appears more than once in the request";
            let made = match repeated.contains(&topic.name) {
                true => Err(Refusal::new(ResponseError::InvalidRequest, why)),
                false => create(call, topic, request.validate_only).await,
            };
            made.unwrap_or_else(refused).with_name(topic.name.clone())
        });
    }
    CreateTopicsResponse::default().with_topics(call.run_all(creations).await)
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
    let settings = call.broker.settings_of_new_topic(Settings::new(given)?)?;
    let new = partitions_of(call, topic)?;
    let result = CreatableTopicResult::default().with_error_message(None);
    let result = if call.access.allows(Operation::DescribeConfigs, Resource::Topic(&topic.name)) {
        result
            .with_num_partitions(new.replicas.len() as i32)
            .with_replication_factor(new.replication_factor.unwrap_or(1) as i16)
            .with_configs(Some(describe(&settings)))
    } else if call.version >= 5 {
        result.with_topic_config_error_code(ResponseError::TopicAuthorizationFailed.code())
    } else {
        result
    };
    let id = make(call, &topic.name, settings, &new, only_check).await?;
    Ok(if only_check { result } else { result.with_topic_id(id) })
}

/// Creates a topic whose name and settings have been checked. Returns its id.
pub(super) async fn make(
    call: &Call,
    name: &str,
    settings: Settings,
    new: &NewPartitions,
    only_check: bool,
) -> Result<Uuid, Refusal> {
    let topics = &call.broker.topics;
    match &call.broker.cluster {
        Some(cluster) => cluster.create_topic(topics, name, &settings, new, only_check).await,
        None if only_check => Ok(Uuid::nil()),
        None => Ok(topics.create(name, new.replicas.len() as i32, settings).await?.id),
    }
}

/// The partitions that are asked for, by number or by a list of who has them.
fn partitions_of(call: &Call, topic: &CreatableTopic) -> Result<NewPartitions, Refusal> {
    let (node, is_single) = (call.broker.config.node_id, call.broker.cluster.is_none());
    if !topic.assignments.is_empty() {
        if topic.num_partitions != -1 || topic.replication_factor != -1 {
            let why =
                "specify either a partition count and replication factor or a replica assignment, not both";
            return Err(Refusal::new(ResponseError::InvalidRequest, why));
        }
        let mut sorted = Vec::from_iter(&topic.assignments);
        sorted.sort_unstable_by_key(|one| one.partition_index);
        let in_a_row = sorted.iter().zip(0..).all(|(one, wanted)| one.partition_index == wanted);
        let replicas: Vec<Vec<_>> =
            sorted.iter().map(|one| one.broker_ids.iter().map(|id| id.0).collect()).collect();
        let count = replicas[0].len();
        if !in_a_row
            || replicas.iter().any(|one| if is_single { *one != [node] } else { one.len() != count.max(1) })
        {
            let whom =
                if is_single { format!("broker {node} only") } else { "the same number of brokers".into() };
            let why = format!("partitions must be numbered consecutively from 0 and assigned to {whom}");
            return Err(Refusal::new(ResponseError::InvalidReplicaAssignment, why));
        }
        call.broker.topics.check_new(&topic.name, replicas.len() as i32)?;
        return Ok(NewPartitions { replicas, replication_factor: Some(count) });
    }
    let factor = topic.replication_factor;
    let replication_factor = match (factor, &call.broker.cluster) {
        (-1 | 1, None) => 1,
        (-1, Some(cluster)) => cluster.default_replication_factor(),
        (1.., Some(_)) => factor.unsigned_abs().into(),
        (_, cluster) => {
            let rule = if cluster.is_some() {
                "use 1 or more, or -1"
            } else {
                "this is a single-node broker; use 1 or -1"
            };
            let why = format!("replication factor {factor} is not supported: {rule}");
            return Err(Refusal::new(ResponseError::InvalidReplicationFactor, why));
        }
    };
    let default = call.broker.config.topics.partitions as i32;
    let count = if topic.num_partitions == -1 { default } else { topic.num_partitions };
    call.broker.topics.check_new(&topic.name, count)?;
    Ok(NewPartitions {
        replicas: vec![Vec::new(); count as usize],
        replication_factor: Some(replication_factor),
    })
}

fn describe(settings: &Settings) -> Vec<CreatableTopicConfigs> {
    let one = |setting: &'static Definition| {
        let (source, value) = settings.sources_of_topic(setting).next()?;
        let config = CreatableTopicConfigs::default().with_name(setting.name.into());
        Some(config.with_value(Some(value.to_owned().into())).with_config_source(source as i8))
    };
    DEFINITIONS.iter().filter_map(one).collect()
}
