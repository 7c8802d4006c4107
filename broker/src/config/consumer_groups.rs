//! The settings that the consumer protocol moves from clients to the broker.

use serde::{Deserialize, Serialize};

use crate::config::ConfigError;

/// The timing of members with `group.protocol=consumer`.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default, deny_unknown_fields)]
#[non_exhaustive]
pub struct ConsumerGroupsConfig {
    /// How often a member with `group.protocol=consumer` sends a heartbeat. It must be below the timeout.
    pub heartbeat_interval_ms: u32,
    /// How long such a member may stay silent before it is removed.
    pub session_timeout_ms: u32,
}

impl Default for ConsumerGroupsConfig {
    fn default() -> ConsumerGroupsConfig {
        ConsumerGroupsConfig { heartbeat_interval_ms: 5_000, session_timeout_ms: 45_000 }
    }
}

impl ConsumerGroupsConfig {
    /// Checks the settings.
    ///
    /// # Errors
    /// [`ConfigError`] names one that can't work.
    pub fn validate(&self) -> Result<(), ConfigError> {
        let (interval, timeout) = (self.heartbeat_interval_ms, self.session_timeout_ms);
        let refuse = |key: &str, value: u32, rule: &str| {
            Err(ConfigError::new(format!("consumer_groups.{key}"), value, rule))
        };
        if !(2..=3_600_000).contains(&timeout) {
            return refuse("session_timeout_ms", timeout, "must be from 2 to 3600000");
        }
        if !(1..timeout).contains(&interval) {
            let rule = "must be at least 1, and less than consumer_groups.session_timeout_ms";
            return refuse("heartbeat_interval_ms", interval, rule);
        }
        Ok(())
    }
}
