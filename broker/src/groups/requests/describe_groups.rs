//! DescribeGroups, versions 0 to 5.

use std::collections::HashSet;

use kafka_protocol::messages::describe_groups_response::{DescribedGroup, DescribedGroupMember};
use kafka_protocol::messages::{DescribeGroupsRequest, DescribeGroupsResponse, GroupId};
use kafka_protocol::protocol::StrBytes;

use crate::groups::Groups;
use crate::groups::any_group::AnyGroup;
use crate::groups::group::{Group, Member, State};
use crate::security::{Access, Operation, Resource};

/// What can be done to a group, and Kafka's number of it, which is its bit in a set (KIP-430).
const OPERATIONS: [(Operation, u8); 3] =
    [(Operation::Read, 3), (Operation::Delete, 6), (Operation::Describe, 8)];

impl Groups {
    /// Describes classic groups. One that does not exist, or uses the consumer protocol, is `Dead`.
    #[must_use]
    pub(crate) fn describe_groups(
        &self,
        access: &Access,
        request: DescribeGroupsRequest,
    ) -> DescribeGroupsResponse {
        let mut told = HashSet::new();
        let groups = request.groups.into_iter().filter(|id| told.insert(id.clone())).map(|id| {
            let answer = DescribedGroup::default().with_group_id(id.clone());
            if let Err(error) = self.allowed(access, Operation::Describe, &id) {
                return answer.with_error_code(error.code());
            }
            let entry = self.shared.find(&id);
            let answer = match entry.as_ref().map(|entry| entry.lock()).as_ref().map(|kept| &kept.group) {
                Some(AnyGroup::Classic(group)) => describe(answer, group),
                _ => answer.with_group_state(StrBytes::from_static_str(State::Dead.name())),
            };
            match request.include_authorized_operations {
                true => answer.with_authorized_operations(operations(access, &id)),
                false => answer,
            }
        });
        DescribeGroupsResponse::default().with_groups(groups.collect())
    }
}

pub(super) fn operations(access: &Access, group: &GroupId) -> i32 {
    let may =
        OPERATIONS.iter().filter(|(operation, _)| access.would_allow(*operation, Resource::Group(group)));
    may.fold(0, |set, (_, bit)| set | 1 << bit)
}

fn describe(answer: DescribedGroup, group: &Group) -> DescribedGroup {
    // Between two generations nobody knows who has what.
    let protocol = group.protocol().filter(|_| group.state() == State::Stable);
    let member = |member: &Member| {
        let described = DescribedGroupMember::default()
            .with_member_id(member.id.clone())
            .with_group_instance_id(member.instance_id.clone())
            .with_client_id(member.client_id.clone())
            .with_client_host(member.client_host.clone());
        match protocol {
            Some(_) => described
                .with_member_metadata(member.metadata(protocol))
                .with_member_assignment(member.assignment.clone()),
            None => described,
        }
    };
    answer
        .with_group_state(StrBytes::from_static_str(group.state().name()))
        .with_protocol_type(group.protocol_type().cloned().unwrap_or_default())
        .with_protocol_data(protocol.cloned().unwrap_or_default())
        .with_members(group.members().map(member).collect())
}
