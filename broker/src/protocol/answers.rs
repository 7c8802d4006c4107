//! What the answers consist of that our own client reads, so that it can walk over one before the codec takes
//! memory for what a broker only claims to send.
//!
//! Source: the message schemas of Apache Kafka. A test in `protocol/tests.rs` compares the tables with the
//! codec, in every version that the client uses.

use kafka_protocol::messages::ApiKey;

use super::bounds;
use super::shapes::{Field, Kind, blob, field, fixed, list, numbers, text, texts};
use super::transaction_shapes;

/// Most elements of lists in one answer: partitions of the largest clusters, several times.
const ELEMENTS_MAX: usize = 1 << 22;

/// Proves that an answer consists of what it should: then no count in it is more than was sent. Says what is
/// wrong otherwise. Bytes behind it do no harm. Returns its `throttle_time_ms`.
pub(crate) fn check(key: i16, version: i16, body: &[u8]) -> Result<i32, String> {
    let known = ApiKey::try_from(key).ok().and_then(|key| Some((key, fields(key)?)));
    let (key, fields) = known.ok_or("this client cannot validate responses of this API")?;
    let flexible = key.request_header_version(version) == 2;
    bounds::walk(fields, version, flexible, ELEMENTS_MAX, body).map_err(|error| error.to_string())
}

pub(super) fn fields(key: ApiKey) -> Option<&'static [Field]> {
    Some(match key {
        ApiKey::ApiVersions => API_VERSIONS,
        ApiKey::SaslHandshake => SASL_HANDSHAKE,
        ApiKey::SaslAuthenticate => SASL_AUTHENTICATE,
        ApiKey::Metadata => METADATA,
        ApiKey::Produce => PRODUCE,
        ApiKey::Fetch => FETCH,
        ApiKey::DeleteRecords => DELETE_RECORDS,
        ApiKey::DescribeLogDirs => DESCRIBE_LOG_DIRS,
        ApiKey::ListOffsets => LIST_OFFSETS,
        ApiKey::CreateTopics => CREATE_TOPICS,
        ApiKey::DeleteTopics => DELETE_TOPICS,
        ApiKey::CreatePartitions => CREATE_PARTITIONS,
        ApiKey::DescribeConfigs => DESCRIBE_CONFIGS,
        ApiKey::IncrementalAlterConfigs => INCREMENTAL_ALTER_CONFIGS,
        ApiKey::FindCoordinator => FIND_COORDINATOR,
        ApiKey::DescribeGroups => DESCRIBE_GROUPS,
        ApiKey::ConsumerGroupDescribe => CONSUMER_GROUP_DESCRIBE,
        ApiKey::ListGroups => LIST_GROUPS,
        ApiKey::DeleteGroups => DELETE_GROUPS,
        ApiKey::OffsetCommit => OFFSET_COMMIT,
        ApiKey::OffsetFetch => OFFSET_FETCH,
        ApiKey::ElectLeaders => ELECT_LEADERS,
        ApiKey::AlterPartitionReassignments => ALTER_PARTITION_REASSIGNMENTS,
        ApiKey::DescribeClientQuotas => super::quota_shapes::DESCRIBED,
        ApiKey::AlterClientQuotas => super::quota_shapes::ALTERED,
        ApiKey::DescribeAcls => DESCRIBE_ACLS,
        ApiKey::CreateAcls => CREATE_ACLS,
        ApiKey::DeleteAcls => DELETE_ACLS,
        ApiKey::DescribeUserScramCredentials => DESCRIBE_USER_SCRAM_CREDENTIALS,
        ApiKey::AlterUserScramCredentials => ALTER_USER_SCRAM_CREDENTIALS,
        _ => return transaction_shapes::response(key),
    })
}

const ERROR: Field = fixed("error_code", 2);
const MESSAGE: Field = text("error_message");
const THROTTLE: Field = fixed("throttle_time_ms", 4);
const PARTITION: Field = fixed("partition_index", 4);
const TOPIC_ID: Field = fixed("topic_id", 16);
const OPERATIONS: Field = fixed("authorized_operations", 4);

const API_VERSIONS: &[Field] = &[
    ERROR,
    list("api_keys", &[fixed("api_key", 2), fixed("min_version", 2), fixed("max_version", 2)]),
    THROTTLE.since(1),
    list("supported_features", &[text("name"), fixed("min_version", 2), fixed("max_version", 2)])
        .since(3)
        .tag(0),
    fixed("finalized_features_epoch", 8).since(3).tag(1),
    list("finalized_features", &[text("name"), fixed("max_version", 2), fixed("min_version", 2)])
        .since(3)
        .tag(2),
    fixed("zk_migration_ready", 1).since(3).tag(3),
];
const SASL_HANDSHAKE: &[Field] = &[ERROR, texts("mechanisms")];
const SASL_AUTHENTICATE: &[Field] =
    &[ERROR, MESSAGE, blob("auth_bytes"), fixed("session_lifetime_ms", 8).since(1)];
const METADATA: &[Field] = &[
    THROTTLE.since(3),
    list("brokers", &[fixed("node_id", 4), text("host"), fixed("port", 4), text("rack").since(1)]),
    text("cluster_id").since(2),
    fixed("controller_id", 4).since(1),
    list(
        "topics",
        &[
            ERROR,
            text("name"),
            TOPIC_ID.since(10),
            fixed("is_internal", 1).since(1),
            list(
                "partitions",
                &[
                    ERROR,
                    PARTITION,
                    fixed("leader_id", 4),
                    fixed("leader_epoch", 4).since(7),
                    numbers("replica_nodes", 4),
                    numbers("isr_nodes", 4),
                    numbers("offline_replicas", 4).since(5),
                ],
            ),
            OPERATIONS.since(8),
        ],
    ),
    OPERATIONS.since(8).until(10),
    ERROR.since(13),
];
const PRODUCED_PARTITION: &[Field] = &[
    PARTITION,
    ERROR,
    fixed("base_offset", 8),
    fixed("log_append_time_ms", 8),
    fixed("log_start_offset", 8).since(5),
    list("record_errors", &[fixed("batch_index", 4), MESSAGE]).since(8),
    MESSAGE.since(8),
    field("current_leader", LEADER).since(10).tag(0),
];
const LEADER: Kind = Kind::Struct(&[fixed("leader_id", 4), fixed("leader_epoch", 4)]);
const PRODUCE: &[Field] = &[
    list("responses", &[text("name").until(12), TOPIC_ID.since(13), list("partitions", PRODUCED_PARTITION)]),
    THROTTLE,
    ENDPOINTS.since(10).tag(0),
];
const ENDPOINTS: Field =
    list("node_endpoints", &[fixed("node_id", 4), text("host"), fixed("port", 4), text("rack")]);
const FETCHED_PARTITION: &[Field] = &[
    PARTITION,
    ERROR,
    fixed("high_watermark", 8),
    fixed("last_stable_offset", 8),
    fixed("log_start_offset", 8).since(5),
    list("aborted_transactions", &[fixed("producer_id", 8), fixed("first_offset", 8)]),
    fixed("preferred_read_replica", 4).since(11),
    blob("records"),
    field("diverging_epoch", Kind::Struct(&[fixed("epoch", 4), fixed("end_offset", 8)])).since(12).tag(0),
    field("current_leader", LEADER).since(12).tag(1),
    field("snapshot_id", Kind::Struct(&[fixed("end_offset", 8), fixed("epoch", 4)])).since(12).tag(2),
];
const FETCH: &[Field] = &[
    THROTTLE,
    ERROR.since(7),
    fixed("session_id", 4).since(7),
    list("responses", &[text("topic").until(12), TOPIC_ID.since(13), list("partitions", FETCHED_PARTITION)]),
    ENDPOINTS.since(16).tag(0),
];
const DELETE_RECORDS: &[Field] = &[
    THROTTLE,
    list("topics", &[text("name"), list("partitions", &[PARTITION, fixed("low_watermark", 8), ERROR])]),
];
const DESCRIBE_LOG_DIRS: &[Field] = &[
    THROTTLE,
    ERROR.since(3),
    list(
        "results",
        &[
            ERROR,
            text("log_dir"),
            list(
                "topics",
                &[
                    text("name"),
                    list(
                        "partitions",
                        &[
                            PARTITION,
                            fixed("partition_size", 8),
                            fixed("offset_lag", 8),
                            fixed("is_future_key", 1),
                        ],
                    ),
                ],
            ),
            fixed("total_bytes", 8).since(4),
            fixed("usable_bytes", 8).since(4),
        ],
    ),
];
const LIST_OFFSETS: &[Field] = &[
    THROTTLE.since(2),
    list(
        "topics",
        &[
            text("name"),
            list(
                "partitions",
                &[
                    PARTITION,
                    ERROR,
                    fixed("timestamp", 8),
                    fixed("offset", 8),
                    fixed("leader_epoch", 4).since(4),
                ],
            ),
        ],
    ),
];
const CREATE_TOPICS: &[Field] = &[
    THROTTLE,
    list(
        "topics",
        &[
            text("name"),
            TOPIC_ID.since(7),
            ERROR,
            MESSAGE,
            fixed("topic_config_error_code", 2).since(5).tag(0),
            fixed("num_partitions", 4).since(5),
            fixed("replication_factor", 2).since(5),
            list(
                "configs",
                &[
                    text("name"),
                    text("value"),
                    fixed("read_only", 1),
                    fixed("config_source", 1),
                    fixed("is_sensitive", 1),
                ],
            )
            .since(5),
        ],
    ),
];
const DELETE_TOPICS: &[Field] =
    &[THROTTLE, list("responses", &[text("name"), TOPIC_ID.since(6), ERROR, MESSAGE.since(5)])];
const CREATE_PARTITIONS: &[Field] = &[THROTTLE, list("results", &[text("name"), ERROR, MESSAGE])];
const DESCRIBE_CONFIGS: &[Field] = &[
    THROTTLE,
    list(
        "results",
        &[
            ERROR,
            MESSAGE,
            fixed("resource_type", 1),
            text("resource_name"),
            list(
                "configs",
                &[
                    text("name"),
                    text("value"),
                    fixed("read_only", 1),
                    fixed("config_source", 1),
                    fixed("is_sensitive", 1),
                    list("synonyms", &[text("name"), text("value"), fixed("source", 1)]),
                    fixed("config_type", 1).since(3),
                    text("documentation").since(3),
                ],
            ),
        ],
    ),
];
const INCREMENTAL_ALTER_CONFIGS: &[Field] =
    &[THROTTLE, list("responses", &[ERROR, MESSAGE, fixed("resource_type", 1), text("resource_name")])];
const FIND_COORDINATOR: &[Field] = &[
    THROTTLE.since(1),
    ERROR.until(3),
    MESSAGE.since(1).until(3),
    fixed("node_id", 4).until(3),
    text("host").until(3),
    fixed("port", 4).until(3),
    list("coordinators", &[text("key"), fixed("node_id", 4), text("host"), fixed("port", 4), ERROR, MESSAGE])
        .since(4),
];
const DESCRIBE_GROUPS: &[Field] = &[
    THROTTLE.since(1),
    list(
        "groups",
        &[
            ERROR,
            MESSAGE.since(6),
            text("group_id"),
            text("group_state"),
            text("protocol_type"),
            text("protocol_data"),
            list(
                "members",
                &[
                    text("member_id"),
                    text("group_instance_id").since(4),
                    text("client_id"),
                    text("client_host"),
                    blob("member_metadata"),
                    blob("member_assignment"),
                ],
            ),
            OPERATIONS.since(3),
        ],
    ),
];
const ASSIGNMENT: Kind =
    Kind::Struct(&[list("topic_partitions", &[TOPIC_ID, text("topic_name"), numbers("partitions", 4)])]);
const CONSUMER_GROUP_DESCRIBE: &[Field] = &[
    THROTTLE,
    list(
        "groups",
        &[
            ERROR,
            MESSAGE,
            text("group_id"),
            text("group_state"),
            fixed("group_epoch", 4),
            fixed("assignment_epoch", 4),
            text("assignor_name"),
            list(
                "members",
                &[
                    text("member_id"),
                    text("instance_id"),
                    text("rack_id"),
                    fixed("member_epoch", 4),
                    text("client_id"),
                    text("client_host"),
                    texts("subscribed_topic_names"),
                    text("subscribed_topic_regex"),
                    field("assignment", ASSIGNMENT),
                    field("target_assignment", ASSIGNMENT),
                    fixed("member_type", 1).since(1),
                ],
            ),
            OPERATIONS,
        ],
    ),
];
const LIST_GROUPS: &[Field] = &[
    THROTTLE.since(1),
    ERROR,
    list(
        "groups",
        &[text("group_id"), text("protocol_type"), text("group_state").since(4), text("group_type").since(5)],
    ),
];
const DELETE_GROUPS: &[Field] = &[THROTTLE, list("results", &[text("group_id"), ERROR])];
const OFFSET_COMMIT: &[Field] = &[
    THROTTLE.since(3),
    list("topics", &[text("name").until(9), TOPIC_ID.since(10), list("partitions", &[PARTITION, ERROR])]),
];
const COMMITTED: Field = list(
    "partitions",
    &[
        PARTITION,
        fixed("committed_offset", 8),
        fixed("committed_leader_epoch", 4).since(5),
        text("metadata"),
        ERROR,
    ],
);
const OFFSET_FETCH: &[Field] = &[
    THROTTLE.since(3),
    list("topics", &[text("name"), COMMITTED]).until(7),
    ERROR.since(2).until(7),
    list(
        "groups",
        &[text("group_id"), list("topics", &[text("name").until(9), TOPIC_ID.since(10), COMMITTED]), ERROR],
    )
    .since(8),
];
const RULE: [Field; 4] =
    [text("principal"), text("host"), fixed("operation", 1), fixed("permission_type", 1)];
const DESCRIBE_ACLS: &[Field] = &[
    THROTTLE,
    ERROR,
    MESSAGE,
    list(
        "resources",
        &[fixed("resource_type", 1), text("resource_name"), fixed("pattern_type", 1), list("acls", &RULE)],
    ),
];
const CREATE_ACLS: &[Field] = &[THROTTLE, list("results", &[ERROR, MESSAGE])];
const DELETE_ACLS: &[Field] = &[
    THROTTLE,
    list(
        "filter_results",
        &[
            ERROR,
            MESSAGE,
            list(
                "matching_acls",
                &[
                    ERROR,
                    MESSAGE,
                    fixed("resource_type", 1),
                    text("resource_name"),
                    fixed("pattern_type", 1),
                    text("principal"),
                    text("host"),
                    fixed("operation", 1),
                    fixed("permission_type", 1),
                ],
            ),
        ],
    ),
];
const DESCRIBE_USER_SCRAM_CREDENTIALS: &[Field] = &[
    THROTTLE,
    ERROR,
    MESSAGE,
    list(
        "results",
        &[
            text("user"),
            ERROR,
            MESSAGE,
            list("credential_infos", &[fixed("mechanism", 1), fixed("iterations", 4)]),
        ],
    ),
];
const ALTER_USER_SCRAM_CREDENTIALS: &[Field] = &[THROTTLE, list("results", &[text("user"), ERROR, MESSAGE])];
const ELECT_LEADERS: &[Field] = &[
    THROTTLE,
    ERROR.since(1),
    list(
        "replica_election_results",
        &[text("topic"), list("partition_result", &[PARTITION, ERROR, MESSAGE])],
    ),
];
const ALTER_PARTITION_REASSIGNMENTS: &[Field] = &[
    THROTTLE,
    fixed("allow_replication_factor_change", 1).since(1),
    ERROR,
    MESSAGE,
    list("responses", &[text("name"), list("partitions", &[PARTITION, ERROR, MESSAGE])]),
];
