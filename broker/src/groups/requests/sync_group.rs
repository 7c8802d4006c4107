//! SyncGroup, versions 0 to 5.

use kafka_protocol::ResponseError;
use kafka_protocol::messages::{SyncGroupRequest, SyncGroupResponse};
use tokio::sync::oneshot;

use crate::groups::Groups;
use crate::groups::group::{Synced, Syncing};
use crate::security::{Access, Operation};

impl Groups {
    /// A member asks for its part; the leader brings everybody's. This takes until the leader has, and its
    /// assignment is durable.
    pub(crate) async fn sync_group(&self, access: &Access, request: SyncGroupRequest) -> SyncGroupResponse {
        let group = request.group_id.to_string();
        let answer = match self.sync(access, request) {
            Ok(wait) => wait.await.unwrap_or_else(|_| Err(self.shared.why_dropped(&group))),
            // As in Kafka: older clients do not expect that error here.
            Err(ResponseError::CoordinatorLoadInProgress) => Err(ResponseError::RebalanceInProgress),
            Err(error) => Err(error),
        };
        match answer {
            Ok(synced) => SyncGroupResponse::default()
                .with_protocol_type(synced.protocol_type)
                .with_protocol_name(synced.protocol)
                .with_assignment(synced.assignment),
            Err(error) => SyncGroupResponse::default().with_error_code(error.code()),
        }
    }

    /// [`sync_group`](Self::sync_group) with the check that depends on the request's version: since version 5
    /// the protocol type and name are mandatory (KIP-559).
    pub(crate) async fn sync_group_in_version(
        &self,
        access: &Access,
        version: i16,
        request: SyncGroupRequest,
    ) -> SyncGroupResponse {
        if version >= 5 && (request.protocol_type.is_none() || request.protocol_name.is_none()) {
            let error = ResponseError::InconsistentGroupProtocol;
            return SyncGroupResponse::default().with_error_code(error.code());
        }
        self.sync_group(access, request).await
    }

    fn sync(
        &self,
        access: &Access,
        request: SyncGroupRequest,
    ) -> Result<oneshot::Receiver<Result<Synced, ResponseError>>, ResponseError> {
        self.allowed_and_named(access, Operation::Read, &request.group_id)?;
        let assignments = request.assignments.into_iter();
        let syncing = Syncing {
            member_id: request.member_id,
            instance_id: request.group_instance_id,
            generation: request.generation_id,
            protocol_type: request.protocol_type,
            protocol: request.protocol_name,
            assignments: assignments.map(|each| (each.member_id, each.assignment)).collect(),
        };
        let (caller, wait) = oneshot::channel();
        let synced = self.shared.visit(&request.group_id, |kept, now_ms| {
            kept.group.sync(now_ms, self.shared.topics(), syncing, caller)
        });
        synced.ok_or(ResponseError::UnknownMemberId)?;
        Ok(wait)
    }
}
