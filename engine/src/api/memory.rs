//! Shares the process's memory limit among the program and its logs.

use std::sync::atomic::{AtomicU64, Ordering};

use thalweg_io::small_file;

use crate::config::memory::{Fit, MIB, Memory, engine_bytes, reader_bytes};
use crate::config::{AUTO, Config};
use crate::superblock::{SUPERBLOCK_NAME, Superblock};

/// The memory that the open logs have reserved. It is per process because the limit is.
static RESERVED: AtomicU64 = AtomicU64::new(0);

/// Gives `config` the shard count and the WAL file length of its directory, unless it sets them. A directory
/// that is new or unreadable changes nothing; opening reports an unreadable one.
pub fn adopt_directory(config: &mut Config) {
    let bytes = small_file::read(&config.data_dir, SUPERBLOCK_NAME).unwrap_or_default();
    if let Ok(superblock) = Superblock::decode(&bytes) {
        config.adopt_stored(superblock.shards, superblock.wal_file_bytes);
    }
}

/// A log's settings without `auto`, under a memory limit.
#[derive(Debug)]
pub struct FittedLog {
    /// The settings.
    pub config: Config,
    /// The sum of their memory bounds.
    pub bounds_bytes: u64,
    /// Those that got less than their usual values, as `key=value`.
    lowered: Vec<String>,
}

/// Chooses the `auto` sizes of valid settings so that the log takes half of the memory that other logs have
/// not reserved. The other half is for the program.
#[must_use]
pub fn fit_log(config: &Config, limit: Memory, reserved_bytes: u64) -> FittedLog {
    fit(config, limit, reserved_bytes, engine_bytes)
}

/// Adds up the bounds of a log.
type Bounds = fn(&Config, Memory) -> u64;

fn fit(config: &Config, limit: Memory, reserved_bytes: u64, bounds: Bounds) -> FittedLog {
    let mut config = config.clone();
    adopt_directory(&mut config);
    let with_budget = |budget| {
        let (mut config, mut fit) = (config.clone(), Fit::new(budget));
        fit.engine(&mut config);
        FittedLog { bounds_bytes: bounds(&config, limit), config, lowered: fit.lowered }
    };
    let available = limit.0.saturating_sub(reserved_bytes) / 2;
    with_budget(Memory::largest_budget(available, |budget| with_budget(budget).bounds_bytes))
}

/// A log's or an appender's part of the memory limit. Dropping it frees that part for later ones.
#[derive(Default)]
pub(super) struct Allotment {
    bytes: u64,
}

impl Allotment {
    /// Chooses the `auto` sizes in `config`, if the process has a memory limit.
    pub(super) fn take(config: &mut Config) -> Allotment {
        Allotment::take_for(config, engine_bytes)
    }

    /// The same for a log that is opened read-only.
    pub(super) fn take_to_read(config: &mut Config) -> Allotment {
        Allotment::take_for(config, reader_bytes)
    }

    fn take_for(config: &mut Config, bounds: Bounds) -> Allotment {
        let limit = config.validate().ok().and_then(|()| Memory::adopt_limit(config));
        let Some(limit) = limit.map(Memory) else { return Allotment::default() };
        let mut others = RESERVED.load(Ordering::Relaxed);
        let (fitted, bytes) = loop {
            let fitted = fit(config, limit, others, bounds);
            // A log with an explicit cache reserves nothing: a program may have thousands of small ones,
            // which never reach their bounds together.
            let bytes = if config.cache.bytes == AUTO { fitted.bounds_bytes.min(limit.0) } else { 0 };
            match RESERVED.compare_exchange(others, others + bytes, Ordering::Relaxed, Ordering::Relaxed) {
                Ok(_) => break (fitted, bytes),
                Err(now) => others = now,
            }
        };
        // A broker has chosen all sizes itself, and has reported them.
        if fitted.config != *config {
            report(&fitted, limit, others);
        }
        *config = fitted.config;
        Allotment { bytes }
    }

    /// Reserves an appender's buffer, and returns its size. The error is the memory that is left.
    pub(super) fn take_buffer(wanted: Option<u64>) -> Result<(Allotment, u64), u64> {
        let (limit, mut bytes) = (Memory::limit(), 0);
        let reserve = |reserved: u64| {
            bytes = fit_buffer(wanted, Memory(limit.0.saturating_sub(reserved)))?;
            Some(reserved + bytes)
        };
        match RESERVED.try_update(Ordering::Relaxed, Ordering::Relaxed, reserve) {
            Ok(_) => Ok((Allotment { bytes }, bytes)),
            Err(reserved) => Err(limit.0.saturating_sub(reserved)),
        }
    }
}

/// The size of an appender's buffer, a power of two. None if it exceeds the `available` memory, because all
/// of it is resident from the start. The usual size holds a record of the default `limits.batch_bytes_max`.
fn fit_buffer(wanted: Option<u64>, available: Memory) -> Option<u64> {
    let auto = || 1 << available.share(32, 64 << 10, 4 * MIB).ilog2();
    Some(wanted.map_or_else(auto, u64::next_power_of_two)).filter(|bytes| *bytes <= available.0)
}

impl Drop for Allotment {
    fn drop(&mut self) {
        RESERVED.fetch_sub(self.bytes, Ordering::Relaxed);
    }
}

fn report(fitted: &FittedLog, limit: Memory, other_logs_bytes: u64) {
    let (limit_mib, bounds_mib) = (limit.0 / MIB, fitted.bounds_bytes.div_ceil(MIB));
    if other_logs_bytes.saturating_add(fitted.bounds_bytes) > limit.0 {
        tracing::warn!(
            limit_mib,
            bounds_mib,
            other_logs_mib = other_logs_bytes / MIB,
            "the log may exceed the memory limit and be killed: raise the limit, or lower cache.bytes"
        );
    } else if !fitted.lowered.is_empty() {
        let lowered = fitted.lowered.join(" ");
        tracing::info!(limit_mib, bounds_mib, lowered, "lowered default settings to fit the memory limit");
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::config::memory::resolved;

    #[test]
    fn a_log_takes_half_of_what_other_logs_have_left() {
        for (limit, taken, shards) in [(128, 0, 1), (256, 0, 1), (256, 128, 1), (256, 0, 4), (1024, 0, 2)] {
            let config = Config::new("/nonexistent").with_shards(shards);
            let fitted = fit_log(&config, Memory(limit * MIB), taken * MIB);
            let (room, bytes) = ((limit - taken) * MIB / 2, fitted.bounds_bytes);
            assert!((room * 3 / 4..=room).contains(&bytes), "{} of {limit} MiB", bytes / MIB);
            fitted.config.validate().unwrap();
        }
        let config = Config::new("/nonexistent");
        assert_eq!(fit_log(&config, Memory(2048 * MIB), 0).config, resolved(&config));
    }

    #[test]
    fn a_reader_does_not_count_as_a_writer() {
        let mut config = Config::new("/nonexistent");
        config.wal.file_bytes = 32 * MIB;
        let bounds = |bounds| fit(&config, Memory(64 * MIB), 0, bounds).bounds_bytes;
        assert!(bounds(reader_bytes) < 64 * MIB && bounds(engine_bytes) > 64 * MIB);
    }

    #[test]
    fn appenders_never_exceed_the_memory_that_is_left() {
        assert_eq!(fit_buffer(None, Memory::UNLIMITED), Some(4 * MIB));
        assert_eq!([33, 65].map(|it| fit_buffer(Some(it * MIB), Memory(64 * MIB))), [Some(64 * MIB), None]);
        let (mut left, mut count) = (64 * MIB, 0);
        while let Some(bytes) = fit_buffer(None, Memory(left)) {
            (left, count) = (left - bytes, count + 1);
            assert!(count > 24 || left > 32 * MIB, "two dozen leave the program most of its half");
        }
        assert!(count > 150, "{count}");
    }

    #[test]
    fn a_cache_that_is_set_wins_for_that_log_alone() {
        let cache = |bytes| {
            let mut config = Config::new("/nonexistent");
            config.cache.bytes = bytes;
            fit_log(&config, Memory(256 * MIB), 0).config.cache.bytes
        };
        assert_eq!(cache(128 * MIB), 128 * MIB);
        assert!(cache(AUTO) < 64 * MIB);
    }

    #[test]
    fn an_existing_directory_keeps_its_files_and_leaves_less_for_the_cache() {
        let dir = tempfile::tempdir().unwrap();
        let mut made = Config::small(dir.path());
        made.wal.file_bytes = 24 * MIB;
        crate::Engine::open(made).unwrap().close().unwrap();
        let [old, new] = [dir.path(), "/nonexistent".as_ref()]
            .map(|dir| fit_log(&Config::new(dir), Memory(160 * MIB), 0).config);
        assert!(old.wal.file_bytes == 24 * MIB && new.wal.file_bytes < 24 * MIB);
        assert!(old.cache.bytes < new.cache.bytes);
    }
}
