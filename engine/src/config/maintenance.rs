//! How soon removed records leave the disk, how often the disk is scrubbed, how much index stays in memory,
//! and which limits of the disk background work must respect.

use serde::{Deserialize, Serialize};

use crate::config::{AUTO, ConfigError, auto};

const DAY_MS: u64 = 86_400_000;
/// The shortest period. A smaller value is probably in the wrong unit.
const PERIOD_MS_MIN: u64 = 100;
const DISK_IOPS_MIN: u64 = 50;
const DISK_BYTES_PER_S_MIN: u64 = 1 << 20;

/// Settings for background maintenance. [`Log::configure_maintenance`](crate::Log::configure_maintenance)
/// changes them while the log runs.
///
/// ```
/// let mut config = thalweg::Config::new("./data");
/// config.maintenance.purge_within_ms = 3_600_000;
/// assert!(config.validate().is_ok());
/// ```
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default, deny_unknown_fields)]
#[non_exhaustive]
pub struct MaintenanceConfig {
    /// The bytes of deleted, trimmed and expired records leave the log's files within this time. A shorter
    /// time rewrites shared segments and replaces the WAL files more often.
    pub purge_within_ms: u64,
    /// The scrub reads and checks every segment once in this period, and also the log's objects in an object
    /// store. To bound the cost, it reads at most eight objects a minute by default, so a large store takes
    /// longer. 0 turns it off.
    pub scrub_period_ms: u64,
    /// The memory that a shard uses to locate records in segments. Beyond it, older locations move to index
    /// files. A shard with many active partitions takes up to 2 KiB for each. `auto` is 16 MiB, or less under
    /// a memory limit.
    #[serde(with = "auto")]
    pub index_bytes_max: u64,
    /// The operations per second that the disk sustains, as its provider states them. With 0, the engine
    /// learns the limit when commits first suffer from it.
    pub disk_iops: u64,
    /// The same for its bandwidth in bytes per second, reads and writes together.
    pub disk_bytes_per_s: u64,
}

impl Default for MaintenanceConfig {
    fn default() -> MaintenanceConfig {
        MaintenanceConfig {
            purge_within_ms: DAY_MS,
            scrub_period_ms: 30 * DAY_MS,
            index_bytes_max: AUTO,
            disk_iops: 0,
            disk_bytes_per_s: 0,
        }
    }
}

impl MaintenanceConfig {
    pub(crate) fn disk_limits(&self) -> [u64; 2] {
        [self.disk_iops, self.disk_bytes_per_s]
    }

    /// Checks every setting.
    ///
    /// # Errors
    /// [`ConfigError`] naming the first invalid setting.
    pub fn validate(&self) -> Result<(), ConfigError> {
        if self.purge_within_ms < PERIOD_MS_MIN {
            let (value, rule) =
                (self.purge_within_ms.to_string(), format!("must be at least {PERIOD_MS_MIN}"));
            return Err(ConfigError { key: "maintenance.purge_within_ms", value, rule });
        }
        for (key, value, least) in [
            ("maintenance.scrub_period_ms", self.scrub_period_ms, PERIOD_MS_MIN),
            ("maintenance.disk_iops", self.disk_iops, DISK_IOPS_MIN),
            ("maintenance.disk_bytes_per_s", self.disk_bytes_per_s, DISK_BYTES_PER_S_MIN),
        ] {
            if (1..least).contains(&value) {
                return Err(ConfigError {
                    key,
                    value: value.to_string(),
                    rule: format!("must be 0 or at least {least}"),
                });
            }
        }
        Ok(())
    }
}
