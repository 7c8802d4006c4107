//! The broker's settings: one typed tree, validated once, refused rather than repaired.

mod batch_limit;

use std::net::{IpAddr, SocketAddr};
use std::path::PathBuf;

use serde::{Deserialize, Serialize};
use thalweg_remote::redact;
use thalweg_remote::store::RetryConfig;
use thalweg_remote::tier::TierConfig;

use batch_limit::BATCH_BYTES_DEFAULT;

pub use batch_limit::fit_batch_limit;

/// Kafka's `socket.request.max.bytes`. A smaller limit would disconnect a producer that Kafka tells
/// MESSAGE_TOO_LARGE.
const FRAME_BYTES_DEFAULT: u32 = 100 << 20;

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
    pub fn new(key: impl Into<String>, value: impl ToString, rule: impl Into<String>) -> ConfigError {
        let key = key.into();
        ConfigError { value: redact::setting(&key, &value.to_string()), key, rule: rule.into() }
    }
}

/// Everything a broker can be told.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
#[serde(default, deny_unknown_fields)]
pub struct BrokerConfig {
    /// This broker's number in the cluster; clients see it in metadata.
    pub node_id: i32,
    /// Threads that serve clients. One for every two cores if it is not set.
    pub client_threads: Option<u32>,
    /// Where clients connect. One, without encryption, on loopback: nothing is open to others unless asked.
    pub listeners: Vec<ListenerConfig>,
    /// Metrics, health and the web page.
    pub admin: AdminConfig,
    /// Bounds on what clients may take.
    pub limits: LimitsConfig,
    /// What a new topic gets if its creator does not say.
    pub topics: TopicDefaults,
    /// Consumer groups.
    pub groups: GroupsConfig,
    /// Who may do what.
    pub security: SecurityConfig,
    /// The object store that topics with `remote.storage.enable` go to.
    pub store: StoreConfig,
    /// How they get there, and back.
    pub tier: TierConfig,
    /// The engine below: its directory, memory, disk and threads.
    pub engine: thalweg::Config,
}

impl Default for BrokerConfig {
    fn default() -> BrokerConfig {
        let mut engine = thalweg::Config::default();
        // Topic names take up to 249 bytes; the partition's number and a prefix come on top.
        engine.limits.name_bytes_max = 300;
        engine.limits.batch_bytes_max = BATCH_BYTES_DEFAULT;
        BrokerConfig {
            node_id: 1,
            client_threads: None,
            listeners: vec![ListenerConfig::default()],
            admin: AdminConfig::default(),
            limits: LimitsConfig::default(),
            topics: TopicDefaults::default(),
            groups: GroupsConfig::default(),
            security: SecurityConfig::default(),
            store: StoreConfig::default(),
            tier: TierConfig::default(),
            engine,
        }
    }
}

/// Where the history of topics is kept.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default, deny_unknown_fields)]
pub struct StoreConfig {
    /// `s3://bucket/prefix`, `gs://…`, `azblob://…` or `file:///path`. If it is not set, topics stay on disk.
    /// Each single broker or cluster needs its own location, which the nodes of a cluster share.
    pub url: Option<String>,
    /// How long it is waited for, and how hard it may be pressed.
    pub requests: RetryConfig,
    /// Members of an etcd, as `http://host:2379`: uploads then need a lease there, and say there how far they
    /// are. None: the lock of the data directory and the store itself keep other brokers out.
    pub etcd: Vec<String>,
}

/// One address that clients connect to.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default, deny_unknown_fields)]
pub struct ListenerConfig {
    /// Address and port to bind. 9092 is Kafka's; port 0 takes a free one.
    pub address: SocketAddr,
    /// `host:port` that clients of this listener are told to use. The bound address if none: not
    /// possible where that is `0.0.0.0` or `[::]`.
    pub advertised: Option<String>,
    /// Certificate and key; without them the listener speaks plain text.
    pub tls: Option<TlsConfig>,
    /// Whether clients must say who they are (SASL) before anything else.
    pub authentication: bool,
}

impl Default for ListenerConfig {
    fn default() -> ListenerConfig {
        ListenerConfig {
            address: SocketAddr::from(([127, 0, 0, 1], 9092)),
            advertised: None,
            tls: None,
            authentication: false,
        }
    }
}

/// What a listener needs to speak TLS. New connections use new files a few seconds after they change.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct TlsConfig {
    /// PEM file with the certificate, and those that lead to its root.
    pub certificate: PathBuf,
    /// PEM file with its private key.
    pub key: PathBuf,
    /// PEM file with the roots of clients' certificates: if given, clients must have one. Who does not log
    /// in besides is the user that its subject names, as `User:CN=billing,O=Example`.
    #[serde(default, alias = "client_ca")]
    pub client_roots: Option<PathBuf>,
}

/// The port for people and monitoring.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default, deny_unknown_fields)]
pub struct AdminConfig {
    /// Whether there is one.
    pub enabled: bool,
    /// Address and port to bind; port 0 takes a free one. It has no authentication: keep it on loopback, or
    /// behind something that has.
    pub address: SocketAddr,
}

impl Default for AdminConfig {
    fn default() -> AdminConfig {
        AdminConfig { enabled: true, address: SocketAddr::from(([127, 0, 0, 1], 9644)) }
    }
}

/// Bounds on what clients may take, so that none can take it from the others.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default, deny_unknown_fields)]
pub struct LimitsConfig {
    /// Connections at once, all listeners together. Ten thousand idle ones cost about 100 MB.
    pub connections_max: u32,
    /// Largest request, bytes. The default is Kafka's, 100 MiB, or as much as `requests_bytes_max`
    /// allows.
    pub frame_bytes_max: u32,
    /// Largest request before a client has said who it is, bytes. A SASL exchange takes a few hundred.
    pub unauthenticated_frame_bytes_max: u32,
    /// Bytes of requests that one connection may have in the broker at once. It is not read from beyond that.
    pub connection_bytes_max: u32,
    /// Bytes of requests of all connections. None is read from beyond that, except that each may have one
    /// request of 64 KiB on top.
    pub requests_bytes_max: u64,
    /// Produce requests of one connection in flight at once. By default only `connection_bytes_max` bounds
    /// them: a client may send thousands of small ones during one upload to an object store.
    pub produce_in_flight_max: u32,
    /// Largest answer to a fetch, bytes, whatever the client asks for. A first batch that is larger goes
    /// whole.
    pub fetch_bytes_max: u32,
    /// Bytes of unsent responses, of all connections together. Three quarters are for fetched records, and
    /// the rest for other responses over 64 KiB. Batches over 2 MiB may take the whole limit again. See
    /// `docs/memory.md`.
    #[serde(alias = "responses_bytes_max")]
    pub answers_bytes_max: u64,
    /// A connection without a request for so long is closed, ms. Ten minutes, as in Kafka: clients expect it.
    pub idle_ms: u64,
    /// Timeout for finishing a request and for authenticating, ms. A connection is also closed if its
    /// response holds reserved memory and the client reads nothing for so long.
    #[serde(alias = "client_timeout_ms")]
    pub slow_ms: u64,
}

impl Default for LimitsConfig {
    fn default() -> LimitsConfig {
        LimitsConfig {
            connections_max: 20_000,
            frame_bytes_max: FRAME_BYTES_DEFAULT,
            unauthenticated_frame_bytes_max: 16 << 10,
            connection_bytes_max: 32 << 20,
            requests_bytes_max: 512 << 20,
            produce_in_flight_max: u32::MAX,
            fetch_bytes_max: 16 << 20,
            answers_bytes_max: 512 << 20,
            idle_ms: 600_000,
            slow_ms: 30_000,
        }
    }
}

impl LimitsConfig {
    /// The largest request. The default of `frame_bytes_max` yields to a smaller `requests_bytes_max`.
    pub(crate) fn request_bytes_max(&self) -> u32 {
        match self.frame_bytes_max {
            FRAME_BYTES_DEFAULT => {
                self.requests_bytes_max.saturating_sub(4).min(FRAME_BYTES_DEFAULT.into()) as u32
            }
            given => given,
        }
    }
}

/// What a new topic gets.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default, deny_unknown_fields)]
pub struct TopicDefaults {
    /// Partitions, where the creator asks for -1 (KIP-464).
    pub partitions: u32,
    /// Whether a topic comes into being when a client asks for its metadata. Kafka's default; a client
    /// can refuse it for itself.
    pub auto_create: bool,
    /// Most partitions of one topic.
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
    /// Shortest session timeout that a member may ask for, ms. Kafka's bounds, which clients know.
    pub session_timeout_min_ms: u32,
    /// Longest session timeout, ms.
    pub session_timeout_max_ms: u32,
    /// How long a new group waits for more members before its first assignment, ms. 3 s in Kafka, where
    /// joining costs more; here a lone consumer should not wait that long.
    pub initial_rebalance_delay_ms: u32,
    /// Most members of a group.
    pub members_max: u32,
    /// Most groups, with members or with committed offsets.
    pub groups_max: u32,
    /// Most memory that the members of one group may take, bytes, by what they say of themselves and are
    /// assigned, and ids that were given out. The leader gets most of it in one answer.
    pub group_bytes_max: u64,
    /// Most memory that all groups may take for what clients told them, bytes: members and what they are
    /// assigned and ids that were given out have half of it, committed offsets the other. Without it a
    /// hundred thousand groups could each take `group_bytes_max`.
    pub bytes_max: u64,
    /// Longest text beside a committed offset, bytes. Kafka's bound, which some tools fill.
    pub offset_metadata_bytes_max: u32,
    /// Committed offsets of a group without members are kept for so long, ms. A week, as in Kafka.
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
            bytes_max: 512 << 20,
            offset_metadata_bytes_max: 4096,
            offsets_retention_ms: 7 * 86_400_000,
        }
    }
}

/// Who may do what.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default, deny_unknown_fields)]
pub struct SecurityConfig {
    /// Whether access lists are looked at. Without them everybody who can connect may do everything; with
    /// them, who is in none may do nothing.
    pub authorization: bool,
    /// Users that may do everything, as `User:name`. A client with a certificate and no login has its
    /// subject for a name, as `User:CN=billing,O=Example`.
    pub super_users: Vec<String>,
    /// A user to begin with, made once.
    pub first_user: Option<FirstUser>,
    /// Whether remote clients may use SASL/PLAIN and OAUTHBEARER without TLS, which exposes their passwords
    /// and tokens. With TLS or on loopback they always may.
    pub plain_without_tls: bool,
    /// A client has to log in again after so long, ms; most libraries do it by themselves (KIP-368). 0, as in
    /// Kafka: a login is good for as long as its connection.
    pub session_lifetime_ms: u64,
}

/// The user that a broker begins with, with which an operator creates the others. It is created at the
/// start if there is no user at all. After that only its stored password counts: change it as any other's,
/// and remove the file. If all passwords are lost, open a listener on loopback without `authentication`, with
/// `User:ANONYMOUS` in `super_users`, and set new ones there.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct FirstUser {
    /// His name, without `User:`. With `authorization` he must be in `super_users`.
    pub name: String,
    /// File whose one line is his password. A file, for settings and environments are seen by many.
    pub password_file: PathBuf,
}

impl SecurityConfig {
    fn validate(&self) -> Result<(), ConfigError> {
        for (index, name) in self.super_users.iter().enumerate() {
            if name.strip_prefix("User:").is_none_or(str::is_empty) {
                let rule = "must have the form User:NAME, as in ACLs";
                return Err(ConfigError::new(format!("security.super_users[{index}]"), name, rule));
            }
        }
        let Some(first) = &self.first_user else { return Ok(()) };
        let refused = |rule| Err(ConfigError::new("security.first_user.name", &first.name, rule));
        if !crate::session::is_user_name(&first.name) {
            return refused("must have 1 to 255 bytes and no control characters");
        }
        let is_super =
            self.super_users.iter().any(|name| name.strip_prefix("User:") == Some(first.name.as_str()));
        if self.authorization && !is_super {
            return refused(
                "must also be in security.super_users, or this user could not create other users",
            );
        }
        Ok(())
    }
}

impl BrokerConfig {
    /// Checks every setting and their relations.
    ///
    /// # Errors
    /// [`ConfigError`] naming the first setting that cannot work.
    pub fn validate(&self) -> Result<(), ConfigError> {
        if self.node_id < 0 {
            return Err(ConfigError::new("node_id", self.node_id, "must be 0 or more"));
        }
        if self.listeners.is_empty() {
            return Err(ConfigError::new("listeners", "[]", "must have at least one listener"));
        }
        for (index, listener) in self.listeners.iter().enumerate() {
            listener.validate(index)?;
        }
        for (key, value, least, most) in self.bounded() {
            if !(least..=most).contains(&value) {
                let rule = match most {
                    u64::MAX => format!("must be at least {least}"),
                    _ => format!("must be {least} to {most}"),
                };
                return Err(ConfigError::new(key, value, rule));
            }
        }
        self.security.validate()?;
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
    fn bounded(&self) -> [(&'static str, u64, u64, u64); 19] {
        const ANY: u64 = u64::MAX;
        const LONGEST: u64 = i32::MAX as u64 - 4; // what fits behind a length of the protocol
        let BrokerConfig { limits, topics, groups, .. } = self;
        let frame = limits.request_bytes_max().max(limits.unauthenticated_frame_bytes_max);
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
            ("limits.idle_ms", limits.idle_ms, 1, ANY),
            ("limits.client_timeout_ms", limits.slow_ms, 1, ANY),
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

impl ListenerConfig {
    fn validate(&self, index: usize) -> Result<(), ConfigError> {
        let key = |name: &str| format!("listeners[{index}].{name}");
        if self.address.ip().is_unspecified() && self.advertised.is_none() {
            let rule = "clients cannot connect to a wildcard address: also set `advertised` to \
                this broker's host:port";
            return Err(ConfigError::new(key("address"), self.address, rule));
        }
        let Some(advertised) = &self.advertised else { return Ok(()) };
        match host_and_port(advertised) {
            Some(_) => Ok(()),
            None => Err(ConfigError::new(
                key("advertised"),
                advertised,
                "must be the host:port that clients connect to",
            )),
        }
    }
}

/// What `host:port` tells clients, an IPv6 address without its brackets. None if they can't reach that.
pub(crate) fn host_and_port(text: &str) -> Option<(String, u16)> {
    let (host, port) = text.rsplit_once(':')?;
    let port = port.parse().ok().filter(|port| *port > 0)?;
    let bare = host.strip_prefix('[').and_then(|host| host.strip_suffix(']')).unwrap_or(host);
    let is_reached = match bare.parse::<IpAddr>() {
        Ok(ip) => !ip.is_unspecified(),
        // Kafka's `PLAINTEXT://` or another port would become part of the name.
        Err(_) => !host.is_empty() && !host.contains(['/', ':', '[']),
    };
    is_reached.then(|| (bare.to_owned(), port))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn clients_are_told_an_address_that_they_can_reach() {
        let told = |text| host_and_port(text).map(|(host, port)| format!("{host} {port}"));
        assert_eq!(told("broker.example:9092").as_deref(), Some("broker.example 9092"));
        assert_eq!(told("[2001:db8::1]:9092").as_deref(), Some("2001:db8::1 9092"));
        for wrong in [
            "broker.example",
            "broker.example:0",
            "broker.example:9092:9092",
            "PLAINTEXT://broker.example:9092",
            ":9092",
            "0.0.0.0:9092",
            "[::]:9092",
            ":::9092",
        ] {
            assert_eq!(told(wrong), None, "{wrong}");
        }
        let everywhere = SocketAddr::from(([0, 0, 0, 0], 9092));
        let mut listener = ListenerConfig { address: everywhere, ..ListenerConfig::default() };
        assert_eq!(listener.validate(0).unwrap_err().key, "listeners[0].address");
        listener.advertised = Some("broker.example:9092".into());
        assert_eq!(listener.validate(0), Ok(()));
    }
}
