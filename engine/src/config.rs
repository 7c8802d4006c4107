//! The engine's settings: one typed tree, validated once. An invalid value is rejected, never adjusted.
//! Only a setting that is [`AUTO`] adapts to the memory limit or to an existing directory.

pub(crate) mod access;
pub(crate) mod auto;
pub(crate) mod codec;
mod commit;
pub(crate) mod commit_choice;
mod maintenance;
pub(crate) mod memory;
mod partition;
pub(crate) mod request;
pub(crate) mod sizes;
mod small;
pub(crate) mod stated;
pub(crate) mod stored;
pub(crate) mod trigger;
mod validate;

use std::path::PathBuf;

pub use access::Access;
pub use auto::AUTO;
use auto::Auto;
pub use commit::{CommitConfig, CommitSetting};
pub use maintenance::MaintenanceConfig;
pub use partition::{PartitionSettings, Retention};
pub use request::PartitionConfig;
use serde::{Deserialize, Serialize};
pub(crate) use stated::StoredSettings;
use thalweg_io::BLOCK;
use thalweg_io::boot::BackendChoice;
pub use trigger::CompactionTrigger;

use crate::clock::ClockGuard;
use crate::record::OpaqueFormat;
use crate::scheduler::{IoPolicy, PERCENT_MIN};

/// Bytes at the end of a WAL file that only changes to the partition table may use.
pub(crate) const CONTROL_RESERVE: u64 = 16 * BLOCK as u64;

/// An invalid setting, identified by its path in the tree.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("{key}={value}: {rule}")]
pub struct ConfigError {
    /// Path of the setting, such as `wal.file_bytes`.
    pub key: &'static str,
    /// The value given.
    pub value: String,
    /// The rule that the value must satisfy.
    pub rule: String,
}

/// All settings of an engine. Start from [`Config::new`] or [`Config::small`], and assign to its fields.
///
/// The sizes that bound memory are [`AUTO`] until you set them. Under a cgroup's memory limit, opening
/// chooses them so that the log takes at most half of that limit. A size that you set is never lowered.
///
/// ```
/// use thalweg::Config;
/// let mut config = Config::new("./data");
/// config.group.linger_us = 200;
/// config.cache.bytes = 256 << 20;
/// assert!(config.validate().is_ok());
/// ```
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default, deny_unknown_fields)]
#[non_exhaustive]
pub struct Config {
    /// The data directory. It is created if it does not exist.
    pub data_dir: PathBuf,
    /// The number of shards, one thread each, fixed when the directory is created. If unset, it is the
    /// directory's number, or 1 for a new one. One shard saturates most devices, and more cost a core each.
    pub shards: Option<u16>,
    /// The shards' threads and I/O backend.
    pub threads: ThreadConfig,
    /// The write-ahead log.
    pub wal: WalConfig,
    /// How a commit group is made durable.
    pub commit: CommitConfig,
    /// Group commit: which appends share a write and a sync.
    pub group: GroupConfig,
    /// The tail cache.
    pub cache: CacheConfig,
    /// Limits on requests, queues and partitions.
    pub limits: LimitsConfig,
    /// Segments: when the WAL is sealed into them and when they are merged.
    pub segment: SegmentConfig,
    /// Limits on reads.
    pub read: ReadConfig,
    /// Purging, scrubbing, the memory for indexes, and the disk's limits.
    pub maintenance: MaintenanceConfig,
    /// Whether commits, or reads from disk, maintenance and uploads, come first on a busy disk.
    ///
    /// [`Log::set_io_policy`](crate::Log::set_io_policy) changes it while the log runs.
    pub io_policy: IoPolicy,
    /// A memory limit that the process cannot see, such as one on the group around its container. The `auto`
    /// sizes fit the lower of this and the cgroup's limit. Nothing enforces it.
    ///
    /// It holds for the whole process, from the time that a log is opened with it.
    #[serde(with = "auto")]
    pub memory_limit_bytes: u64,
    /// Whether opening makes the whole tail cache resident. By default it grows on demand, and a commit may
    /// now and then wait for a page.
    pub prefault_cache: bool,
    /// Whether opening also writes the WAL files, so that the first appends are as fast as later ones. It
    /// implies `prefault_cache`. If it fails, the log still opens, with a warning.
    ///
    /// [`Log::prepare`](crate::Log::prepare) does the same, and returns the error.
    pub prepare_log: bool,
    /// Whether other processes can write to the log too. It can be set only in code.
    #[serde(skip)]
    pub access: Access,
    #[serde(skip)]
    pub(crate) member_lock: Option<access::MemberLock>,
    /// The format of opaque batches, needed to compact them by key. It can be set only in code. Without it,
    /// compaction skips partitions that contain opaque batches, and compacted partitions reject them.
    #[serde(skip)]
    pub opaque: Option<OpaqueFormat>,
    /// The format version that an opening raises the directory to. For a node of a cluster that is 2, so that
    /// it can return to the previous release until its cluster's feature level is raised.
    #[serde(skip)]
    pub(crate) format_version: u8,
    /// Whether the WAL always has its full size, as in a broker.
    #[serde(skip)]
    pub(crate) full_wal: bool,
    /// A broker's guard of the clock. Without it, each shard has its own.
    #[serde(skip)]
    pub(crate) clock: Option<ClockGuard>,
    /// Whether `auto` means the short WAL files and commit groups of [`Config::small`].
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub(crate) small: bool,
}

impl Default for Config {
    fn default() -> Config {
        Config {
            data_dir: PathBuf::from("thalweg-data"),
            shards: None,
            threads: ThreadConfig::default(),
            wal: WalConfig::default(),
            commit: CommitConfig::default(),
            group: GroupConfig::default(),
            cache: CacheConfig::default(),
            limits: LimitsConfig::default(),
            segment: SegmentConfig::default(),
            read: ReadConfig::default(),
            maintenance: MaintenanceConfig::default(),
            io_policy: IoPolicy::default(),
            memory_limit_bytes: AUTO,
            prefault_cache: false,
            prepare_log: false,
            access: Access::default(),
            member_lock: None,
            opaque: None,
            format_version: crate::wire::NEWEST_VERSION,
            full_wal: false,
            clock: None,
            small: false,
        }
    }
}

/// Which backend runs the shards' I/O.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum BackendSetting {
    /// io_uring. Where that is not permitted, falls back to `blocking` and logs the reason.
    #[default]
    Auto,
    /// io_uring. Opening fails where that is not permitted.
    Uring,
    /// Blocking system calls on a few threads per shard, which start on demand and end when they are idle.
    Blocking,
}

impl From<BackendSetting> for BackendChoice {
    fn from(setting: BackendSetting) -> BackendChoice {
        match setting {
            BackendSetting::Auto => BackendChoice::Auto,
            BackendSetting::Uring => BackendChoice::Uring,
            BackendSetting::Blocking => BackendChoice::Blocking,
        }
    }
}

/// The shards' threads and I/O backend.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default, deny_unknown_fields)]
#[non_exhaustive]
pub struct ThreadConfig {
    /// The I/O backend. `auto` uses io_uring, or blocking calls where that is forbidden. `uring` fails there.
    pub backend: BackendSetting,
    /// Pins each shard to the core with the fewest shards, counting those of other processes, because a shard
    /// that migrates loses its CPU caches. The default, `auto` in a file, is true, except in a container
    /// without isolated cores: a container cannot see the shards of others.
    #[serde(deserialize_with = "auto::deserialize_pin")]
    pub pin: bool,
    /// How long a busy shard polls for a commit to complete before it sleeps, µs. A shard is busy while
    /// requests arrive within a fifth of this time, or within a commit's duration. The default covers a
    /// commit on any SSD and saves a wake-up. With 0, the shard never polls and no group waits for callers.
    /// Polling needs a CPU quota of two cores per shard plus one.
    pub poll_us: u32,
}

impl Default for ThreadConfig {
    fn default() -> ThreadConfig {
        ThreadConfig { backend: BackendSetting::Auto, pin: thalweg_io::pin::helps(), poll_us: 500 }
    }
}

/// The write-ahead log of each shard.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default, deny_unknown_fields)]
#[non_exhaustive]
pub struct WalConfig {
    /// The full length of one WAL file, fixed when the directory is created. `auto` is the length that the
    /// directory has. For a new one it is 32 MiB, or less under a memory limit. Any other value must match
    /// the directory. Outside a broker, a small log has shorter files, which grow with the load.
    #[serde(with = "auto")]
    pub file_bytes: u64,
    /// The longest time that WAL replay may take when the engine opens, ms. Together with the replay speed
    /// measured when the directory was created, this caps the number of WAL files. It does not cap their
    /// bytes: a batch that is larger than a file extends that file.
    pub recovery_target_ms: u32,
    /// The idle time after which the shard writes a marker that proves the last commit group durable, µs.
    pub idle_marker_delay_us: u32,
}

impl Default for WalConfig {
    fn default() -> WalConfig {
        WalConfig { file_bytes: AUTO, recovery_target_ms: 1000, idle_marker_delay_us: 20_000 }
    }
}

/// Group commit: which appends share a write and a sync.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default, deny_unknown_fields)]
#[non_exhaustive]
pub struct GroupConfig {
    /// How long a commit group waits for more appends before its write starts, µs. With 0 it does not linger,
    /// but the next group still accumulates while a write is in flight. A flush or a close ends the wait, and
    /// so does a change to a partition.
    pub linger_us: u32,
    /// The size of a full group, a multiple of 4,096 bytes. `auto` is 1 MiB, beyond which devices get no
    /// faster, or as much as the WAL files of an existing directory hold. Before compression, a group may
    /// have twice as many bytes.
    #[serde(with = "auto")]
    pub bytes_max: u32,
    /// The most groups in flight. With 2 or more, commits overlap if they are large, or if that lowers the
    /// latency on this disk. With 1, each commit waits for the previous one, as it always does except with
    /// direct I/O on ext4 or XFS.
    pub in_flight_max: u32,
}

impl Default for GroupConfig {
    fn default() -> GroupConfig {
        GroupConfig { linger_us: 0, bytes_max: u32::AUTO, in_flight_max: 2 }
    }
}

/// The tail cache of each shard: the memory from which commit groups are written and recent records are read.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default, deny_unknown_fields)]
#[non_exhaustive]
pub struct CacheConfig {
    /// The size of each shard's tail cache, which holds commits and recent records. It grows on demand.
    /// `auto` is 128 MiB, or less under a memory limit. That holds the whole WAL of a fresh directory, so
    /// segments are built without reading it back.
    #[serde(with = "auto")]
    pub bytes: u64,
}

impl Default for CacheConfig {
    fn default() -> CacheConfig {
        CacheConfig { bytes: AUTO }
    }
}

/// The default batch limit: a value of 64 MiB, and 1 MiB for its key, headers and framing.
pub const BATCH_BYTES_DEFAULT: u32 = 65 << 20;

/// Limits on requests, queues and partitions, per shard.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default, deny_unknown_fields)]
#[non_exhaustive]
pub struct LimitsConfig {
    /// The largest batch, and the largest atomic append, as encoded. `auto` is 65 MiB. A high limit reserves
    /// nothing: a large batch gets its memory and WAL space when it arrives. Give all nodes of a cluster the
    /// same value.
    #[serde(with = "auto")]
    pub batch_bytes_max: u32,
    /// The most requests that a shard's mailbox holds before backpressure starts.
    pub queue_requests_max: u32,
    /// The most bytes of appends that are accepted and not yet acknowledged. A larger batch is accepted
    /// alone. `auto` is 64 MiB, or less under a memory limit.
    #[serde(with = "auto")]
    pub queue_bytes_max: u64,
    /// Most partitions on one shard.
    pub partitions_max: u32,
    /// Longest partition name, bytes.
    pub name_bytes_max: u32,
}

impl Default for LimitsConfig {
    fn default() -> LimitsConfig {
        LimitsConfig {
            batch_bytes_max: BATCH_BYTES_DEFAULT,
            queue_requests_max: 8192,
            queue_bytes_max: AUTO,
            partitions_max: 1 << 20,
            name_bytes_max: 249,
        }
    }
}

/// When the WAL is sealed into segments, and how segments are maintained.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default, deny_unknown_fields)]
#[non_exhaustive]
pub struct SegmentConfig {
    /// Age at which a WAL file is sealed though it is not full, ms.
    pub seal_age_max_ms: u64,
    /// The most full WAL files that are sealed together when many partitions share them. Fewer are sealed if
    /// they would not fit into the tail cache beside the active file, or would be half of the WAL ring. The
    /// default cache holds 3. Their runs are three times as long, so with up to 10,000 partitions they need
    /// no merging.
    pub seal_files_max: u32,
    /// A partition with this many bytes in the files that are sealed together gets a segment of its own.
    pub dedicated_bytes_min: u64,
    /// A WAL file is promoted to a segment in place if at most this many partitions share it. While commits
    /// keep the device busy, any file may be, and is regrouped later. 0 promotes none.
    pub promote_partitions_max: u32,
    /// How many segments are merged at a time: small ones of similar size, or shared ones with short runs.
    /// `auto` is 16, or fewer under a memory limit.
    #[serde(with = "auto")]
    pub merge_fan_in: u32,
    /// Shared segments are merged, once, if their runs are shorter than this on average, bytes. Longer runs
    /// are not worth writing every byte once more. 0 merges no segments, not even small ones.
    pub run_bytes_min: u64,
    /// A segment is rewritten at once when less than this percentage of it is live. Other segments wait until
    /// the shard's segments take 1.25 times their live bytes. With 0, every segment waits until its purge is
    /// due or the disk is full.
    pub live_percent_min: u32,
    /// How often retention, merging and compaction look for work, ms.
    pub check_interval_ms: u64,
    /// Rate limit for each of reads from disk, maintenance and uploads while commits are active, bytes/s. It
    /// never takes them below their guaranteed minimum: see [`IoPolicy`]. The default is
    /// above any device's speed.
    pub background_bytes_per_s: u64,
    /// Raises the share of the device's time that uploads get while commits are active, if the
    /// [`IoPolicy`] gives them less, percent.
    pub upload_percent_min: u32,
}

impl Default for SegmentConfig {
    fn default() -> SegmentConfig {
        SegmentConfig {
            seal_age_max_ms: 600_000,
            seal_files_max: 3,
            dedicated_bytes_min: 4 << 20,
            promote_partitions_max: 4,
            merge_fan_in: u32::AUTO,
            run_bytes_min: 8 << 10,
            live_percent_min: 50,
            check_interval_ms: 1000,
            background_bytes_per_s: 16 << 30,
            upload_percent_min: PERCENT_MIN,
        }
    }
}

/// Limits on reads.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default, deny_unknown_fields)]
#[non_exhaustive]
pub struct ReadConfig {
    /// The most bytes that one fetch of a reader collects before it returns.
    pub fetch_bytes_max: u32,
    /// The total read-ahead for lagging readers, per shard, bytes. Each reader takes at least 5 MiB of it.
    /// When it is used up, further readers get no extra read-ahead. `auto` is 32 MiB, or less under a memory
    /// limit.
    #[serde(with = "auto")]
    pub ahead_bytes_max: u64,
    /// Fetches that may read from disk at once, per shard. Bounds buffers and descriptors.
    pub disk_fetches_max: u32,
    /// Segment files kept open, per shard. A shard may open `disk_fetches_max` + 4 if that is more.
    pub open_files_max: u32,
    /// The most fetches waiting at the end of partitions, per shard. A dropped fetch still counts until its
    /// partition grows, more readers wait on that partition, or this limit is reached.
    pub waiting_max: u32,
}

impl Default for ReadConfig {
    fn default() -> ReadConfig {
        ReadConfig {
            fetch_bytes_max: 256 << 10,
            ahead_bytes_max: AUTO,
            disk_fetches_max: 16,
            open_files_max: 128,
            waiting_max: 1 << 20,
        }
    }
}

/// The bytes that a commit group needs besides its batches: the header, and padding to a block.
pub(crate) const GROUP_OVERHEAD: u64 = 2 * BLOCK as u64;
/// The number of chunks in the tail cache, unless a commit group needs larger chunks.
const CACHE_CHUNKS_USUAL: u64 = 32;
/// The largest chunk, unless a commit group is larger.
const CHUNK_BYTES_MAX: u64 = 4 << 20;
/// The chunks that the cache needs besides those of the groups in flight.
const CACHE_CHUNKS_SPARE: u64 = 4;

impl Config {
    pub(crate) fn derived_prefix(&self) -> Option<&'static str> {
        self.opaque.as_ref()?.derived_prefix
    }

    /// The defaults, in `data_dir`.
    pub fn new(data_dir: impl Into<PathBuf>) -> Config {
        Config { data_dir: data_dir.into(), ..Config::default() }
    }

    /// These settings for another directory.
    #[must_use]
    pub fn with_data_dir(self, data_dir: impl Into<PathBuf>) -> Config {
        Config { data_dir: data_dir.into(), ..self }
    }

    /// These settings with another number of [`shards`](Self::shards).
    #[must_use]
    pub fn with_shards(self, shards: impl Into<Option<u16>>) -> Config {
        Config { shards: shards.into(), ..self }
    }

    /// `wal.file_bytes` for a new directory without a memory limit.
    pub(crate) fn file_bytes(&self) -> u64 {
        self.wal.file_bytes.explicit().unwrap_or(if self.small { 1 << 20 } else { 32 << 20 })
    }

    /// `group.bytes_max`, unless an existing directory lowers it.
    fn group_bytes_max(&self) -> u32 {
        self.group.bytes_max.explicit().unwrap_or(if self.small { 256 << 10 } else { 1 << 20 })
    }

    /// The size of a tail cache chunk. Every commit group fits into one, unless it holds an oversized batch.
    #[must_use]
    pub(crate) fn chunk_bytes(&self) -> u64 {
        // A chunk that is larger than a WAL file would never be filled.
        let file = self.wal.file_bytes.saturating_sub(CONTROL_RESERVE) / 2;
        let usual = self.cache.bytes / CACHE_CHUNKS_USUAL;
        let usual = usual.min(CHUNK_BYTES_MAX).min(file) / BLOCK as u64 * BLOCK as u64;
        self.group_bytes().max(usual)
    }

    /// The size of a full commit group in the WAL and in the cache.
    fn group_bytes(&self) -> u64 {
        let group = u64::from(self.group_bytes_max()) + GROUP_OVERHEAD;
        group.next_multiple_of(BLOCK as u64)
    }

    /// From this size on, writing a commit takes longer than syncing it.
    pub(crate) fn large_commit_bytes(&self) -> u64 {
        // With a small `group.bytes_max`, a half-full group counts as large: its producers need throughput.
        (u64::from(self.group.bytes_max) / 2).clamp(2 * BLOCK as u64, 32 << 10)
    }

    /// The smallest `cache.bytes` that the other settings allow.
    #[must_use]
    pub fn cache_bytes_min(&self) -> u64 {
        let chunks = u64::from(self.group.in_flight_max) + CACHE_CHUNKS_SPARE;
        // A larger cache may have larger chunks, of which it still holds `CACHE_CHUNKS_USUAL`.
        let chunk = if chunks > CACHE_CHUNKS_USUAL { CHUNK_BYTES_MAX } else { 0 };
        chunks * self.group_bytes().max(chunk)
    }

    /// The smallest `wal.file_bytes` that the other settings allow.
    fn file_bytes_min(&self) -> u64 {
        let block = BLOCK as u64;
        (2 * block + self.group_bytes() + CONTROL_RESERVE).next_multiple_of(block)
    }
}

#[cfg(test)]
mod tests;
