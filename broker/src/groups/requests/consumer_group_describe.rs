//! ConsumerGroupDescribe, versions 0 and 1.

use std::collections::HashSet;

use kafka_protocol::ResponseError;
use kafka_protocol::messages::consumer_group_describe_response::{
    self as response, Assignment, DescribedGroup, TopicPartitions,
};
use kafka_protocol::messages::{
    ConsumerGroupDescribeRequest, ConsumerGroupDescribeResponse, GroupId, TopicName,
};
use kafka_protocol::protocol::StrBytes;

use super::describe_groups::operations;
use crate::groups::Groups;
use crate::groups::consumer::{LEAVE_STATIC, Member, Partitions, Rejection, Topics, by_topic};
use crate::security::{Access, Operation, Resource};

impl Groups {
    /// Describes groups of the consumer protocol. For any other, clients fall back to DescribeGroups.
    pub(crate) fn consumer_group_describe(
        &self,
        access: &Access,
        request: ConsumerGroupDescribeRequest,
    ) -> ConsumerGroupDescribeResponse {
        let mut seen = HashSet::new();
        let groups = request.group_ids.into_iter().filter(|id| seen.insert(id.clone())).map(|id| {
            let group = match self.describe_consumer_group(access, &id) {
                Ok(group) if request.include_authorized_operations => {
                    group.with_authorized_operations(operations(access, &id))
                }
                Ok(group) => group,
                Err(Rejection { error, message }) => DescribedGroup::default()
                    .with_error_code(error.code())
                    .with_error_message(message.map(StrBytes::from_string)),
            };
            group.with_group_id(id)
        });
        ConsumerGroupDescribeResponse::default().with_groups(groups.collect())
    }

    fn describe_consumer_group(&self, access: &Access, id: &GroupId) -> Result<DescribedGroup, Rejection> {
        self.allowed_and_named(access, Operation::Describe, id)?;
        let not_found = |message| Rejection::new(ResponseError::GroupIdNotFound, message);
        let entry = self.shared.find(id).ok_or_else(|| not_found("the group does not exist"))?;
        let kept = entry.lock();
        let group = kept.group.consumer().ok_or_else(|| not_found("the group uses the classic protocol"))?;
        let members: Vec<_> = group.members().map(|member| describe(member, self.shared.topics())).collect();
        let assignments = members.iter().flat_map(|it| [&it.assignment, &it.target_assignment]);
        let is_visible =
            |it: &TopicPartitions| access.allows(Operation::Describe, Resource::Topic(&it.topic_name));
        if !assignments.flat_map(|assignment| &assignment.topic_partitions).all(is_visible) {
            let message = "the group is assigned topics that the client may not describe";
            return Err(Rejection::new(ResponseError::TopicAuthorizationFailed, message));
        }
        Ok(DescribedGroup::default()
            .with_group_state(StrBytes::from_static_str(group.state().1))
            .with_group_epoch(group.epoch)
            .with_assignment_epoch(group.target_epoch)
            .with_assignor_name(StrBytes::from_static_str(group.assignor().name()))
            .with_members(members))
    }
}

fn text(text: &str) -> StrBytes {
    StrBytes::from_string(text.to_owned())
}

fn describe(member: &Member, topics: &dyn Topics) -> response::Member {
    let profile = &member.profile;
    response::Member::default()
        .with_member_id(text(&profile.id))
        .with_instance_id(profile.instance.as_deref().map(text))
        .with_rack_id(profile.rack.as_deref().map(text))
        .with_member_epoch(if member.is_away { LEAVE_STATIC } else { member.epoch })
        .with_client_id(text(&profile.client_id))
        .with_client_host(text(&profile.client_host))
        .with_subscribed_topic_names(profile.topics.iter().map(|name| TopicName(text(name))).collect())
        .with_subscribed_topic_regex(profile.pattern.as_ref().map(|pattern| text(&pattern.regex)))
        .with_assignment(assignment(&member.assigned, topics))
        .with_target_assignment(assignment(&member.target, topics))
        .with_member_type(i8::from(!profile.is_classic()))
}

/// Deleted topics are left out.
fn assignment(partitions: &Partitions, topics: &dyn Topics) -> Assignment {
    let named = by_topic(partitions).into_iter().filter_map(|(id, indexes)| {
        let topic = TopicPartitions::default().with_topic_name(TopicName(text(&topics.name(id)?)));
        Some(topic.with_topic_id(id).with_partitions(indexes))
    });
    Assignment::default().with_topic_partitions(named.collect())
}
