//! The error codes in a response. Kafka has them in another place for each API, and one for each part of a
//! request where parts can fail alone.

use kafka_protocol::ResponseError;
use kafka_protocol::messages::ResponseKind;

type Note<'a> = &'a mut dyn FnMut(i16);

/// Gives every code in a response to `note`, 0 for what went well. Produce and Fetch have types of ours.
pub(super) fn each_code(response: &ResponseKind, note: Note<'_>) {
    match response {
        ResponseKind::ListOffsets(response) => {
            let parts = response.topics.iter().flat_map(|topic| &topic.partitions);
            parts.for_each(|part| note(part.error_code));
        }
        ResponseKind::Metadata(response) => {
            response.topics.iter().for_each(|topic| note(topic.error_code));
        }
        ResponseKind::OffsetForLeaderEpoch(response) => {
            let parts = response.topics.iter().flat_map(|topic| &topic.partitions);
            parts.for_each(|part| note(part.error_code));
        }
        ResponseKind::InitProducerId(response) => note(response.error_code),
        ResponseKind::ApiVersions(response) => note(response.error_code),
        ResponseKind::SaslHandshake(response) => note(response.error_code),
        ResponseKind::SaslAuthenticate(response) => note(response.error_code),
        other => of_groups(other, note),
    }
}

fn of_groups(response: &ResponseKind, note: Note<'_>) {
    match response {
        ResponseKind::FindCoordinator(response) => {
            note(response.error_code);
            response.coordinators.iter().for_each(|one| note(one.error_code));
        }
        ResponseKind::JoinGroup(response) => note(response.error_code),
        ResponseKind::SyncGroup(response) => note(response.error_code),
        ResponseKind::Heartbeat(response) => note(response.error_code),
        ResponseKind::LeaveGroup(response) => {
            note(response.error_code);
            response.members.iter().for_each(|member| note(member.error_code));
        }
        ResponseKind::OffsetCommit(response) => {
            let parts = response.topics.iter().flat_map(|topic| &topic.partitions);
            parts.for_each(|part| note(part.error_code));
        }
        ResponseKind::OffsetFetch(response) => {
            note(response.error_code);
            response.groups.iter().for_each(|group| note(group.error_code));
        }
        ResponseKind::OffsetDelete(response) => {
            note(response.error_code);
            let parts = response.topics.iter().flat_map(|topic| &topic.partitions);
            parts.for_each(|part| note(part.error_code));
        }
        ResponseKind::DescribeGroups(response) => {
            response.groups.iter().for_each(|group| note(group.error_code));
        }
        ResponseKind::ConsumerGroupHeartbeat(response) => note(response.error_code),
        ResponseKind::ConsumerGroupDescribe(response) => {
            // Admin clients ask this first for every group, and so learn that it is a classic one.
            let codes = response.groups.iter().map(|group| group.error_code);
            codes.filter(|code| *code != ResponseError::GroupIdNotFound.code()).for_each(note);
        }
        ResponseKind::ListGroups(response) => note(response.error_code),
        ResponseKind::DeleteGroups(response) => {
            response.results.iter().for_each(|group| note(group.error_code));
        }
        other => of_tools(other, note),
    }
}

/// Those that people ask for, by way of their tools.
fn of_tools(response: &ResponseKind, note: Note<'_>) {
    match response {
        ResponseKind::CreateTopics(response) => response.topics.iter().for_each(|one| note(one.error_code)),
        ResponseKind::DeleteTopics(response) => {
            response.responses.iter().for_each(|one| note(one.error_code))
        }
        ResponseKind::CreatePartitions(response) => {
            response.results.iter().for_each(|one| note(one.error_code));
        }
        ResponseKind::DeleteRecords(response) => {
            let parts = response.topics.iter().flat_map(|topic| &topic.partitions);
            parts.for_each(|part| note(part.error_code));
        }
        ResponseKind::DescribeConfigs(response) => {
            response.results.iter().for_each(|one| note(one.error_code));
        }
        ResponseKind::AlterConfigs(response) => {
            response.responses.iter().for_each(|one| note(one.error_code))
        }
        ResponseKind::IncrementalAlterConfigs(response) => {
            response.responses.iter().for_each(|one| note(one.error_code));
        }
        ResponseKind::DescribeAcls(response) => note(response.error_code),
        ResponseKind::CreateAcls(response) => response.results.iter().for_each(|one| note(one.error_code)),
        ResponseKind::DeleteAcls(response) => {
            response.filter_results.iter().for_each(|one| note(one.error_code));
        }
        ResponseKind::DescribeUserScramCredentials(response) => {
            note(response.error_code);
            response.results.iter().for_each(|one| note(one.error_code));
        }
        ResponseKind::AlterUserScramCredentials(response) => {
            response.results.iter().for_each(|one| note(one.error_code));
        }
        ResponseKind::DescribeClientQuotas(response) => note(response.error_code),
        ResponseKind::AlterClientQuotas(response) => {
            response.entries.iter().for_each(|one| note(one.error_code))
        }
        ResponseKind::DescribeLogDirs(response) => note(response.error_code),
        ResponseKind::ListConfigResources(response) => note(response.error_code),
        ResponseKind::DescribeCluster(response) => note(response.error_code),
        _ => {}
    }
}
