//! JoinGroup, versions 0 to 9.

use kafka_protocol::ResponseError;
use kafka_protocol::messages::join_group_response::JoinGroupResponseMember;
use kafka_protocol::messages::{JoinGroupRequest, JoinGroupResponse};
use kafka_protocol::protocol::StrBytes;
use tokio::sync::oneshot;
use uuid::Uuid;

use crate::config::GroupsConfig;
use crate::groups::Groups;
use crate::groups::entry::Kept;
use crate::groups::group::{Joined, Joining, Protocol, Refused, owned};
use crate::groups::table::durable;
use crate::security::{Access, Operation};
use crate::session::Session;

/// Most ways to assign partitions that a member may offer. Clients know three or four.
const PROTOCOLS_MAX: usize = 64;
/// Longest name of a static member, and of a kind of group, bytes. Kafka's for the former; its clients check
/// it themselves.
const NAME_BYTES_MAX: usize = 249;
/// Longest id of a member, bytes: its client's name, whose length has 16 bits, and a UUID.
const MEMBER_ID_BYTES_MAX: usize = i16::MAX as usize + 37;

/// The answer, and in a group of the consumer protocol the write that it must wait for.
type Begun = (oneshot::Receiver<Result<Joined, Refused>>, Option<oneshot::Receiver<bool>>);

impl Groups {
    /// A client becomes a member, or joins the next generation. This takes until all members have joined, or
    /// until their time is up: minutes if one is slow.
    pub(crate) async fn join_group(
        &self,
        session: &Session,
        access: &Access,
        version: i16,
        request: JoinGroupRequest,
    ) -> JoinGroupResponse {
        if request.member_id.len() > MEMBER_ID_BYTES_MAX {
            // Without that id: the answer would be as long.
            let (error, member_id) = (ResponseError::UnknownMemberId, StrBytes::default());
            return refused(version, Refused { error, member_id });
        }
        let (member_id, group) = (owned(&request.member_id), owned(&request.group_id));
        let answer = match self.join(session, access, version, request) {
            Ok((wait, writing)) => {
                let is_durable = match writing {
                    Some(writing) => durable(writing).await.is_ok(),
                    None => true,
                };
                let answer = wait.await.ok().filter(|_| is_durable);
                answer.unwrap_or_else(|| Err(Refused { error: self.shared.why_dropped(&group), member_id }))
            }
            Err(error @ ResponseError::GroupAuthorizationFailed) => {
                Err(Refused { error, member_id: StrBytes::default() })
            }
            Err(error) => Err(Refused { error, member_id }),
        };
        match answer {
            Ok(joined) => accepted(joined),
            Err(why) => refused(version, why),
        }
    }

    fn join(
        &self,
        session: &Session,
        access: &Access,
        version: i16,
        request: JoinGroupRequest,
    ) -> Result<Begun, ResponseError> {
        self.allowed_and_named(access, Operation::Read, &request.group_id)?;
        let group = request.group_id.clone();
        let joining = joining(&self.shared.config(), session, version, request)?;
        let (caller, wait) = oneshot::channel();
        let is_new = joining.member_id.is_empty();
        let join = |kept: &mut Kept, now_ms| {
            kept.group.join(now_ms, self.shared.topics(), joining, caller);
            kept.flush_members()
        };
        // Whoever brings an id got it from a group that was there.
        let writing = match is_new {
            true => self.shared.visit_or_make(&group, join)?,
            false => self.shared.visit(&group, join).ok_or(ResponseError::UnknownMemberId)?,
        };
        Ok((wait, writing))
    }
}

fn joining(
    config: &GroupsConfig,
    session: &Session,
    version: i16,
    request: JoinGroupRequest,
) -> Result<Joining, ResponseError> {
    let session_timeout_ms = u32::try_from(request.session_timeout_ms).unwrap_or(0);
    if !(config.session_timeout_min_ms..=config.session_timeout_max_ms).contains(&session_timeout_ms) {
        return Err(ResponseError::InvalidSessionTimeout);
    }
    if request.group_instance_id.as_ref().is_some_and(|name| name.len() > NAME_BYTES_MAX) {
        return Err(ResponseError::InvalidRequest);
    }
    if request.protocols.len() > PROTOCOLS_MAX || request.protocol_type.len() > NAME_BYTES_MAX {
        return Err(ResponseError::InconsistentGroupProtocol);
    }
    let session_timeout_ms = u64::from(session_timeout_ms);
    let name = request.group_instance_id.as_deref().unwrap_or(&session.client_id);
    let protocols = request.protocols.into_iter();
    Ok(Joining {
        fresh_id: StrBytes::from_string(format!("{name}-{}", Uuid::new_v4())),
        member_id: request.member_id,
        instance_id: request.group_instance_id,
        client_id: StrBytes::from_string(session.client_id.to_string()),
        // As Kafka writes it, and tools expect it.
        client_host: StrBytes::from_string(format!("/{}", session.peer.ip().to_canonical())),
        session_timeout_ms,
        // Version 0 has one timeout for both.
        rebalance_timeout_ms: match version {
            0 => session_timeout_ms,
            _ => u64::try_from(request.rebalance_timeout_ms).unwrap_or(session_timeout_ms),
        },
        protocol_type: request.protocol_type,
        protocols: protocols.map(|each| Protocol { name: each.name, metadata: each.metadata }).collect(),
        id_required: version >= 4,
        may_skip_assignment: version >= 9,
    })
}

/// An error response without a member id. Clients keep the id that they have.
pub(crate) fn join_refused(version: i16, error: ResponseError) -> JoinGroupResponse {
    refused(version, Refused { error, member_id: StrBytes::default() })
}

pub(super) fn refused(version: i16, why: Refused) -> JoinGroupResponse {
    JoinGroupResponse::default()
        .with_error_code(why.error.code())
        .with_generation_id(-1)
        // Not nullable before version 7.
        .with_protocol_name((version < 7).then(StrBytes::default))
        .with_member_id(why.member_id)
}

pub(super) fn accepted(joined: Joined) -> JoinGroupResponse {
    let members = joined.members.into_iter().map(|member| {
        JoinGroupResponseMember::default()
            .with_member_id(member.member_id)
            .with_group_instance_id(member.instance_id)
            .with_metadata(member.metadata)
    });
    JoinGroupResponse::default()
        .with_generation_id(joined.generation)
        .with_protocol_type(joined.protocol_type)
        .with_protocol_name(joined.protocol)
        .with_leader(joined.leader)
        .with_skip_assignment(joined.skip_assignment)
        .with_member_id(joined.member_id)
        .with_members(members.collect())
}
