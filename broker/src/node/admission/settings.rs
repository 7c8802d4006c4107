//! The settings that the nodes of a cluster must agree on.

use std::collections::{BTreeMap, BTreeSet};

use serde::Serialize;
use serde::de::DeserializeOwned;
use serde_json::{Value, json};

use crate::config::BrokerConfig;
use crate::node::cluster::with_cluster_defaults;
use crate::recovery::StatedDefaults;
use crate::services::Broker;
use crate::settings::Settings;
use crate::topology::security_protocol;

/// By the name of a setting, or of a table. A table changes as a whole: half of a change, such as a new
/// `cleanup.policy` with the old retention, could delete what no node's configuration does.
pub(super) type Values = BTreeMap<String, Value>;

pub(super) const TOPIC_DEFAULTS: &str = "topic_defaults";
/// Only whether it is set, because nodes may reach one store at different URLs.
pub(super) const STORE: &str = "store.url";
/// Only their security protocols.
pub(super) const LISTENERS: &str = "listeners";
/// A node uses the cluster's value of these. The others are fixed at its start, so it is refused instead.
pub(super) const FOLLOWED: [&str; 7] = [
    TOPIC_DEFAULTS,
    "topics",
    "groups",
    "consumer_groups",
    "transactions",
    "cluster.name",
    "cluster.replication_factor",
];
/// A lower value of these deletes, refuses or endangers records. A negative one is unlimited.
const LIMITS: [&str; 7] = [
    "retention.ms",
    "retention.bytes",
    "delete.retention.ms",
    "min.compaction.lag.ms",
    "max.compaction.lag.ms",
    "max.message.bytes",
    "min.insync.replicas",
];
const SHOWN_CHARS_MAX: usize = 200;

/// A node's own values. They are stored in the metadata log, so they include no secret, URL or path.
pub(super) fn of_node(config: &BrokerConfig) -> Values {
    let BrokerConfig { listeners, topics, groups, security, store, tier, cluster, engine, .. } = config;
    let (oauth, transactions) = (&security.oauth, config.transactions);
    let groups = json!({
        "initial_rebalance_delay_ms": groups.initial_rebalance_delay_ms,
        "members_max": groups.members_max,
        "offset_metadata_bytes_max": groups.offset_metadata_bytes_max,
        "offsets_retention_ms": groups.offsets_retention_or_default_ms(),
        "session_timeout_max_ms": groups.session_timeout_max_ms,
        "session_timeout_min_ms": groups.session_timeout_min_ms,
    });
    let transactions = json!({
        "id_retention_ms": transactions.id_retention_or_default_ms(),
        "timeout_max_ms": transactions.timeout_max_ms,
    });
    let values = [
        (TOPIC_DEFAULTS, json!(with_cluster_defaults(config.topic_defaults.clone()))),
        ("topics", json!(topics)),
        ("groups", groups),
        ("consumer_groups", json!(config.consumer_groups)),
        ("transactions", transactions),
        ("cluster.name", json!(cluster.name)),
        ("cluster.replication_factor", json!(cluster.replication_factor)),
        ("cluster.failure_timeout_ms", json!(cluster.failure_timeout_ms)),
        ("cluster.lag_max_ms", json!(cluster.lag_max_ms)),
        ("engine.limits.batch_bytes_max", json!(engine.limits.batch_bytes_max)),
        ("engine.limits.name_bytes_max", json!(engine.limits.name_bytes_max)),
        (LISTENERS, json!(BTreeSet::from_iter(listeners.iter().map(security_protocol)))),
        ("security.authorization", json!(security.authorization)),
        ("security.super_users", json!(BTreeSet::from_iter(&security.super_users))),
        ("security.plain_without_tls", json!(security.plain_without_tls)),
        ("security.session_lifetime_ms", json!(security.session_lifetime_ms)),
        ("security.principal_mapping_rules", json!(security.principal_mapping_rules)),
        ("security.oauth.issuer", json!(oauth.issuer.as_deref().map(thalweg_remote::internal::redact::text))),
        ("security.oauth.audience", json!(BTreeSet::from_iter(&oauth.audience))),
        ("security.oauth.principal_claim", json!(oauth.principal_claim)),
        ("security.oauth.clock_skew_ms", json!(oauth.clock_skew_ms)),
        (STORE, json!(store.url.is_some())),
        ("tier.gc_grace_ms", json!(tier.gc_grace_ms)),
    ];
    values.into_iter().map(|(name, value)| (name.to_owned(), value)).collect()
}

/// Puts `defaults` among a node's own values.
pub(super) fn set_defaults(values: &mut Values, defaults: &StatedDefaults) {
    values.insert(TOPIC_DEFAULTS.to_owned(), json!(defaults.topic_defaults));
    for (table, field, ms) in [
        ("groups", "offsets_retention_ms", defaults.offsets_retention_ms),
        ("transactions", "id_retention_ms", defaults.id_retention_ms),
    ] {
        if let Some((table, ms)) = values.get_mut(table).zip(ms) {
            table[field] = ms.into();
        }
    }
}

/// Gives the coordinators the cluster's values. The catalog reads its own from the metadata.
pub(super) fn apply(broker: &Broker, agreed: &Values) {
    let Broker { groups, transactions, .. } = broker;
    groups.set_config(overlay(groups.config(), agreed.get("groups")));
    groups.configure(overlay(groups.consumer_config(), agreed.get("consumer_groups")));
    transactions.configure(overlay(transactions.config(), agreed.get("transactions")));
}

fn overlay<T: Serialize + DeserializeOwned>(own: T, agreed: Option<&Value>) -> T {
    let mut table = json!(own);
    for (name, value) in table.as_object_mut().into_iter().flatten() {
        agreed.and_then(|it| it.get(name)).into_iter().for_each(|agreed| value.clone_from(agreed));
    }
    serde_json::from_value(table).unwrap_or(own)
}

/// Changes `chosen` so that it deletes nothing that one of the members' values keeps.
pub(super) fn keep_most(name: &str, chosen: &mut Value, all: &[&Value]) {
    for field in ["offsets_retention_ms", "id_retention_ms"] {
        if let Some((value, longest)) =
            chosen.get_mut(field).zip(all.iter().filter_map(|it| it[field].as_u64()).max())
        {
            *value = longest.into();
        }
    }
    let Some(table) = chosen.as_object_mut().filter(|_| name == TOPIC_DEFAULTS) else { return };
    let built_in = Settings::default();
    let given = |key: &'static str| {
        let values =
            BTreeSet::from_iter(all.iter().map(|it| it[key].as_str().unwrap_or(built_in.value(key))));
        Some(values).filter(|values| values.len() > 1)
    };
    for key in LIMITS {
        let most = given(key).into_iter().flatten().max_by_key(|it| it.parse().unwrap_or(u64::MAX));
        table.extend(most.map(|most| (key.to_owned(), most.into())));
    }
    if let Some(policies) = given("cleanup.policy") {
        let common =
            ["compact", "delete"].into_iter().filter(|one| policies.iter().all(|it| it.contains(one)));
        table.insert("cleanup.policy".to_owned(), Vec::from_iter(common).join(",").into());
    }
}

/// Says how a node's value differs from the cluster's, by the names of the configuration.
pub(super) fn describe(name: &str, own: &Value, agreed: &Value) -> String {
    if let Some((ours, theirs)) = own.as_object().zip(agreed.as_object()) {
        let keys =
            BTreeSet::from_iter(ours.keys().chain(theirs.keys()).filter(|key| own[key] != agreed[key]));
        let one =
            |key: &String| describe(&format!("{name}.{}", key.replace('.', "_")), &own[key], &agreed[key]);
        return Vec::from_iter(keys.into_iter().map(one)).join(", ");
    }
    let show = |value: &Value| match value {
        Value::Bool(true) if name == STORE => "set".to_owned(),
        _ if name == STORE || value.is_null() => "unset".to_owned(),
        _ => value.to_string().chars().take(SHOWN_CHARS_MAX).collect(),
    };
    format!("{name} is {} here and {} in the cluster", show(own), show(agreed))
}
