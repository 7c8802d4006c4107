//! Kafka's broker settings for the rate of reassignments. They are stored beside the topic defaults.

use crate::settings::definitions::RATES;
use crate::settings::{Defaults, Definition, Edit, Edits, Settings, SettingsError};

/// The lowest throttle, bytes/s. One read at a lower rate would stop all moves for hours.
pub(crate) const THROTTLE_MIN: u64 = 1024;

/// The rates that limit what nodes send to each other.
fn replication_rates() -> impl Iterator<Item = &'static str> {
    RATES.iter().map(|rate| rate.name).filter(|name| name.ends_with(".replication.throttled.rate"))
}

fn find_rate(key: &str) -> Option<&'static Definition> {
    RATES.iter().find(|rate| rate.name == key)
}

impl Defaults {
    /// The cluster has one throttle, so it is the lower of the leader's and the follower's rate, bytes/s.
    pub(crate) fn throttle(&self) -> Option<u64> {
        let rate = |name: &'static str| {
            let layer = [&self.broker, &self.cluster].into_iter().find(|layer| layer.has_own(name))?;
            layer.value(name).parse::<u64>().ok()
        };
        replication_rates().filter_map(rate).min().map(|rate| rate.max(THROTTLE_MIN))
    }
}

impl Edits {
    /// As [`apply`](Self::apply), for a broker's settings, which include the rates.
    pub(crate) fn apply_to_broker(&self, before: &Settings) -> Result<Settings, SettingsError> {
        let defaults = self.edits.iter().filter(|edit| find_rate(&edit.key).is_none()).cloned();
        let mut settings = Edits { replaces: self.replaces, edits: defaults.collect() }.apply(before)?;
        for Edit { operation, key, value } in &self.edits {
            let Some(rate) = find_rate(key) else { continue };
            match *operation {
                Edit::SET => settings.insert(rate, value)?,
                Edit::DELETE => settings.remove(rate),
                _ => return Err(SettingsError::new(key, value, "a rate can only be set or deleted")),
            }
        }
        Ok(settings)
    }

    pub(crate) fn sets_throttle(&self) -> bool {
        let is_rate = |key: &str| replication_rates().any(|name| name == key);
        self.edits.iter().any(|edit| edit.operation == Edit::SET && is_rate(&edit.key))
    }
}
