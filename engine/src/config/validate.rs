//! The ranges of the engine's settings, and the rules between them.

use thalweg_io::BLOCK;

use crate::config::memory::resolved;
use crate::config::{CACHE_CHUNKS_SPARE, Config, ConfigError};
use crate::scheduler::PERCENT_MIN;

/// The longest linger or polling time, µs. A larger value is probably in the wrong unit.
const WAIT_US_MAX: u64 = 1_000_000;
const FILE_BYTES_MAX: u64 = 16 << 30;
const CACHE_BYTES_MAX: u64 = 1 << 42;

impl Config {
    /// The settings whose range does not depend on other settings: path, value, minimum and maximum.
    fn bounded(&self) -> [(&'static str, u64, u64, u64); 20] {
        let Config { threads, wal, commit, group, limits, segment, read, .. } = self;
        let any = u64::MAX;
        [
            ("shards", self.shards.unwrap_or(1).into(), 1, 1024),
            ("memory_limit_bytes", self.memory_limit_bytes, 16 << 20, any),
            ("threads.poll_us", threads.poll_us.into(), 0, WAIT_US_MAX),
            ("wal.recovery_target_ms", wal.recovery_target_ms.into(), 10, 600_000),
            ("wal.idle_marker_delay_us", wal.idle_marker_delay_us.into(), 100, any),
            ("commit.io_timeout_ms", commit.io_timeout_ms.into(), 1000, 3_600_000),
            ("group.linger_us", group.linger_us.into(), 0, WAIT_US_MAX),
            ("group.in_flight_max", group.in_flight_max.into(), 1, 64),
            ("limits.batch_bytes_max", limits.batch_bytes_max.into(), 1024, 1 << 30),
            ("limits.queue_requests_max", limits.queue_requests_max.into(), 16, 1 << 20),
            ("limits.name_bytes_max", limits.name_bytes_max.into(), 1, 4096),
            ("segment.seal_files_max", segment.seal_files_max.into(), 1, 16),
            ("segment.merge_fan_in", segment.merge_fan_in.into(), 2, 256),
            ("segment.live_percent_min", segment.live_percent_min.into(), 0, 100),
            ("segment.check_interval_ms", segment.check_interval_ms, 1, 86_400_000),
            ("segment.background_bytes_per_s", segment.background_bytes_per_s, 1 << 20, any),
            ("segment.upload_percent_min", segment.upload_percent_min.into(), PERCENT_MIN.into(), 100),
            ("read.fetch_bytes_max", read.fetch_bytes_max.into(), BLOCK as u64, 1 << 30),
            ("read.disk_fetches_max", read.disk_fetches_max.into(), 1, 1024),
            ("read.open_files_max", read.open_files_max.into(), 4, 900),
        ]
    }

    /// Checks every setting and their relations.
    ///
    /// # Errors
    /// [`ConfigError`] naming the first invalid setting.
    pub fn validate(&self) -> Result<(), ConfigError> {
        resolved(self).validate_resolved()?;
        self.maintenance.validate()
    }

    fn validate_resolved(&self) -> Result<(), ConfigError> {
        let rule = |holds: bool, key, value: u64, rule: String| {
            if holds { Ok(()) } else { Err(ConfigError { key, value: value.to_string(), rule }) }
        };
        if self.data_dir.as_os_str().is_empty() {
            let rule = "must name a directory".to_owned();
            return Err(ConfigError { key: "data_dir", value: "\"\"".to_owned(), rule });
        }
        for (key, value, least, most) in self.bounded() {
            let words = match most {
                u64::MAX => format!("must be at least {least}"),
                _ => format!("must be {least} to {most}"),
            };
            rule((least..=most).contains(&value), key, value, words)?;
        }
        let (block, file, group) = (BLOCK as u64, self.wal.file_bytes, u64::from(self.group.bytes_max));
        let blocks = format!("must be a multiple of {BLOCK}");
        rule(file.is_multiple_of(block), "wal.file_bytes", file, blocks.clone())?;
        rule(group.is_multiple_of(block) && group > 0, "group.bytes_max", group, blocks)?;
        let (least, most) = (self.file_bytes_min(), FILE_BYTES_MAX);
        rule(
            (least..=most).contains(&file),
            "wal.file_bytes",
            file,
            format!("must be {least} to {most}: a file holds two blocks, group.bytes_max and a reserve"),
        )?;
        let (cache, least, most) = (self.cache.bytes, self.cache_bytes_min(), CACHE_BYTES_MAX);
        rule(
            (least..=most).contains(&cache),
            "cache.bytes",
            cache,
            format!(
                "must be {least} to {most}: the cache holds group.in_flight_max + {CACHE_CHUNKS_SPARE} \
                 groups of group.bytes_max"
            ),
        )?;
        // An append that is larger than the queue is still accepted when the queue is empty.
        let queue = self.limits.queue_bytes_max;
        let least = group.min(self.limits.batch_bytes_max.into()).min(1 << 20);
        rule(queue >= least, "limits.queue_bytes_max", queue, format!("must be at least {least}"))
    }
}
