//! Chooses the `auto` sizes so that they fit the memory limit of the process.
//!
//! Each `auto` size is a fixed fraction of one *budget*, clamped to a range whose maximum is its usual value.
//! [`Memory::largest_budget`] searches for the largest budget with which all bounds together fit. So a
//! generous limit gives the usual values, and a large explicit size leaves less for the `auto` ones.
//!
//! A bound that has no setting is a fraction of the [limit](Memory::limit) itself.

use std::ops::RangeInclusive;
use std::sync::atomic::{AtomicU64, Ordering};

use crate::config::auto::Auto;
use crate::config::{BATCH_BYTES_DEFAULT, Config};

/// One mebibyte.
pub const MIB: u64 = 1 << 20;

/// What compaction takes for each key that it remembers, while its tables grow.
const KEY_BYTES: u64 = 23;
/// The most keys that one compaction remembers. They take 272 MiB.
pub(crate) const KEYS_MAX: usize = 12 << 20;
/// What a shard takes besides its settings: request queues, and the indexes of the WAL and of open segments.
const SHARD_BYTES: u64 = 4 * MIB;

/// The lowest `memory_limit_bytes` that this process has been given.
static STATED_LIMIT: AtomicU64 = AtomicU64::new(u64::MAX);

/// A memory limit or a budget, in bytes.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Memory(pub u64);

impl Memory {
    /// No limit, with which every size has its usual value.
    pub const UNLIMITED: Memory = Memory(u64::MAX);

    /// The limit of this process: that of its cgroup, or a stated one if that is lower.
    #[must_use]
    pub fn limit() -> Memory {
        let stated = STATED_LIMIT.load(Ordering::Relaxed);
        Memory(thalweg_io::cgroup::memory_limit().map_or(stated, |found| found.min(stated)))
    }

    /// Applies the `memory_limit_bytes` of valid settings to this process, and returns its limit in bytes.
    #[must_use]
    pub fn adopt_limit(config: &Config) -> Option<u64> {
        STATED_LIMIT.fetch_min(config.memory_limit_bytes.explicit().unwrap_or(u64::MAX), Ordering::Relaxed);
        Some(Memory::limit()).filter(|limit| *limit != Memory::UNLIMITED).map(|limit| limit.0)
    }

    /// This amount divided by `divisor`, raised to `min` and then capped at `max`.
    #[must_use]
    pub fn share(self, divisor: u64, min: u64, max: u64) -> u64 {
        (self.0 / divisor).max(min).min(max)
    }

    /// The largest budget whose `bounds` add up to at most `available` bytes, or zero if there is none.
    pub fn largest_budget(available: u64, bounds: impl Fn(Memory) -> u64) -> Memory {
        if bounds(Memory::UNLIMITED) <= available {
            return Memory::UNLIMITED;
        }
        let (mut low, mut high) = (0, u64::MAX);
        while high - low > MIB {
            let middle = low.midpoint(high);
            if bounds(Memory(middle)) <= available {
                low = middle;
            } else {
                high = middle;
            }
        }
        Memory(low)
    }

    /// The most keys that each of several concurrent compactions remembers under this limit.
    pub(crate) fn keys_max(self, compactions: u64) -> usize {
        self.share(32 * KEY_BYTES * compactions, 1 << 14, KEYS_MAX as u64) as usize
    }

    /// The memory for the keys and marks of all those compactions.
    #[must_use]
    pub fn key_bytes(self, compactions: u64) -> u64 {
        let keys_max = self.keys_max(compactions);
        compactions * (keys_max as u64 * KEY_BYTES + marks_bytes_max(keys_max) as u64)
    }
}

/// The memory in which a compaction marks superseded records, once it has more than `keys_max` keys.
pub(crate) fn marks_bytes_max(keys_max: usize) -> usize {
    (keys_max as u64 * KEY_BYTES / 2).min(16 * MIB) as usize
}

/// Adds up bounds without overflow: an explicit one may be as large as its type allows.
pub fn total(parts: impl IntoIterator<Item = u64>) -> u64 {
    parts.into_iter().fold(0, u64::saturating_add)
}

/// Replaces `auto` settings with their fractions of a budget.
#[derive(Debug)]
pub struct Fit {
    /// The budget.
    pub budget: Memory,
    /// The settings that got less than their usual values, as `key=value`.
    pub lowered: Vec<String>,
}

impl Fit {
    /// A fit that has lowered nothing yet.
    #[must_use]
    pub fn new(budget: Memory) -> Fit {
        Fit { budget, lowered: Vec::new() }
    }

    /// Sets an `auto` size to the budget divided by `divisor`, in whole MiB within `range`.
    pub fn bytes(&mut self, key: &str, setting: &mut u64, divisor: u64, range: RangeInclusive<u64>) {
        if *setting == u64::AUTO {
            let (min, usual) = range.into_inner();
            *setting = self.budget.share(divisor * MIB, min.div_ceil(MIB), usual / MIB) * MIB;
            self.lowered.extend((*setting < usual).then(|| format!("{key}={}MiB", *setting / MIB)));
        }
    }

    /// Sets an `auto` count to one for every `bytes_each` of the budget, within `range`.
    pub fn count(&mut self, key: &str, setting: &mut u32, bytes_each: u64, range: RangeInclusive<u32>) {
        if *setting == u32::AUTO {
            let (min, usual) = range.into_inner();
            *setting = self.budget.share(bytes_each, min.into(), usual.into()) as u32;
            self.lowered.extend((*setting < usual).then(|| format!("{key}={setting}")));
        }
    }

    /// Replaces every `auto` setting of an engine. Valid settings stay valid.
    pub fn engine(&mut self, config: &mut Config) {
        let shards = shard_count(config);
        config.group.bytes_max = config.group_bytes_max();
        // Sealing and regrouping each hold a whole file in memory.
        let file = config.file_bytes_min().max(4 * MIB)..=config.file_bytes();
        let cache = config.cache_bytes_min()..=128 * MIB;
        let queue = 2 * u64::from(config.group.bytes_max)..=64 * MIB;
        let Config { wal, limits, read, segment, maintenance, .. } = config;
        limits.batch_bytes_max = limits.batch_bytes_max.explicit().unwrap_or(BATCH_BYTES_DEFAULT);
        self.bytes("wal.file_bytes", &mut wal.file_bytes, 8 * shards, file);
        self.bytes("cache.bytes", &mut config.cache.bytes, 4 * shards, cache);
        self.bytes("limits.queue_bytes_max", &mut limits.queue_bytes_max, 16 * shards, queue);
        self.bytes("read.ahead_bytes_max", &mut read.ahead_bytes_max, 16 * shards, 0..=32 * MIB);
        self.count("segment.merge_fan_in", &mut segment.merge_fan_in, 16 * MIB * shards, 4..=16);
        let index = &mut maintenance.index_bytes_max;
        self.bytes("maintenance.index_bytes_max", index, 64 * shards, MIB..=16 * MIB);
    }
}

/// The settings with the usual value for each `auto`: that of a new directory without a memory limit.
#[must_use]
pub fn resolved(config: &Config) -> Config {
    let mut config = config.clone();
    Fit::new(Memory::UNLIMITED).engine(&mut config);
    config
}

/// The configured number of shards, or 1.
#[must_use]
pub fn shard_count(config: &Config) -> u64 {
    config.shards.unwrap_or(1).max(1).into()
}

/// The sum of the memory bounds of all shards, for settings without `auto` in a process with this `limit`.
#[must_use]
pub fn engine_bytes(config: &Config, limit: Memory) -> u64 {
    let Config { wal, cache, limits, segment, read, maintenance, .. } = config;
    // The files that are sealed together are those that the cache holds beside the active one.
    let cached_files = (cache.bytes / wal.file_bytes.max(1)).saturating_sub(1);
    let sealing = cached_files.min(segment.seal_files_max.into()).max(1).saturating_mul(wal.file_bytes);
    let merging = sealing.max((u64::from(segment.merge_fan_in) + 4) * MIB);
    // A reader reads ahead only if its share of five fetches fits.
    let reads_ahead = read.ahead_bytes_max >= 5 * u64::from(read.fetch_bytes_max).max(MIB);
    let ahead = if reads_ahead { read.ahead_bytes_max } else { 0 };
    let buffers = total([cache.bytes, limits.queue_bytes_max, ahead, sealing, merging]);
    let (shard, shards) = (total([SHARD_BYTES, buffers, maintenance.index_bytes_max]), shard_count(config));
    total([shard.saturating_mul(shards), limit.key_bytes(shards)])
}

/// As [`engine_bytes`], for a log that is open read-only. It queues, seals and compacts nothing.
pub(crate) fn reader_bytes(config: &Config, _: Memory) -> u64 {
    let Config { wal, cache, read, maintenance, .. } = config;
    // Recovery may hold a whole WAL file.
    let buffers = total([cache.bytes, read.ahead_bytes_max.max(wal.file_bytes), maintenance.index_bytes_max]);
    total([SHARD_BYTES, buffers]).saturating_mul(shard_count(config))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_auto_sizes_are_lowered_and_they_stay_valid() {
        let (mut config, mut fit) = (Config::default(), Fit::new(Memory(0)));
        (config.group.bytes_max, config.limits.queue_bytes_max) = (8 << 20, 65 * MIB);
        (config.read.ahead_bytes_max, config.maintenance.index_bytes_max) = (32 * MIB, 16 * MIB);
        fit.engine(&mut config);
        assert_eq!(fit.lowered, ["wal.file_bytes=9MiB", "cache.bytes=49MiB", "segment.merge_fan_in=4"]);
        assert_eq!((config.validate(), config.read.ahead_bytes_max), (Ok(()), 32 * MIB));
    }

    #[test]
    fn nothing_is_lowered_without_a_limit() {
        let (mut config, mut fit) = (Config::default().with_shards(1024), Fit::new(Memory::UNLIMITED));
        fit.engine(&mut config);
        assert_eq!((fit.lowered.len(), Memory::UNLIMITED.keys_max(1024)), (0, KEYS_MAX));
        assert_eq!((config.wal.file_bytes, config.cache.bytes), (32 * MIB, 128 * MIB));
    }

    #[test]
    fn a_size_that_is_set_to_its_usual_value_stays() {
        let (mut config, mut fit) = (resolved(&Config::default()), Fit::new(Memory(0)));
        fit.engine(&mut config);
        assert_eq!((config, fit.lowered.len()), (resolved(&Config::default()), 0));
    }
}
