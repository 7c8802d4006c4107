//! Metadata: which brokers there are, which topics, and who leads their partitions.

use std::collections::HashSet;
use std::sync::Arc;

use kafka_protocol::ResponseError;
use kafka_protocol::messages::metadata_request::MetadataRequestTopic;
use kafka_protocol::messages::metadata_response::{
    MetadataResponseBroker, MetadataResponsePartition, MetadataResponseTopic,
};
use kafka_protocol::messages::{BrokerId, MetadataRequest, MetadataResponse, TopicName};

use crate::catalog::{NewPartitions, Topic, key_of};
use crate::refusal::Refusal;
use crate::requests::authorized::operations;
use crate::requests::{Call, create_topics};
use crate::security::{Operation, Resource};
use crate::settings::{Settings, check_name};

pub(crate) async fn answer(call: &Call, request: MetadataRequest) -> MetadataResponse {
    // Version 0 says "all" with an empty list, later ones with none (KIP-4).
    let asked = request.topics.as_ref().filter(|topics| call.version > 0 || !topics.is_empty());
    let with_operations = request.include_topic_authorized_operations;
    let mut topics = Vec::new();
    match asked {
        None => {
            let seen = |topic: &Arc<Topic>| {
                call.access.would_allow(Operation::Describe, Resource::Topic(&topic.name))
            };
            let all = call.broker.topics.listed();
            topics.extend(
                all.iter().filter(|topic| seen(topic)).map(|topic| known(call, topic, with_operations)),
            );
        }
        Some(asked) => {
            let mut may_create = call.version < 4 || request.allow_auto_topic_creation;
            let (mut told, mut found) = (HashSet::new(), Vec::new());
            for topic in asked.iter().filter(|topic| told.insert((&topic.name, topic.topic_id))) {
                let result = find(call, topic, may_create).await;
                // Each further topic would wait as long. The client asks for them again.
                may_create &= !matches!(result, Err(ResponseError::LeaderNotAvailable));
                found.push((topic, result));
            }
            // Described when all are there: while one is made, the others' partitions need not be in memory.
            topics.extend(found.into_iter().map(|(asked, found)| {
                match found {
                    Ok(topic) => known(call, &topic, with_operations),
                    Err(error) => MetadataResponseTopic::default()
                        // A name can be null from version 12 on.
                        .with_name(match asked.topic_id.is_nil() || call.version < 12 {
                            true => Some(asked.name.clone().unwrap_or_default()),
                            false => None,
                        })
                        .with_topic_id(asked.topic_id)
                        .with_error_code(error.code()),
                }
            }));
        }
    }
    let (brokers, controller) = call.brokers();
    // Some clients fail on a leader that is not among the brokers, as one that was fenced just now.
    let partitions = topics.iter_mut().flat_map(|topic| &mut topic.partitions);
    for partition in partitions.filter(|it| brokers.iter().all(|broker| broker.id != it.leader_id.0)) {
        (partition.leader_id, partition.error_code) =
            (BrokerId(-1), ResponseError::LeaderNotAvailable.code());
    }
    let brokers = brokers.into_iter().map(|it| {
        let broker = MetadataResponseBroker::default().with_node_id(BrokerId(it.id));
        broker.with_host(it.host.into()).with_port(it.port.into()).with_rack(it.rack.map(Into::into))
    });
    let mut response = MetadataResponse::default()
        .with_brokers(brokers.collect())
        .with_cluster_id(Some(call.broker.cluster_id.clone().into()))
        .with_controller_id(BrokerId(controller))
        .with_topics(topics);
    if let Some(spreading) = &call.spreading {
        spreading.add_aliases(&call.session, &call.broker.topics, &mut response);
    }
    if request.include_cluster_authorized_operations {
        return response.with_cluster_authorized_operations(operations(&call.access, Resource::Cluster));
    }
    response
}

/// The topic that is asked for, made if there is none and that is allowed.
async fn find(
    call: &Call,
    asked: &MetadataRequestTopic,
    may_create: bool,
) -> Result<Arc<Topic>, ResponseError> {
    let seen = |name: &str| call.access.allows(Operation::Describe, Resource::Topic(name));
    // The id counts if there is one: the Java client sends an empty name beside it.
    if !asked.topic_id.is_nil() {
        let topic = call.broker.topics.readable_by_id(asked.topic_id).ok_or(ResponseError::UnknownTopicId)?;
        return if seen(&topic.name) { Ok(topic) } else { Err(ResponseError::TopicAuthorizationFailed) };
    }
    let name = asked.name.as_ref().ok_or(ResponseError::InvalidRequest)?;
    if !seen(name) {
        return Err(ResponseError::TopicAuthorizationFailed);
    }
    match call.broker.topics.readable(name) {
        Some(topic) => Ok(topic),
        None => make(call, name, may_create).await,
    }
}

/// Makes a topic because somebody asked for it, if that is allowed.
async fn make(call: &Call, name: &str, may_create: bool) -> Result<Arc<Topic>, ResponseError> {
    check_name(name).map_err(|_| ResponseError::InvalidTopicException)?;
    let defaults = call.broker.topics_config();
    if !may_create || !defaults.auto_create {
        return Err(ResponseError::UnknownTopicOrPartition);
    }
    let authorize = || create_topics::authorize(call, name).map_err(|refusal| refusal.error());
    authorize()?;
    call.refresh_access().await.map_err(|_| ResponseError::LeaderNotAvailable)?;
    authorize()?;
    let wanted = (Settings::default(), NewPartitions::up_to(defaults.partitions as i32));
    match call.broker.topics.create_topic(name, Ok(wanted), false).await.map_err(Refusal::from) {
        // The catalog has logged that there is no room.
        Err(refusal) if refusal.error() == ResponseError::PolicyViolation => Err(refusal.error()),
        // If it exists, another client was faster.
        Err(refusal) if refusal.error() != ResponseError::TopicAlreadyExists => {
            tracing::warn!(topic = name, error = %refusal, "could not auto-create a topic");
            Err(match refusal.error() {
                // These pass when nodes or the store are back, and clients retry only this code.
                ResponseError::RequestTimedOut | ResponseError::InvalidReplicationFactor => {
                    ResponseError::LeaderNotAvailable
                }
                error => error,
            })
        }
        _ => call.broker.topics.topic(name).ok_or(ResponseError::LeaderNotAvailable),
    }
}

fn known(call: &Call, topic: &Topic, with_operations: bool) -> MetadataResponseTopic {
    let ids = |nodes: Vec<i32>| nodes.into_iter().map(BrokerId).collect();
    let partitions = topic.partitions.iter().map(|partition| {
        let replicas = call.broker.topology.replicas(key_of(topic, partition.index));
        MetadataResponsePartition::default()
            .with_partition_index(partition.index)
            .with_leader_id(BrokerId(replicas.leader.unwrap_or(-1)))
            .with_leader_epoch(replicas.epoch.map_or_else(|| partition.leader_epoch(), u32::cast_signed))
            .with_replica_nodes(ids(replicas.all))
            .with_isr_nodes(ids(replicas.in_sync))
            .with_offline_replicas(ids(replicas.offline))
    });
    let response = MetadataResponseTopic::default()
        .with_name(Some(TopicName(topic.name.to_string().into())))
        .with_topic_id(topic.id)
        .with_is_internal(topic.is_internal())
        .with_partitions(partitions.collect());
    if with_operations {
        return response
            .with_topic_authorized_operations(operations(&call.access, Resource::Topic(&topic.name)));
    }
    response
}
