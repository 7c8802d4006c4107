//! Joins a backup's metadata with that in the object store, which may be days newer.
//!
//! The backup's values count, except for the topics that have records in the store. Those records cannot be
//! taken back, and only the store knows their partitions, storage modes and retention.

use std::collections::{BTreeMap, BTreeSet};

use thalweg::Log;
use thalweg_cluster::image::PartitionKey;
use thalweg_cluster::node::{Metadata, Record};
use uuid::Uuid;

use crate::catalog::{EPOCHS, KEYS, PRODUCERS, STORAGE, TopicRecord};
use crate::groups::topic_of_offset_key;
use crate::metadata::{Change, Found, JournalError, LOG_STARTS, ProducerIds};
use crate::recovery::{DefaultsChange, STATED, StatedDefaults};
use crate::settings::of_replica;
use crate::topology::GROUPS;

/// What the object store contributes.
#[derive(Default)]
pub(super) struct Merge {
    /// The topics whose records it has.
    pub stored: BTreeSet<Uuid>,
    /// Those of them that were created after the backup.
    added: BTreeSet<String>,
    /// Those of them that give way to an older topic of the same name.
    pub replaced: Vec<String>,
}

fn topics(metadata: &Metadata) -> Result<BTreeMap<String, TopicRecord>, JournalError> {
    Ok(Found::from_iter(metadata.records().map(Change::from)).read(KEYS)?.into_iter().collect())
}

fn topic_id_of_key(key: &str) -> Option<Uuid> {
    let rest = [STORAGE, LOG_STARTS, PRODUCERS, EPOCHS].iter().find_map(|prefix| key.strip_prefix(prefix))?;
    rest.split('/').next()?.parse().ok()
}

/// Every recovery raises the epochs, but may lower the log's end.
fn recency(metadata: &Metadata) -> impl Ord + use<> {
    (metadata.image.partitions.get(&PartitionKey::new(GROUPS, 0)).map(|it| it.epoch), metadata.end)
}

impl Merge {
    /// Returns the new metadata too. `log` has the partitions of the remote manifest.
    pub(super) fn new(
        log: &Log,
        backup: &Metadata,
        store: &Metadata,
        configured: &StatedDefaults,
    ) -> Result<(Merge, Found), JournalError> {
        let (mut merge, mut merged, known) = (Merge::default(), backup.clone(), topics(backup)?);
        let (partitions, is_newer) = (log.partitions(), recency(store) >= recency(backup));
        let tiered = partitions.iter().filter_map(|it| of_replica(it.name()));
        let tiered = BTreeSet::from_iter(tiered.map(|(name, _, id)| (name, id)));
        for (name, topic) in topics(store)? {
            let is_tiered = tiered.contains(&(name.as_str(), topic.named_by_id.then_some(topic.id)));
            match known.get(&name) {
                _ if !(is_tiered || topic.in_store || topic.created_as.is_some()) => {}
                Some(older) if older.id != topic.id => merge.replaced.extend(is_newer.then_some(name)),
                _ if !is_newer => _ = merge.stored.insert(topic.id),
                older => {
                    let key = format!("{KEYS}{name}");
                    merged.values.insert(key.clone(), store.values[&key].clone());
                    merge.stored.insert(topic.id);
                    merge.added.extend(older.is_none().then_some(name));
                }
            }
        }
        if is_newer {
            let is_stored = |key: &str| topic_id_of_key(key).is_some_and(|id| merge.stored.contains(&id));
            merged.values.retain(|key, _| !is_stored(key));
            let newer = store.values.clone().into_iter();
            merged
                .values
                .extend(newer.filter(|(key, it)| is_stored(key) || ProducerIds::end_in(key, it).is_some()));
            merged.image.partitions.extend(store.image.partitions.clone());
        }
        let changes = merge.keep_retention(&merged, backup, is_newer.then_some(store), configured)?;
        merged.values.extend(changes.into_iter().filter_map(|it| Some((it.key, it.value?))));
        // An earlier restore may have left the store with one replica of each partition.
        let factors = topics(&merged)?.into_values().filter_map(|topic| {
            let id = topic.id.as_u128();
            Some(Record::regrow(id, backup.replication_factor(id).or(store.replication_factor(id))?))
        });
        Ok((merge, merged.records_to_restore().chain(factors).map(Change::from).collect()))
    }

    /// The defaults after the restore, and the topics that would otherwise keep less than they last did.
    fn keep_retention(
        &self,
        merged: &Metadata,
        backup: &Metadata,
        newer: Option<&Metadata>,
        configured: &StatedDefaults,
    ) -> Result<Vec<Change>, JournalError> {
        let stored =
            newer.into_iter().chain([backup]).find_map(|it| StatedDefaults::stored(|key| it.get(key)));
        let stored = stored.unwrap_or_default();
        let file = configured.or(&stored).topic_defaults;
        let of_backup = DefaultsChange::new(backup, backup, &file);
        let of_store = newer.map(|it| (it, DefaultsChange::new(it, backup, &file)));
        let mut changes = vec![Change::put(STATED, &stored)];
        for (name, mut topic) in topics(merged)? {
            let (key, own, id) = (format!("{KEYS}{name}"), topic.settings.clone(), topic.id);
            let is_from_backup = newer.is_none() || !self.stored.contains(&id);
            let mut has_changed = is_from_backup && of_backup.keep(&name, &mut topic, own);
            // The store also knows if the retention of a local topic was raised after the backup.
            if let Some((store, change)) = &of_store
                && let Some(later) = store.get::<TopicRecord>(&key).filter(|it| it.id == id)
            {
                has_changed |= change.keep(&name, &mut topic, later.settings);
            }
            changes.extend(has_changed.then(|| Change::put(key, &topic)));
        }
        Ok(changes)
    }

    /// A group partition has the backup's values, and the store's offsets of newer topics.
    pub(super) fn groups(&self, backup: Vec<Change>, store: &mut Found) -> Found {
        let is_added = |key: &str| topic_of_offset_key(key).is_some_and(|topic| self.added.contains(topic));
        backup.into_iter().chain(store.take_where(is_added)).collect()
    }
}
