//! A member's answer was thrown away for want of memory: it is told once more, as if it had lost it.

use kafka_protocol::ResponseError;
use kafka_protocol::messages::{GroupId, JoinGroupResponse, SyncGroupRequest};

use super::join_group::{accepted, refused};
use crate::groups::Groups;
use crate::groups::group::{Refused, owned};

/// What a member asks that has not heard its part. It assigns nothing, and keeps no memory of the request.
#[must_use]
pub(crate) fn sync_again(request: &SyncGroupRequest) -> SyncGroupRequest {
    SyncGroupRequest::default()
        .with_group_id(GroupId(owned(&request.group_id)))
        .with_generation_id(request.generation_id)
        .with_member_id(owned(&request.member_id))
        .with_group_instance_id(request.group_instance_id.as_ref().map(owned))
}

impl Groups {
    /// Tells a member of its generation, with all members if it leads. To join again would begin another one.
    /// Of what it was `told` counts who it is, and whether it has nothing to assign.
    #[must_use]
    pub(crate) fn join_again(&self, version: i16, group: &str, told: JoinGroupResponse) -> JoinGroupResponse {
        let JoinGroupResponse { member_id, skip_assignment, .. } = told;
        let again = self.shared.visit(group, |kept, now_ms| kept.group.tell_again(now_ms, &member_id));
        match again.unwrap_or(Err(ResponseError::UnknownMemberId)) {
            Ok(joined) => accepted(joined).with_skip_assignment(skip_assignment),
            Err(error) => refused(version, Refused { error, member_id }),
        }
    }
}
