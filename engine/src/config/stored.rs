//! Adapts the `auto` settings to what a data directory fixed when it was created.

use crate::clock::ClockGuard;
use crate::config::auto::Auto;
use crate::config::{Config, ConfigError};
use crate::wire::SHORT_WAL_VERSION;

/// These settings with the format version that the directory is raised to.
#[must_use]
pub fn with_format_version(config: Config, format_version: u8) -> Config {
    Config { format_version, ..config }
}

/// These settings with a WAL that has its full size from the start, and keeps it.
#[must_use]
pub fn with_full_wal(config: Config) -> Config {
    Config { full_wal: true, ..config }
}

/// These settings with a [shared guard](ClockGuard::shared), in place of one for each shard.
#[must_use]
pub fn with_clock(config: Config, clock: Option<ClockGuard>) -> Config {
    Config { clock, ..config }
}

/// The guard that [`with_clock`] has set.
#[must_use]
pub fn clock_of(config: &Config) -> Option<ClockGuard> {
    config.clock.clone()
}

impl Config {
    /// Whether the WAL has its full size from the start, and keeps it.
    pub(crate) fn keeps_full_wal(&self) -> bool {
        self.full_wal || self.prepare_log || self.format_version < SHORT_WAL_VERSION
    }

    /// Takes the directory's number of shards and length of WAL files unless they are set, and lowers an
    /// `auto` group size that those files cannot hold.
    pub(crate) fn adopt_stored(&mut self, shards: u16, wal_file_bytes: u64) {
        self.shards.get_or_insert(shards);
        self.wal.file_bytes = self.wal.file_bytes.explicit().unwrap_or(wal_file_bytes);
        if self.group.bytes_max == u32::AUTO && self.group_bytes_fitting() < self.group_bytes_max() {
            self.group.bytes_max = self.group_bytes_fitting();
        }
    }

    /// Validates the settings of an existing directory, whose WAL files cannot be made longer.
    pub(crate) fn validate_stored(&self) -> Result<(), ConfigError> {
        let (most, file) = (self.group_bytes_fitting(), self.wal.file_bytes);
        if self.group_bytes_max() > most {
            let rule = format!("must be at most {most}, because the directory has WAL files of {file} B");
            return Err(ConfigError {
                key: "group.bytes_max",
                value: self.group.bytes_max.to_string(),
                rule,
            });
        }
        self.validate()
    }

    /// The largest `group.bytes_max` that a WAL file holds.
    fn group_bytes_fitting(&self) -> u32 {
        let overhead = self.file_bytes_min() - u64::from(self.group_bytes_max());
        u32::try_from(self.wal.file_bytes.saturating_sub(overhead)).unwrap_or(u32::MAX)
    }
}
