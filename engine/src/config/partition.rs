//! What each partition is told.

use serde::{Deserialize, Serialize};

/// How long a partition's records are kept. Both bounds may be set; the stricter acts.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Hash, Serialize, Deserialize)]
#[serde(default, deny_unknown_fields)]
pub struct Retention {
    /// Keep at least the last so many bytes: whole sealed runs go, oldest first, while as many stay in later
    /// ones.
    pub bytes_max: Option<u64>,
    /// Keep records at least this long, ms, by their timestamps, or since they were sealed if these are
    /// negative or ahead of the clock. They go in whole sealed runs; all of a partition goes at once when its
    /// newest record is that old, sealed or not.
    pub age_max_ms: Option<u64>,
}

/// A partition's settings.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
#[serde(default, deny_unknown_fields)]
pub struct PartitionConfig {
    /// How long records are kept. Default: for ever. It acts on a compacted partition too.
    pub retention: Retention,
    /// Keep only the last record of each key among sealed records. Every record needs a key.
    pub compact: bool,
    /// How long a compacted partition keeps a tombstone, ms, so that readers see it: by its timestamp, and
    /// since compaction first found it if the log stays open. A day.
    pub tombstone_age_ms: u64,
    /// How long compaction leaves records alone, ms, by their timestamps: a reader that lags by less sees
    /// every one of them. Default: 0, until they are sealed.
    pub compact_lag_ms: u64,
    /// Age at which the partition's records are sealed though the WAL file is not full, ms: retention and
    /// compaction act on what is sealed. Default: none of its own, `segment.seal_age_max_ms`. A small one
    /// costs the shard a segment each time, which all its partitions share.
    pub segment_age_max_ms: Option<u64>,
    /// Bytes of a run, about: retention drops whole runs. Each has a file of its own then, so that none is
    /// made smaller than `segment.dedicated_bytes_min`. Default: as it comes, up to what is sealed or merged.
    pub segment_bytes_max: Option<u64>,
    /// Whether retention keeps records on disk until the partition's [`RemoteLog`](crate::RemoteLog) has
    /// them. With compaction, everything compacted so far leaves the disk the first time, because it may lack
    /// tombstones for remote records. For the same reason, a compacted partition stays tiered unless
    /// `tombstone_age_ms` is [`u64::MAX`]. Default: false.
    pub tiered: bool,
}

impl Default for PartitionConfig {
    fn default() -> PartitionConfig {
        PartitionConfig {
            retention: Retention::default(),
            compact: false,
            tombstone_age_ms: 86_400_000,
            compact_lag_ms: 0,
            segment_age_max_ms: None,
            segment_bytes_max: None,
            tiered: false,
        }
    }
}
