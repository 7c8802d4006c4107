//! Adapts the presets to the settings that a data directory fixed when it was created.

use crate::config::{Config, ConfigError};

impl Config {
    /// The defaults and [`Config::small`]. Their values can't be told from omitted settings.
    fn presets() -> [Config; 2] {
        [Config::default(), Config::small("")]
    }

    /// Takes a directory's number of shards and length of WAL files where these settings leave them open, and
    /// lowers a preset group size that those files cannot hold. Any other value stays.
    #[doc(hidden)]
    pub fn adopt_stored(&mut self, shards: u16, wal_file_bytes: u64) {
        self.shards.get_or_insert(shards);
        if self.accepts_file_bytes(wal_file_bytes) {
            self.wal.file_bytes = wal_file_bytes;
            if Config::presets().iter().any(|preset| preset.group.bytes_max == self.group.bytes_max) {
                self.group.bytes_max = self.group.bytes_max.min(self.group_bytes_fitting());
            }
        }
    }

    /// Whether these settings can open a directory whose WAL files have this length.
    pub(crate) fn accepts_file_bytes(&self, bytes: u64) -> bool {
        let own = self.wal.file_bytes;
        own == bytes || Config::presets().iter().any(|preset| preset.wal.file_bytes == own)
    }

    /// Validates the settings of an existing directory, whose WAL files cannot be made longer.
    pub(crate) fn validate_stored(&self) -> Result<(), ConfigError> {
        let (most, file) = (self.group_bytes_fitting(), self.wal.file_bytes);
        if self.group.bytes_max > most {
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
        let overhead = self.file_bytes_min() - u64::from(self.group.bytes_max);
        u32::try_from(self.wal.file_bytes.saturating_sub(overhead)).unwrap_or(u32::MAX)
    }
}
