//! What the body of each request consists of, for the versions we serve: enough to walk over it without
//! decoding it.
//!
//! Source: the message schemas of Apache Kafka. Whether a value may be null is left to the codec. That the
//! tables agree with the codec in every version is a test in `broker/tests/wire/`.

/// One value, in the order of the wire.
#[derive(Clone, Copy, Debug)]
pub(super) struct Field {
    /// Its name in Kafka's schema, for messages.
    pub(super) name: &'static str,
    pub(super) kind: Kind,
    /// First and last version that has it.
    pub(super) since: i16,
    pub(super) until: i16,
    /// Its number, if it stands among the tagged fields behind the others.
    pub(super) tag: Option<u32>,
}

#[derive(Clone, Copy, Debug)]
pub(super) enum Kind {
    /// So many bytes.
    Fixed(usize),
    /// An `i16` length, or a compact one, and UTF-8.
    Text,
    /// An `i32` length, or a compact one, and bytes.
    Blob,
    /// Values behind each other, with tagged fields of their own.
    Struct(&'static [Field]),
    /// A count and as many structs.
    List(&'static [Field]),
    /// A count and as many texts.
    Texts,
    /// A count and as many values of this many bytes.
    Numbers(usize),
}

impl Field {
    pub(super) fn is_in(&self, version: i16) -> bool {
        (self.since..=self.until).contains(&version)
    }

    pub(super) const fn since(self, since: i16) -> Field {
        Field { since, ..self }
    }

    pub(super) const fn until(self, until: i16) -> Field {
        Field { until, ..self }
    }

    pub(super) const fn tag(self, tag: u32) -> Field {
        Field { tag: Some(tag), ..self }
    }
}

pub(super) const fn field(name: &'static str, kind: Kind) -> Field {
    Field { name, kind, since: 0, until: i16::MAX, tag: None }
}

pub(super) const fn fixed(name: &'static str, bytes: usize) -> Field {
    field(name, Kind::Fixed(bytes))
}

pub(super) const fn text(name: &'static str) -> Field {
    field(name, Kind::Text)
}

pub(super) const fn blob(name: &'static str) -> Field {
    field(name, Kind::Blob)
}

pub(super) const fn list(name: &'static str, fields: &'static [Field]) -> Field {
    field(name, Kind::List(fields))
}

pub(super) const fn texts(name: &'static str) -> Field {
    field(name, Kind::Texts)
}

pub(super) const fn numbers(name: &'static str, bytes: usize) -> Field {
    field(name, Kind::Numbers(bytes))
}

pub(super) const API_VERSIONS: &[Field] =
    &[text("client_software_name").since(3), text("client_software_version").since(3)];
pub(super) const METADATA: &[Field] = &[
    list("topics", &[fixed("topic_id", 16).since(10), text("name")]),
    fixed("allow_auto_topic_creation", 1).since(4),
    fixed("include_cluster_authorized_operations", 1).since(8).until(10),
    fixed("include_topic_authorized_operations", 1).since(8),
];
pub(super) const PRODUCE: &[Field] = &[
    text("transactional_id").since(3),
    fixed("acks", 2),
    fixed("timeout_ms", 4),
    list("topic_data", &[text("name"), list("partition_data", &[fixed("index", 4), blob("records")])]),
];
pub(super) const FETCH: &[Field] = &[
    text("cluster_id").since(12).tag(0),
    fixed("replica_id", 4).until(14),
    field("replica_state", Kind::Struct(&[fixed("replica_id", 4), fixed("replica_epoch", 8)]))
        .since(15)
        .tag(1),
    fixed("max_wait_ms", 4),
    fixed("min_bytes", 4),
    fixed("max_bytes", 4),
    fixed("isolation_level", 1),
    fixed("session_id", 4).since(7),
    fixed("session_epoch", 4).since(7),
    list(
        "topics",
        &[
            text("topic").until(12),
            fixed("topic_id", 16).since(13),
            list(
                "partitions",
                &[
                    fixed("partition", 4),
                    fixed("current_leader_epoch", 4).since(9),
                    fixed("fetch_offset", 8),
                    fixed("last_fetched_epoch", 4).since(12),
                    fixed("log_start_offset", 8).since(5),
                    fixed("partition_max_bytes", 4),
                ],
            ),
        ],
    ),
    list(
        "forgotten_topics_data",
        &[text("topic").until(12), fixed("topic_id", 16).since(13), numbers("partitions", 4)],
    )
    .since(7),
    text("rack_id").since(11),
];
pub(super) const LIST_OFFSETS: &[Field] = &[
    fixed("replica_id", 4),
    fixed("isolation_level", 1).since(2),
    list(
        "topics",
        &[
            text("name"),
            list(
                "partitions",
                &[
                    fixed("partition_index", 4),
                    fixed("current_leader_epoch", 4).since(4),
                    fixed("timestamp", 8),
                ],
            ),
        ],
    ),
    fixed("timeout_ms", 4).since(10),
];
pub(super) const INIT_PRODUCER_ID: &[Field] = &[
    text("transactional_id"),
    fixed("transaction_timeout_ms", 4),
    fixed("producer_id", 8).since(3),
    fixed("producer_epoch", 2).since(3),
];
pub(super) const FIND_COORDINATOR: &[Field] =
    &[text("key").until(3), fixed("key_type", 1).since(1), texts("coordinator_keys").since(4)];
pub(super) const JOIN_GROUP: &[Field] = &[
    text("group_id"),
    fixed("session_timeout_ms", 4),
    fixed("rebalance_timeout_ms", 4).since(1),
    text("member_id"),
    text("group_instance_id").since(5),
    text("protocol_type"),
    list("protocols", &[text("name"), blob("metadata")]),
    text("reason").since(8),
];
pub(super) const SYNC_GROUP: &[Field] = &[
    text("group_id"),
    fixed("generation_id", 4),
    text("member_id"),
    text("group_instance_id").since(3),
    text("protocol_type").since(5),
    text("protocol_name").since(5),
    list("assignments", &[text("member_id"), blob("assignment")]),
];
pub(super) const HEARTBEAT: &[Field] =
    &[text("group_id"), fixed("generation_id", 4), text("member_id"), text("group_instance_id").since(3)];
pub(super) const LEAVE_GROUP: &[Field] = &[
    text("group_id"),
    text("member_id").until(2),
    list("members", &[text("member_id"), text("group_instance_id"), text("reason").since(5)]).since(3),
];
pub(super) const CONSUMER_GROUP_HEARTBEAT: &[Field] = &[
    text("group_id"),
    text("member_id"),
    fixed("member_epoch", 4),
    text("instance_id"),
    text("rack_id"),
    fixed("rebalance_timeout_ms", 4),
    texts("subscribed_topic_names"),
    text("subscribed_topic_regex").since(1),
    text("server_assignor"),
    list("topic_partitions", &[fixed("topic_id", 16), numbers("partitions", 4)]),
];
pub(super) const CONSUMER_GROUP_DESCRIBE: &[Field] =
    &[texts("group_ids"), fixed("include_authorized_operations", 1)];
pub(super) const OFFSET_COMMIT: &[Field] = &[
    text("group_id"),
    fixed("generation_id_or_member_epoch", 4),
    text("member_id"),
    text("group_instance_id").since(7),
    fixed("retention_time_ms", 8).until(4),
    list(
        "topics",
        &[
            text("name"),
            list(
                "partitions",
                &[
                    fixed("partition_index", 4),
                    fixed("committed_offset", 8),
                    fixed("committed_leader_epoch", 4).since(6),
                    text("committed_metadata"),
                ],
            ),
        ],
    ),
];
pub(super) const OFFSET_FETCH: &[Field] = &[
    text("group_id").until(7),
    list("topics", &[text("name"), numbers("partition_indexes", 4)]).until(7),
    list(
        "groups",
        &[
            text("group_id"),
            text("member_id").since(9),
            fixed("member_epoch", 4).since(9),
            list("topics", &[text("name"), numbers("partition_indexes", 4)]),
        ],
    )
    .since(8),
    fixed("require_stable", 1).since(7),
];
pub(super) const CREATE_TOPICS: &[Field] = &[
    list(
        "topics",
        &[
            text("name"),
            fixed("num_partitions", 4),
            fixed("replication_factor", 2),
            list("assignments", &[fixed("partition_index", 4), numbers("broker_ids", 4)]),
            list("configs", &[text("name"), text("value")]),
        ],
    ),
    fixed("timeout_ms", 4),
    fixed("validate_only", 1),
];
pub(super) const DELETE_TOPICS: &[Field] = &[
    list("topics", &[text("name"), fixed("topic_id", 16)]).since(6),
    texts("topic_names").until(5),
    fixed("timeout_ms", 4),
];
pub(super) const DELETE_RECORDS: &[Field] = &[
    list("topics", &[text("name"), list("partitions", &[fixed("partition_index", 4), fixed("offset", 8)])]),
    fixed("timeout_ms", 4),
];
pub(super) const DESCRIBE_CONFIGS: &[Field] = &[
    list("resources", &[fixed("resource_type", 1), text("resource_name"), texts("configuration_keys")]),
    fixed("include_synonyms", 1),
    fixed("include_documentation", 1).since(3),
];
pub(super) const ALTER_CONFIGS: &[Field] = &[
    list(
        "resources",
        &[fixed("resource_type", 1), text("resource_name"), list("configs", &[text("name"), text("value")])],
    ),
    fixed("validate_only", 1),
];
pub(super) const INCREMENTAL_ALTER_CONFIGS: &[Field] = &[
    list(
        "resources",
        &[
            fixed("resource_type", 1),
            text("resource_name"),
            list("configs", &[text("name"), fixed("config_operation", 1), text("value")]),
        ],
    ),
    fixed("validate_only", 1),
];
pub(super) const DESCRIBE_GROUPS: &[Field] =
    &[texts("groups"), fixed("include_authorized_operations", 1).since(3)];
pub(super) const LIST_GROUPS: &[Field] = &[texts("states_filter").since(4), texts("types_filter").since(5)];
pub(super) const CREATE_PARTITIONS: &[Field] = &[
    list("topics", &[text("name"), fixed("count", 4), list("assignments", &[numbers("broker_ids", 4)])]),
    fixed("timeout_ms", 4),
    fixed("validate_only", 1),
];
pub(super) const DELETE_GROUPS: &[Field] = &[texts("groups_names")];
pub(super) const OFFSET_DELETE: &[Field] =
    &[text("group_id"), list("topics", &[text("name"), list("partitions", &[fixed("partition_index", 4)])])];
pub(super) const DESCRIBE_CLUSTER: &[Field] = &[
    fixed("include_cluster_authorized_operations", 1),
    fixed("endpoint_type", 1).since(1),
    fixed("include_fenced_brokers", 1).since(2),
];
pub(super) const LIST_CONFIG_RESOURCES: &[Field] = &[numbers("resource_types", 1).since(1)];
pub(super) const DESCRIBE_LOG_DIRS: &[Field] = &[list("topics", &[text("topic"), numbers("partitions", 4)])];
pub(super) const OFFSET_FOR_LEADER_EPOCH: &[Field] = &[
    fixed("replica_id", 4).since(3),
    list(
        "topics",
        &[
            text("topic"),
            list(
                "partitions",
                &[fixed("partition", 4), fixed("current_leader_epoch", 4), fixed("leader_epoch", 4)],
            ),
        ],
    ),
];
pub(super) const SASL_HANDSHAKE: &[Field] = &[text("mechanism")];
pub(super) const SASL_AUTHENTICATE: &[Field] = &[blob("auth_bytes")];
pub(super) const DESCRIBE_ACLS: &[Field] = &[
    fixed("resource_type_filter", 1),
    text("resource_name_filter"),
    fixed("pattern_type_filter", 1),
    text("principal_filter"),
    text("host_filter"),
    fixed("operation", 1),
    fixed("permission_type", 1),
];
pub(super) const CREATE_ACLS: &[Field] = &[list(
    "creations",
    &[
        fixed("resource_type", 1),
        text("resource_name"),
        fixed("resource_pattern_type", 1),
        text("principal"),
        text("host"),
        fixed("operation", 1),
        fixed("permission_type", 1),
    ],
)];
pub(super) const DELETE_ACLS: &[Field] = &[list(
    "filters",
    &[
        fixed("resource_type_filter", 1),
        text("resource_name_filter"),
        fixed("pattern_type_filter", 1),
        text("principal_filter"),
        text("host_filter"),
        fixed("operation", 1),
        fixed("permission_type", 1),
    ],
)];
pub(super) const DESCRIBE_USER_SCRAM_CREDENTIALS: &[Field] = &[list("users", &[text("name")])];
pub(super) const ALTER_USER_SCRAM_CREDENTIALS: &[Field] = &[
    list("deletions", &[text("name"), fixed("mechanism", 1)]),
    list(
        "upsertions",
        &[text("name"), fixed("mechanism", 1), fixed("iterations", 4), blob("salt"), blob("salted_password")],
    ),
];
pub(super) const ELECT_LEADERS: &[Field] = &[
    fixed("election_type", 1).since(1),
    list("topic_partitions", &[text("topic"), numbers("partitions", 4)]),
    fixed("timeout_ms", 4),
];
pub(super) const ALTER_PARTITION_REASSIGNMENTS: &[Field] = &[
    fixed("timeout_ms", 4),
    fixed("allow_replication_factor_change", 1).since(1),
    list(
        "topics",
        &[text("name"), list("partitions", &[fixed("partition_index", 4), numbers("replicas", 4)])],
    ),
];
pub(super) const LIST_PARTITION_REASSIGNMENTS: &[Field] =
    &[fixed("timeout_ms", 4), list("topics", &[text("name"), numbers("partition_indexes", 4)])];
pub(super) const DESCRIBE_QUORUM: &[Field] =
    &[list("topics", &[text("topic_name"), list("partitions", &[fixed("partition_index", 4)])])];
pub(super) const UPDATE_FEATURES: &[Field] = &[
    fixed("timeout_ms", 4),
    list(
        "feature_updates",
        &[
            text("feature"),
            fixed("max_version_level", 2),
            fixed("allow_downgrade", 1).until(0),
            fixed("upgrade_type", 1).since(1),
        ],
    ),
    fixed("validate_only", 1).since(1),
];
