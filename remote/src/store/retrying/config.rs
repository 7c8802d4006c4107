//! Timeouts, backoff and the concurrency limit for object store requests.

use std::time::Duration;

use serde::{Deserialize, Serialize};

use crate::backoff::Backoff;
use crate::store::name::USUAL_BYTES_MAX;

/// The settings of a [`RetryingStore`](super::RetryingStore).
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default, deny_unknown_fields)]
pub struct RetryConfig {
    /// Timeout for one attempt, in ms, excluding transfer time. A busy store responds within a second or two.
    pub timeout_ms: u64,
    /// Slowest acceptable transfer rate, which sets the transfer time added to the timeout. At 2 MiB/s, an
    /// object of 64 MiB gets 32 s.
    pub bytes_per_second_min: u64,
    /// Timeout for an operation including its retries, in ms. It allows two attempts at 64 MiB, and is
    /// extended for larger objects.
    pub deadline_ms: u64,
    /// Longest backoff before the first retry, in ms. It doubles with each retry.
    pub backoff_ms: u64,
    /// Upper limit of the backoff, in ms, and so of the time to notice that a store is back.
    pub backoff_max_ms: u64,
    /// Most requests in flight. One connection gives about 50 MB/s, so the default fills 10 Gbit/s.
    pub requests_max: u32,
    /// How long a read retries a new object that appears to be missing. Listings must still be immediate.
    pub visibility_delay_ms: u64,
}

impl Default for RetryConfig {
    fn default() -> Self {
        Self {
            timeout_ms: 10_000,
            bytes_per_second_min: 2 << 20,
            deadline_ms: 90_000,
            backoff_ms: 100,
            backoff_max_ms: 5_000,
            requests_max: 24,
            visibility_delay_ms: 2_000,
        }
    }
}

/// An invalid setting.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("{key}={value}: {rule}")]
pub struct RetryConfigError {
    /// The setting.
    pub key: &'static str,
    /// What it was set to.
    pub value: u64,
    /// What it must be.
    pub rule: &'static str,
}

impl RetryConfig {
    /// Checks every setting.
    ///
    /// # Errors
    /// [`RetryConfigError`] with the first that can't work.
    pub fn validate(&self) -> Result<(), RetryConfigError> {
        let least_one = [
            ("timeout_ms", self.timeout_ms),
            ("bytes_per_second_min", self.bytes_per_second_min),
            ("backoff_ms", self.backoff_ms),
            ("requests_max", self.requests_max.into()),
        ];
        if let Some(&(key, value)) = least_one.iter().find(|(_, value)| *value == 0) {
            return Err(RetryConfigError { key, value, rule: "must be at least 1" });
        }
        let rule = |holds, key, value, rule| {
            if holds { Ok(()) } else { Err(RetryConfigError { key, value, rule }) }
        };
        rule(self.requests_max <= 1024, "requests_max", self.requests_max.into(), "must be at most 1024")?;
        rule(
            self.deadline_ms >= self.timeout_ms,
            "deadline_ms",
            self.deadline_ms,
            "must be at least timeout_ms",
        )?;
        rule(
            self.backoff_max_ms >= self.backoff_ms,
            "backoff_max_ms",
            self.backoff_max_ms,
            "must be at least backoff_ms",
        )
    }

    /// The timeout of one attempt that transfers this many bytes.
    pub(super) fn attempt_timeout(&self, bytes: u64) -> Duration {
        Duration::from_millis(self.timeout_ms)
            + Duration::from_secs_f64(bytes as f64 / self.bytes_per_second_min as f64)
    }

    /// The timeout of all attempts together.
    pub(super) fn total_timeout(&self, bytes: u64) -> Duration {
        let more = bytes.saturating_sub(USUAL_BYTES_MAX) as f64 / self.bytes_per_second_min as f64;
        Duration::from_millis(self.deadline_ms) + Duration::from_secs_f64(2.0 * more)
    }

    /// The delay after this many failed attempts.
    pub(super) fn backoff(&self, failures: u32) -> Duration {
        Backoff { first_ms: self.backoff_ms, max_ms: self.backoff_max_ms }.jittered(failures)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::store::OBJECT_BYTES_MAX;

    #[test]
    fn pauses_grow_up_to_the_longest() {
        let config = RetryConfig { backoff_ms: 10, backoff_max_ms: 70, ..RetryConfig::default() };
        for (failures, longest) in [(1, 10), (2, 20), (3, 40), (4, 70), (5, 70), (u32::MAX, 70)] {
            let backoff = config.backoff(failures).as_millis();
            assert!((longest / 2..=longest).contains(&backoff), "{failures}: {backoff} ms");
        }
    }

    #[test]
    fn an_object_of_any_size_has_the_time_for_two_tries() {
        let config = RetryConfig::default();
        assert_eq!(config.total_timeout(1 << 20).as_secs(), 90);
        for bytes in [1, USUAL_BYTES_MAX, OBJECT_BYTES_MAX] {
            assert!(config.total_timeout(bytes) > 2 * config.attempt_timeout(bytes), "{bytes} B");
        }
    }

    #[test]
    fn a_setting_that_cannot_work_is_named() {
        assert_eq!(RetryConfig::default().validate(), Ok(()));
        let config = RetryConfig { deadline_ms: 5, ..RetryConfig::default() };
        assert_eq!(config.validate().unwrap_err().to_string(), "deadline_ms=5: must be at least timeout_ms");
    }
}
