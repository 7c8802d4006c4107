//! The settings that the topics' partitions last ran with. The engine and the remote manifests store them
//! apart from the metadata log, so they tell what that log lacks:
//!
//! - The topic defaults of a release that did not store them.
//! - The topics and settings that a repair has given up.

use std::cmp::Reverse;
use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use futures_util::future::join_all;
use thalweg::config::PartitionSettings;
use thalweg::{Log, Retention};
use thalweg_cluster::image::PartitionKey;
use thalweg_remote::internal::modes::StorageConfig;
use thalweg_remote::internal::store::Prefixed;
use thalweg_remote::internal::tier::catalog::Catalog;
use thalweg_remote::internal::tier::read_catalog_root;
use thalweg_remote::modes::StorageMode;
use thalweg_remote::store::{ObjectStore, RetryConfig, RetryingStore};
use tokio::time::timeout;
use uuid::Uuid;

use crate::catalog::{KEYS, STORAGE, StorageRecord, TopicRecord, stored_defaults};
use crate::metadata::{Change, Found, JournalError, partition_record_key};
use crate::recovery::StatedDefaults;
use crate::recovery::retention::{
    AGE, BYTES, COMPACTION_LAG, DECIDING, POLICY, TOMBSTONE_AGE, keep_former, keeps_less,
};
use crate::settings::{MODE, Settings, TIERED, of_replica};

/// A broker must start during an outage of the store.
const STORE_TIMEOUT: Duration = Duration::from_secs(5);

/// What the partitions of one topic show.
#[derive(Clone, Default)]
struct Seen {
    partitions: u32,
    /// None unless a partition is on the disk.
    config: Option<PartitionSettings>,
    /// The total. None if only a remote manifest would have it.
    retention: Option<Retention>,
    is_diskless: bool,
    /// The highest number of a partition in a remote manifest. Later partitions get higher ones.
    number: u32,
}

impl Seen {
    /// The value that a setting must have had, if the others were as in `settings`. None if it had no effect.
    fn former(&self, key: &str, mode: StorageMode, settings: &Settings) -> Option<String> {
        let limit = |it: Option<u64>| it.map_or("-1".to_owned(), |it| it.to_string());
        // A replica keeps its tombstones for ever while another is away, or its mode changes.
        let time = |ms: u64| (settings.compacts() && ms < i64::MAX as u64).then(|| ms.to_string());
        match key {
            POLICY => self.former_policy(mode, settings).map(str::to_owned),
            AGE if settings.deletes() => Some(limit(self.retention?.age_max_ms)),
            BYTES if settings.deletes() => Some(limit(self.retention?.bytes_max)),
            TOMBSTONE_AGE => time(self.config?.tombstone_age_ms),
            COMPACTION_LAG => time(self.config?.compact_lag_ms),
            _ => None,
        }
    }

    fn former_policy(&self, mode: StorageMode, settings: &Settings) -> Option<&'static str> {
        // Only the store compacts hybrid and diskless topics, and it does not record that.
        let compacts = match self.config {
            Some(config) if mode == StorageMode::Local => config.compact,
            _ => settings.compacts(),
        };
        // A default may be newer than the partition's settings.
        let has_limit = |key| settings.has_own(key) && !settings.value(key).starts_with('-');
        let deletes = match self.retention {
            Some(retention) if retention != Retention::default() => true,
            _ if compacts && !settings.compacts() => false,
            Some(_) if has_limit(AGE) || has_limit(BYTES) => false,
            _ => settings.deletes(),
        };
        Some([["", "delete"], ["compact", "compact,delete"]][usize::from(compacts)][usize::from(deletes)])
    }
}

#[derive(Default)]
pub(crate) struct Applied {
    /// By a topic's name, and the id in the names of its partitions.
    seen: BTreeMap<(String, Option<Uuid>), Seen>,
    /// Whether the manifest of the diskless topics could not be read.
    lacks_diskless: bool,
}

/// The modes of a topic's partitions, and the ids in their names. Those that have moved have their own.
fn locations(metadata: &Found, topic: &TopicRecord) -> Vec<(StorageMode, Option<Uuid>)> {
    let distinct = if topic.created_as.is_some() { topic.partitions } else { 1 };
    Vec::from_iter((0..distinct).map(|index| {
        let key = partition_record_key(STORAGE, PartitionKey::new(topic.id.as_u128(), index));
        topic.location(metadata.get::<StorageRecord>(&key).as_ref())
    }))
}

fn id_in_names(topic: &TopicRecord) -> Option<Uuid> {
    topic.named_by_id.then_some(topic.id)
}

impl Applied {
    fn entry(&mut self, partition: &str) -> Option<&mut Seen> {
        let (topic, index, id) = of_replica(partition)?;
        let seen = self.seen.entry((topic.to_owned(), id)).or_default();
        seen.partitions = seen.partitions.max(index.saturating_add(1));
        Some(seen)
    }

    pub(crate) async fn add_log(&mut self, log: &Log) {
        let describing = Vec::from_iter(log.partitions().iter().map(|it| it.describe()));
        for info in join_all(describing).await.into_iter().flatten() {
            let Some(seen) = self.entry(&info.name) else { continue };
            seen.config = Some(info.config);
            seen.retention = (!info.config.tiered).then_some(info.config.retention).or(seen.retention);
        }
    }

    /// Adds a remote manifest, after the logs. That of a disk also has topics that are no longer tiered.
    pub(crate) fn add_manifest(&mut self, catalog: &Catalog, is_diskless: bool) {
        for (number, entry) in &catalog.partitions {
            let Some(seen) = self.entry(&entry.meta.name) else { continue };
            seen.retention.get_or_insert(entry.meta.retention);
            (seen.is_diskless, seen.number) = (is_diskless, *number);
        }
    }

    /// Adds the manifest of a store's diskless topics, if the store responds.
    pub(crate) async fn add_diskless(&mut self, store: Arc<dyn ObjectStore>) {
        let Ok(store) = RetryingStore::new(store, RetryConfig::default()) else { return };
        let StorageConfig { store, folders: [_, diskless], .. } = StorageConfig::new(Arc::new(store));
        let folder = Prefixed::wrap(store, &diskless);
        match timeout(STORE_TIMEOUT, Box::pin(read_catalog_root(&*folder))).await {
            Ok(Ok(catalog)) => return self.add_manifest(&catalog, true),
            Ok(Err(error)) => tracing::warn!(%error, "cannot read the former retention of diskless topics"),
            Err(_) => tracing::warn!("cannot read the former retention of diskless topics in time"),
        }
        self.lacks_diskless = true;
    }

    /// Whether every read has succeeded.
    pub(crate) fn is_complete(&self) -> bool {
        !self.lacks_diskless
    }

    /// Whether [`defaults`](Self::defaults) needs [`add_diskless`](Self::add_diskless).
    pub(crate) fn needs_diskless(metadata: &Found) -> bool {
        let topics = metadata.read::<TopicRecord>(KEYS).unwrap_or_default();
        topics
            .iter()
            .flat_map(|(_, topic)| locations(metadata, topic))
            .any(|it| it.0 == StorageMode::Diskless)
    }

    /// As [`Seen::former`], for the partitions of a topic that are in one location.
    fn former(
        &self,
        (name, mode, id): (&str, StorageMode, Option<Uuid>),
        key: &str,
        settings: &Settings,
    ) -> Option<String> {
        // What could not be read may have been kept for ever.
        if self.lacks_diskless && mode == StorageMode::Diskless {
            return (key == AGE && settings.deletes()).then(|| "-1".to_owned());
        }
        self.seen.get(&(name.to_owned(), id))?.former(key, mode, settings)
    }

    /// The former topic defaults that are not `stated`, and that keep more than the built-in ones.
    ///
    /// A default shows in every topic that inherits it. So the value that keeps least counts, and one
    /// partition that has missed a change of its topic does not stop the retention of all others.
    pub(crate) fn defaults(
        &self,
        metadata: &Found,
        stated: &Settings,
    ) -> Result<StatedDefaults, JournalError> {
        let (topics, mut former) = (metadata.read::<TopicRecord>(KEYS)?, Settings::default());
        let located = Vec::from_iter(topics.iter().flat_map(|(name, topic)| {
            locations(metadata, topic).into_iter().map(move |(mode, id)| (topic, (name.as_str(), mode, id)))
        }));
        for key in DECIDING {
            let defaults = Arc::new(stored_defaults(metadata, stated.or(&former))?);
            let values = located.iter().filter_map(|(topic, location)| {
                let settings = topic.settings.clone().with_defaults(&defaults);
                self.former(*location, key, &settings).filter(|_| !settings.is_given(key))
            });
            let least = values.reduce(|least, it| if keeps_less(key, &it, &least) { it } else { least });
            if let Some(value) = least.filter(|it| keeps_less(key, Settings::default().value(key), it)) {
                // A value that the setting cannot have did not come from it.
                let _ = former.set(key, &value);
            }
        }
        Ok(StatedDefaults { topic_defaults: former, ..StatedDefaults::default() })
    }

    /// The changes with which a single broker keeps all its partitions, and what they have kept, although its
    /// metadata has lost records. `file` has its topic defaults.
    pub(crate) fn after_repair(
        &self,
        metadata: &Found,
        file: &Settings,
    ) -> Result<Vec<Change>, JournalError> {
        let defaults = Arc::new(stored_defaults(metadata, file.clone())?);
        let mut topics = BTreeMap::<_, TopicRecord>::from_iter(metadata.read(KEYS)?);
        let mut changes = Vec::new();
        let mut all =
            Vec::from_iter(self.seen.iter().filter(|(_, it)| it.config.is_some() || it.is_diskless));
        // The store may still have a deleted topic of the same name, so the disk and the newest come first.
        all.sort_by_key(|(_, it)| Reverse((it.config.is_some(), it.number)));
        for ((name, id), seen) in all {
            let topic = topics.entry(name.clone()).or_insert_with(|| lost_topic(*id, seen));
            if id_in_names(topic) != *id || topic.created_as.is_some() {
                continue;
            }
            let grows = seen.partitions > topic.partitions;
            if grows {
                tracing::warn!(
                    topic = name,
                    partitions = seen.partitions,
                    "the repair has lost the metadata of partitions; keeping them. Check the topic's settings"
                );
                topic.partitions = seen.partitions;
            }
            let mode = topic.settings.mode();
            if keep_former((name, topic), &defaults, |key, it| seen.former(key, mode, it)) || grows {
                changes.push(Change::put(format!("{KEYS}{name}"), topic));
            }
        }
        Ok(changes)
    }
}

/// The record of a topic of which only partitions are left, without those partitions.
fn lost_topic(id: Option<Uuid>, seen: &Seen) -> TopicRecord {
    let mode = if seen.is_diskless { StorageMode::Diskless } else { StorageMode::Hybrid };
    let is_tiered = seen.config.is_some_and(|it| it.tiered);
    let known = [
        id.map(|_| (MODE, mode.name())),
        (id.is_none() && is_tiered).then_some((TIERED, "true")),
        seen.config.filter(|it| it.compact).map(|it| match it.retention == Retention::default() {
            true => (POLICY, "compact"),
            false => (POLICY, "compact,delete"),
        }),
        seen.retention.is_none().then_some((AGE, "-1")),
        seen.retention.is_none().then_some((BYTES, "-1")),
    ];
    let settings = Settings::new(known.into_iter().flatten().map(|(key, value)| (key.into(), value.into())));
    TopicRecord::new(id.unwrap_or_else(Uuid::new_v4), 0, &settings.expect("these values are valid"))
}

#[cfg(test)]
mod tests {
    use super::*;

    type Pairs<'a> = &'a [(&'a str, &'a str)];

    fn settings(pairs: Pairs<'_>) -> Settings {
        Settings::new(pairs.iter().map(|(key, value)| ((*key).to_owned(), (*value).to_owned()))).unwrap()
    }

    /// Each topic has its own settings, and last ran with some defaults.
    #[track_caller]
    fn check(topics: &[(Pairs<'_>, Pairs<'_>)], stated: Pairs<'_>, former: Pairs<'_>) {
        let (mut applied, mut metadata) = (Applied::default(), Found::default());
        for (index, (own, defaults)) in topics.iter().enumerate() {
            let (own, config) = (settings(own), settings(own).or(&settings(defaults)).of_partition());
            let seen = applied.entry(&format!("topics/{index}/0")).unwrap();
            (seen.config, seen.retention) = (Some(config), Some(config.retention));
            metadata.put(Change::put(format!("{KEYS}{index}"), &TopicRecord::new(Uuid::new_v4(), 1, &own)));
        }
        assert_eq!(applied.defaults(&metadata, &settings(stated)).unwrap().topic_defaults, settings(former));
    }

    const FOR_EVER: Pairs<'_> = &[(AGE, "-1")];
    const COMPACT: Pairs<'_> = &[(POLICY, "compact")];

    #[test]
    fn a_default_that_kept_more_is_found_in_the_partitions() {
        for defaults in [FOR_EVER, &[(AGE, "2592000000")], COMPACT] {
            check(&[(&[], defaults), (&[(AGE, "5")], defaults)], &[], defaults);
        }
        let times = &[(TOMBSTONE_AGE, "999999999"), (COMPACTION_LAG, "7")];
        check(&[(COMPACT, times), (&[], times)], &[], times);
        check(&[(&[], &[(POLICY, "compact,delete"), (AGE, "-1")])], &[(POLICY, "compact,delete")], FOR_EVER);
    }

    #[test]
    fn nothing_is_found_where_the_built_in_defaults_applied_or_a_value_is_stated() {
        check(&[(&[], &[]), (FOR_EVER, &[]), (COMPACT, &[]), (&[(BYTES, "9")], &[])], &[], &[]);
        check(&[(FOR_EVER, &[])], &[], &[]);
        check(&[(&[], &[(AGE, "5")])], &[], &[]);
        check(&[(&[], FOR_EVER)], &[(AGE, "604800000")], &[]);
        check(&[(&[], COMPACT)], COMPACT, &[]);
        // The first has missed the removal of its own setting.
        check(&[(&[], FOR_EVER), (&[], &[])], &[], &[]);
    }
}
