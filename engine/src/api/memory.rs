//! Shares the process's memory limit among the program and its logs.

use std::path::Path;
use std::sync::atomic::{AtomicU64, Ordering};

use thalweg_io::small_file;

use crate::api::log::Log;
use crate::config::memory::{Fit, MIB, Memory, Stored};
use crate::config::{CacheConfig, Config, MaintenanceConfig};
use crate::superblock::{SUPERBLOCK_NAME, Superblock};

/// The sum of the bounds of the open logs that have the default cache.
static TAKEN: AtomicU64 = AtomicU64::new(0);

/// What a data directory has fixed. None for a new one, and for an unreadable one, which opening it reports.
#[must_use]
pub fn read_stored(data_dir: &Path) -> Option<Stored> {
    let found = Superblock::decode(&small_file::read(data_dir, SUPERBLOCK_NAME).ok()?).ok()?;
    Some(Stored { shards: found.shards, wal_file_bytes: found.wal_file_bytes })
}

/// Fits the defaults of a valid `config` to half of what other logs have not `taken` of `limit`, because the
/// rest is the program's. Returns the fit, and the sum of the log's bounds.
pub fn fit_log(config: &mut Config, limit: Memory, taken: u64) -> (Fit<'static>, u64) {
    let stored = read_stored(&config.data_dir);
    let fitted = |memory| {
        let (mut config, mut maintenance, mut fit) =
            (config.clone(), MaintenanceConfig::default(), Fit::new(memory));
        config.fit(&mut fit, stored);
        maintenance.fit(&mut fit, config.shards_of(stored));
        (config.memory_bytes(&maintenance, stored, limit), config, fit)
    };
    let (bytes, lowered, fit) = fitted(Memory::largest(limit.0.saturating_sub(taken) / 2, |it| fitted(it).0));
    *config = lowered;
    (fit, bytes)
}

/// An open log's part of the memory limit. Dropping it leaves that part to later logs.
#[derive(Default)]
pub(super) struct Allotment {
    memory: Option<Memory>,
    taken: u64,
}

impl Allotment {
    /// Lowers the defaults in `config`, if the process has a limit that they exceed.
    pub(super) fn take(config: &mut Config) -> Allotment {
        let Some(limit) = Memory::for_defaults().filter(|_| config.validate().is_ok()) else {
            return Allotment::default();
        };
        // A program may have thousands of small logs, whose bounds are never reached together.
        let counts = config.cache == CacheConfig::default();
        let mut taken = TAKEN.load(Ordering::Relaxed);
        let (fitted, fit, bytes) = loop {
            let mut fitted = config.clone();
            let (fit, bytes) = fit_log(&mut fitted, limit, taken);
            let sum = taken + if counts { bytes.min(limit.0) } else { 0 };
            match TAKEN.compare_exchange(taken, sum, Ordering::Relaxed, Ordering::Relaxed) {
                Ok(_) => break (fitted, fit, bytes),
                Err(now) => taken = now,
            }
        };
        *config = fitted;
        let (limit_mib, bounds_mib, lowered) = (limit.0 / MIB, bytes.div_ceil(MIB), fit.lowered.join(" "));
        if taken.saturating_add(bytes) > limit.0 {
            tracing::warn!(
                limit_mib,
                bounds_mib,
                other_logs_mib = taken / MIB,
                "the log may exceed the memory limit and be killed: raise the limit, or lower cache.bytes"
            );
        } else if !lowered.is_empty() {
            tracing::info!(
                limit_mib,
                bounds_mib,
                lowered,
                "lowered default settings to fit the memory limit"
            );
        }
        Allotment { memory: Some(fit.memory), taken: if counts { bytes.min(limit.0) } else { 0 } }
    }

    /// Fits the settings that the log takes once it is open.
    pub(super) fn apply(&self, log: &Log) {
        if let Some(memory) = self.memory {
            log.inner.memory.get_or_init(|| memory);
            log.configure_maintenance(MaintenanceConfig::default()).expect("the defaults are valid");
        }
    }
}

impl Drop for Allotment {
    fn drop(&mut self) {
        TAKEN.fetch_sub(self.taken, Ordering::Relaxed);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_log_takes_half_of_what_other_logs_have_left() {
        for (limit, taken, shards) in [(128, 0, 1), (256, 0, 1), (256, 128, 1), (256, 0, 4), (1024, 0, 2)] {
            let mut config = Config { shards: Some(shards), ..Config::new("/nonexistent") };
            let (_, bytes) = fit_log(&mut config, Memory(limit * MIB), taken * MIB);
            let room = (limit - taken) * MIB / 2;
            assert!((room * 3 / 4..=room).contains(&bytes), "{} of {limit} MiB", bytes / MIB);
            config.validate().unwrap();
        }
        let mut config = Config::new("/nonexistent");
        fit_log(&mut config, Memory(2048 * MIB), 0);
        assert_eq!(config, Config::new("/nonexistent"));
    }

    #[test]
    fn an_existing_directory_keeps_its_files_and_leaves_less_for_the_cache() {
        let dir = tempfile::tempdir().unwrap();
        let mut made = Config::small(dir.path());
        made.wal.file_bytes = 24 * MIB;
        crate::Engine::open(made).unwrap().close().unwrap();
        let [old, new] = [dir.path(), "/nonexistent".as_ref()].map(|dir| {
            let mut config = Config::new(dir);
            fit_log(&mut config, Memory(160 * MIB), 0);
            config
        });
        assert!(old.wal == Config::default().wal && new.wal.file_bytes < 24 * MIB);
        assert!(old.cache.bytes < new.cache.bytes);
    }
}
