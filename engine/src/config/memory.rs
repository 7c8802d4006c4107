//! Fits default settings to the memory limit of the process's cgroup.
//!
//! Each default that bounds memory is a fixed share of one amount, within a minimum and its usual value.
//! [`Memory::largest`] finds the largest amount with which the sum of all bounds fits. So a generous limit
//! changes nothing, and a large explicit setting leaves less for the defaults.
//!
//! A bound that has no setting is a share of the [limit](Memory::limit) itself.

use std::sync::OnceLock;
use std::sync::atomic::{AtomicBool, Ordering};

use crate::config::{Config, MaintenanceConfig};

/// One mebibyte.
pub const MIB: u64 = 1 << 20;

/// What compaction takes for each key that it remembers, while its tables grow.
const KEY_BYTES: u64 = 23;
/// The most keys that one compaction remembers. They take 272 MiB.
pub(crate) const KEYS_MAX: usize = 12 << 20;
/// What a shard takes besides its settings: request queues, and the indexes of the WAL and of open segments.
const SHARD_BYTES: u64 = 4 * MIB;

static IS_PLANNED: AtomicBool = AtomicBool::new(false);
static GIVEN: OnceLock<Vec<String>> = OnceLock::new();

/// Names the engine's settings that are explicit for every log of this process, even at their default values.
/// A command calls it, because a [`Config`] does not tell. Only the first call counts.
pub fn set_given(keys: Vec<String>) {
    GIVEN.get_or_init(|| keys);
}

pub(crate) fn given() -> &'static [String] {
    GIVEN.get().map_or(&[], Vec::as_slice)
}

/// An amount of memory, of which bounds take their shares.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Memory(pub u64);

impl Memory {
    /// Every share of it has its usual value.
    pub const UNLIMITED: Memory = Memory(u64::MAX);

    /// The limit of this process.
    #[must_use]
    pub fn limit() -> Memory {
        thalweg_io::cgroup::memory_limit().map_or(Memory::UNLIMITED, Memory)
    }

    /// The limit that a library's default settings must fit. None if there is none, or if the program has
    /// [fitted them itself](Self::set_planned).
    #[must_use]
    pub fn for_defaults() -> Option<Memory> {
        Some(Memory::limit()).filter(|it| *it != Memory::UNLIMITED && !IS_PLANNED.load(Ordering::Relaxed))
    }

    /// From now on, all settings count as explicit. A broker calls it, because it fits those of all its parts
    /// together.
    pub fn set_planned() {
        IS_PLANNED.store(true, Ordering::Relaxed);
    }

    /// One part in `one_in`, but from `least` to `most`.
    #[must_use]
    pub fn share(self, one_in: u64, least: u64, most: u64) -> u64 {
        (self.0 / one_in).max(least).min(most)
    }

    /// The largest amount for which `sum` is within `room`, or else zero.
    pub fn largest(room: u64, sum: impl Fn(Memory) -> u64) -> Memory {
        let (mut fitting, mut excessive) = (0, u64::MAX);
        if sum(Memory::UNLIMITED) <= room {
            return Memory::UNLIMITED;
        }
        while excessive - fitting > MIB {
            let middle = fitting.midpoint(excessive);
            *(if sum(Memory(middle)) <= room { &mut fitting } else { &mut excessive }) = middle;
        }
        Memory(fitting)
    }

    /// The most keys that a compaction remembers, if so many may run at once under this limit.
    pub(crate) fn keys_max(self, compactions: u64) -> usize {
        self.share(32 * KEY_BYTES * compactions, 1 << 14, KEYS_MAX as u64) as usize
    }

    /// The memory for those keys.
    #[must_use]
    pub fn key_bytes(self, compactions: u64) -> u64 {
        compactions * self.keys_max(compactions) as u64 * KEY_BYTES
    }
}

/// Adds up bounds. An explicit one may be as large as its type allows.
pub fn total(parts: impl IntoIterator<Item = u64>) -> u64 {
    parts.into_iter().fold(0, u64::saturating_add)
}

/// Lowers default settings to their shares of an amount.
#[derive(Debug)]
pub struct Fit<'a> {
    /// The amount.
    pub memory: Memory,
    /// The keys of the settings that are explicit even if they have their default value.
    pub given: &'a [String],
    /// What precedes the next keys, such as `engine.`.
    pub prefix: &'static str,
    /// The settings that were lowered, as `key=value`.
    pub lowered: Vec<String>,
}

impl Fit<'_> {
    /// For a library, where only a setting's value and [`set_given`] tell whether it is a default.
    #[must_use]
    pub fn new(memory: Memory) -> Fit<'static> {
        Fit { memory, given: given(), prefix: "", lowered: Vec::new() }
    }

    /// Lowers a setting that has its `default` to one part in `one_in`, but not below `least`.
    pub fn lower<T>(&mut self, key: &str, value: &mut T, default: T, (one_in, least): (u64, u64))
    where
        T: Copy + Into<u64> + TryFrom<u64>,
    {
        let (key, default) = (format!("{}{key}", self.prefix), default.into());
        let (unit, name) = if default >= MIB { (MIB, "MiB") } else { (1, "") };
        let units = self.memory.share(one_in * unit, least.div_ceil(unit), default);
        let is_default = (*value).into() == default && !self.given.contains(&key);
        if is_default
            && units * unit < default
            && let Ok(lowered) = T::try_from(units * unit)
        {
            *value = lowered;
            self.lowered.push(format!("{key}={units}{name}"));
        }
    }
}

/// What a data directory has fixed when it was created.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Stored {
    /// The number of shards.
    pub shards: u16,
    /// The length of a WAL file.
    pub wal_file_bytes: u64,
}

impl Config {
    /// The number of shards of a directory that exists if it has anything `stored`.
    #[doc(hidden)]
    #[must_use]
    pub fn shards_of(&self, stored: Option<Stored>) -> u64 {
        stored.map(|it| it.shards).or(self.shards).unwrap_or(1).max(1).into()
    }

    /// Lowers the defaults of valid settings, which stay valid.
    #[doc(hidden)]
    pub fn fit(&mut self, fit: &mut Fit<'_>, stored: Option<Stored>) {
        let (usual, shards) = (Config::default(), self.shards_of(stored));
        let per_shard = |one_in: u64, least: u64| (one_in * shards, least);
        if stored.is_none() {
            // Sealing and regrouping each hold a whole file.
            let share = per_shard(8, self.file_bytes_min().max(4 * MIB));
            fit.lower("wal.file_bytes", &mut self.wal.file_bytes, usual.wal.file_bytes, share);
        }
        let share = per_shard(4, self.cache_bytes_min());
        fit.lower("cache.bytes", &mut self.cache.bytes, usual.cache.bytes, share);
        let (queue, share) = (&mut self.limits.queue_bytes_max, 2 * u64::from(self.group.bytes_max));
        fit.lower("limits.queue_bytes_max", queue, usual.limits.queue_bytes_max, per_shard(16, share));
        let ahead = &mut self.read.ahead_bytes_max;
        fit.lower("read.ahead_bytes_max", ahead, usual.read.ahead_bytes_max, per_shard(16, 0));
        let fan_in = &mut self.segment.merge_fan_in;
        fit.lower("segment.merge_fan_in", fan_in, usual.segment.merge_fan_in, per_shard(16 * MIB, 4));
    }

    /// The sum of all shards' bounds, in a process with this `limit`.
    #[doc(hidden)]
    #[must_use]
    pub fn memory_bytes(
        &self,
        maintenance: &MaintenanceConfig,
        stored: Option<Stored>,
        limit: Memory,
    ) -> u64 {
        let file = stored.map_or(self.wal.file_bytes, |it| it.wal_file_bytes).max(1);
        let files = (self.cache.bytes / file).saturating_sub(1).min(self.segment.seal_files_max.into());
        let sealing = files.max(1).saturating_mul(file);
        let merging = sealing.max((u64::from(self.segment.merge_fan_in) + 4) * MIB);
        // A reader reads ahead only if five of the largest batches fit.
        let ahead = Some(self.read.ahead_bytes_max)
            .filter(|ahead| *ahead >= 5 * u64::from(self.limits.batch_bytes_max))
            .unwrap_or(0);
        let (cache, queue, index) =
            (self.cache.bytes, self.limits.queue_bytes_max, maintenance.index_bytes_max);
        let (shard, shards) =
            (total([SHARD_BYTES, cache, queue, ahead, sealing, merging, index]), self.shards_of(stored));
        total([shard.saturating_mul(shards), limit.key_bytes(shards)])
    }
}

impl MaintenanceConfig {
    /// Lowers the defaults for a log of so many shards.
    #[doc(hidden)]
    pub fn fit(&mut self, fit: &mut Fit<'_>, shards: u64) {
        let usual = MaintenanceConfig::default().index_bytes_max;
        fit.lower("maintenance.index_bytes_max", &mut self.index_bytes_max, usual, (64 * shards, MIB));
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_defaults_are_lowered_and_they_stay_valid() {
        let (mut config, given) = (Config::default(), ["read.ahead_bytes_max".to_owned()]);
        (config.group.bytes_max, config.limits.queue_bytes_max) = (8 << 20, 65 * MIB);
        let mut fit = Fit { given: &given, ..Fit::new(Memory(0)) };
        config.fit(&mut fit, None);
        assert_eq!(fit.lowered, ["wal.file_bytes=9MiB", "cache.bytes=49MiB", "segment.merge_fan_in=4"]);
        assert_eq!((config.validate(), config.read.ahead_bytes_max), (Ok(()), 32 * MIB));
    }

    #[test]
    fn nothing_changes_without_a_limit() {
        let (mut config, mut fit) = (Config::default(), Fit::new(Memory::UNLIMITED));
        config.shards = Some(1024);
        config.fit(&mut fit, None);
        assert_eq!((fit.lowered.len(), Memory::UNLIMITED.keys_max(1024)), (0, KEYS_MAX));
    }

    #[test]
    fn a_default_value_that_a_command_was_given_stays() {
        // Other tests share the process, so this is the key of no real setting.
        set_given(vec!["given".to_owned()]);
        let (mut fit, mut kept, mut other) = (Fit::new(Memory(0)), 8 * MIB, 8 * MIB);
        fit.lower("given", &mut kept, 8 * MIB, (1, MIB));
        fit.lower("other", &mut other, 8 * MIB, (1, MIB));
        assert_eq!((kept, other), (8 * MIB, MIB));
    }
}
