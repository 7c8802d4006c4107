//! The settings of a node of a cluster.

use std::collections::BTreeSet;
use std::net::{IpAddr, SocketAddr};
use std::path::PathBuf;
use std::time::Duration;

use serde::{Deserialize, Serialize};
use thalweg::config::AUTO;
use thalweg::internal::auto::{self, Auto};
use thalweg::internal::memory::{Fit, MIB, Memory};

use crate::error::NodeError;
use crate::ids::{FEATURE_LEVEL, FEATURE_LEVEL_MIN, Member};
use crate::replication::ReplicationConfig;

/// The partition that has the checkpoints of the metadata log.
pub(crate) const METADATA_CHECKPOINTS: &str = "replication/checkpoints/metadata";

const SEEDS_MAX: usize = 100;

/// The table `cluster` of the broker's configuration.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default, deny_unknown_fields)]
#[non_exhaustive]
pub struct ClusterConfig {
    /// Whether an empty data directory waits to be added to a cluster. `seeds` implies it.
    pub enabled: bool,
    /// An empty data directory joins or founds only a cluster of this name. Give each cluster its own, so
    /// that wrong seeds or a reused address do no harm.
    pub name: Option<String>,
    /// The nodes that found the cluster, and through which any node finds it. Each of up to 100 is the `HOST`
    /// or `HOST:PORT` of a `wal_address`. A list of one never founds a cluster.
    pub seeds: Vec<String>,
    /// The host at which other nodes reach this one. By default it is the address that the node listens on,
    /// or for a wildcard address the host that its first listener advertises to clients.
    pub advertised_host: Option<String>,
    /// The listener for replication and for requests between nodes.
    pub wal_address: SocketAddr,
    /// The listener for Raft.
    pub raft_address: SocketAddr,
    /// The node's rack or zone. The replicas of a partition are spread over racks.
    pub rack: Option<String>,
    /// The certificates for mutual TLS between nodes.
    pub tls: Option<PeerTlsConfig>,
    /// Whether nodes may talk without TLS beyond loopback.
    pub allow_plaintext: bool,
    /// The number of replicas of a topic whose creator gives none. It is capped at the number of nodes.
    pub replication_factor: u16,
    /// A node that has not responded for this long is fenced, ms.
    pub failure_timeout_ms: u64,
    /// A follower that has lacked a record for this long leaves the ISR, ms.
    pub lag_max_ms: u64,
    /// How fast this node sends replicas that are being moved, unless a command has set a throttle. A move
    /// never ends if its partitions grow faster.
    pub move_bytes_per_s: u64,
    /// What a shard may send to a peer without an acknowledgement. It limits replication to that much per
    /// round trip, so raise it on all nodes if they are far apart. `auto` is 8 MiB, or less under a memory
    /// limit.
    #[serde(with = "auto")]
    pub window_bytes: u64,
    /// Whether leadership returns to each partition's first replica once that is in sync.
    pub prefer_leaders: bool,
    /// How long a node keeps what a rebuilt quorum has superseded or does not know, ms.
    pub set_aside_ms: u64,
    /// The highest feature level that the cluster may reach. 3 keeps the way back to 0.2.0 open.
    pub feature_level_max: Option<u32>,
    /// The settings in which this node may differ from its cluster, during a rolling change of them.
    pub changing: Vec<String>,
}

/// PEM files, as `thalweg cluster certs` writes them.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
#[non_exhaustive]
pub struct PeerTlsConfig {
    /// A PEM file with the cluster's certificate authority, which turns on mutual TLS between nodes.
    pub ca: PathBuf,
    /// This node's certificate, for the DNS name `node-ID.thalweg`.
    pub certificate: PathBuf,
    /// Its private key.
    pub key: PathBuf,
    /// Whether the node also talks to nodes without TLS, so that a rolling restart can turn it on or off.
    #[serde(default)]
    pub optional: bool,
}

impl Default for ClusterConfig {
    fn default() -> ClusterConfig {
        ClusterConfig {
            enabled: false,
            name: None,
            seeds: Vec::new(),
            advertised_host: None,
            wal_address: SocketAddr::from(([127, 0, 0, 1], 9192)),
            raft_address: SocketAddr::from(([127, 0, 0, 1], 9292)),
            rack: None,
            tls: None,
            allow_plaintext: false,
            replication_factor: 3,
            failure_timeout_ms: 2000,
            lag_max_ms: 10_000,
            move_bytes_per_s: 100 << 20,
            window_bytes: AUTO,
            prefer_leaders: true,
            set_aside_ms: 7 * 86_400_000,
            feature_level_max: None,
            changing: Vec::new(),
        }
    }
}

/// Whether others can connect to this name or IP address.
fn is_host(host: &str) -> bool {
    let is_name =
        (1..=255).contains(&host.len()) && host.chars().all(|it| it.is_alphanumeric() || "-._".contains(it));
    let bare = host.strip_prefix('[').and_then(|it| it.strip_suffix(']')).unwrap_or(host);
    bare.parse::<IpAddr>().map_or(is_name, |ip| !ip.is_unspecified())
}

pub(crate) fn is_host_and_port(address: &str) -> bool {
    let is_port = |port: &str| port.len() <= 5 && port.parse::<u16>().is_ok_and(|port| port > 0);
    address.rsplit_once(':').is_some_and(|(host, port)| is_host(host) && is_port(port))
}

fn with_port(host: &str, port: u16) -> String {
    host.parse().map_or_else(|_| format!("{host}:{port}"), |ip| SocketAddr::new(ip, port).to_string())
}

impl ClusterConfig {
    /// Checks every setting.
    ///
    /// # Errors
    /// [`NodeError::Setting`] names the first that can't work.
    pub fn validate(&self) -> Result<(), NodeError> {
        let ranges = [
            ("replication_factor", self.replication_factor.into(), 1, 100),
            ("failure_timeout_ms", self.failure_timeout_ms, 500, 600_000),
            ("lag_max_ms", self.lag_max_ms, 500, 3_600_000),
            ("set_aside_ms", self.set_aside_ms, 1000, 1 << 40),
            ("move_bytes_per_s", self.move_bytes_per_s, 1024, 1 << 40),
            ("window_bytes", self.window_bytes(), 1 << 20, 1 << 30),
        ];
        for (key, value, least, most) in ranges {
            if !(least..=most).contains(&value) {
                return Err(NodeError::setting(key, value, format!("must be {least} to {most}")));
            }
        }
        let levels = FEATURE_LEVEL_MIN..=FEATURE_LEVEL;
        if let Some(level) = self.feature_level_max.filter(|level| !levels.contains(level)) {
            let rule = format!(
                "must be {FEATURE_LEVEL_MIN} or {FEATURE_LEVEL}, the levels at which this release runs; to \
                 upgrade a cluster from a lower level, remove the setting and stop all nodes first"
            );
            return Err(NodeError::setting("feature_level_max", level, rule));
        }
        if let Some(name) = self.name.as_ref().filter(|name| !(1..=255).contains(&name.len())) {
            return Err(NodeError::setting("name", name.escape_debug(), "must have 1 to 255 bytes"));
        }
        if let Some(rack) = self.rack.as_ref().filter(|rack| rack.len() > 255) {
            return Err(NodeError::setting("rack", rack, "must have at most 255 bytes"));
        }
        for (key, address) in [("wal_address", self.wal_address), ("raft_address", self.raft_address)] {
            if address.port() == 0 && self.announces() {
                return Err(NodeError::setting(key, address, "needs a fixed port, which the node announces"));
            }
            if !address.ip().is_loopback()
                && self.tls.as_ref().is_none_or(|tls| tls.optional)
                && !self.allow_plaintext
            {
                let rule = "is not on loopback, so it needs cluster.tls (see `thalweg cluster certs`) that \
                    is not optional, or cluster.allow_plaintext on a network that you trust";
                return Err(NodeError::setting(key, address, rule));
            }
        }
        if let Some(host) = self.advertised_host.as_ref().filter(|host| !is_host(host)) {
            let rule = "must be a host name or an IP address that other nodes can reach, without a port";
            return Err(NodeError::setting("advertised_host", host.escape_debug(), rule));
        }
        let seeds = self.seed_addresses();
        if let Some(seed) = seeds.iter().find(|seed| !is_host_and_port(seed)) {
            return Err(NodeError::setting("seeds", seed.escape_debug(), "must be HOST or HOST:PORT"));
        } else if seeds.len() < self.seeds.len() || seeds.len() > SEEDS_MAX {
            let rule = format!("must name at most {SEEDS_MAX} nodes, and each only once");
            return Err(NodeError::setting("seeds", self.seeds.join(","), rule));
        }
        Ok(())
    }

    /// Whether an empty data directory becomes a node of a cluster. Seeds imply `enabled`.
    #[must_use]
    pub fn is_enabled(&self) -> bool {
        self.enabled || !self.seeds.is_empty()
    }

    pub(crate) fn seed_addresses(&self) -> BTreeSet<String> {
        let port = self.wal_address.port();
        self.seeds
            .iter()
            .map(|seed| if is_host(seed) { with_port(seed, port) } else { seed.clone() })
            .collect()
    }

    /// Whether the node knows its addresses. Otherwise the operator gives them, and they may be a proxy's.
    #[must_use]
    pub fn announces(&self) -> bool {
        !self.seeds.is_empty() || self.advertised_host.is_some()
    }

    /// The addresses that the node announces, given what its first listener advertises to clients.
    #[must_use]
    pub fn member(&self, (host, port): &(String, u16)) -> Member {
        let reachable = |bound: SocketAddr| match &self.advertised_host {
            None if !bound.ip().is_unspecified() => bound.to_string(),
            advertised => with_port(advertised.as_ref().unwrap_or(host), bound.port()),
        };
        Member::new(with_port(host, *port), reachable(self.wal_address), reachable(self.raft_address))
    }

    pub(crate) fn failure_timeout(&self) -> Duration {
        Duration::from_millis(self.failure_timeout_ms)
    }

    /// Its reports go through Raft, so they are rare.
    pub(crate) fn metadata_replication(&self) -> ReplicationConfig {
        ReplicationConfig {
            checkpoints_name: METADATA_CHECKPOINTS,
            // Every change waits until the followers have applied it.
            commit_delay: Duration::ZERO,
            report_interval: Duration::from_secs(60),
            ..self.replication()
        }
    }

    pub(crate) fn replication(&self) -> ReplicationConfig {
        let (lag_max, move_bytes_per_s) =
            (Duration::from_millis(self.lag_max_ms), Some(self.move_bytes_per_s));
        let (window_bytes, feed_bytes) = (self.window_bytes(), feed_bytes(Memory::limit()));
        ReplicationConfig { lag_max, move_bytes_per_s, window_bytes, feed_bytes, ..Default::default() }
    }

    fn window_bytes(&self) -> u64 {
        self.window_bytes.explicit().unwrap_or(ReplicationConfig::default().window_bytes)
    }

    /// Replaces every `auto` setting, for a log with this many shards.
    pub fn fit(&mut self, fit: &mut Fit, shards: u64) {
        let range = MIB..=self.window_bytes();
        fit.bytes("cluster.window_bytes", &mut self.window_bytes, 64 * shards, range);
    }

    /// The sum of the replicators' bounds, under a memory limit.
    #[must_use]
    pub fn memory_bytes(&self, shards: u64, limit: Memory) -> u64 {
        // A follower holds eight windows that are not flushed. What a leader sends is in its tail cache.
        shards * (8 * self.window_bytes() + feed_bytes(limit))
    }
}

fn feed_bytes(limit: Memory) -> u64 {
    limit.share(128, MIB, ReplicationConfig::default().feed_bytes)
}

#[test]
fn seeds_and_announced_addresses_have_defaults() {
    let seeds = ["a", "b:1", "::1", "[::2]", "[::3]:1"].map(String::from).into();
    let mut config = ClusterConfig { seeds, ..ClusterConfig::default() };
    config.validate().unwrap();
    assert_eq!(
        Vec::from_iter(config.seed_addresses()),
        ["[::1]:9192", "[::2]:9192", "[::3]:1", "a:9192", "b:1"]
    );
    config.wal_address.set_ip([0, 0, 0, 0].into());
    assert_eq!(config.member(&("k".into(), 1)), Member::new("k:1", "k:9192", "127.0.0.1:9292"));
    config.advertised_host = Some("::1".into());
    assert_eq!(config.member(&("k".into(), 1)), Member::new("k:1", "[::1]:9192", "[::1]:9292"));
}
