//! The engine's settings: one typed tree, validated once. An invalid value is rejected, never adjusted.
//! Only the values of a preset adapt to an existing directory.

pub(crate) mod codec;
mod commit;
mod maintenance;
#[doc(hidden)]
pub mod memory;
mod partition;
pub(crate) mod sizes;
mod small;
mod stated;
mod stored;
pub(crate) mod trigger;

use std::path::PathBuf;

pub use commit::{CommitConfig, CommitSetting};
pub use maintenance::MaintenanceConfig;
pub use partition::{PartitionConfig, Retention};
use serde::{Deserialize, Serialize};
#[doc(hidden)]
pub use stated::Stated;
use thalweg_io::boot::BackendChoice;
use thalweg_io::{BLOCK, Clock};

use crate::record::OpaqueFormat;
use crate::scheduler::PERCENT_MIN;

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

/// All settings of an engine.
///
/// Under a cgroup's memory limit, opening lowers the sizes that have their default values, so that the log
/// takes at most half of that limit.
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
    /// The format of opaque batches, needed to compact them by key. It can be set only in code. Without it,
    /// compaction skips partitions that contain opaque batches, and compacted partitions reject them.
    #[serde(skip)]
    pub opaque: Option<OpaqueFormat>,
    /// The format version that the directory is raised to. A node of a cluster stays at version 2, so that it
    /// can return to the previous release.
    #[doc(hidden)]
    #[serde(skip)]
    pub format_version: u8,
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
            opaque: None,
            format_version: crate::wire::HISTORY_VERSION,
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
pub struct ThreadConfig {
    /// The I/O backend. `auto` uses io_uring, or blocking calls where that is forbidden. `uring` fails there.
    pub backend: BackendSetting,
    /// Pins each shard to the core with the fewest shards, counting those of other processes, because a
    /// shard that migrates loses its CPU caches. A container cannot see the others, so its shards are pinned
    /// only on isolated cores, or if a broker is given this setting explicitly.
    pub pin: bool,
    /// How long a busy shard polls for a commit to complete before it sleeps, µs. A shard is busy while
    /// requests arrive within a fifth of this time, or within a commit's duration. The default covers a
    /// commit on any SSD and saves a wake-up. With 0, the shard never polls and no group waits for callers.
    /// Polling needs a CPU quota of two cores per shard plus one.
    pub poll_us: u32,
}

impl Default for ThreadConfig {
    fn default() -> ThreadConfig {
        ThreadConfig { backend: BackendSetting::Auto, pin: true, poll_us: 500 }
    }
}

/// The write-ahead log of each shard.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default, deny_unknown_fields)]
pub struct WalConfig {
    /// Length of one WAL file, fixed when the directory is created. On later opens, the default and the 1 MiB
    /// of a small log accept the directory's length, and any other value must match it. The default, 32 MiB,
    /// seals into segments that are large enough to read efficiently, and two such files are still quick to
    /// zero-fill.
    pub file_bytes: u64,
    /// The longest time that WAL replay may take when the engine opens, ms. Together with the replay speed
    /// measured when the directory was created, this caps the number of WAL files. It does not cap their
    /// bytes: a batch that is larger than a file extends that file.
    pub recovery_target_ms: u32,
    /// The idle time after which the shard writes a marker that proves the last commit group durable, µs.
    ///
    /// The setting is named `idle_marker_delay_us`, and also accepts the name of this field.
    #[serde(alias = "idle_marker_delay_us")]
    pub witness_after_us: u32,
}

impl Default for WalConfig {
    fn default() -> WalConfig {
        WalConfig { file_bytes: 32 << 20, recovery_target_ms: 1000, witness_after_us: 20_000 }
    }
}

/// Group commit: which appends share a write and a sync.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default, deny_unknown_fields)]
pub struct GroupConfig {
    /// How long a commit group waits for more appends before its write starts, µs. With 0 it does not linger,
    /// but the next group still accumulates while a write is in flight.
    pub linger_us: u32,
    /// The size of a full group, a multiple of 4,096 bytes. Devices get no faster beyond the default, 1 MiB.
    /// The default shrinks to fit the WAL files of an existing directory.
    pub bytes_max: u32,
    /// The most groups in flight. With 2 or more, commits overlap if they are large, or if that lowers the
    /// latency on this disk. With 1, each commit waits for the previous one, as it always does except with
    /// direct I/O on ext4 or XFS.
    pub in_flight_max: u32,
}

impl Default for GroupConfig {
    fn default() -> GroupConfig {
        GroupConfig { linger_us: 0, bytes_max: 1 << 20, in_flight_max: 2 }
    }
}

/// The tail cache of each shard: the memory from which commit groups are written and recent records are read.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default, deny_unknown_fields)]
pub struct CacheConfig {
    /// The size of each shard's tail cache, which holds commits and recent records. It grows on demand. The
    /// default holds the whole WAL of a fresh directory, so segments are built without reading it back.
    pub bytes: u64,
}

impl Default for CacheConfig {
    fn default() -> CacheConfig {
        CacheConfig { bytes: 128 << 20 }
    }
}

/// Limits on requests, queues and partitions, per shard.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default, deny_unknown_fields)]
pub struct LimitsConfig {
    /// The largest batch, and the largest atomic append, as encoded. A high limit reserves nothing: a large
    /// batch gets its memory and WAL space when it arrives. Give all nodes of a cluster the same value.
    pub batch_bytes_max: u32,
    /// The most requests that a shard's mailbox holds before backpressure starts.
    pub queue_requests_max: u32,
    /// The most bytes of appends that are accepted and not yet acknowledged. A larger batch is accepted
    /// alone.
    pub queue_bytes_max: u64,
    /// Most partitions on one shard.
    pub partitions_max: u32,
    /// Longest partition name, bytes.
    pub name_bytes_max: u32,
}

impl Default for LimitsConfig {
    fn default() -> LimitsConfig {
        LimitsConfig {
            batch_bytes_max: 1 << 20,
            queue_requests_max: 8192,
            queue_bytes_max: 64 << 20,
            partitions_max: 1 << 20,
            name_bytes_max: 249,
        }
    }
}

/// When the WAL is sealed into segments, and how segments are maintained.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default, deny_unknown_fields)]
pub struct SegmentConfig {
    /// Age at which a WAL file is sealed though it is not full, ms.
    pub seal_age_max_ms: u64,
    /// The most full WAL files that are sealed together when many partitions share them. Fewer are sealed if
    /// they would not fit into the tail cache beside the active file, or would be half of the WAL ring. The
    /// default cache holds 3. Their runs are three times as long, so with up to 10,000 partitions they need
    /// no merging.
    pub seal_files_max: u32,
    /// A partition with this many bytes in the files that are sealed together gets a segment of its own.
    ///
    /// The setting is named `dedicated_bytes_min`, and also accepts the name of this field.
    #[serde(alias = "dedicated_bytes_min")]
    pub own_bytes_min: u64,
    /// A WAL file is promoted to a segment in place if at most this many partitions share it. While commits
    /// keep the device busy, any file may be, and is regrouped later. 0 promotes none.
    pub promote_partitions_max: u32,
    /// How many segments are merged at a time: small ones of similar size, or shared ones with short runs.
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
    /// never takes them below their guaranteed minimum: see [`IoPolicy`](crate::IoPolicy). The default is
    /// above any device's speed.
    pub background_bytes_per_s: u64,
    /// Raises the share of the device's time that uploads get while commits are active, if the
    /// [`IoPolicy`](crate::IoPolicy) gives them less, percent.
    pub upload_percent_min: u32,
}

impl Default for SegmentConfig {
    fn default() -> SegmentConfig {
        SegmentConfig {
            seal_age_max_ms: 600_000,
            seal_files_max: 3,
            own_bytes_min: 4 << 20,
            promote_partitions_max: 4,
            merge_fan_in: 16,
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
pub struct ReadConfig {
    /// The most bytes that one fetch of a reader collects before it returns.
    pub fetch_bytes_max: u32,
    /// The total read-ahead for lagging readers, per shard, bytes. Each reader takes at least 5 MiB of it.
    /// When it is used up, further readers get no extra read-ahead.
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
            ahead_bytes_max: 32 << 20,
            disk_fetches_max: 16,
            open_files_max: 128,
            waiting_max: 1 << 20,
        }
    }
}

/// The bytes that a commit group needs besides its batches: the header, and padding to a block.
pub(crate) const GROUP_OVERHEAD: u64 = 2 * BLOCK as u64;
/// The longest linger or polling time, µs. A larger value is probably in the wrong unit.
const WAIT_US_MAX: u64 = 1_000_000;
const FILE_BYTES_MAX: u64 = 16 << 30;
const CACHE_BYTES_MAX: u64 = 1 << 42;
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

    pub(crate) fn clock(&self) -> Clock {
        self.opaque.as_ref().map(|format| format.clock.clone()).unwrap_or_default()
    }

    /// The defaults, in `data_dir`.
    pub fn new(data_dir: impl Into<PathBuf>) -> Config {
        Config { data_dir: data_dir.into(), ..Config::default() }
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
        let group = u64::from(self.group.bytes_max) + GROUP_OVERHEAD;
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

    /// The settings whose range does not depend on other settings: path, value, minimum and maximum.
    fn bounded(&self) -> [(&'static str, u64, u64, u64); 19] {
        let Config { threads, wal, commit, group, limits, segment, read, .. } = self;
        let any = u64::MAX;
        [
            ("shards", self.shards.unwrap_or(1).into(), 1, 1024),
            ("threads.poll_us", threads.poll_us.into(), 0, WAIT_US_MAX),
            ("wal.recovery_target_ms", wal.recovery_target_ms.into(), 10, 600_000),
            ("wal.idle_marker_delay_us", wal.witness_after_us.into(), 100, any),
            ("commit.io_timeout_ms", commit.stuck_ms.into(), 1000, 3_600_000),
            ("group.linger_us", group.linger_us.into(), 0, WAIT_US_MAX),
            ("group.in_flight_max", group.in_flight_max.into(), 1, 64),
            ("limits.batch_bytes_max", limits.batch_bytes_max.into(), 1024, 1 << 30),
            ("limits.queue_requests_max", limits.queue_requests_max.into(), 16, 1 << 20),
            ("limits.name_bytes_max", limits.name_bytes_max.into(), 1, 4096),
            ("segment.seal_files_max", segment.seal_files_max.into(), 1, 16),
            ("segment.merge_fan_in", segment.merge_fan_in.into(), 2, 256),
            ("segment.live_percent_min", segment.live_percent_min.into(), 0, 100),
            ("segment.check_interval_ms", segment.check_interval_ms, 1, 86_400_000),
            ("segment.background_bytes_per_s", segment.background_bytes_per_s, 1 << 20, any),
            ("segment.upload_percent_min", segment.upload_percent_min.into(), PERCENT_MIN.into(), 100),
            ("read.fetch_bytes_max", read.fetch_bytes_max.into(), BLOCK as u64, 1 << 30),
            ("read.disk_fetches_max", read.disk_fetches_max.into(), 1, 1024),
            ("read.open_files_max", read.open_files_max.into(), 4, 900),
        ]
    }

    /// Checks every setting and their relations.
    ///
    /// # Errors
    /// [`ConfigError`] naming the first invalid setting.
    pub fn validate(&self) -> Result<(), ConfigError> {
        let rule = |holds: bool, key, value: u64, rule: String| {
            if holds { Ok(()) } else { Err(ConfigError { key, value: value.to_string(), rule }) }
        };
        if self.data_dir.as_os_str().is_empty() {
            let rule = "must name a directory".to_owned();
            return Err(ConfigError { key: "data_dir", value: "\"\"".to_owned(), rule });
        }
        for (key, value, least, most) in self.bounded() {
            let words = match most {
                u64::MAX => format!("must be at least {least}"),
                _ => format!("must be {least} to {most}"),
            };
            rule((least..=most).contains(&value), key, value, words)?;
        }
        let (block, file, group) = (BLOCK as u64, self.wal.file_bytes, u64::from(self.group.bytes_max));
        let blocks = format!("must be a multiple of {BLOCK}");
        rule(file.is_multiple_of(block), "wal.file_bytes", file, blocks.clone())?;
        rule(group.is_multiple_of(block) && group > 0, "group.bytes_max", group, blocks)?;
        let (least, most) = (self.file_bytes_min(), FILE_BYTES_MAX);
        rule(
            (least..=most).contains(&file),
            "wal.file_bytes",
            file,
            format!("must be {least} to {most}: a file holds two blocks, group.bytes_max and a reserve"),
        )?;
        let (cache, least, most) = (self.cache.bytes, self.cache_bytes_min(), CACHE_BYTES_MAX);
        rule(
            (least..=most).contains(&cache),
            "cache.bytes",
            cache,
            format!(
                "must be {least} to {most}: the cache holds group.in_flight_max + {CACHE_CHUNKS_SPARE} \
                 groups of group.bytes_max"
            ),
        )?;
        // An append that is larger than the queue is still accepted when the queue is empty.
        let (queue, least) = (self.limits.queue_bytes_max, group.min(self.limits.batch_bytes_max.into()));
        let words =
            format!("must be at least {least}, the smaller of group.bytes_max and limits.batch_bytes_max");
        rule(queue >= least, "limits.queue_bytes_max", queue, words)
    }
}

#[cfg(test)]
mod tests;
