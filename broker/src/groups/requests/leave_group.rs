//! LeaveGroup, versions 0 to 5.

use kafka_protocol::ResponseError;
use kafka_protocol::messages::leave_group_request::MemberIdentity;
use kafka_protocol::messages::leave_group_response::MemberResponse;
use kafka_protocol::messages::{LeaveGroupRequest, LeaveGroupResponse};

use super::outcome::code;
use crate::groups::Groups;
use crate::groups::entry::Kept;
use crate::security::{Access, Operation};

impl Groups {
    /// Members leave, or somebody takes static members out by their names.
    #[must_use]
    pub(crate) fn leave_group(
        &self,
        access: &Access,
        version: i16,
        request: LeaveGroupRequest,
    ) -> LeaveGroupResponse {
        let response = LeaveGroupResponse::default();
        if let Err(error) = self.allowed_and_named(access, Operation::Read, &request.group_id) {
            return response.with_error_code(error.code());
        }
        let leaving = match version {
            0..=2 => vec![MemberIdentity::default().with_member_id(request.member_id)],
            _ => request.members,
        };
        let answer = |member: MemberIdentity, result| {
            MemberResponse::default()
                .with_error_code(code(result))
                .with_member_id(member.member_id)
                .with_group_instance_id(member.group_instance_id)
        };
        let leave = |kept: &mut Kept, now_ms| -> Vec<_> {
            let left = leaving
                .iter()
                .map(|member| kept.group.leave(now_ms, &member.member_id, member.group_instance_id.as_ref()));
            left.collect()
        };
        let left = self.shared.visit(&request.group_id, leave);
        let left = left.unwrap_or_else(|| vec![Err(ResponseError::UnknownMemberId); leaving.len()]);
        // Before version 3 one member leaves, and the answer is about it.
        if version < 3 {
            return response.with_error_code(left.first().map_or(0, |result| code(*result)));
        }
        let members = leaving.into_iter().zip(left).map(|(member, result)| answer(member, result));
        response.with_members(members.collect())
    }
}
