//! DeleteGroups, versions 0 to 2.

use std::collections::HashSet;

use kafka_protocol::ResponseError;
use kafka_protocol::messages::delete_groups_response::DeletableGroupResult;
use kafka_protocol::messages::{DeleteGroupsRequest, DeleteGroupsResponse, GroupId};
use tokio::sync::oneshot;

use super::outcome::code;
use crate::groups::Groups;
use crate::groups::entry::{Forget, Write};
use crate::groups::group::State;
use crate::groups::table::durable;
use crate::security::{Access, Operation};

impl Groups {
    /// Deletes groups without members, with their offsets. Answered when that is durable.
    pub(crate) async fn delete_groups(
        &self,
        access: &Access,
        request: DeleteGroupsRequest,
    ) -> DeleteGroupsResponse {
        let mut seen = HashSet::new();
        let distinct = request.groups_names.into_iter().filter(|group| seen.insert(group.clone()));
        let begun = distinct.map(|group| {
            let wait = self.begin_delete(access, &group);
            (group, wait)
        });
        let begun: Vec<_> = begun.collect();
        let mut results = Vec::new();
        for (group, wait) in begun {
            let result = match wait {
                Ok(wait) => durable(wait).await,
                Err(error) => Err(error),
            };
            results.push(DeletableGroupResult::default().with_group_id(group).with_error_code(code(result)));
        }
        DeleteGroupsResponse::default().with_results(results)
    }

    fn begin_delete(
        &self,
        access: &Access,
        group: &GroupId,
    ) -> Result<oneshot::Receiver<bool>, ResponseError> {
        self.allowed(access, Operation::Delete, group)?;
        let begun = self.shared.visit(group, |kept, _| match kept.group.state() {
            State::Empty => Ok(kept.write(Write::Forget(Forget::Group))),
            _ => Err(ResponseError::NonEmptyGroup),
        });
        begun.unwrap_or(Err(ResponseError::GroupIdNotFound))
    }
}
