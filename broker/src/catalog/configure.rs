//! Changes the settings of a topic, and the broker's defaults for all topics.

use std::sync::Arc;

use crate::catalog::{Catalog, Topic, TopicError};
use crate::metadata::{Change, Found, JournalError};
use crate::settings::{Defaults, Settings, SettingsError};

/// Where the defaults that AlterConfigs sets are in the metadata log.
const CLUSTER_KEY: &str = "topic-defaults/cluster";
const BROKER_KEY: &str = "topic-defaults/broker";

/// Which defaults a change is for.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Scope {
    Cluster,
    Broker,
}

impl Scope {
    /// The key of these defaults in the metadata log.
    pub(crate) fn key(self) -> &'static str {
        match self {
            Scope::Cluster => CLUSTER_KEY,
            Scope::Broker => BROKER_KEY,
        }
    }

    pub(crate) fn layer(self, defaults: &mut Defaults) -> &mut Settings {
        match self {
            Scope::Cluster => &mut defaults.cluster,
            Scope::Broker => &mut defaults.broker,
        }
    }

    /// The change that stores these defaults.
    pub(crate) fn change(self, layer: &Settings) -> Change {
        if *layer == Settings::default() {
            Change::delete(self.key())
        } else {
            Change::put(self.key(), layer)
        }
    }
}

/// The defaults in the metadata log, over those of the configuration.
pub(crate) fn stored_defaults(found: &mut Found, file: Settings) -> Result<Defaults, JournalError> {
    let mut take = |key| Ok::<_, JournalError>(found.take(key)?.pop().map(|(_, settings)| settings));
    let (broker, cluster) = (take(BROKER_KEY)?.unwrap_or_default(), take(CLUSTER_KEY)?.unwrap_or_default());
    Ok(Defaults { broker, cluster, file })
}

impl Catalog {
    /// Changes a topic's settings as `change` says; `only_check` changes nothing.
    ///
    /// # Errors
    /// [`TopicError`].
    pub async fn configure(
        &self,
        name: &str,
        only_check: bool,
        change: impl FnOnce(&Settings) -> Result<Settings, SettingsError>,
    ) -> Result<(), TopicError> {
        let _one_at_a_time = self.changing.lock().await;
        let topic = self.topic(name).ok_or_else(|| TopicError::Unknown(name.to_owned()))?;
        let settings = self.with_defaults(change(&topic.settings)?).replacing(&topic.settings)?;
        if only_check || settings == topic.settings {
            return Ok(());
        }
        let changed = Arc::new(topic.with_settings(settings));
        self.store(&changed).await?;
        apply(&topic, &changed).await
    }

    /// Changes the broker's defaults, and with them every topic that does not set its own value.
    pub(crate) async fn configure_defaults(
        &self,
        scope: Scope,
        only_check: bool,
        change: impl FnOnce(&Settings) -> Result<Settings, SettingsError>,
    ) -> Result<(), TopicError> {
        let _one_at_a_time = self.changing.lock().await;
        let mut defaults = Defaults::clone(&self.read().defaults);
        let layer = scope.layer(&mut defaults);
        *layer = change(layer)?;
        let record = scope.change(layer);
        let defaults = Arc::new(defaults);
        Settings::default().with_defaults(&defaults).check_together()?;
        if only_check {
            return Ok(());
        }
        self.journal.write(vec![record]).await?;
        self.write().defaults = defaults;
        // One topic that fails must not leave the others with the old defaults.
        let mut outcome = Ok(());
        for topic in self.topics() {
            let changed = Arc::new(topic.with_settings(self.with_defaults(topic.settings.clone())));
            self.show(&changed);
            outcome = outcome.and(apply(&topic, &changed).await);
        }
        outcome
    }

    /// `settings`, with the broker's defaults for what they do not set.
    pub(crate) fn with_defaults(&self, settings: Settings) -> Settings {
        settings.with_defaults(&self.read().defaults)
    }
}

/// Tells the engine of a topic's new settings. After a crash in between, the next start does.
async fn apply(before: &Topic, topic: &Topic) -> Result<(), TopicError> {
    // Showing such a topic has told its partitions' tasks.
    if topic.settings.commits_to_store() {
        return Ok(());
    }
    let (config, trigger) = (topic.settings.of_partition(), topic.settings.compaction_trigger());
    let logs = || topic.partitions.iter().map(|partition| partition.log());
    if trigger != before.settings.compaction_trigger() {
        futures_util::future::join_all(logs().map(|log| log.set_compaction_trigger(trigger))).await;
    }
    if config != before.settings.of_partition() {
        for change in logs().map(|log| log.configure(config)).collect::<Vec<_>>() {
            change.await?;
        }
    }
    Ok(())
}
