//! DeleteTopics, by name or by id.

use std::collections::HashSet;
use std::sync::Arc;

use kafka_protocol::ResponseError;
use kafka_protocol::messages::delete_topics_request::DeleteTopicState;
use kafka_protocol::messages::delete_topics_response::DeletableTopicResult;
use kafka_protocol::messages::{DeleteTopicsRequest, DeleteTopicsResponse, TopicName};

use crate::catalog::{Rejection, Topic, TopicError};
use crate::refusal::{Refusal, duplicates, outcome};
use crate::requests::Call;
use crate::requests::parts::run_all;
use crate::security::{Operation, Resource};

pub(crate) async fn answer(call: &Call, request: DeleteTopicsRequest) -> DeleteTopicsResponse {
    let by_name =
        request.topic_names.into_iter().map(|name| DeleteTopicState::default().with_name(Some(name)));
    let requested: Vec<_> = request.topics.into_iter().chain(by_name).collect();
    let repeated = duplicates(requested.iter().map(|topic| (&topic.name, topic.topic_id)));
    // Names and ids are resolved here, because the permission depends on the name.
    let synced = call.broker.metadata.sync().await.map_err(Refusal::from);
    let (mut results, mut deletions, mut reported) = (Vec::new(), Vec::new(), HashSet::new());
    for asked in requested.iter().filter(|topic| reported.insert((&topic.name, topic.topic_id))) {
        let why = "the topic appears more than once in the request";
        let found = match repeated.contains(&(&asked.name, asked.topic_id)) {
            true => Err(Refusal::invalid(why)),
            false => synced.clone().and_then(|()| find(call, asked)),
        };
        let (name, id) = match &found {
            Ok(topic) => (Some(TopicName(topic.name.to_string().into())), topic.id),
            Err(_) => (asked.name.clone(), asked.topic_id),
        };
        results.push(DeletableTopicResult::default().with_name(name).with_topic_id(id));
        deletions.push(delete(call, asked, found));
    }
    for (result, deleted) in results.iter_mut().zip(run_all(deletions).await) {
        (result.error_code, result.error_message) = outcome(deleted);
    }
    DeleteTopicsResponse::default().with_responses(results)
}

async fn delete(
    call: &Call,
    asked: &DeleteTopicState,
    found: Result<Arc<Topic>, Refusal>,
) -> Result<(), Refusal> {
    match call.broker.topics.delete_topic(&*found?).await {
        Err(Rejection::Topic(TopicError::Unknown(_))) if asked.name.is_none() => {
            Err(Refusal::of(ResponseError::UnknownTopicId))
        }
        deleted => Ok(deleted?),
    }
}

fn find(call: &Call, asked: &DeleteTopicState) -> Result<Arc<Topic>, Refusal> {
    let may = |operation, name: &str| {
        call.access.would_allow(Operation::Delete, Resource::Cluster)
            || call.access.allows(operation, Resource::Topic(name))
    };
    let topics = &call.broker.topics;
    let topic = match (&asked.name, asked.topic_id.is_nil()) {
        // A client that may not see the topic does not learn whether it exists.
        (Some(name), true) if !may(Operation::Describe, name) => Err(ResponseError::TopicAuthorizationFailed),
        (Some(name), true) => topics.readable(name).ok_or(ResponseError::UnknownTopicOrPartition),
        (None, false) => topics.readable_by_id(asked.topic_id).ok_or(ResponseError::UnknownTopicId),
        _ => {
            return Err(Refusal::new(
                ResponseError::InvalidRequest,
                "specify either the topic's name or its id",
            ));
        }
    };
    match topic.map_err(Refusal::of)? {
        topic if may(Operation::Delete, &topic.name) => {
            topics.check_not_internal(&topic.name).map(|()| topic)
        }
        _ => Err(Refusal::of(ResponseError::TopicAuthorizationFailed)),
    }
}
