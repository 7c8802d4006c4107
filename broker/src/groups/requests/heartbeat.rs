//! Heartbeat, versions 0 to 4.

use kafka_protocol::ResponseError;
use kafka_protocol::messages::{HeartbeatRequest, HeartbeatResponse};

use super::outcome::code;
use crate::groups::Groups;
use crate::security::{Access, Operation};

impl Groups {
    /// A member lives, and hears whether it has to join again.
    #[must_use]
    pub(crate) fn heartbeat(&self, access: &Access, request: &HeartbeatRequest) -> HeartbeatResponse {
        let (id, instance) = (&request.member_id, request.group_instance_id.as_ref());
        let result = self.allowed_and_named(access, Operation::Read, &request.group_id).and_then(|()| {
            let beat = self.shared.visit(&request.group_id, |kept, now_ms| {
                kept.group.heartbeat(now_ms, self.shared.topics(), (id, instance), request.generation_id)
            });
            beat.unwrap_or(Err(ResponseError::UnknownMemberId))
        });
        // As in Kafka: some clients give up on this error in a heartbeat.
        let result = if result == Err(ResponseError::CoordinatorLoadInProgress) { Ok(()) } else { result };
        HeartbeatResponse::default().with_error_code(code(result))
    }
}
