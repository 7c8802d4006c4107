//! What clients may ask for, in which versions.

use std::ops::RangeInclusive;

use kafka_protocol::messages::ApiKey;
use kafka_protocol::messages::api_versions_response::{
    ApiVersion, ApiVersionsResponse, FinalizedFeatureKey, SupportedFeatureKey,
};

use super::quota_shapes as quotas;
use super::shapes::{self, Field};
use super::transaction_shapes as txn;

/// One kind of request.
#[derive(Debug)]
pub struct Api {
    /// Its number on the wire.
    pub key: ApiKey,
    /// What Kafka's documentation calls it.
    pub name: &'static str,
    /// What clients are told.
    pub advertised: RangeInclusive<i16>,
    /// What the codec decodes. Narrower than `advertised` for Produce, and where `legacy.rs` adds a version.
    pub served: RangeInclusive<i16>,
    /// The first version with compact lengths and tagged fields, in headers and bodies; `NEVER` if none.
    pub(super) flexible: i16,
    /// What a body consists of.
    pub(super) body: &'static [Field],
}

const NEVER: i16 = i16::MAX;

impl Api {
    /// The API of this number, if it is served.
    #[must_use]
    pub fn of(key: i16) -> Option<&'static Api> {
        APIS.iter().find(|api| api.key as i16 == key)
    }

    /// Whether this version has compact lengths and tagged fields.
    #[must_use]
    pub(crate) fn is_flexible(&self, version: i16) -> bool {
        version >= self.flexible
    }
}

const fn api(
    key: ApiKey,
    name: &'static str,
    versions: RangeInclusive<i16>,
    flexible: i16,
    body: &'static [Field],
) -> Api {
    Api { key, name, advertised: *versions.start()..=*versions.end(), served: versions, flexible, body }
}

/// Every API there is, the most frequent first. Nothing stands here that only returns an error: tools call
/// what is advertised.
///
/// The lower ends are what librdkafka's feature map asks for; it turns compression, groups or idempotence
/// off where one is missing.
pub static APIS: &[Api] = &[
    // Before version 3 come message formats that nobody writes any more. But some releases of librdkafka
    // send records uncompressed, without a word, unless version 0 is advertised (KAFKA-18659).
    Api { advertised: 0..=12, ..api(ApiKey::Produce, "Produce", 3..=12, 9, shapes::PRODUCE) },
    api(ApiKey::Fetch, "Fetch", 4..=16, 12, shapes::FETCH),
    api(ApiKey::ListOffsets, "ListOffsets", 1..=11, 6, shapes::LIST_OFFSETS),
    api(ApiKey::Metadata, "Metadata", 0..=13, 9, shapes::METADATA),
    Api { advertised: 1..=9, ..api(ApiKey::OffsetCommit, "OffsetCommit", 2..=9, 8, shapes::OFFSET_COMMIT) },
    api(ApiKey::OffsetFetch, "OffsetFetch", 1..=9, 6, shapes::OFFSET_FETCH),
    api(ApiKey::FindCoordinator, "FindCoordinator", 0..=6, 3, shapes::FIND_COORDINATOR),
    api(ApiKey::JoinGroup, "JoinGroup", 0..=9, 6, shapes::JOIN_GROUP),
    api(ApiKey::Heartbeat, "Heartbeat", 0..=4, 4, shapes::HEARTBEAT),
    api(ApiKey::LeaveGroup, "LeaveGroup", 0..=5, 4, shapes::LEAVE_GROUP),
    api(ApiKey::SyncGroup, "SyncGroup", 0..=5, 4, shapes::SYNC_GROUP),
    api(ApiKey::ConsumerGroupHeartbeat, "ConsumerGroupHeartbeat", 0..=1, 0, shapes::CONSUMER_GROUP_HEARTBEAT),
    api(ApiKey::ConsumerGroupDescribe, "ConsumerGroupDescribe", 0..=1, 0, shapes::CONSUMER_GROUP_DESCRIBE),
    api(ApiKey::DescribeGroups, "DescribeGroups", 0..=5, 5, shapes::DESCRIBE_GROUPS),
    api(ApiKey::ListGroups, "ListGroups", 0..=5, 3, shapes::LIST_GROUPS),
    api(ApiKey::SaslHandshake, "SaslHandshake", 0..=1, NEVER, shapes::SASL_HANDSHAKE),
    api(ApiKey::ApiVersions, "ApiVersions", 0..=4, 3, shapes::API_VERSIONS),
    Api { advertised: 1..=7, ..api(ApiKey::CreateTopics, "CreateTopics", 2..=7, 5, shapes::CREATE_TOPICS) },
    api(ApiKey::DeleteTopics, "DeleteTopics", 1..=6, 4, shapes::DELETE_TOPICS),
    api(ApiKey::DeleteRecords, "DeleteRecords", 0..=2, 2, shapes::DELETE_RECORDS),
    api(ApiKey::InitProducerId, "InitProducerId", 0..=5, 2, shapes::INIT_PRODUCER_ID),
    // Later versions are for Kafka's brokers among themselves.
    api(ApiKey::AddPartitionsToTxn, "AddPartitionsToTxn", 0..=3, 3, txn::ADD_PARTITIONS),
    api(ApiKey::AddOffsetsToTxn, "AddOffsetsToTxn", 0..=4, 3, txn::ADD_OFFSETS),
    api(ApiKey::EndTxn, "EndTxn", 0..=5, 3, txn::END),
    api(ApiKey::TxnOffsetCommit, "TxnOffsetCommit", 0..=5, 3, txn::OFFSET_COMMIT),
    api(ApiKey::WriteTxnMarkers, "WriteTxnMarkers", 1..=1, 1, txn::WRITE_MARKERS),
    api(ApiKey::DescribeProducers, "DescribeProducers", 0..=0, 0, txn::DESCRIBE_PRODUCERS),
    api(ApiKey::DescribeTransactions, "DescribeTransactions", 0..=0, 0, txn::DESCRIBE),
    api(ApiKey::ListTransactions, "ListTransactions", 0..=2, 0, txn::LIST),
    api(ApiKey::OffsetForLeaderEpoch, "OffsetForLeaderEpoch", 2..=4, 4, shapes::OFFSET_FOR_LEADER_EPOCH),
    api(ApiKey::DescribeAcls, "DescribeAcls", 1..=3, 2, shapes::DESCRIBE_ACLS),
    api(ApiKey::CreateAcls, "CreateAcls", 1..=3, 2, shapes::CREATE_ACLS),
    api(ApiKey::DeleteAcls, "DeleteAcls", 1..=3, 2, shapes::DELETE_ACLS),
    Api {
        advertised: 0..=4,
        ..api(ApiKey::DescribeConfigs, "DescribeConfigs", 1..=4, 4, shapes::DESCRIBE_CONFIGS)
    },
    api(ApiKey::AlterConfigs, "AlterConfigs", 0..=2, 2, shapes::ALTER_CONFIGS),
    api(ApiKey::DescribeLogDirs, "DescribeLogDirs", 1..=4, 2, shapes::DESCRIBE_LOG_DIRS),
    api(ApiKey::SaslAuthenticate, "SaslAuthenticate", 0..=2, 2, shapes::SASL_AUTHENTICATE),
    api(ApiKey::CreatePartitions, "CreatePartitions", 0..=3, 2, shapes::CREATE_PARTITIONS),
    api(ApiKey::DeleteGroups, "DeleteGroups", 0..=2, 2, shapes::DELETE_GROUPS),
    api(
        ApiKey::IncrementalAlterConfigs,
        "IncrementalAlterConfigs",
        0..=1,
        1,
        shapes::INCREMENTAL_ALTER_CONFIGS,
    ),
    api(ApiKey::ElectLeaders, "ElectLeaders", 0..=2, 2, shapes::ELECT_LEADERS),
    api(
        ApiKey::AlterPartitionReassignments,
        "AlterPartitionReassignments",
        0..=1,
        0,
        shapes::ALTER_PARTITION_REASSIGNMENTS,
    ),
    api(
        ApiKey::ListPartitionReassignments,
        "ListPartitionReassignments",
        0..=0,
        0,
        shapes::LIST_PARTITION_REASSIGNMENTS,
    ),
    api(ApiKey::OffsetDelete, "OffsetDelete", 0..=0, NEVER, shapes::OFFSET_DELETE),
    api(ApiKey::DescribeClientQuotas, "DescribeClientQuotas", 0..=1, 1, quotas::DESCRIBE),
    api(ApiKey::AlterClientQuotas, "AlterClientQuotas", 0..=1, 1, quotas::ALTER),
    api(
        ApiKey::DescribeUserScramCredentials,
        "DescribeUserScramCredentials",
        0..=0,
        0,
        shapes::DESCRIBE_USER_SCRAM_CREDENTIALS,
    ),
    api(
        ApiKey::AlterUserScramCredentials,
        "AlterUserScramCredentials",
        0..=0,
        0,
        shapes::ALTER_USER_SCRAM_CREDENTIALS,
    ),
    api(ApiKey::DescribeCluster, "DescribeCluster", 0..=2, 0, shapes::DESCRIBE_CLUSTER),
    api(ApiKey::DescribeQuorum, "DescribeQuorum", 0..=2, 0, shapes::DESCRIBE_QUORUM),
    api(ApiKey::UpdateFeatures, "UpdateFeatures", 0..=2, 0, shapes::UPDATE_FEATURES),
    api(ApiKey::ListConfigResources, "ListConfigResources", 0..=1, 0, shapes::LIST_CONFIG_RESOURCES),
];

/// Kafka's features, each with its lowest supported level and the level in force. Java clients before 3.9
/// cannot read a lowest level of 0 (KAFKA-17011).
pub(crate) const FEATURES: [(&str, i16, i16); 3] = [
    // The consumer protocol (KIP-848).
    ("group.version", 1, 1),
    // 4.0-IV2, the first with both other features. Tools take the cluster's Kafka release from it.
    ("metadata.version", 24, 24),
    // A client gets a new epoch for each transaction (KIP-890).
    ("transaction.version", 1, 2),
];

/// The response to ApiVersions: every API with its advertised range, and the features.
#[must_use]
pub fn api_versions() -> ApiVersionsResponse {
    let supported = FEATURES.map(|(name, lowest, level)| {
        SupportedFeatureKey::default().with_name(name.into()).with_min_version(lowest).with_max_version(level)
    });
    let finalized = FEATURES.map(|(name, _, level)| {
        let feature = FinalizedFeatureKey::default().with_name(name.into());
        feature.with_min_version_level(level).with_max_version_level(level)
    });
    ApiVersionsResponse::default()
        .with_api_keys(APIS.iter().map(advertise).collect())
        .with_supported_features(supported.into())
        .with_finalized_features_epoch(1)
        .with_finalized_features(finalized.into())
}

/// One entry of the answer to ApiVersions.
pub(super) fn advertise(api: &Api) -> ApiVersion {
    ApiVersion::default()
        .with_api_key(api.key as i16)
        .with_min_version(*api.advertised.start())
        .with_max_version(*api.advertised.end())
}
