//! Timeouts, backoff and the concurrency limit for object store requests.

use std::time::Duration;

use serde::{Deserialize, Serialize};

use crate::backoff::Backoff;

/// The settings of a [`RetryingStore`](super::RetryingStore).
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default, deny_unknown_fields)]
pub struct RetryConfig {
    /// An attempt is retried when no byte has moved for this long, in ms. A slow transfer has no time limit.
    pub timeout_ms: u64,
    /// An operation fails when its attempts have made no progress for this long, in ms.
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

    /// The delay after this many failed attempts.
    pub(super) fn backoff(&self, failures: u32) -> Duration {
        Backoff { first_ms: self.backoff_ms, max_ms: self.backoff_max_ms }.jittered(failures)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn pauses_grow_up_to_the_longest() {
        let config = RetryConfig { backoff_ms: 10, backoff_max_ms: 70, ..RetryConfig::default() };
        for (failures, longest) in [(1, 10), (2, 20), (3, 40), (4, 70), (5, 70), (u32::MAX, 70)] {
            let backoff = config.backoff(failures).as_millis();
            assert!((longest / 2..=longest).contains(&backoff), "{failures}: {backoff} ms");
        }
    }

    #[test]
    fn a_setting_that_cannot_work_is_named() {
        assert_eq!(RetryConfig::default().validate(), Ok(()));
        let config = RetryConfig { deadline_ms: 5, ..RetryConfig::default() };
        assert_eq!(config.validate().unwrap_err().to_string(), "deadline_ms=5: must be at least timeout_ms");
    }
}
