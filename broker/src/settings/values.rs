//! A topic's settings, and what they mean for the engine and for validation.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use serde::{Deserialize, Serialize};
use thalweg::Retention;
use thalweg::config::{CompactionTrigger, PartitionSettings};
use thalweg::internal::creating;
use thalweg_remote::modes::{PartitionOptions, StorageMode};
use thalweg_remote::tier::KeyCompaction;

use crate::batch::Compression;
use crate::settings::definitions::{DEFINITIONS, Definition, Setting};

pub(crate) const TIERED: &str = "remote.storage.enable";

/// Whose time a record carries.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) enum TimestampType {
    /// The producer's.
    #[default]
    CreateTime,
    /// That of the broker when it took the batch.
    LogAppendTime,
}

/// A setting that was refused, and why.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, thiserror::Error)]
#[error("{key}={value}: {rule}")]
pub struct SettingsError {
    /// The setting.
    pub key: String,
    /// The value given.
    pub value: String,
    /// What it must be.
    pub rule: String,
}

impl SettingsError {
    pub(crate) fn new(key: &str, value: &str, rule: impl Into<String>) -> SettingsError {
        SettingsError { key: key.into(), value: value.into(), rule: rule.into() }
    }
}

/// A topic gets the broker's default for this setting when it is created, and then keeps it.
pub(crate) const MODE: &str = "storage.mode";
/// What stays on disk is what is kept in all.
const AS_THE_WHOLE: i64 = -2;

/// What was set for a topic. The rest comes from the broker's defaults, or else from Kafka's.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
#[serde(transparent)]
pub struct Settings {
    own: BTreeMap<String, String>,
    #[serde(skip)]
    defaults: Option<Arc<Defaults>>,
}

/// Two topics have the same settings if the same were set for them.
impl PartialEq for Settings {
    fn eq(&self, other: &Settings) -> bool {
        self.own == other.own
    }
}

impl Eq for Settings {}

/// The broker's defaults for topic settings, in order of precedence.
#[derive(Clone, Debug, Default)]
pub(crate) struct Defaults {
    /// Set through AlterConfigs for this broker's id.
    pub broker: Settings,
    /// Set through AlterConfigs for all brokers.
    pub cluster: Settings,
    /// From the broker's configuration.
    pub file: Settings,
}

/// Where a value comes from, numbered as in DescribeConfigs.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Source {
    Topic = 1,
    Broker = 2,
    Cluster = 3,
    File = 4,
    Default = 5,
}

impl Settings {
    /// Settings as given, each known and possible.
    ///
    /// # Errors
    /// [`SettingsError`] names the first that is not.
    pub fn new(given: impl IntoIterator<Item = (String, String)>) -> Result<Settings, SettingsError> {
        let mut settings = Settings::default();
        given.into_iter().try_for_each(|(key, value)| settings.set(&key, &value))?;
        Ok(settings)
    }

    /// Sets one.
    ///
    /// # Errors
    /// [`SettingsError`] if there is no such setting, or it can't have that value.
    pub fn set(&mut self, key: &str, value: &str) -> Result<(), SettingsError> {
        self.insert(find(key).map_err(|rule| SettingsError::new(key, value, rule))?, value)
    }

    pub(super) fn insert(&mut self, setting: &Definition, value: &str) -> Result<(), SettingsError> {
        let value = setting.normalise(value).map_err(|rule| SettingsError::new(setting.name, value, rule))?;
        self.own.insert(setting.name.to_owned(), value);
        Ok(())
    }

    /// Gives a setting its default again.
    ///
    /// # Errors
    /// [`SettingsError`] if there is no such setting.
    pub fn unset(&mut self, key: &str) -> Result<(), SettingsError> {
        self.remove(find(key).map_err(|rule| SettingsError::new(key, "", rule))?);
        Ok(())
    }

    pub(super) fn remove(&mut self, setting: &Definition) {
        self.own.remove(setting.name);
    }

    /// Value of a setting, and whether it was set for this topic.
    #[must_use]
    pub fn get(&self, setting: &Setting) -> (&str, bool) {
        let value = self.given(setting.name).next().map_or(setting.default, |(_, value)| value);
        (value, self.own.contains_key(setting.name))
    }

    /// The same settings, with the broker's defaults for what is not set.
    pub(crate) fn with_defaults(self, defaults: &Arc<Defaults>) -> Settings {
        Settings { defaults: Some(defaults.clone()), ..self }
    }

    /// Every value that a setting has, with its source. The first one applies.
    pub(crate) fn sources(&self, definition: &'static Definition) -> impl Iterator<Item = (Source, &str)> {
        self.given(definition.name).chain([(Source::Default, definition.default)])
    }

    /// As [`sources`](Self::sources), for a topic that exists.
    pub(crate) fn sources_of_topic(
        &self,
        definition: &'static Definition,
    ) -> impl Iterator<Item = (Source, &str)> {
        let applies = |source| definition.name != MODE || matches!(source, Source::Topic | Source::Default);
        self.sources(definition).filter(move |(source, _)| applies(*source))
    }

    /// The values that were set for the topic or as a default of the broker.
    fn given(&self, name: &'static str) -> impl Iterator<Item = (Source, &str)> {
        let defaults = self.defaults.iter().flat_map(|defaults| {
            [
                (Source::Broker, &defaults.broker),
                (Source::Cluster, &defaults.cluster),
                (Source::File, &defaults.file),
            ]
        });
        let layers = std::iter::once((Source::Topic, self)).chain(defaults);
        layers.filter_map(move |(source, layer)| Some((source, layer.own.get(name)?.as_str())))
    }

    /// Whether a setting was set for the topic or as a default of the broker.
    pub(crate) fn is_given(&self, name: &'static str) -> bool {
        self.given(name).next().is_some()
    }

    /// Whether a setting was set for the topic itself.
    pub(crate) fn has_own(&self, name: &str) -> bool {
        self.own.contains_key(name)
    }

    /// The value that applies.
    pub(crate) fn value(&self, name: &'static str) -> &str {
        let default = || Definition::find(name).map_or("", |definition| definition.default);
        self.given(name).next().map_or_else(default, |(_, value)| value)
    }

    fn number(&self, name: &'static str) -> i64 {
        // Checked when it was set.
        self.value(name).parse().unwrap_or(i64::MAX)
    }

    /// Whose time records carry.
    #[must_use]
    pub(crate) fn timestamp_type(&self) -> TimestampType {
        match self.value("message.timestamp.type") {
            "LogAppendTime" => TimestampType::LogAppendTime,
            _ => TimestampType::CreateTime,
        }
    }

    /// How far a record's time may be behind and ahead of the broker's, ms.
    #[must_use]
    pub(crate) fn timestamp_bounds_ms(&self) -> (i64, i64) {
        let bound = |name| match self.number(name) {
            i64::MAX => self.number("message.timestamp.difference.max.ms"),
            bound => bound,
        };
        (bound("message.timestamp.before.max.ms"), bound("message.timestamp.after.max.ms"))
    }

    /// The codec to store batches in, and its level. None keeps the producer's.
    pub(crate) fn compression(&self) -> Option<(Compression, Option<i32>)> {
        let level = |name| self.value(name).parse().ok();
        match self.value("compression.type") {
            "uncompressed" => Some((Compression::None, None)),
            "gzip" => Some((Compression::Gzip, level("compression.gzip.level"))),
            "snappy" => Some((Compression::Snappy, None)),
            "lz4" => Some((Compression::Lz4, None)),
            "zstd" => Some((Compression::Zstd, level("compression.zstd.level"))),
            _ => None,
        }
    }

    /// The largest record batch, bytes.
    #[must_use]
    pub(crate) fn batch_bytes_max(&self) -> u32 {
        u32::try_from(self.number("max.message.bytes")).unwrap_or(u32::MAX)
    }

    /// `min.insync.replicas`.
    pub(crate) fn min_isr(&self) -> usize {
        usize::try_from(self.number("min.insync.replicas")).unwrap_or(1)
    }

    /// Whether only the last record of each key is kept.
    #[must_use]
    pub(crate) fn compacts(&self) -> bool {
        self.value("cleanup.policy").split(',').any(|policy| policy.trim() == "compact")
    }

    /// Where records are committed.
    #[must_use]
    pub fn mode(&self) -> StorageMode {
        self.own.get(MODE).and_then(|mode| mode.parse().ok()).unwrap_or_default()
    }

    /// Whether records are committed in the object store.
    pub(crate) fn commits_to_store(&self) -> bool {
        self.mode() != StorageMode::Local
    }

    /// The settings of a topic that is created now: it keeps its mode when the broker's default changes.
    pub(crate) fn for_new_topic(mut self) -> Settings {
        let mode = self.value(MODE).to_owned();
        if mode != StorageMode::Local.name() {
            self.own.insert(MODE.to_owned(), mode);
        }
        self
    }

    /// These settings in place of a topic's `before`. If they leave the mode out, the topic keeps it.
    pub(crate) fn replacing(mut self, before: &Settings) -> Result<Settings, SettingsError> {
        if let Some(mode) = before.own.get(MODE) {
            self.own.entry(MODE.to_owned()).or_insert_with(|| mode.clone());
        }
        if self.mode() == StorageMode::Local && before.commits_to_store() {
            // Its earlier records stay in the store.
            self.own.insert(TIERED.to_owned(), "true".to_owned());
        }
        self.check_together().and(self.check_after(before)).map(|()| self)
    }

    /// These settings for a topic whose mode has changed: it stays tiered, because the store has its records.
    pub(crate) fn after_mode_change(mut self) -> Result<Settings, SettingsError> {
        if !self.commits_to_store()
            && self.own.entry(TIERED.to_owned()).or_insert("true".to_owned()) != "true"
        {
            let rule =
                "cannot be disabled after a change of storage.mode: records are only in the object store";
            return Err(SettingsError::new(TIERED, "false", rule));
        }
        Ok(self)
    }

    /// The settings of a partition that is still in an earlier `mode`. It keeps its tombstones, because its
    /// copy may have the values that they delete.
    pub(crate) fn while_in(&self, mode: StorageMode) -> Settings {
        let mut settings = self.clone();
        settings.own.insert(MODE.to_owned(), mode.name().to_owned());
        settings.own.insert("delete.retention.ms".to_owned(), i64::MAX.to_string());
        settings
    }

    /// How a hybrid or diskless topic is stored.
    pub(crate) fn storage(&self) -> PartitionOptions {
        let (mut options, number) =
            (PartitionOptions::new(self.mode()), |name| self.number(name).unsigned_abs());
        options = options.with_retention(self.retention()).with_compaction(self.key_compaction());
        options.disk = creating(self.of_partition());
        let batching = &mut options.buffering.batching;
        batching.batch_bytes = number("remote.storage.batch.size");
        batching.timeout = Duration::from_millis(number("remote.storage.batch.timeout.ms"));
        batching.uploads_max = number("remote.storage.upload.parallelism") as usize;
        options.buffering.ring_bytes = number("remote.storage.read.cache.size");
        options
    }

    /// The most connections over which the brokers spread one producer.
    pub(crate) fn producer_connections(&self) -> usize {
        self.number("remote.storage.producer.connections") as usize
    }

    /// Whether retention and DeleteRecords may remove records.
    pub(crate) fn deletes(&self) -> bool {
        self.value("cleanup.policy").split(',').any(|policy| policy.trim() == "delete")
    }

    /// Checks the rules between settings.
    pub(crate) fn check_together(&self) -> Result<(), SettingsError> {
        let (least, most) = (self.number("min.compaction.lag.ms"), self.number("max.compaction.lag.ms"));
        if least <= most {
            return Ok(());
        }
        let rule = format!("must not be more than max.compaction.lag.ms ({most})");
        Err(SettingsError::new("min.compaction.lag.ms", &least.to_string(), rule))
    }

    /// Whether records go to the object store too.
    #[must_use]
    pub fn is_tiered(&self) -> bool {
        self.commits_to_store() || self.value(TIERED) == "true"
    }

    /// Whether a topic that has had the settings `before` may have these.
    ///
    /// # Errors
    /// [`SettingsError`] if deleted keys could come back from the object store one day.
    pub(crate) fn check_after(&self, before: &Settings) -> Result<(), SettingsError> {
        if self.is_tiered() || !self.compacts() || !before.is_tiered() {
            return Ok(());
        }
        let rule = "cannot be disabled while cleanup.policy includes compact: deleted keys could reappear \
            from the object store. Copy the records to a new topic instead";
        Err(SettingsError::new(TIERED, "false", rule))
    }

    /// How much is kept in all, on disk and elsewhere.
    #[must_use]
    pub(crate) fn retention(&self) -> Retention {
        let bound = |name| u64::try_from(self.number(name)).ok();
        match self.deletes() {
            true => Retention { bytes_max: bound("retention.bytes"), age_max_ms: bound("retention.ms") },
            false => Retention::default(),
        }
    }

    /// How much of that stays on disk.
    fn local_retention(&self) -> Retention {
        let all = self.retention();
        let own = |name, all| match self.number(name) {
            AS_THE_WHOLE => all,
            own => u64::try_from(own).ok(),
        };
        match self.is_tiered() {
            true => Retention {
                bytes_max: own("local.retention.bytes", all.bytes_max),
                age_max_ms: own("local.retention.ms", all.age_max_ms),
            },
            false => all,
        }
    }

    /// What the engine does with the topic's partitions.
    #[must_use]
    pub(crate) fn of_partition(&self) -> PartitionSettings {
        let bound = |name| u64::try_from(self.number(name)).ok();
        // Unless they are set the engine cuts by what suits the device.
        let set = |name| self.is_given(name).then(|| bound(name)).flatten();
        PartitionSettings {
            compact: self.compacts() && !self.commits_to_store(),
            retention: self.local_retention(),
            tombstone_age_ms: bound("delete.retention.ms").unwrap_or(u64::MAX),
            compact_lag_ms: bound("min.compaction.lag.ms").unwrap_or(0),
            segment_age_max_ms: set("segment.ms").into_iter().chain(self.half_compaction_lag_ms()).min(),
            segment_bytes_max: set("segment.bytes"),
            tiered: self.is_tiered(),
            ..PartitionSettings::default()
        }
    }

    /// When the engine compacts the topic's partitions.
    pub(crate) fn compaction_trigger(&self) -> CompactionTrigger {
        let mut trigger = CompactionTrigger::default();
        let ratio = self.given("min.cleanable.dirty.ratio").next();
        trigger.dirty_ratio_min = ratio.and_then(|(_, ratio)| ratio.parse().ok());
        trigger.dirty_age_max_ms = self.half_compaction_lag_ms();
        trigger
    }

    /// When the topic's partitions are compacted in the object store.
    pub(crate) fn key_compaction(&self) -> Option<KeyCompaction> {
        let (mut compaction, config) = (KeyCompaction::default(), self.of_partition());
        (compaction.tombstone_age_ms, compaction.lag_ms) = (config.tombstone_age_ms, config.compact_lag_ms);
        if let Some(ratio) = self.compaction_trigger().dirty_ratio_min {
            compaction.dirty_percent_min = (100.0 * ratio) as u8;
        }
        compaction.dirty_age_min_ms =
            config.segment_age_max_ms.unwrap_or(u64::MAX).min(compaction.dirty_age_min_ms);
        compaction.dirty_age_max_ms = self.half_compaction_lag_ms().unwrap_or(u64::MAX);
        (self.compacts() && self.is_tiered()).then_some(compaction)
    }

    /// A record may spend half of `max.compaction.lag.ms` waiting to be sealed, and half after that.
    fn half_compaction_lag_ms(&self) -> Option<u64> {
        let lag_ms = self.number("max.compaction.lag.ms");
        (self.compacts() && lag_ms < i64::MAX).then(|| lag_ms.unsigned_abs().div_ceil(2))
    }
}

fn find(key: &str) -> Result<&'static Definition, String> {
    Definition::find(key).ok_or_else(|| {
        let same = |name: &str| name.replace('.', "").eq_ignore_ascii_case(&key.replace(['.', '_', '-'], ""));
        match DEFINITIONS.iter().find(|known| same(known.name) || known.broker_name.is_some_and(same)) {
            Some(meant) => format!("unknown topic setting; did you mean {}?", meant.name),
            None => "unknown topic setting; docs/reference/kafka.md lists them all".to_owned(),
        }
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    fn given(pairs: &[(&str, &str)]) -> Result<Settings, SettingsError> {
        Settings::new(pairs.iter().map(|(key, value)| ((*key).to_owned(), (*value).to_owned())))
    }

    #[test]
    fn the_compaction_lag_bounds_sealing_and_compaction() {
        let lag = [("cleanup.policy", "compact"), ("max.compaction.lag.ms", "60000")];
        let settings = given(&lag).unwrap();
        assert_eq!(settings.of_partition().segment_age_max_ms, Some(30_000));
        assert_eq!(settings.compaction_trigger().dirty_age_max_ms, Some(30_000));
        assert_eq!(given(&lag[1..]).unwrap().of_partition().segment_age_max_ms, None);
        assert!(given(&[lag[1], ("min.compaction.lag.ms", "60001")]).unwrap().check_together().is_err());
    }

    #[test]
    fn the_deprecated_timestamp_bound_is_the_default_of_both_directions() {
        let both = [("message.timestamp.difference.max.ms", "9"), ("message.timestamp.after.max.ms", "5")];
        assert_eq!(given(&both).unwrap().timestamp_bounds_ms(), (9, 5));
    }

    #[test]
    fn what_a_topic_cannot_do_is_refused_by_name() {
        for (key, value) in [
            ("retention.ms", "a week"),
            ("retention.ms", "-2"),
            ("cleanup.policy", "compact,burn"),
            ("compression.type", "brotli"),
            ("min.insync.replicas", "0"),
            ("min.cleanable.dirty.ratio", "NaN"),
            ("max.message.bytes", "3000000000"),
            ("storage.mode", "tape"),
        ] {
            assert_eq!(given(&[(key, value)]).unwrap_err().key, key);
        }
    }

    #[test]
    fn a_compacted_topic_stays_in_the_object_store() {
        let of =
            |policy, tiered| given(&[("cleanup.policy", policy), ("remote.storage.enable", tiered)]).unwrap();
        let refused = of("compact,delete", "false").check_after(&of("compact", "true")).unwrap_err();
        assert_eq!(refused.key, "remote.storage.enable");
        assert_eq!(of("delete", "false").check_after(&of("delete", "true")), Ok(()));
        assert_eq!(of("compact", "false").check_after(&of("compact", "false")), Ok(()));
        assert_eq!(of("compact", "true").check_after(&of("compact", "false")), Ok(()));
    }

    #[test]
    fn kafkas_words_become_the_engines_settings() {
        let config = given(&[]).unwrap().of_partition();
        assert_eq!(config.retention, Retention { bytes_max: None, age_max_ms: Some(604_800_000) });
        let config = given(&[("cleanup.policy", "compact")]).unwrap().of_partition();
        assert!(config.compact);
        assert_eq!(config.retention, Retention::default());
        let both = [("cleanup.policy", "compact,delete"), ("retention.ms", "5")];
        let config = given(&both).unwrap().of_partition();
        assert!(config.compact);
        assert_eq!(config.retention.age_max_ms, Some(5));
        let tiered =
            [("remote.storage.enable", "true"), ("local.retention.ms", "9"), ("retention.bytes", "8")];
        let settings = given(&tiered).unwrap();
        let config = settings.of_partition();
        assert_eq!(config.retention, Retention { bytes_max: Some(8), age_max_ms: Some(9) });
        assert_eq!(settings.retention(), Retention { bytes_max: Some(8), age_max_ms: Some(604_800_000) });
        assert!(config.tiered);
        let cut = given(&[("segment.ms", "900"), ("min.compaction.lag.ms", "7")]).unwrap().of_partition();
        assert_eq!((cut.segment_age_max_ms, cut.segment_bytes_max, cut.compact_lag_ms), (Some(900), None, 7));
    }
}
