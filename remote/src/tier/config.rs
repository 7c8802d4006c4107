//! The settings of tiered storage.

use serde::{Deserialize, Serialize};
use thalweg::config::AUTO;
use thalweg::internal::auto::{self, Auto};
use thalweg::internal::memory::{Fit, MIB, Memory, total};

const UPLOADS_USUAL: u32 = 4;

/// An invalid setting, named by its key below `tier`.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("tier.{key}={value}: {rule}")]
pub struct TierConfigError {
    /// Its path.
    pub key: &'static str,
    /// The value given.
    pub value: u64,
    /// What it must satisfy.
    pub rule: &'static str,
}

/// The settings of tiered storage. The sizes that bound memory are [`AUTO`] until you set them.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default, deny_unknown_fields)]
pub struct TierConfig {
    /// Whether to compress records with zstd on their way to the store. Records that do not shrink are stored
    /// as they are. If you turn it off, those that are compressed already stay so.
    pub compress: bool,
    /// The approximate size of an object. `auto` is 16 MiB, or less under a memory limit. At that size,
    /// stores are as fast as with larger objects, and a failed upload wastes little. An upload counts its
    /// records before compression. Batches are not split, so an object may exceed it by one batch. Objects
    /// are smaller on a slow link, and just after a start.
    #[serde(with = "auto")]
    pub object_bytes_max: u64,
    /// An upload starts when a shard has this many new bytes on disk.
    pub upload_bytes_min: u64,
    /// An upload starts at the latest when the oldest new record has waited this long. While uploads keep up,
    /// this is about what a lost disk loses.
    pub upload_age_max_ms: u64,
    /// Concurrent uploads, and as many rewrites. One and a half times as many objects are in memory. `auto`
    /// is 4, or fewer under a memory limit.
    #[serde(with = "auto")]
    pub uploads_max: u32,
    /// The size of the block cache for remote reads. Index pages have a cache of half that size. `auto` is 64
    /// MiB, or less under a memory limit.
    #[serde(with = "auto")]
    pub cache_bytes: u64,
    /// The rate limit for remote reads during commits, for each core without a shard. Raising it raises
    /// append latency. A scan counts its unpacked bytes, up to 8 times the stored ones. Readers always get
    /// the minimum that the [`IoPolicy`](thalweg::IoPolicy) guarantees.
    pub read_bytes_per_core_s: u64,
    /// The most bytes on disk that may wait for upload. Backpressure on producers starts at 95%.
    pub backlog_bytes_max: u64,
    /// The grace period before an unreferenced object is deleted, so that its readers can finish. It begins
    /// again when a single broker, or every voter of a cluster, has restarted.
    pub gc_grace_ms: u64,
    /// How often retention, merging, compaction and garbage collection look for work in the store.
    pub check_interval_ms: u64,
    /// How long a program's recovery waits for an owner that has not closed its log, and uploads nothing. 0
    /// skips the wait. `auto` is twice that owner's `check_interval_ms`, from 5 s to 10 minutes. What an
    /// owner has not uploaded by then is lost. A broker ignores this setting.
    #[serde(with = "auto")]
    pub recovery_wait_ms: u64,
    /// How many short, consecutive runs of a partition are merged into one; twice as many in large objects.
    pub merge_fan_in: u32,
}

impl Default for TierConfig {
    fn default() -> TierConfig {
        TierConfig {
            compress: true,
            object_bytes_max: AUTO,
            upload_bytes_min: 8 << 20,
            upload_age_max_ms: 10_000,
            uploads_max: u32::AUTO,
            cache_bytes: AUTO,
            read_bytes_per_core_s: 128 << 20,
            backlog_bytes_max: 64 << 30,
            gc_grace_ms: 600_000,
            check_interval_ms: 60_000,
            recovery_wait_ms: AUTO,
            merge_fan_in: 16,
        }
    }
}

impl TierConfig {
    /// The concurrent uploads, plus half as many objects that are read ahead so that uploads do not wait for
    /// the disk.
    #[must_use]
    pub fn objects_in_memory(&self) -> usize {
        self.uploads_max.explicit().unwrap_or(UPLOADS_USUAL) as usize * 3 / 2
    }

    /// These settings with a number for each `auto`, as a program's tier gets them in this process.
    #[must_use]
    pub fn resolved(mut self) -> TierConfig {
        // The log takes half of the limit, and the program needs some too.
        fit_tier(&mut self, &mut Fit::new(Memory(Memory::limit().0 / 4)));
        self
    }

    /// Checks every rule.
    ///
    /// # Errors
    /// [`TierConfigError`] names the first setting that breaks one.
    pub fn validate(&self) -> Result<(), TierConfigError> {
        let TierConfig { object_bytes_max, uploads_max, cache_bytes, .. } = self.clone().resolved();
        let rules = [
            (
                "object_bytes_max",
                object_bytes_max,
                (64 << 10)..=(56 << 20),
                "must be between 64 KiB and 56 MiB",
            ),
            ("upload_bytes_min", self.upload_bytes_min, 1..=u64::MAX, "must be 1 or more"),
            ("uploads_max", u64::from(uploads_max), 1..=64, "must be between 1 and 64"),
            ("cache_bytes", cache_bytes, (1 << 20)..=u64::MAX, "must be 1 MiB or more"),
            (
                "read_bytes_per_core_s",
                self.read_bytes_per_core_s,
                (1 << 20)..=u64::MAX,
                "must be 1 MiB or more",
            ),
            ("backlog_bytes_max", self.backlog_bytes_max, 1..=u64::MAX, "must be 1 or more"),
            ("check_interval_ms", self.check_interval_ms, 1..=u64::MAX, "must be 1 or more"),
            ("merge_fan_in", u64::from(self.merge_fan_in), 2..=1024, "must be between 2 and 1024"),
        ];
        for (key, value, range, rule) in rules {
            if !range.contains(&value) {
                return Err(TierConfigError { key, value, rule });
            }
        }
        Ok(())
    }
}

/// Replaces every `auto` setting.
pub fn fit_tier(config: &mut TierConfig, fit: &mut Fit) {
    fit.bytes("tier.object_bytes_max", &mut config.object_bytes_max, 32, MIB..=16 * MIB);
    fit.count("tier.uploads_max", &mut config.uploads_max, 128 * MIB, 1..=UPLOADS_USUAL);
    fit.bytes("tier.cache_bytes", &mut config.cache_bytes, 16, MIB..=64 * MIB);
}

/// The memory for uploads, rewrites, the two caches and the reads in flight, with settings without `auto`.
#[must_use]
pub fn tier_bytes(config: &TierConfig) -> u64 {
    let objects = config.object_bytes_max.saturating_mul(9 * u64::from(config.uploads_max)) / 2;
    let cache = config.cache_bytes;
    total([objects, cache, cache / 2, cache / 8, cache.min(45 * MIB)])
}

/// When a partition is compacted by key in the store. The names in brackets are Kafka's.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
#[non_exhaustive]
pub struct KeyCompaction {
    /// How long readers can see a tombstone, in ms (`delete.retention.ms`). Default: a day.
    pub tombstone_age_ms: u64,
    /// Younger records are not compacted, in ms (`min.compaction.lag.ms`). Default: 0.
    pub lag_ms: u64,
    /// The share of new bytes from which a compaction is due (`min.cleanable.dirty.ratio`). Default: 50.
    pub dirty_percent_min: u8,
    /// Less than 1 MiB of new records waits so long, in ms (`segment.ms`). Default: an hour.
    pub dirty_age_min_ms: u64,
    /// New records wait no longer, however few, in ms (`max.compaction.lag.ms`). Default: no limit.
    pub dirty_age_max_ms: u64,
}

impl Default for KeyCompaction {
    fn default() -> KeyCompaction {
        KeyCompaction {
            tombstone_age_ms: 86_400_000,
            lag_ms: 0,
            dirty_percent_min: 50,
            dirty_age_min_ms: 3_600_000,
            dirty_age_max_ms: u64::MAX,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn defaults_are_valid_and_a_bad_value_is_named() {
        assert_eq!(TierConfig::default().validate(), Ok(()));
        let bad = TierConfig { uploads_max: 0, ..TierConfig::default() };
        assert_eq!(bad.validate().unwrap_err().to_string(), "tier.uploads_max=0: must be between 1 and 64");
    }
}
