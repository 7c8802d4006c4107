//! The broker's settings: one typed tree, validated once. An invalid value is rejected, never adjusted.

mod consumer_groups;
mod listener;
mod memory;
pub(crate) mod security;
mod transactions;

use std::net::SocketAddr;
use std::path::PathBuf;

use serde::{Deserialize, Serialize};
use thalweg::config::AUTO;
use thalweg::internal::auto::{self, Auto};
use thalweg::internal::memory::{Fit, Memory};
use thalweg_cluster::config::ClusterConfig;
use thalweg_cluster::node::NodeError;
use thalweg_remote::internal::redact;
use thalweg_remote::store::RetryConfig;
use thalweg_remote::tier::TierConfig;

use crate::settings::Settings;

pub(crate) use consumer_groups::ConsumerGroupsConfig;
pub(crate) use listener::host_and_port;
pub(crate) use memory::{CONNECTION_BYTES, FRAME_BYTES_DEFAULT, PARTITION_BYTES, PRODUCER_BYTES, Shares};
pub use security::FirstUser;
pub(crate) use security::{OAuthConfig, SecurityConfig};
pub use thalweg::config::BATCH_BYTES_DEFAULT;
pub(crate) use transactions::TransactionsConfig;

/// A setting that cannot work, named by its path in the tree.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("{key}={value}: {rule}")]
pub struct ConfigError {
    /// Path of the setting, such as `limits.frame_bytes_max`.
    pub key: String,
    /// The value given.
    pub value: String,
    /// What it must satisfy.
    pub rule: String,
}

impl ConfigError {
    /// Names a setting, its value and the rule it breaks. Secrets in the value are hidden.
    pub(crate) fn new(key: impl Into<String>, value: impl ToString, rule: impl Into<String>) -> ConfigError {
        let key = key.into();
        ConfigError { value: redact::setting(&key, &value.to_string()), key, rule: rule.into() }
    }
}

/// All settings of a broker. The sizes that bound memory are [`AUTO`] until they are set, and the start then
/// chooses them to fit the memory limit.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
#[serde(default, deny_unknown_fields)]
#[non_exhaustive]
pub struct BrokerConfig {
    /// The broker id. In a cluster it is unique, and fixed once the node has joined.
    pub node_id: i32,
    /// The number of threads that serve clients. If unset, there is one for every two cores.
    pub client_threads: Option<u32>,
    /// The directory in which `thalweg backup` creates backups. Without one, the broker refuses that command.
    pub backup_dir: Option<PathBuf>,
    /// Where clients connect. The default is one plaintext listener on loopback.
    pub listeners: Vec<ListenerConfig>,
    /// The HTTP port for metrics, health checks and the status page.
    pub admin: AdminConfig,
    /// Limits on connections, requests and responses.
    pub limits: LimitsConfig,
    /// The creation of topics.
    pub topics: TopicDefaults,
    /// Defaults for the settings that topics do not set. One that is omitted keeps its stored value.
    #[serde(skip)]
    pub topic_defaults: Settings,
    /// Consumer groups.
    pub groups: GroupsConfig,
    /// The timing of groups that use the consumer protocol.
    pub consumer_groups: ConsumerGroupsConfig,
    /// The bounds of the transaction coordinator.
    pub transactions: TransactionsConfig,
    /// Authorization, users and sessions.
    pub security: SecurityConfig,
    /// The object store for tiered, hybrid and diskless topics.
    pub store: StoreConfig,
    /// Uploads to the store, reads from it, and its maintenance.
    pub tier: TierConfig,
    /// The cluster, if the broker is a node of one.
    pub cluster: ClusterConfig,
    /// The log engine: its directory, memory, disk and threads.
    pub engine: thalweg::Config,
    /// The memory limit to which the `auto` sizes were fitted.
    #[serde(skip)]
    pub(crate) fitted_to: Memory,
}

impl Default for BrokerConfig {
    fn default() -> BrokerConfig {
        let mut engine = thalweg::Config::default();
        // Topic names take up to 249 bytes; the partition's number and a prefix come on top.
        engine.limits.name_bytes_max = 300;
        engine.limits.batch_bytes_max = u32::AUTO;
        BrokerConfig {
            node_id: 1,
            client_threads: None,
            backup_dir: None,
            listeners: vec![ListenerConfig::default()],
            admin: AdminConfig::default(),
            limits: LimitsConfig::default(),
            topics: TopicDefaults::default(),
            topic_defaults: Settings::default(),
            groups: GroupsConfig::default(),
            consumer_groups: ConsumerGroupsConfig::default(),
            transactions: TransactionsConfig::default(),
            security: SecurityConfig::default(),
            store: StoreConfig::default(),
            tier: TierConfig::default(),
            cluster: ClusterConfig::default(),
            engine,
            fitted_to: Memory::UNLIMITED,
        }
    }
}

/// The object store.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default, deny_unknown_fields)]
pub struct StoreConfig {
    /// The object store: `s3://bucket/prefix`, `gs://…`, `azblob://…` or `file:///path`. Each single broker
    /// or cluster needs its own location, which the nodes of a cluster share.
    pub url: Option<String>,
    /// Timeouts, retries and concurrency of the requests to the store.
    pub requests: RetryConfig,
    /// The etcd members that hold the upload lease, as `http://host:2379`. It needs the feature `etcd`, and
    /// is refused in a cluster. Without it, the directory's lock and the store keep other brokers out.
    pub etcd: Vec<String>,
}

/// One address that clients connect to.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default, deny_unknown_fields)]
pub struct ListenerConfig {
    /// The address on which clients connect. Port 0 picks a free port.
    pub address: SocketAddr,
    /// The `host:port` that clients are told to connect to. It defaults to `address`, and is required if that
    /// is `0.0.0.0` or `[::]`.
    pub advertised: Option<String>,
    /// The certificate and key. Without them, the listener is plaintext.
    pub tls: Option<TlsConfig>,
    /// Whether clients must log in with SASL.
    pub authentication: bool,
    /// The listener's name: 1 to 64 letters, digits, `-` or `_`. The nodes of a cluster match their listeners
    /// by name, so it tells apart those with the same security settings.
    pub name: Option<String>,
}

impl Default for ListenerConfig {
    fn default() -> ListenerConfig {
        ListenerConfig {
            address: SocketAddr::from(([127, 0, 0, 1], 9092)),
            advertised: None,
            tls: None,
            authentication: false,
            name: None,
        }
    }
}

/// A listener's TLS files. New connections use new files a few seconds after they change.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct TlsConfig {
    /// A PEM file with the certificate chain, which turns on TLS. It is reloaded soon after it changes.
    pub certificate: PathBuf,
    /// A PEM file with the private key.
    pub key: PathBuf,
    /// A PEM file with the CA certificates for mutual TLS. Clients then need a certificate. Its subject is
    /// their principal, such as `User:CN=billing,O=Example`, unless they also log in with SASL.
    #[serde(default)]
    pub client_ca: Option<PathBuf>,
}

/// The admin port.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default, deny_unknown_fields)]
pub struct AdminConfig {
    /// Whether the broker serves metrics, health checks and the status page over HTTP.
    pub enabled: bool,
    /// The address of the status page and the metrics. It has no authentication, so keep it on loopback or
    /// behind a proxy. Port 0 picks a free port.
    pub address: SocketAddr,
}

impl Default for AdminConfig {
    fn default() -> AdminConfig {
        AdminConfig { enabled: true, address: SocketAddr::from(([127, 0, 0, 1], 9644)) }
    }
}

/// Limits that keep one client from exhausting the broker.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default, deny_unknown_fields)]
pub struct LimitsConfig {
    /// The most connections on all listeners together. Ten thousand idle ones take about 100 MB. `auto` is
    /// 20,000, or fewer under a memory limit.
    #[serde(with = "auto")]
    pub connections_max: u32,
    /// The largest request. `auto` is 100 MiB, or as much as `requests_bytes_max` holds.
    #[serde(with = "auto")]
    pub frame_bytes_max: u32,
    /// The largest request before authentication.
    pub unauthenticated_frame_bytes_max: u32,
    /// The request bytes in progress per connection. One request is always allowed, and each further one
    /// counts 2 KiB more than its size.
    pub connection_bytes_max: u32,
    /// The memory for all requests. Above it, the broker reads only one request of 64 KiB per connection. It
    /// must exceed both frame limits by at least 4 bytes. `auto` is 512 MiB, or less under a memory limit.
    #[serde(with = "auto")]
    pub requests_bytes_max: u64,
    /// The most Produce requests in flight per connection. By default only `connection_bytes_max` bounds
    /// them, because a client may send thousands of small ones during one upload to an object store.
    pub produce_in_flight_max: u32,
    /// The largest Fetch response, whatever the client asks for. A larger first batch is still sent.
    pub fetch_bytes_max: u32,
    /// The memory for all unsent responses. Three quarters are for fetched records, and the rest for other
    /// responses over 64 KiB. Without a memory limit, fetched batches over 2 MiB may take as much again.
    /// `auto` is 512 MiB, or less under a memory limit.
    #[serde(with = "auto")]
    pub responses_bytes_max: u64,
    /// The most partitions of all topics together, in a cluster too. More are refused, but existing ones are
    /// served. `auto` is unlimited, or as many as fit a memory limit.
    #[serde(with = "auto")]
    pub partitions_max: u32,
    /// The most idempotent producers, counted once for each replica that they have written to. New ones then
    /// replace the longest idle ones, or get a retriable error while none is idle. `auto` is a million, or
    /// fewer under a memory limit.
    #[serde(with = "auto")]
    pub producers_max: u32,
    /// How long a producer must have been silent to make room for another. It must exceed the clients'
    /// `delivery.timeout.ms`, because a later retry may be stored twice.
    pub producer_idle_min_ms: u64,
    /// The time without a request after which the broker closes a connection.
    pub idle_ms: u64,
    /// The timeout for finishing a request, for authenticating, and for a client that stops reading a
    /// response with reserved memory. A large response without records must be read at 16 MiB in this time.
    /// Under a memory limit, a stalled client has only 2 s while others wait for its memory.
    pub client_timeout_ms: u64,
}

impl Default for LimitsConfig {
    fn default() -> LimitsConfig {
        LimitsConfig {
            connections_max: u32::AUTO,
            frame_bytes_max: u32::AUTO,
            unauthenticated_frame_bytes_max: 16 << 10,
            connection_bytes_max: 32 << 20,
            requests_bytes_max: AUTO,
            produce_in_flight_max: u32::MAX,
            fetch_bytes_max: 16 << 20,
            responses_bytes_max: AUTO,
            partitions_max: u32::AUTO,
            producers_max: u32::AUTO,
            // By default librdkafka retries for five minutes and Java for two, and a request may be delayed.
            producer_idle_min_ms: 360_000,
            idle_ms: 600_000,
            client_timeout_ms: 30_000,
        }
    }
}

/// The creation of topics.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default, deny_unknown_fields)]
pub struct TopicDefaults {
    /// The partition count of a new topic whose creator gives none.
    pub partitions: u32,
    /// Whether the broker creates a topic when a client first asks for it, as Kafka does.
    pub auto_create: bool,
    /// The most partitions in a topic.
    pub partitions_max: u32,
}

impl Default for TopicDefaults {
    fn default() -> TopicDefaults {
        TopicDefaults { partitions: 1, auto_create: true, partitions_max: 10_000 }
    }
}

/// Consumer groups.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default, deny_unknown_fields)]
pub struct GroupsConfig {
    /// The shortest session timeout that a member may request.
    pub session_timeout_min_ms: u32,
    /// The longest session timeout that a member may request.
    pub session_timeout_max_ms: u32,
    /// How long a new classic group waits for more members. Kafka waits 3 s.
    pub initial_rebalance_delay_ms: u32,
    /// The most members in a group.
    pub members_max: u32,
    /// The most groups that have members or committed offsets.
    pub groups_max: u32,
    /// The memory for one group's member metadata, assignments and ids.
    pub group_bytes_max: u64,
    /// The memory for all groups: half for members, and half for offsets. Above it, new ones are rejected.
    /// `auto` is 512 MiB, or less under a memory limit.
    #[serde(with = "auto")]
    pub bytes_max: u64,
    /// The longest metadata string of a committed offset, counted in characters as Kafka does.
    pub offset_metadata_bytes_max: u32,
    /// How long a group keeps its offsets once it is empty, or those of a topic that it no longer reads.
    /// A forwarder's position does not expire. `auto` is the value that was last stated, or else 7 days.
    #[serde(with = "auto")]
    pub offsets_retention_ms: u64,
}

impl Default for GroupsConfig {
    fn default() -> GroupsConfig {
        GroupsConfig {
            session_timeout_min_ms: 6_000,
            session_timeout_max_ms: 1_800_000,
            initial_rebalance_delay_ms: 500,
            members_max: 10_000,
            groups_max: 100_000,
            group_bytes_max: 32 << 20,
            bytes_max: AUTO,
            offset_metadata_bytes_max: 4096,
            offsets_retention_ms: AUTO,
        }
    }
}

impl GroupsConfig {
    /// `offsets_retention_ms`, or seven days if no start has stated it.
    pub(crate) fn offsets_retention_or_default_ms(&self) -> u64 {
        self.offsets_retention_ms.explicit().unwrap_or(7 * 86_400_000)
    }
}

impl BrokerConfig {
    /// The part of [`validate`](Self::validate) that needs no other module.
    pub(crate) fn check_values(&self) -> Result<(), ConfigError> {
        if self.node_id < 0 {
            return Err(ConfigError::new("node_id", self.node_id, "must be 0 or more"));
        }
        if self.listeners.is_empty() {
            return Err(ConfigError::new("listeners", "[]", "must have at least one listener"));
        }
        for (index, listener) in self.listeners.iter().enumerate() {
            listener.validate(index)?;
            listener.validate_name(&self.listeners[..index])?;
        }
        let mut usual = self.clone();
        usual.fit(&mut Fit::new(Memory::UNLIMITED), Memory::UNLIMITED);
        for (key, value, least, most) in usual.bounded() {
            if !(least..=most).contains(&value) {
                let rule = match most {
                    u64::MAX => format!("must be at least {least}"),
                    _ => format!("must be {least} to {most}"),
                };
                return Err(ConfigError::new(key, value, rule));
            }
        }
        self.security.validate()?;
        self.consumer_groups.validate()?;
        self.transactions.validate()?;
        if let Err(NodeError::Setting { key, value, rule }) = self.cluster.validate() {
            return Err(ConfigError::new(format!("cluster.{key}"), value, rule));
        }
        if let Some(member) = self.store.etcd.first() {
            let refused = |rule| Err(ConfigError::new("store.etcd", member, rule));
            if !cfg!(feature = "etcd") {
                return refused("requires a binary built with --features etcd");
            } else if self.store.url.is_none() {
                return refused("is used only with tiered storage: also set store.url");
            }
        }
        let requests = self.store.requests.validate();
        requests.map_err(|wrong| {
            ConfigError::new(format!("store.requests.{}", wrong.key), wrong.value, wrong.rule)
        })?;
        let tier = self.tier.validate();
        tier.map_err(|wrong| ConfigError::new(format!("tier.{}", wrong.key), wrong.value, wrong.rule))?;
        self.engine.validate().map_err(|error| ConfigError {
            key: format!("engine.{}", error.key),
            value: error.value,
            rule: error.rule,
        })
    }

    /// Settings with bounds: key, value, least, most.
    fn bounded(&self) -> [(&'static str, u64, u64, u64); 22] {
        const ANY: u64 = u64::MAX;
        const LONGEST: u64 = i32::MAX as u64 - 4; // what fits behind a length of the protocol
        let BrokerConfig { limits, topics, groups, .. } = self;
        let frame = limits.frame_bytes_max.max(limits.unauthenticated_frame_bytes_max);
        [
            ("client_threads", self.client_threads.map_or(1, u64::from), 1, 1024),
            ("limits.connections_max", limits.connections_max.into(), 1, ANY),
            ("limits.frame_bytes_max", limits.frame_bytes_max.into(), 1024, LONGEST),
            (
                "limits.unauthenticated_frame_bytes_max",
                limits.unauthenticated_frame_bytes_max.into(),
                1024,
                LONGEST,
            ),
            // A request that never gets its memory would wait for ever.
            ("limits.requests_bytes_max", limits.requests_bytes_max, u64::from(frame) + 4, ANY),
            ("limits.produce_in_flight_max", limits.produce_in_flight_max.into(), 1, ANY),
            ("limits.fetch_bytes_max", limits.fetch_bytes_max.into(), 1, LONGEST),
            ("limits.partitions_max", limits.partitions_max.into(), 1, ANY),
            ("limits.producers_max", limits.producers_max.into(), 1, ANY),
            ("limits.producer_idle_min_ms", limits.producer_idle_min_ms, 1, 86_400_000),
            ("limits.idle_ms", limits.idle_ms, 1, ANY),
            ("limits.client_timeout_ms", limits.client_timeout_ms, 1, ANY),
            ("topics.partitions_max", topics.partitions_max.into(), 1, i32::MAX as u64),
            ("topics.partitions", topics.partitions.into(), 1, topics.partitions_max.into()),
            ("groups.session_timeout_min_ms", groups.session_timeout_min_ms.into(), 1, ANY),
            (
                "groups.session_timeout_max_ms",
                groups.session_timeout_max_ms.into(),
                groups.session_timeout_min_ms.into(),
                ANY,
            ),
            ("groups.members_max", groups.members_max.into(), 1, ANY),
            ("groups.groups_max", groups.groups_max.into(), 1, ANY),
            ("groups.group_bytes_max", groups.group_bytes_max, 1024, 1 << 30),
            ("groups.bytes_max", groups.bytes_max, 1 << 20, ANY),
            ("groups.offset_metadata_bytes_max", groups.offset_metadata_bytes_max.into(), 0, 32_767),
            ("groups.offsets_retention_ms", groups.offsets_retention_ms, 1, ANY),
        ]
    }
}
