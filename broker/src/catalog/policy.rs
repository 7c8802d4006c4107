//! What the broker's configuration allows a topic to have.

use serde::{Deserialize, Serialize};
use thalweg_remote::modes::StorageMode;

use crate::catalog::TopicError;
use crate::config::BrokerConfig;
use crate::settings::{MODE, Settings, SettingsError};

pub(crate) const NO_STORE: &str = "needs an object store, and the broker has none: set store.url";

/// The limits and defaults for topics. Commands carry a copy, so that their validation does not depend on the
/// controller's configuration.
#[derive(Clone, Serialize, Deserialize)]
pub(crate) struct TopicPolicy {
    pub partitions_max: u32,
    /// The topic defaults of the configuration.
    pub defaults: Settings,
    /// The default, unless there are fewer nodes.
    pub replication_factor: usize,
    /// See [`TopicRecord::named_by_id`](super::TopicRecord::named_by_id).
    pub names_by_id: bool,
    pub has_store: bool,
    pub has_disk: bool,
}

impl TopicPolicy {
    pub(super) fn new(partitions_max: u32) -> TopicPolicy {
        TopicPolicy {
            partitions_max,
            defaults: Settings::default(),
            replication_factor: 1,
            names_by_id: false,
            has_store: false,
            has_disk: true,
        }
    }

    /// The policy of a single broker with a disk.
    pub(crate) fn of(config: &BrokerConfig, defaults: Settings) -> TopicPolicy {
        let limits = TopicPolicy::new(config.topics.partitions_max);
        TopicPolicy { defaults, has_store: config.store.url.is_some(), ..limits }
    }

    pub(super) fn check_count(&self, topic: &str, wanted: i32, least: u32) -> Result<u32, TopicError> {
        let most = self.partitions_max;
        u32::try_from(wanted).ok().filter(|count| (least..=most).contains(count)).ok_or_else(|| {
            let rule = format!("must be {least} to {most} (topics.partitions_max)");
            TopicError::BadCount { topic: topic.to_owned(), wanted, rule }
        })
    }

    pub(crate) fn check_settings(&self, settings: &Settings) -> Result<(), SettingsError> {
        let refuse_mode = |rule| Err(SettingsError::new(MODE, settings.mode().name(), rule));
        if settings.commits_to_store() && !self.has_store {
            return refuse_mode(NO_STORE);
        } else if !self.has_disk && settings.has_own(MODE) && settings.mode() != StorageMode::Diskless {
            return refuse_mode("must be diskless: the broker is stateless, and has no disk");
        } else if settings.is_tiered() && !self.has_store {
            return Err(SettingsError {
                key: "remote.storage.enable".into(),
                value: "true".into(),
                rule: "must be false: the broker has no object store; set store.url to add one".into(),
            });
        }
        Ok(())
    }

    /// The settings that a new topic gets, if it can have them.
    pub(crate) fn settings_of_new_topic(&self, given: Settings) -> Result<Settings, SettingsError> {
        let settings = given.for_new_topic();
        self.check_settings(&settings).and(settings.check_together()).map(|()| settings)
    }
}
