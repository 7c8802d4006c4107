//! Routes a decoded request to its handler.

use kafka_protocol::ResponseError;
use kafka_protocol::messages::delete_groups_response::DeletableGroupResult;
use kafka_protocol::messages::{
    DeleteGroupsRequest, DeleteGroupsResponse, OffsetDeleteResponse, RequestKind, ResponseKind,
    SyncGroupResponse,
};

use crate::groups::{find_coordinator, join_refused};
use crate::protocol;
use crate::quotas::{alter_client_quotas, describe_client_quotas};
use crate::requests::{
    Call, alter_configs, create_partitions, create_topics, delete_records, delete_topics, describe_cluster,
    describe_configs, describe_log_dirs, describe_quorum, elect_leaders, init_producer_id,
    list_config_resources, list_offsets, metadata, offset_for_leader_epoch, reassignments, update_features,
};
use crate::security::requests::{
    alter_user_scram_credentials, create_acls, delete_acls, describe_acls, describe_user_scram_credentials,
};

/// What FindCoordinator asks about.
const GROUP_KEY_TYPE: i8 = 0;
/// A coordinator that cannot bring its ACLs up to date deletes nothing. Clients retry this error.
const ACLS_OUTDATED: ResponseError = ResponseError::CoordinatorNotAvailable;
/// What a member that waits for its group is told at a shutdown. It then looks for its coordinator again.
const STOPPING: ResponseError = ResponseError::NotCoordinator;

/// Whether a node that is cut off from its cluster is asked for leaders or a producer id. It must close the
/// connection: clients keep asking the same broker for as long as it responds, whatever its response is.
pub(super) fn needs_another_node(call: &Call, request: &RequestKind) -> bool {
    let is_for_any_node = match request {
        RequestKind::Metadata(request) => request.topics.as_ref().is_none_or(|topics| !topics.is_empty()),
        RequestKind::InitProducerId(request) => request.transactional_id.is_none(),
        request => matches!(request, RequestKind::FindCoordinator(_)),
    };
    is_for_any_node && call.broker.topology.is_isolated()
}

/// Handles any request but Produce, Fetch and those of SASL, which `client.rs` starts itself. Returns none
/// for an unsupported request.
pub(crate) async fn answer(call: &Call, request: RequestKind) -> Option<ResponseKind> {
    Some(match request {
        RequestKind::ApiVersions(_) => ResponseKind::ApiVersions(protocol::api_versions()),
        RequestKind::Metadata(request) => ResponseKind::Metadata(metadata::answer(call, request).await),
        RequestKind::ListOffsets(request) => {
            ResponseKind::ListOffsets(list_offsets::answer(call, request).await)
        }
        RequestKind::InitProducerId(request) => {
            ResponseKind::InitProducerId(init_producer_id::answer(call, &request).await)
        }
        RequestKind::OffsetForLeaderEpoch(request) => {
            ResponseKind::OffsetForLeaderEpoch(offset_for_leader_epoch::answer(call, request).await)
        }
        RequestKind::DescribeCluster(request) => {
            ResponseKind::DescribeCluster(describe_cluster::answer(call, &request))
        }
        RequestKind::DescribeLogDirs(request) => {
            ResponseKind::DescribeLogDirs(describe_log_dirs::answer(call, request).await)
        }
        RequestKind::DescribeQuorum(request) => describe_quorum::answer(call, &request).await.into(),
        RequestKind::UpdateFeatures(request) => update_features::answer(call, &request).into(),
        other => match crate::requests::transactions::respond(call, other).await {
            Ok(response) => response,
            Err(other) => return topics(call, other).await,
        },
    })
}

/// Requests that make, change and delete topics.
async fn topics(call: &Call, request: RequestKind) -> Option<ResponseKind> {
    Some(match request {
        RequestKind::CreateTopics(request) => {
            ResponseKind::CreateTopics(create_topics::answer(call, request).await)
        }
        RequestKind::DeleteTopics(request) => {
            ResponseKind::DeleteTopics(delete_topics::answer(call, request).await)
        }
        RequestKind::CreatePartitions(request) => {
            ResponseKind::CreatePartitions(create_partitions::answer(call, request).await)
        }
        RequestKind::DeleteRecords(request) => {
            ResponseKind::DeleteRecords(delete_records::answer(call, request).await)
        }
        RequestKind::DescribeConfigs(request) => {
            ResponseKind::DescribeConfigs(describe_configs::answer(call, &request).await)
        }
        RequestKind::AlterConfigs(request) => {
            ResponseKind::AlterConfigs(alter_configs::replace(call, request).await)
        }
        RequestKind::IncrementalAlterConfigs(request) => {
            ResponseKind::IncrementalAlterConfigs(alter_configs::edit(call, request).await)
        }
        RequestKind::ListConfigResources(request) => list_config_resources::answer(call, &request).into(),
        RequestKind::ElectLeaders(request) => elect_leaders::answer(call, &request).await.into(),
        RequestKind::AlterPartitionReassignments(request) => {
            reassignments::alter(call, &request).await.into()
        }
        RequestKind::ListPartitionReassignments(request) => reassignments::list(call, &request).into(),
        other => return groups(call, other).await,
    })
}

/// Requests of consumer groups.
async fn groups(call: &Call, request: RequestKind) -> Option<ResponseKind> {
    let (groups, access, version) = (&call.broker.groups, &call.access, call.version);
    let exists = |topic: &str, index: i32| call.broker.topics.has_readable(topic, index);
    if matches!(&request, RequestKind::FindCoordinator(request) if request.key_type == GROUP_KEY_TYPE) {
        call.broker.topics.list_offsets_topic();
    }
    Some(match request {
        RequestKind::FindCoordinator(request) => {
            let topology = &call.broker.topology;
            let brokers = topology.brokers(&call.session.advertised);
            let locate = |key: &str| {
                let coordinator = topology.coordinator(key)?;
                brokers.iter().find(|it| it.id == coordinator).map(|it| (it.id, it.host.clone(), it.port))
            };
            find_coordinator(locate, access, version, request).into()
        }
        RequestKind::JoinGroup(request) => {
            let joining = groups.join_group(&call.session, access, version, request);
            let refused = || join_refused(version, STOPPING);
            call.broker.unless_stopping(joining).await.unwrap_or_else(refused).into()
        }
        RequestKind::SyncGroup(request) => {
            let syncing = groups.sync_group_in_version(access, version, request);
            let refused = || SyncGroupResponse::default().with_error_code(STOPPING.code());
            call.broker.unless_stopping(syncing).await.unwrap_or_else(refused).into()
        }
        RequestKind::Heartbeat(request) => groups.heartbeat(access, &request).into(),
        RequestKind::ConsumerGroupHeartbeat(request) => {
            groups.consumer_group_heartbeat(&call.session, access, version, &request).await.into()
        }
        RequestKind::ConsumerGroupDescribe(request) => groups.consumer_group_describe(access, request).into(),
        RequestKind::LeaveGroup(request) => groups.leave_group(access, version, request).into(),
        RequestKind::OffsetCommit(request) => {
            groups.offset_commit(access, &exists, version, request).await.into()
        }
        RequestKind::OffsetFetch(request) => groups.offset_fetch(access, version, request).into(),
        RequestKind::DescribeGroups(request) => groups.describe_groups(access, request).into(),
        RequestKind::ListGroups(request) => groups.list_groups(access, &request).into(),
        RequestKind::DeleteGroups(request) => delete_groups(call, request).await.into(),
        RequestKind::OffsetDelete(request) => match call.refresh_access().await {
            Ok(()) => groups.offset_delete(access, &exists, request).await.into(),
            Err(_) => OffsetDeleteResponse::default().with_error_code(ACLS_OUTDATED.code()).into(),
        },
        other => return security(call, other).await,
    })
}

async fn delete_groups(call: &Call, request: DeleteGroupsRequest) -> DeleteGroupsResponse {
    if call.refresh_access().await.is_ok() {
        return call.broker.groups.delete_groups(&call.access, request).await;
    }
    let refused = DeletableGroupResult::default().with_error_code(ACLS_OUTDATED.code());
    let results = request.groups_names.into_iter().map(|group| refused.clone().with_group_id(group));
    DeleteGroupsResponse::default().with_results(results.collect())
}

/// Requests about users, access lists and quotas.
async fn security(call: &Call, request: RequestKind) -> Option<ResponseKind> {
    let (security, access) = (&call.broker.security, &call.access);
    Some(match request {
        RequestKind::DescribeAcls(request) => describe_acls(security, access, &request).into(),
        RequestKind::CreateAcls(request) => create_acls(security, access, request).await.into(),
        RequestKind::DeleteAcls(request) => delete_acls(security, access, request).await.into(),
        RequestKind::DescribeUserScramCredentials(request) => {
            describe_user_scram_credentials(security, access, &request).into()
        }
        RequestKind::AlterUserScramCredentials(request) => {
            alter_user_scram_credentials(security, access, request).await.into()
        }
        RequestKind::DescribeClientQuotas(request) => {
            describe_client_quotas(&call.broker.quotas, access, &request).into()
        }
        RequestKind::AlterClientQuotas(request) => {
            alter_client_quotas(&call.broker.quotas, access, request).await.into()
        }
        _ => return None,
    })
}
