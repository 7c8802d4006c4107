//! Apache Kafka's names for broker settings, and what to set here instead.

/// What corresponds to one of Kafka's settings.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Equivalent {
    /// A setting of the broker.
    Setting(&'static str),
    /// The default of this topic setting.
    Topic(&'static str),
    /// Nothing, for this reason.
    Nothing(&'static str),
}

const SETTINGS: [(&str, &str); 44] = [
    ("advertised.listeners", "listeners.0.advertised"),
    ("allow.everyone.if.no.acl.found", "security.authorization"),
    ("authorizer.class.name", "security.authorization"),
    ("auto.create.topics.enable", "topics.auto_create"),
    ("broker.id", "node_id"),
    ("connections.max.idle.ms", "limits.idle_ms"),
    ("connections.max.reauth.ms", "security.session_lifetime_ms"),
    ("fetch.max.bytes", "limits.fetch_bytes_max"),
    ("group.consumer.heartbeat.interval.ms", "consumer_groups.heartbeat_interval_ms"),
    ("group.consumer.session.timeout.ms", "consumer_groups.session_timeout_ms"),
    ("group.initial.rebalance.delay.ms", "groups.initial_rebalance_delay_ms"),
    ("group.max.session.timeout.ms", "groups.session_timeout_max_ms"),
    ("group.max.size", "groups.members_max"),
    ("group.min.session.timeout.ms", "groups.session_timeout_min_ms"),
    ("listener.security.protocol.map", "listeners.0.authentication"),
    ("listeners", "listeners.0.address"),
    ("log.dir", "engine.data_dir"),
    ("log.dirs", "engine.data_dir"),
    ("log.retention.check.interval.ms", "engine.segment.check_interval_ms"),
    ("max.connections", "limits.connections_max"),
    ("node.id", "node_id"),
    ("num.io.threads", "engine.shards"),
    ("num.network.threads", "client_threads"),
    ("num.partitions", "topics.partitions"),
    ("offset.metadata.max.bytes", "groups.offset_metadata_bytes_max"),
    ("offsets.retention.minutes", "groups.offsets_retention_ms"),
    ("queued.max.request.bytes", "limits.requests_bytes_max"),
    ("remote.log.storage.system.enable", "store.url"),
    ("sasl.enabled.mechanisms", "listeners.0.authentication"),
    ("sasl.oauthbearer.clock.skew.seconds", "security.oauth.clock_skew_ms"),
    ("sasl.oauthbearer.expected.audience", "security.oauth.audience"),
    ("sasl.oauthbearer.expected.issuer", "security.oauth.issuer"),
    ("sasl.oauthbearer.jwks.endpoint.refresh.ms", "security.oauth.jwks_refresh_ms"),
    ("sasl.oauthbearer.jwks.endpoint.url", "security.oauth.jwks_url"),
    ("sasl.oauthbearer.sub.claim.name", "security.oauth.principal_claim"),
    ("socket.request.max.bytes", "limits.frame_bytes_max"),
    ("ssl.client.auth", "listeners.0.tls.client_ca"),
    ("ssl.keystore.key", "listeners.0.tls.key"),
    ("ssl.keystore.location", "listeners.0.tls.certificate"),
    ("ssl.principal.mapping.rules", "security.principal_mapping_rules"),
    ("ssl.truststore.location", "listeners.0.tls.client_ca"),
    ("super.users", "security.super_users"),
    ("transaction.max.timeout.ms", "transactions.timeout_max_ms"),
    ("transactional.id.expiration.ms", "transactions.id_retention_ms"),
];

/// Kafka's broker-wide defaults in other units than the topic setting's.
const TOPIC_DEFAULTS: [(&str, &str); 3] = [
    ("log.retention.hours", "retention.ms"),
    ("log.retention.minutes", "retention.ms"),
    ("log.roll.hours", "segment.ms"),
];

/// Parts of the names of settings for a cluster.
const CLUSTER: [&str; 6] = ["replica", "controller.", "zookeeper.", "inter.broker.", "process.roles", ".isr"];

/// Looks up a name in Kafka's spelling, or in that of a variable: `num.partitions`, `NUM_PARTITIONS`.
pub(super) fn equivalent(name: &str) -> Option<Equivalent> {
    let name = name.to_lowercase().replace("__", ".").replace(['_', '-'], ".");
    let find = |table: &[(&str, &'static str)]| table.iter().find(|row| row.0 == name).map(|row| row.1);
    let topic_setting = || {
        let mut settings = thalweg_broker::topics::defaultable_settings();
        settings.find(|(topic, broker)| name == *topic || name == *broker).map(|(topic, _)| topic)
    };
    let cluster = CLUSTER.iter().any(|part| name.contains(part));
    find(&SETTINGS)
        .map(Equivalent::Setting)
        .or_else(|| find(&TOPIC_DEFAULTS).or_else(topic_setting).map(Equivalent::Topic))
        .or(cluster.then_some(Equivalent::Nothing(
            "a cluster is set up with `thalweg cluster` and the table [cluster]",
        )))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::config::keys::Keys;

    #[test]
    fn every_suggested_setting_exists() {
        let keys = Keys::broker();
        for (kafka, ours) in SETTINGS {
            assert!(keys.example(ours).is_some_and(|example| !example.is_object()), "{kafka}: {ours}");
        }
    }

    #[test]
    fn names_are_found_in_either_spelling() {
        assert_eq!(equivalent("NUM_PARTITIONS"), Some(Equivalent::Setting("topics.partitions")));
        for name in ["log.retention.hours", "log.retention.ms", "retention.ms"] {
            assert_eq!(equivalent(name), Some(Equivalent::Topic("retention.ms")), "{name}");
        }
        assert!(matches!(equivalent("offsets.topic.replication.factor"), Some(Equivalent::Nothing(_))));
        assert_eq!(equivalent("port"), None);
    }
}
