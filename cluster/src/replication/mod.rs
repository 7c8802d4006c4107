//! Replicates the partitions of one node.
//!
//! A leader pushes each batch to its followers while it writes it. A record is committed when every member of
//! the ISR has flushed it. All partitions share one frame per peer and one sync per shard, and an idle
//! partition costs nothing. Safety depends on no clock: time only decides when to retry or to drop a
//! follower.

mod context;
mod encoding;
mod follower;
mod frame;
mod leader;
mod leadership;
mod replicator;
mod setup;
mod slot;
mod stream;

use std::time::Duration;

use thalweg::FetchError;

pub use frame::Frame;
pub use leadership::{Leadership, NotLeader};
pub use replicator::{Output, Replicator, Standing};
pub use setup::Replicas;

/// Whether a read has failed because of what the local disk has, so that another replica may do better.
#[must_use]
pub fn is_corrupt(error: &FetchError) -> bool {
    matches!(error, FetchError::Storage { .. } | FetchError::Malformed { .. })
}

/// The settings of a [`Replicator`].
#[derive(Clone, Debug)]
#[non_exhaustive]
pub struct ReplicationConfig {
    /// A follower that has lacked a record for this long leaves the ISR. Default: 10 s.
    pub lag_max: Duration,
    /// A request without progress is repeated after this long. Default: 2 s.
    pub retry_after: Duration,
    /// Batches that are sent to one peer and not acknowledged, bytes. Default: 8 MiB.
    pub window_bytes: u64,
    /// One read for a follower that is behind, bytes. Default: 1 MiB.
    pub read_bytes: u32,
    /// Batches that wait between a shard and the replicator, bytes. Beyond it, they are read from the log.
    /// Default: 8 MiB.
    pub feed_bytes: u64,
    /// What one leader sends to replicas that a reassignment adds, until they are in sync, bytes/s. Default:
    /// no limit.
    pub move_bytes_per_s: Option<u64>,
}

impl Default for ReplicationConfig {
    fn default() -> ReplicationConfig {
        ReplicationConfig {
            lag_max: Duration::from_secs(10),
            retry_after: Duration::from_secs(2),
            window_bytes: 8 << 20,
            read_bytes: 1 << 20,
            feed_bytes: 8 << 20,
            move_bytes_per_s: None,
        }
    }
}
