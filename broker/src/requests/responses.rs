//! Reserves memory for responses other than those to Fetch. A request of a few bytes can have a response of
//! many megabytes, which its client may read slowly. If there is no memory, the broker drops the response,
//! keeps the request, and builds the response again once memory is free.

use bytes::Bytes;
use kafka_protocol::messages::{ApiKey, JoinGroupResponse, RequestKind, ResponseKind, SyncGroupRequest};

use crate::groups::sync_again;
use crate::metrics::Timed;
use crate::protocol;
use crate::requests::{Call, dispatch};
use crate::transport::pool::Held;
use crate::transport::queue::Response;

/// How to build a response a second time.
enum Rebuild {
    /// Repeat an idempotent request. Its frame is much smaller than its decoded form.
    Repeat(Bytes),
    /// Describe this group again to the member that has joined it.
    Join(String),
    /// Look up the member's assignment again.
    Sync(Box<SyncGroupRequest>),
}

impl Rebuild {
    /// None for a request that is not idempotent.
    fn of(request: &RequestKind, frame: Bytes) -> Option<Rebuild> {
        Some(match request {
            // These release their memory permit while they wait for other members, so the frame must go.
            RequestKind::JoinGroup(request) => Rebuild::Join(request.group_id.to_string()),
            RequestKind::SyncGroup(request) => Rebuild::Sync(Box::new(sync_again(request))),
            // Only the first attempt creates topics.
            RequestKind::Metadata(_) => Rebuild::Repeat(frame),
            _ if is_read_only(request) => Rebuild::Repeat(frame),
            _ => return None,
        })
    }
}

/// Whether a request changes nothing, so that it can be cancelled when its client disconnects.
pub(super) fn is_read_only(request: &RequestKind) -> bool {
    match request {
        // It may create the topics that it names.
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

/// Handles a request, whose encoded form is `frame`, and reserves the memory of its response.
pub(super) async fn respond(
    call: &Call,
    key: ApiKey,
    correlation_id: i32,
    request: RequestKind,
    frame: Bytes,
    timed: Timed,
) -> Response {
    if dispatch::needs_another_node(call, &request) {
        let reason = "this node is cut off from its cluster, so the client must ask another";
        return Response { close: Some(reason.to_owned()), ..Response::default() };
    }
    let rebuild = Rebuild::of(&request, frame);
    let (answers, groups) = (&call.broker.memory.answers, &call.broker.groups);
    let mut memory = Held::default();
    let mut response = dispatch::answer(call, request).await;
    while let Some(built) = response {
        let Some(rebuild) = &rebuild else { return send(call, key, correlation_id, built, timed).await };
        let frame = match protocol::encode(correlation_id, key, call.version, &built) {
            Ok(frame) => frame,
            Err(error) => return encoding_failed(&error),
        };
        let bytes = frame.len();
        if let Some(memory) = answers.fit(memory, bytes) {
            timed.end(&built);
            return Response { pieces: vec![frame], memory, ..Response::default() };
        }
        drop(frame);
        let joined = join_fields(built);
        memory = answers.wait(bytes).await;
        response = match rebuild {
            Rebuild::Repeat(frame) => match protocol::decode(frame.clone()) {
                // Boxed, or it would enlarge the future of every request.
                Ok(request) => Box::pin(dispatch::answer(call, request.body)).await,
                // Unreachable: the same frame was decoded before.
                Err(_) => None,
            },
            Rebuild::Join(group) => Some(groups.join_again(call.version, group, joined).into()),
            Rebuild::Sync(request) => {
                Some(groups.sync_group(&call.access, SyncGroupRequest::clone(request)).await.into())
            }
        };
    }
    Response { close: Some(format!("{key:?} is not supported")), ..Response::default() }
}

/// The fields from which a JoinGroup response is rebuilt. They are empty for any other response.
fn join_fields(response: ResponseKind) -> JoinGroupResponse {
    let empty = JoinGroupResponse::default();
    match response {
        ResponseKind::JoinGroup(joined) => {
            empty.with_member_id(joined.member_id).with_skip_assignment(joined.skip_assignment)
        }
        _ => empty,
    }
}

/// Sends a response that cannot be rebuilt.
async fn send(
    call: &Call,
    key: ApiKey,
    correlation_id: i32,
    response: ResponseKind,
    timed: Timed,
) -> Response {
    timed.end(&response);
    let frame = match protocol::encode(correlation_id, key, call.version, &response) {
        Ok(frame) => frame,
        Err(error) => return encoding_failed(&error),
    };
    // It takes several times as much memory as the frame.
    drop(response);
    send_frame(call, frame).await
}

/// Waits for the memory of a response that cannot be rebuilt. Its request keeps its memory permit meanwhile,
/// which bounds the responses that wait.
pub(super) async fn send_frame(call: &Call, frame: Bytes) -> Response {
    let memory = call.broker.memory.answers.wait(frame.len()).await;
    Response { pieces: vec![frame], memory, ..Response::default() }
}

/// A response that cannot be encoded is a bug in the broker, so the connection is closed.
pub(super) fn encoding_failed(error: &protocol::EncodeError) -> Response {
    tracing::error!(%error, "internal error: could not encode a response; closing the connection");
    Response { close: Some(error.to_string()), ..Response::default() }
}
