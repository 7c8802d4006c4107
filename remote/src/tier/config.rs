//! How the history is kept: one typed tree, validated once.

use serde::{Deserialize, Serialize};

/// A setting that can't work, named by its path below `tier`.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("tier.{key}={value}: {rule}")]
pub struct TierConfigError {
    /// Its path.
    pub key: &'static str,
    /// The value given.
    pub value: u64,
    /// What it must satisfy.
    pub rule: &'static str,
}

/// How records get into the history, and out of it again.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default, deny_unknown_fields)]
pub struct TierConfig {
    /// Bytes of one object, about. 16 MiB: stores are as fast with it as with larger ones, and an upload that
    /// fails has lost little. Batches are not cut, so an object may have one more.
    pub object_bytes_max: u64,
    /// Records go when there are so many bytes of them on a shard. 8 MiB: half an object.
    pub upload_bytes_min: u64,
    /// Or when the oldest of them has waited for so long, ms. 10 s: what a lost disk costs at most.
    pub upload_age_max_ms: u64,
    /// Objects that are sent at once. 4, and two more are read meanwhile, each in memory as a whole: 96 MiB
    /// at the defaults.
    pub uploads_max: u32,
    /// Memory for what was read back, bytes. 64 MiB: some readers that are far behind, each a few MiB ahead.
    pub cache_bytes: u64,
    /// Most that readers get from the store while records are appended, bytes/s for each core that is no
    /// shard's. 128 MiB/s: the appends' p99 was 1.0 to 1.2 times as long (`thalweg bench tier`). Together
    /// they may always have half as much again as is uploaded, and without commits there is no bound.
    pub read_bytes_per_core_s: u64,
    /// Most bytes that may wait for the store: from 95 % on producers are slowed. 64 GiB: an hour at 18 MB/s.
    pub backlog_bytes_max: u64,
    /// Longest that records may wait for it, ms; as above. A day.
    pub backlog_age_max_ms: u64,
    /// How long an object stays that nothing refers to any more, ms: whoever reads it reads on. 10 min.
    pub linger_ms: u64,
    /// How often retention, merging and clearing up look for work, ms. A minute.
    pub check_interval_ms: u64,
    /// Objects smaller than half an `object_bytes_max` are merged when there are so many of them in a row.
    /// 16.
    pub merge_fan_in: u32,
}

impl Default for TierConfig {
    fn default() -> TierConfig {
        TierConfig {
            object_bytes_max: 16 << 20,
            upload_bytes_min: 8 << 20,
            upload_age_max_ms: 10_000,
            uploads_max: 4,
            cache_bytes: 64 << 20,
            read_bytes_per_core_s: 128 << 20,
            backlog_bytes_max: 64 << 30,
            backlog_age_max_ms: 86_400_000,
            linger_ms: 600_000,
            check_interval_ms: 60_000,
            merge_fan_in: 16,
        }
    }
}

impl TierConfig {
    /// Objects that are being sent, and those that are read from the disk meanwhile: half as many. The store
    /// would wait for the disk otherwise.
    #[must_use]
    pub fn objects_in_memory(&self) -> usize {
        self.uploads_max as usize * 3 / 2
    }

    /// Checks every rule.
    ///
    /// # Errors
    /// [`TierConfigError`] names the first setting that breaks one.
    pub fn validate(&self) -> Result<(), TierConfigError> {
        let rules = [
            ("object_bytes_max", self.object_bytes_max, (64 << 10)..=(56 << 20), "between 64 KiB and 56 MiB"),
            ("upload_bytes_min", self.upload_bytes_min, 1..=u64::MAX, "1 or more"),
            ("uploads_max", u64::from(self.uploads_max), 1..=64, "between 1 and 64"),
            ("cache_bytes", self.cache_bytes, (1 << 20)..=u64::MAX, "1 MiB or more"),
            ("read_bytes_per_core_s", self.read_bytes_per_core_s, (1 << 20)..=u64::MAX, "1 MiB or more"),
            ("backlog_bytes_max", self.backlog_bytes_max, 1..=u64::MAX, "1 or more"),
            ("backlog_age_max_ms", self.backlog_age_max_ms, 1..=u64::MAX, "1 or more"),
            ("check_interval_ms", self.check_interval_ms, 1..=u64::MAX, "1 or more"),
            ("merge_fan_in", u64::from(self.merge_fan_in), 2..=1024, "between 2 and 1024"),
        ];
        for (key, value, range, rule) in rules {
            if !range.contains(&value) {
                return Err(TierConfigError { key, value, rule });
            }
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn defaults_are_valid_and_a_bad_value_is_named() {
        assert_eq!(TierConfig::default().validate(), Ok(()));
        let bad = TierConfig { uploads_max: 0, ..TierConfig::default() };
        assert_eq!(bad.validate().unwrap_err().to_string(), "tier.uploads_max=0: between 1 and 64");
    }
}
