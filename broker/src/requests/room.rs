//! Answers wait until there is room for them. A question of a few bytes can have an answer of many megabytes,
//! and its client may take its time to read it. What waits is the question: an answer that finds no room is
//! thrown away, and made anew.

use bytes::Bytes;
use kafka_protocol::messages::{ApiKey, JoinGroupResponse, RequestKind, ResponseKind, SyncGroupRequest};

use crate::groups::sync_again;
use crate::metrics::Timed;
use crate::protocol;
use crate::requests::{Call, dispatch};
use crate::transport::outgoing::Held;
use crate::transport::queue::Answer;

/// How an answer is had a second time.
enum Again {
    /// The request does no more if it is answered twice. It is kept as it came: decoded it is much larger.
    Ask(Bytes),
    /// A member of this group has joined, and is told so once more.
    Join(String),
    /// A member asks for its part once more.
    Sync(Box<SyncGroupRequest>),
}

impl Again {
    /// None for a request that changes something each time. `frame` is all of it.
    fn of(request: &RequestKind, frame: Bytes) -> Option<Again> {
        Some(match request {
            // The memory of these is free while they wait for other members: nothing of them may stay.
            RequestKind::JoinGroup(request) => Again::Join(request.group_id.to_string()),
            RequestKind::SyncGroup(request) => Again::Sync(Box::new(sync_again(request))),
            // Topics that it names are made the first time.
            RequestKind::Metadata(_) => Again::Ask(frame),
            _ if only_looks(request) => Again::Ask(frame),
            _ => return None,
        })
    }
}

/// Whether a request changes nothing: nobody needs its answer if the client has gone.
pub(super) fn only_looks(request: &RequestKind) -> bool {
    match request {
        // Topics that it names may be made.
        RequestKind::Metadata(request) => request.topics.is_none(),
        RequestKind::CreateTopics(request) => request.validate_only,
        RequestKind::ListOffsets(_)
        | RequestKind::OffsetForLeaderEpoch(_)
        | RequestKind::OffsetFetch(_)
        | RequestKind::FindCoordinator(_)
        | RequestKind::DescribeGroups(_)
        | RequestKind::ConsumerGroupDescribe(_)
        | RequestKind::ListGroups(_)
        | RequestKind::ListTransactions(_)
        | RequestKind::DescribeTransactions(_)
        | RequestKind::DescribeProducers(_)
        | RequestKind::ListPartitionReassignments(_)
        | RequestKind::ListConfigResources(_)
        | RequestKind::DescribeConfigs(_)
        | RequestKind::DescribeLogDirs(_)
        | RequestKind::DescribeQuorum(_)
        | RequestKind::UpdateFeatures(_)
        | RequestKind::DescribeAcls(_)
        | RequestKind::DescribeClientQuotas(_)
        | RequestKind::DescribeUserScramCredentials(_) => true,
        _ => false,
    }
}

/// Answers a request when there is room for the answer. `frame` is all of it, as it came.
pub(super) async fn answer(
    call: &Call,
    key: ApiKey,
    correlation_id: i32,
    request: RequestKind,
    frame: Bytes,
    timed: Timed,
) -> Answer {
    if dispatch::needs_another_node(call, &request) {
        let reason = "this node is cut off from its cluster, so the client must ask another";
        return Answer { close: Some(reason.to_owned()), ..Answer::default() };
    }
    let again = Again::of(&request, frame);
    let (answers, groups) = (&call.broker.answers, &call.broker.groups);
    let mut room = Held::default();
    let mut response = dispatch::answer(call, request).await;
    while let Some(made) = response {
        let Some(again) = &again else { return send(call, key, correlation_id, made, timed).await };
        let frame = match protocol::encode(correlation_id, key, call.version, &made) {
            Ok(frame) => frame,
            Err(error) => return broken(&error),
        };
        let bytes = frame.len();
        if let Some(room) = answers.fit(room, bytes) {
            timed.end(&made);
            return Answer { pieces: vec![frame], room, ..Answer::default() };
        }
        drop(frame);
        let told = told(made);
        room = answers.wait(bytes).await;
        response = match again {
            Again::Ask(question) => match protocol::decode(question.clone()) {
                // In a box, for every request would have a place for it.
                Ok(request) => Box::pin(dispatch::answer(call, request.body)).await,
                // It could be decoded before.
                Err(_) => None,
            },
            Again::Join(group) => Some(groups.join_again(call.version, group, told).into()),
            Again::Sync(request) => {
                Some(groups.sync_group(&call.access, SyncGroupRequest::clone(request)).await.into())
            }
        };
    }
    Answer { close: Some(format!("{key:?} is not supported")), ..Answer::default() }
}

/// Of what a member hears when it joins, as much as it takes to tell it again; of any other response nothing.
fn told(response: ResponseKind) -> JoinGroupResponse {
    let told = JoinGroupResponse::default();
    match response {
        ResponseKind::JoinGroup(joined) => {
            told.with_member_id(joined.member_id).with_skip_assignment(joined.skip_assignment)
        }
        _ => told,
    }
}

/// Sends a response that can't be made again.
async fn send(call: &Call, key: ApiKey, correlation_id: i32, response: ResponseKind, timed: Timed) -> Answer {
    timed.end(&response);
    let frame = match protocol::encode(correlation_id, key, call.version, &response) {
        Ok(frame) => frame,
        Err(error) => return broken(&error),
    };
    // It takes several times as much as the frame.
    drop(response);
    send_frame(call, frame).await
}

/// Sends an answer that can't be made again, when there is room for it. Until then it is kept, and so is the
/// leave of its request, which bounds it.
pub(super) async fn send_frame(call: &Call, frame: Bytes) -> Answer {
    let room = call.broker.answers.wait(frame.len()).await;
    Answer { pieces: vec![frame], room, ..Answer::default() }
}

/// A response that can't be written is a mistake of ours: the client finds out by the end of the connection.
pub(super) fn broken(error: &protocol::EncodeError) -> Answer {
    tracing::error!(%error, "internal error: could not encode a response; closing the connection");
    Answer { close: Some(error.to_string()), ..Answer::default() }
}
