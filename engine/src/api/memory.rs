//! Shares the process's memory limit among the program and its logs.

use std::sync::atomic::{AtomicU64, Ordering};

use thalweg_io::small_file;

use crate::config::memory::{Fit, MIB, Memory, engine_bytes, reader_bytes};
use crate::config::{AUTO, Config};
use crate::superblock::{SUPERBLOCK_NAME, Superblock};

/// The memory that the open logs have reserved. It is per process because the limit is.
static RESERVED: AtomicU64 = AtomicU64::new(0);
/// The size and the number of the appenders' buffers in all logs.
static BUFFER_BYTES: AtomicU64 = AtomicU64::new(0);
static BUFFERS: AtomicU64 = AtomicU64::new(0);

/// A writer's other bounds leave at least one in this many bytes of its half to appenders.
const APPENDERS_DIVISOR: u64 = 8;
/// The range of the default size of a buffer.
const BUFFER_BYTES_MIN: u64 = 64 << 10;
const USUAL_BUFFER_BYTES: u64 = 4 * MIB;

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

/// Chooses the `auto` sizes of valid settings so that the log and its appenders take half of the memory that
/// other logs have not reserved. The other half is for the program.
#[must_use]
pub fn fit_log(config: &Config, limit: Memory, reserved_bytes: u64) -> FittedLog {
    let half = limit.0.saturating_sub(reserved_bytes) / 2;
    fit(config, limit, half - half / APPENDERS_DIVISOR, engine_bytes)
}

/// As [`fit_log`], for a log that is opened read-only.
fn fit_reader(config: &Config, limit: Memory, reserved_bytes: u64) -> FittedLog {
    fit(config, limit, limit.0.saturating_sub(reserved_bytes) / 2, reader_bytes)
}

/// `bounds` adds up the bounds of a log.
fn fit(config: &Config, limit: Memory, available: u64, bounds: fn(&Config, Memory) -> u64) -> FittedLog {
    let mut config = config.clone();
    adopt_directory(&mut config);
    let with_budget = |budget| {
        let (mut config, mut fit) = (config.clone(), Fit::new(budget));
        fit.engine(&mut config);
        FittedLog { bounds_bytes: bounds(&config, limit), config, lowered: fit.lowered }
    };
    with_budget(Memory::largest_budget(available, |budget| with_budget(budget).bounds_bytes))
}

/// A log's part of the memory limit. Dropping it frees that part for later ones.
#[derive(Default)]
pub(super) struct Allotment {
    bytes: u64,
}

impl Allotment {
    /// Chooses the `auto` sizes in `config`, if the process has a memory limit.
    pub(super) fn take(config: &mut Config) -> Allotment {
        Allotment::take_for(config, fit_log)
    }

    /// The same for a log that is opened read-only.
    pub(super) fn take_to_read(config: &mut Config) -> Allotment {
        Allotment::take_for(config, fit_reader)
    }

    fn take_for(config: &mut Config, fit: fn(&Config, Memory, u64) -> FittedLog) -> Allotment {
        let limit = config.validate().ok().and_then(|()| Memory::adopt_limit(config));
        let Some(limit) = limit.map(Memory) else { return Allotment::default() };
        let mut others = RESERVED.load(Ordering::Relaxed);
        let (fitted, bytes) = loop {
            let fitted = fit(config, limit, others);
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
}

impl Drop for Allotment {
    fn drop(&mut self) {
        RESERVED.fetch_sub(self.bytes, Ordering::Relaxed);
    }
}

/// The memory for all appenders' buffers: what the logs' bounds leave of half the limit, and at least the
/// part that [`fit_log`] sets aside.
fn buffer_room(config: &Config, limit: Memory, reserved_bytes: u64) -> u64 {
    let half = limit.0 / 2;
    // A log with an explicit cache has reserved nothing.
    let logs_bytes = reserved_bytes.max(engine_bytes(config, limit));
    half.saturating_sub(logs_bytes).max(half / APPENDERS_DIVISOR)
}

/// The size of the next buffer, a power of two. None if it exceeds what is `left`, because all of it is
/// resident from the start. The default is a share that falls with the number of `open` buffers, so that the
/// first is large and many still fit.
fn fit_buffer(config: &Config, wanted: Option<u64>, left: u64, open: u64) -> Option<u64> {
    // A record may take half of a buffer.
    let for_largest_record = (2 * u64::from(config.limits.batch_bytes_max)).next_power_of_two();
    let usual = if config.small { for_largest_record.min(USUAL_BUFFER_BYTES) } else { USUAL_BUFFER_BYTES };
    let auto = || 1 << Memory(left).share(4 * (open + 1), 0, usual).max(BUFFER_BYTES_MIN).ilog2();
    Some(wanted.map_or_else(auto, u64::next_power_of_two)).filter(|bytes| *bytes <= left)
}

/// An appender's part of the memory limit. Dropping it frees that part for later ones.
pub(super) struct BufferAllotment {
    pub bytes: u64,
}

impl BufferAllotment {
    /// Reserves a buffer in the log that has `config`. The error is the memory that is left for buffers.
    pub(super) fn take(config: &Config, wanted: Option<u64>) -> Result<BufferAllotment, u64> {
        let room = buffer_room(config, Memory::limit(), RESERVED.load(Ordering::Relaxed));
        let mut bytes = 0;
        let reserve = |taken: u64| {
            bytes = fit_buffer(config, wanted, room.saturating_sub(taken), BUFFERS.load(Ordering::Relaxed))?;
            Some(taken + bytes)
        };
        let reserved = BUFFER_BYTES.try_update(Ordering::Relaxed, Ordering::Relaxed, reserve);
        reserved.map_err(|taken| room.saturating_sub(taken))?;
        BUFFERS.fetch_add(1, Ordering::Relaxed);
        Ok(BufferAllotment { bytes })
    }
}

impl Drop for BufferAllotment {
    fn drop(&mut self) {
        BUFFERS.fetch_sub(1, Ordering::Relaxed);
        let taken = BUFFER_BYTES.fetch_sub(self.bytes, Ordering::Relaxed);
        assert!(taken >= self.bytes, "a buffer is freed once");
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
        assert!(fit_reader(&config, Memory(64 * MIB), 0).bounds_bytes < 64 * MIB);
        assert!(fit_log(&config, Memory(64 * MIB), 0).bounds_bytes > 64 * MIB);
    }

    #[test]
    fn appenders_fit_into_the_half_of_their_log() {
        let limit = Memory(256 * MIB);
        for (config, first) in
            [(Config::new("/nonexistent"), 4 * MIB), (Config::small("/nonexistent"), MIB / 2)]
        {
            let log = fit_log(&config, limit, 0);
            let fit = |wanted, left, open| fit_buffer(&log.config, wanted, left, open);
            // The small log reserves nothing, and its bounds count all the same.
            let mut left = buffer_room(&log.config, limit, if config.small { 0 } else { log.bounds_bytes });
            assert_eq!(fit(Some(left + 1), left, 0), None);
            let mut buffers = Vec::new();
            while let Some(bytes) = fit(None, left, buffers.len() as u64) {
                left -= bytes;
                buffers.push(bytes);
            }
            assert!(log.bounds_bytes + buffers.iter().sum::<u64>() <= limit.0 / 2);
            assert!(buffers[0] == first && buffers.len() > 120, "{buffers:?}");
            assert_eq!(fit(None, buffer_room(&log.config, Memory::UNLIMITED, 0), 100_000), Some(first));
            assert_eq!(fit(Some(33 * MIB), 64 * MIB, 0), Some(64 * MIB));
        }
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
