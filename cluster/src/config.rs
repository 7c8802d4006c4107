//! The settings of a node of a cluster.

use std::net::SocketAddr;
use std::path::PathBuf;
use std::time::Duration;

use serde::{Deserialize, Serialize};

use crate::node::{FEATURE_LEVEL_MAX, NodeError};
use crate::replication::ReplicationConfig;

/// The partition that has the checkpoints of the metadata log.
pub(crate) const METADATA_CHECKPOINTS: &str = "replication/checkpoints/metadata";

/// The table `cluster` of the broker's configuration.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default, deny_unknown_fields)]
#[non_exhaustive]
pub struct ClusterConfig {
    /// Whether an empty data directory waits to be added to a cluster, instead of becoming a single broker.
    pub enabled: bool,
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
    /// The replicas of a topic whose creator does not say, at most the number of nodes.
    pub replication_factor: u16,
    /// A node that has not responded for this long is fenced, ms.
    pub failure_timeout_ms: u64,
    /// A follower that has lacked a record for this long leaves the ISR, ms.
    pub lag_max_ms: u64,
    /// What this node sends for reassignments, bytes/s, unless a command has set a throttle.
    pub move_bytes_per_s: u64,
    /// Whether leadership returns to each partition's first replica once that is in sync.
    pub prefer_leaders: bool,
    /// Keeps the cluster's feature level from rising above this, so that an upgrade can be rolled back.
    pub feature_level_max: Option<u32>,
}

/// PEM files, as `thalweg cluster certs` writes them.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
#[non_exhaustive]
pub struct PeerTlsConfig {
    /// The certificate authority of the cluster.
    pub ca: PathBuf,
    /// This node's certificate, for the DNS name `node-ID.thalweg`.
    pub certificate: PathBuf,
    /// Its private key.
    pub key: PathBuf,
}

impl Default for ClusterConfig {
    fn default() -> ClusterConfig {
        ClusterConfig {
            enabled: false,
            wal_address: SocketAddr::from(([127, 0, 0, 1], 9192)),
            raft_address: SocketAddr::from(([127, 0, 0, 1], 9292)),
            rack: None,
            tls: None,
            allow_plaintext: false,
            replication_factor: 3,
            failure_timeout_ms: 2000,
            lag_max_ms: 10_000,
            move_bytes_per_s: 100 << 20,
            prefer_leaders: true,
            feature_level_max: None,
        }
    }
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
            ("move_bytes_per_s", self.move_bytes_per_s, 1024, 1 << 40),
            ("feature_level_max", self.supported_feature_level().into(), 1, FEATURE_LEVEL_MAX.into()),
        ];
        for (key, value, least, most) in ranges {
            if !(least..=most).contains(&value) {
                return Err(NodeError::setting(key, value, format!("must be {least} to {most}")));
            }
        }
        if let Some(rack) = self.rack.as_ref().filter(|rack| rack.len() > 255) {
            return Err(NodeError::setting("rack", rack, "must have at most 255 bytes"));
        }
        for (key, address) in [("wal_address", self.wal_address), ("raft_address", self.raft_address)] {
            if !address.ip().is_loopback() && self.tls.is_none() && !self.allow_plaintext {
                let rule = "is not on loopback, so it needs cluster.tls (see `thalweg cluster certs`), or \
                    cluster.allow_plaintext on a network that you trust";
                return Err(NodeError::setting(key, address, rule));
            }
        }
        Ok(())
    }

    pub(crate) fn supported_feature_level(&self) -> u32 {
        self.feature_level_max.unwrap_or(FEATURE_LEVEL_MAX)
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
        ReplicationConfig { lag_max, move_bytes_per_s, ..ReplicationConfig::default() }
    }
}
