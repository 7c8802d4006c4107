//! How soon removed records leave the disk, how often the disk is scrubbed, and how much index stays in
//! memory.

use serde::{Deserialize, Serialize};

use crate::config::ConfigError;

const DAY_MS: u64 = 86_400_000;
/// Below this, a mistyped unit is likelier than a wish.
const PERIOD_MS_MIN: u64 = 100;

/// Settings for background maintenance. They are not stored: call
/// [`configure_maintenance`](crate::Log::configure_maintenance) after each opening.
///
/// ```
/// let mut config = thalweg::MaintenanceConfig::default();
/// config.purge_within_ms = 3_600_000;
/// assert!(config.validate().is_ok());
/// ```
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default, deny_unknown_fields)]
#[non_exhaustive]
pub struct MaintenanceConfig {
    /// The bytes of deleted, trimmed and expired records leave the log's files within this time, ms. A day. A
    /// shorter time rewrites shared segments more often, and replaces the WAL files more often.
    pub purge_within_ms: u64,
    /// Every segment is read and checked once in this period, ms. 30 days; 0 turns the scrub off.
    pub scrub_period_ms: u64,
    /// The memory that a shard keeps for the locations of records in segments, bytes. Beyond it, the older
    /// ones move to index files. 16 MiB; a shard with many active partitions takes up to 2 KiB for each.
    pub index_bytes_max: u64,
}

impl Default for MaintenanceConfig {
    fn default() -> MaintenanceConfig {
        MaintenanceConfig { purge_within_ms: DAY_MS, scrub_period_ms: 30 * DAY_MS, index_bytes_max: 16 << 20 }
    }
}

impl MaintenanceConfig {
    /// Checks every setting.
    ///
    /// # Errors
    /// [`ConfigError`] naming the first setting that cannot work.
    pub fn validate(&self) -> Result<(), ConfigError> {
        let refuse = |key, value: u64, or: &str| {
            let rule = format!("must be {or}at least {PERIOD_MS_MIN}");
            Err(ConfigError { key, value: value.to_string(), rule })
        };
        if self.purge_within_ms < PERIOD_MS_MIN {
            return refuse("maintenance.purge_within_ms", self.purge_within_ms, "");
        }
        if (1..PERIOD_MS_MIN).contains(&self.scrub_period_ms) {
            return refuse("maintenance.scrub_period_ms", self.scrub_period_ms, "0 or ");
        }
        Ok(())
    }
}
