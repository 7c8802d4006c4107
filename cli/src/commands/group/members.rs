//! The state of a group, and who is in it.

use anyhow::Context;
use kafka_protocol::error::ResponseError;
use kafka_protocol::messages::describe_groups_response::DescribedGroupMember;
use kafka_protocol::messages::{
    ConsumerGroupDescribeRequest, DescribeGroupsRequest, GroupId, consumer_group_describe_response,
};
use kafka_protocol::protocol::StrBytes;
use serde::Serialize;
use thalweg_broker::client::{ClientError, Cluster, To};

use crate::broker::Checked;
use crate::commands::group::assignment::{self, Assigned};

/// What brokers before version 6 of the request call a group that does not exist.
const DEAD: &str = "Dead";
/// The type of a group whose members assign its partitions.
pub(super) const CLASSIC: &str = "classic";

/// A group as its coordinator sees it.
#[derive(Debug)]
pub(super) struct Members {
    pub(super) kind: &'static str,
    pub(super) state: String,
    /// How its partitions are divided.
    pub(super) assignor: String,
    pub(super) members: Vec<Member>,
}

#[derive(Debug, Serialize)]
pub(super) struct Member {
    pub(super) member: String,
    pub(super) client: String,
    pub(super) host: String,
    /// Partitions by topic; none where only the members understand it.
    pub(super) assignment: Option<Vec<Assigned>>,
}

impl From<DescribedGroupMember> for Member {
    fn from(member: DescribedGroupMember) -> Member {
        Member {
            member: member.member_id.to_string(),
            client: member.client_id.to_string(),
            host: member.client_host.trim_start_matches('/').to_owned(),
            assignment: assignment::read(&member.member_assignment),
        }
    }
}

impl From<consumer_group_describe_response::Member> for Member {
    fn from(member: consumer_group_describe_response::Member) -> Member {
        let assigned = member
            .assignment
            .topic_partitions
            .into_iter()
            .map(|each| Assigned { topic: each.topic_name.to_string(), partitions: each.partitions });
        Member {
            member: member.member_id.to_string(),
            client: member.client_id.to_string(),
            host: member.client_host.trim_start_matches('/').to_owned(),
            assignment: Some(assigned.collect()),
        }
    }
}

/// Asks a group's coordinator. None if the group has neither members nor a state.
pub(super) async fn members(cluster: &mut Cluster, group: &str) -> anyhow::Result<Option<Members>> {
    let request = DescribeGroupsRequest::default().with_groups(vec![id(group)]);
    let answer = cluster.call(To::Coordinator(group), &request).await?;
    let found =
        answer.groups.into_iter().next().context("the broker's response does not mention the group")?;
    if !exists(found.error_code, found.error_message.as_ref(), &found.group_state, group)? {
        return newer(cluster, group).await;
    }
    Ok(Some(Members {
        kind: CLASSIC,
        state: found.group_state.to_string(),
        assignor: found.protocol_data.to_string(),
        members: found.members.into_iter().map(Member::from).collect(),
    }))
}

/// Asks for a group whose partitions the broker divides (KIP-848): the other request does not see those.
async fn newer(cluster: &mut Cluster, group: &str) -> anyhow::Result<Option<Members>> {
    let request = ConsumerGroupDescribeRequest::default().with_group_ids(vec![id(group)]);
    let answer = match cluster.call(To::Coordinator(group), &request).await {
        Err(ClientError::Unsupported { .. }) => return Ok(None),
        answer => answer?,
    };
    // Kafka 3 lists the request, but refuses it for each group unless that protocol is turned on.
    let unsupported = ResponseError::UnsupportedVersion.code();
    let Some(found) = answer.groups.into_iter().find(|it| it.error_code != unsupported) else {
        return Ok(None);
    };
    if !exists(found.error_code, found.error_message.as_ref(), &found.group_state, group)? {
        return Ok(None);
    }
    Ok(Some(Members {
        kind: "consumer",
        state: found.group_state.to_string(),
        assignor: found.assignor_name.to_string(),
        members: found.members.into_iter().map(Member::from).collect(),
    }))
}

fn id(group: &str) -> GroupId {
    GroupId(StrBytes::from_string(group.to_owned()))
}

fn exists(code: i16, message: Option<&StrBytes>, state: &str, group: &str) -> Result<bool, ClientError> {
    match Checked(code, message).or_say(|| format!("group {group:?}")) {
        Err(error) if error.code() == Some(ResponseError::GroupIdNotFound) => Ok(false),
        checked => checked.map(|()| state != DEAD),
    }
}
