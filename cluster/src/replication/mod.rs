//! Replicates the partitions of one node.
//!
//! A leader pushes each batch to its followers while it writes it. A record is committed when every member of
//! the ISR has flushed it. The partitions of a shard share one frame per peer and one sync, and an idle
//! partition costs nothing. Safety depends on no clock: time only decides when to retry or to drop a
//! follower.
//!
//! A replica must prove what it has, since its disk may have been restored:
//!
//! | File | Rule |
//! |---|---|
//! | `checkpoints`, `registration` | A node with fewer checkpoints than it has reported leaves every ISR. |
//! | `candidate` | After a crash or an unclean election, a replica compares logs before it leads. |
//! | `setup`, `leader` | A follower keeps its committed records, and a leader without them leaves the ISR. |
//! | `follower`, `tombstones` | A replica that may have missed a tombstone is copied again. |
//! | `verification` | A replica is deleted for that only after its leader has read all of its own. |
//! | `reassignment` | A reassignment deletes replicas only after one that stays has read all of its own. |

mod candidate;
mod checkpoints;
mod context;
mod encoding;
mod feeds;
mod follower;
mod frame;
mod leader;
mod leadership;
mod node_state;
mod position;
mod reassignment;
mod registration;
mod replicator;
mod setup;
mod shortage;
mod slot;
mod stream;
mod tombstones;
mod verification;

use std::time::Duration;

use thalweg::FetchError;

pub use frame::Frame;
pub use leadership::Leadership;
pub use replicator::Replicator;
pub(crate) use replicator::{Output, Standing};
pub use setup::Replicas;

/// Whether a read has found the local replica corrupt, so that another may do better. All replicas share
/// the object store.
#[must_use]
pub fn is_corrupt(error: &FetchError) -> bool {
    error.is_corrupt() && !matches!(error, FetchError::CorruptHistory { .. })
}

/// The settings of a [`Replicator`].
#[derive(Clone, Debug)]
#[non_exhaustive]
pub struct ReplicationConfig {
    /// A follower that has lacked a record for this long leaves the ISR. Default: 10 s.
    pub lag_max: Duration,
    /// A request without progress is repeated after this long. Default: 2 s.
    pub retry_after: Duration,
    /// Batches that are sent to one peer and not acknowledged, bytes. Replicas that are catching up get half
    /// as much again. Default: 8 MiB.
    pub window_bytes: u64,
    /// One read for a follower that is behind, bytes. Default: 1 MiB.
    pub read_bytes: u32,
    /// Batches that wait between a shard and the replicator, bytes. Beyond it, they are read from the log.
    /// Default: 8 MiB.
    pub feed_bytes: u64,
    /// What one leader sends to replicas that a reassignment adds, until they are in sync, bytes/s. Default:
    /// no limit.
    pub move_bytes_per_s: Option<u64>,
    /// A high watermark waits this long for a frame that goes to its follower anyway. Default: 1 ms.
    pub(crate) commit_delay: Duration,
    /// High watermarks that have changed are stored this often. Default: 500 ms.
    pub checkpoint_interval: Duration,
    /// The controller is told of new checkpoints this often. Default: 3 s.
    pub report_interval: Duration,
    /// How long a replica that has to compare logs before it leads waits for absent ones. Default: 10 s.
    pub compare_timeout: Duration,
    /// The partition for the checkpoints. Each replicator of a log needs its own.
    pub(crate) checkpoints_name: &'static str,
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
            commit_delay: Duration::from_millis(1),
            checkpoint_interval: Duration::from_millis(500),
            report_interval: Duration::from_secs(3),
            compare_timeout: Duration::from_secs(10),
            checkpoints_name: "replication/checkpoints/data",
        }
    }
}
