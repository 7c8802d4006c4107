//! All topics. A topic exists when its record is in the metadata log: partitions of the engine that no
//! such record asks for are what a crash left of a topic in the making or in the going, and are removed.

use std::collections::{BTreeMap, HashMap, HashSet};
use std::sync::{Arc, PoisonError, RwLock, RwLockReadGuard, RwLockWriteGuard};

use serde::{Deserialize, Serialize};
use thalweg::{AppendError, Log};
use tokio::sync::MutexGuard;
use tokio::time::{Instant, sleep, timeout_at};
use uuid::Uuid;

use crate::catalog::configure::stored_defaults;
use crate::catalog::error::STORE_IS_SILENT;
use crate::catalog::recovery::{find, remove_leftovers};
use crate::catalog::{Topic, TopicError};
use crate::metadata::{Change, Found, Journal, JournalError};
use crate::modes::{Modes, STORE_TIMEOUT};
use crate::partition::{LeaderEpochs, TopicPartition};
use crate::producers::ProducersSnapshot;
use crate::settings::{Defaults, MODE, Settings, SettingsError, name};
use crate::tiering::History;
use crate::topology::key_of;

/// What keys of topics begin with in the metadata log.
pub(crate) const KEYS: &str = "topic/";
/// And those of their idempotent producers, by the topic's id and the partition's index.
pub(crate) const PRODUCERS: &str = "producers/";
/// And those of their leader epochs, by the topic's id. A topic has one from its first recovery on.
pub(crate) const EPOCHS: &str = "leader-epochs/";
/// Snapshots of producers that one append to the metadata log takes: half a megabyte each at most.
const NOTED_AT_ONCE: usize = 4;

/// A topic's record in the metadata log.
#[derive(Debug, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub(crate) struct TopicRecord {
    pub id: Uuid,
    pub partitions: u32,
    pub settings: Settings,
    /// Whether its replicas have its id in their names. So a node that was away can tell them from those of a
    /// deleted topic of the same name.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub named_by_id: bool,
    /// Whether it is hybrid or diskless. Builds without those modes refuse this field, and would otherwise
    /// take the topic for a local one that has lost its records.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub in_store: bool,
}

impl TopicRecord {
    pub(crate) fn new(id: Uuid, partitions: u32, settings: &Settings) -> TopicRecord {
        // The store may still have records of a deleted topic of the same name.
        let in_store = settings.commits_to_store();
        TopicRecord { id, partitions, settings: settings.clone(), named_by_id: in_store, in_store }
    }
}

#[derive(Default)]
pub(super) struct Known {
    pub defaults: Arc<Defaults>,
    pub by_name: BTreeMap<Arc<str>, Arc<Topic>>,
    pub names: HashMap<Uuid, Arc<str>>,
    pub named_by_id: HashSet<Uuid>,
    /// Rises with every change.
    pub version: u64,
    /// The view `__consumer_offsets`, and whether it is among all topics yet.
    pub offsets_topic: Option<Arc<Topic>>,
    pub lists_offsets_topic: bool,
}

impl Known {
    pub(super) fn put(&mut self, topic: Arc<Topic>) {
        self.names.insert(topic.id, topic.name.clone());
        self.by_name.insert(topic.name.clone(), topic);
    }
}

/// All topics of a broker.
pub struct Catalog {
    log: Log,
    pub(super) journal: Journal,
    partitions_max: u32,
    pub(super) known: Arc<RwLock<Known>>,
    /// Topics that had no partition left when the broker started.
    begun_anew: HashSet<String>,
    /// Where topics with `remote.storage.enable` go, if anywhere.
    history: Option<Arc<History>>,
    /// Opens the hybrid and diskless partitions of a single broker.
    modes: Option<Arc<Modes>>,
    /// One change at a time.
    pub(super) changing: tokio::sync::Mutex<()>,
}

impl Catalog {
    /// The topics that the metadata log knows of, with the engine's partitions as they should be.
    ///
    /// # Errors
    /// [`TopicError`] if the log can't be understood, or the engine can't be changed.
    pub fn open(
        log: &Log,
        journal: Journal,
        found: &mut Found,
        partitions_max: u32,
    ) -> Result<Catalog, TopicError> {
        Catalog::open_with(log, journal, found, partitions_max, Settings::default(), None)
    }

    /// As [`open`](Self::open), with the topic defaults of the broker's configuration.
    pub(crate) fn open_with(
        log: &Log,
        journal: Journal,
        found: &mut Found,
        partitions_max: u32,
        defaults: Settings,
        modes: Option<Arc<Modes>>,
    ) -> Result<Catalog, TopicError> {
        // Before any partition is configured: Kafka's default retention could delete what these keep.
        let defaults = Arc::new(stored_defaults(found, defaults)?);
        let epochs: HashMap<String, Vec<LeaderEpochs>> = found.take(EPOCHS)?.into_iter().collect();
        let records: Vec<(String, TopicRecord)> = found.take(KEYS)?;
        remove_leftovers(log, &records)?;
        let noted: HashMap<String, ProducersSnapshot> = found.take(PRODUCERS)?.into_iter().collect();
        let (mut known, mut begun_anew) = (Known { defaults, ..Known::default() }, HashSet::new());
        for (name, record) in records {
            let TopicRecord { id, partitions, settings, .. } = record;
            let settings = settings.with_defaults(&known.defaults);
            if settings.commits_to_store() {
                let topic = Topic::new(name.into(), id, settings, unopened(0..partitions as i32));
                for index in 0..partitions as i32 {
                    if let Some((modes, noted)) = modes.as_ref().zip(noted.get(&format!("{id}/{index}"))) {
                        modes.remember(key_of(&topic, index), noted.clone());
                    }
                }
                known.put(Arc::new(topic));
                continue;
            }
            let is_there = |index| log.partition(&name::in_engine(&name, index)).is_ok();
            if !(0..partitions as i32).any(is_there) {
                begun_anew.insert(name.clone());
            }
            let found = find(log, &name, partitions as i32, &settings)?;
            let epochs = epochs.get(&id.to_string());
            let partition = |(index, (partition, extent)): (i32, _)| {
                let noted = noted.get(&format!("{id}/{index}"));
                let mut partition = TopicPartition::found(index, partition, extent, noted);
                partition.epochs =
                    epochs.and_then(|all| all.get(index as usize)).cloned().unwrap_or_default();
                Arc::new(partition)
            };
            let partitions = (0..).zip(found).map(partition).collect();
            known.put(Arc::new(Topic::new(name.into(), id, settings, partitions)));
        }
        let (known, changing) = (Arc::new(RwLock::new(known)), tokio::sync::Mutex::new(()));
        Ok(Catalog {
            log: log.clone(),
            journal,
            partitions_max,
            known,
            begun_anew,
            history: None,
            modes,
            changing,
        })
    }

    /// The topics of a cluster, which follow its metadata log. The methods that change topics fail on it.
    pub(crate) fn of_cluster(log: &Log, partitions_max: u32, file: Settings) -> Catalog {
        Catalog {
            log: log.clone(),
            journal: Journal::closed(),
            partitions_max,
            known: Arc::new(RwLock::new(Known {
                defaults: Arc::new(Defaults { file, ..Defaults::default() }),
                ..Known::default()
            })),
            begun_anew: HashSet::new(),
            history: None,
            modes: None,
            changing: tokio::sync::Mutex::new(()),
        }
    }

    /// Whether all records of a topic were gone when the broker started, as after a recovery from an object
    /// store that it did not go to.
    #[must_use]
    pub fn has_begun_anew(&self, topic: &str) -> bool {
        self.begun_anew.contains(topic)
    }

    /// Gives topics a history.
    ///
    /// # Errors
    /// [`TopicError::NoStore`] if there is none, and a topic has a part of its records there.
    pub fn with_history(mut self, history: Option<Arc<History>>) -> Result<Catalog, TopicError> {
        self.history = history;
        for topic in self.topics() {
            if topic.settings.is_tiered() && self.history.is_none() && self.modes.is_none() {
                return Err(TopicError::NoStore(topic.name.to_string()));
            }
            self.tell_history(&topic);
        }
        Ok(self)
    }

    /// Says how much of a topic is kept in all.
    fn tell_history(&self, topic: &Topic) {
        if let Some(history) = self.history.as_ref().filter(|_| topic.settings.is_tiered())
            && !topic.settings.commits_to_store()
        {
            let retention = topic.settings.retention();
            topic.partitions.iter().for_each(|one| history.retain(one.log().id(), retention));
        }
    }

    pub(super) fn read(&self) -> RwLockReadGuard<'_, Known> {
        self.known.read().unwrap_or_else(PoisonError::into_inner)
    }

    pub(super) fn write(&self) -> RwLockWriteGuard<'_, Known> {
        let mut known = self.known.write().unwrap_or_else(PoisonError::into_inner);
        known.version += 1;
        known
    }

    /// The topic of this name.
    #[must_use]
    pub fn topic(&self, name: &str) -> Option<Arc<Topic>> {
        self.read().by_name.get(name).cloned()
    }

    /// The topic of this id.
    #[must_use]
    pub fn topic_by_id(&self, id: Uuid) -> Option<Arc<Topic>> {
        let known = self.read();
        known.names.get(&id).and_then(|name| known.by_name.get(name)).cloned()
    }

    /// All topics, by name.
    #[must_use]
    pub fn topics(&self) -> Vec<Arc<Topic>> {
        self.read().by_name.values().cloned().collect()
    }

    /// Whether a topic of this name with so many partitions could be made.
    ///
    /// # Errors
    /// [`TopicError`] says why not.
    pub fn check_new(&self, name: &str, partitions: i32) -> Result<(), TopicError> {
        name::check(name).map_err(TopicError::BadName)?;
        if self.readable(name).is_some() {
            return Err(TopicError::Exists(name.to_owned()));
        }
        self.check_count(name, partitions, 1)
    }

    pub(crate) fn check_count(&self, topic: &str, wanted: i32, least: usize) -> Result<(), TopicError> {
        let most = self.partitions_max;
        if wanted >= 0 && (least..=most as usize).contains(&(wanted as usize)) {
            return Ok(());
        }
        let rule = format!("must be {least} to {most} (topics.partitions_max)");
        Err(TopicError::BadCount { topic: topic.to_owned(), wanted, rule })
    }

    /// Makes a topic. It is there, with all of its partitions, or not at all.
    ///
    /// # Errors
    /// [`TopicError`].
    pub async fn create(
        &self,
        name: &str,
        partitions: i32,
        settings: Settings,
    ) -> Result<Arc<Topic>, TopicError> {
        let settings = self.with_defaults(settings).for_new_topic()?;
        if settings.commits_to_store() && self.modes.is_none() {
            return Err(TopicError::NoStore(name.to_owned()));
        }
        let one_at_a_time = self.changing.lock().await;
        self.check_new(name, partitions)?;
        let made = self.make_partitions(name, 0..partitions, &settings).await?;
        let topic = Arc::new(Topic::new(name.into(), Uuid::new_v4(), settings, made));
        self.store_new_partitions(&topic, one_at_a_time).await?;
        Ok(self.topic_by_id(topic.id).unwrap_or(topic))
    }

    /// As [`store`](Self::store). The partitions of a hybrid or diskless topic are opened once its record is
    /// in the object store, or a lost disk would lose their records too.
    async fn store_new_partitions(
        &self,
        topic: &Arc<Topic>,
        changing: MutexGuard<'_, ()>,
    ) -> Result<(), TopicError> {
        let Some(modes) = self.modes.as_ref().filter(|_| topic.settings.commits_to_store()) else {
            return self.store(topic).await;
        };
        self.write_record(topic).await?;
        let (deadline, history) = (Instant::now() + STORE_TIMEOUT, self.history.as_ref());
        let uploading = async {
            while let Some(history) = history
                && history.flush().await.is_err()
            {
                sleep(STORE_TIMEOUT / 10).await;
            }
        };
        let uploaded = timeout_at(deadline, uploading).await;
        self.show(topic);
        drop(changing);
        let opened = uploaded.and(timeout_at(deadline, modes.opened(topic)).await);
        opened.map_err(|_| SettingsError::new(MODE, topic.settings.mode().name(), STORE_IS_SILENT).into())
    }

    /// Gives a topic more partitions, `wanted` in all.
    ///
    /// # Errors
    /// [`TopicError`]; fewer than it has can't be.
    pub async fn grow(&self, name: &str, wanted: i32, only_check: bool) -> Result<(), TopicError> {
        let one_at_a_time = self.changing.lock().await;
        let topic = self.topic(name).ok_or_else(|| TopicError::Unknown(name.to_owned()))?;
        let has = topic.partitions.len();
        self.check_count(name, wanted, has + 1)?;
        if only_check {
            return Ok(());
        }
        let more = self.make_partitions(name, has as i32..wanted, &topic.settings).await?;
        let partitions = topic.partitions.iter().cloned().chain(more).collect();
        let grown = Arc::new(Topic::new(topic.name.clone(), topic.id, topic.settings.clone(), partitions));
        self.store_new_partitions(&grown, one_at_a_time).await
    }

    /// Deletes a topic with its records.
    ///
    /// # Errors
    /// [`TopicError`].
    pub async fn delete(&self, name: &str) -> Result<(), TopicError> {
        let _one_at_a_time = self.changing.lock().await;
        let topic = self.topic(name).ok_or_else(|| TopicError::Unknown(name.to_owned()))?;
        let noted = topic.partitions.iter().filter(|it| it.is_noted() || !it.is_led());
        let noted = noted.map(|partition| Change::delete(producers_key(&topic, partition)));
        let gone = Change::delete(format!("{KEYS}{name}"));
        let has_epochs = topic.partitions.iter().any(|partition| partition.epochs.current() > 0);
        let epochs = has_epochs.then(|| Change::delete(format!("{EPOCHS}{}", topic.id)));
        self.journal.write_without_timeout(noted.chain(epochs).chain([gone]).collect()).await?;
        {
            let mut known = self.write();
            known.by_name.remove(name);
            known.names.remove(&topic.id);
        }
        for (modes, partition) in
            self.modes.iter().flat_map(|it| std::iter::repeat(it).zip(&topic.partitions))
        {
            modes.delete(key_of(&topic, partition.index));
        }
        self.remove_partitions(name, 0..topic.partitions.len() as i32).await;
        Ok(())
    }

    /// Notes what idempotent producers did, where so much was appended since the last time that reading it
    /// again would take long; or everywhere, before the broker ends.
    ///
    /// # Errors
    /// [`JournalError`]: then a start takes longer, and nothing is lost.
    pub async fn note_producers(&self, everywhere: bool) -> Result<(), JournalError> {
        // Else a topic could go meanwhile, and what is noted behind that would stay for ever.
        let _one_at_a_time = self.changing.lock().await;
        let mut changes = Vec::new();
        for topic in self.topics() {
            for partition in &topic.partitions {
                let Some(snapshot) = partition.take_note(everywhere) else { continue };
                changes.push(Change::put(producers_key(&topic, partition), &snapshot));
                if changes.len() >= NOTED_AT_ONCE {
                    self.journal.write(std::mem::take(&mut changes)).await?;
                }
            }
        }
        self.journal.write(changes).await
    }

    /// Notes a topic in the metadata log, then shows it to everybody.
    pub(super) async fn store(&self, topic: &Arc<Topic>) -> Result<(), TopicError> {
        self.write_record(topic).await?;
        self.show(topic);
        Ok(())
    }

    async fn write_record(&self, topic: &Topic) -> Result<(), JournalError> {
        let record = TopicRecord::new(topic.id, topic.partitions.len() as u32, &topic.settings);
        self.journal.write(vec![Change::put(format!("{KEYS}{}", topic.name), &record)]).await
    }

    /// Makes a new version of a topic visible to requests and to tiered storage.
    pub(super) fn show(&self, topic: &Arc<Topic>) {
        self.tell_history(topic);
        let Some(modes) = self.modes.as_ref().filter(|_| topic.settings.commits_to_store()) else {
            return self.write().put(topic.clone());
        };
        {
            // Partitions may have been opened since this version was made.
            let mut known = self.write();
            let mut partitions =
                known.by_name.get(&topic.name).map(|it| it.partitions.clone()).unwrap_or_default();
            partitions.extend(topic.partitions.iter().skip(partitions.len()).cloned());
            known.put(Arc::new(Topic::new(topic.name.clone(), topic.id, topic.settings.clone(), partitions)));
        }
        modes.lead(topic);
    }

    async fn make_partitions(
        &self,
        topic: &str,
        indexes: std::ops::Range<i32>,
        settings: &Settings,
    ) -> Result<Vec<Arc<TopicPartition>>, TopicError> {
        if settings.commits_to_store() {
            return Ok(unopened(indexes));
        }
        let (config, trigger) = (settings.of_partition(), settings.compaction_trigger());
        // What an attempt that failed may have left.
        self.remove_partitions(topic, indexes.clone()).await;
        let started: Vec<_> = indexes
            .clone()
            .map(|index| (index, self.log.start_create(&name::in_engine(topic, index), config)))
            .collect();
        let (mut made, mut failed) = (Vec::new(), None);
        for (index, creating) in started {
            match creating.await {
                Ok(partition) => {
                    match partition.set_compaction_trigger(trigger).await.zip(partition.watermarks().await) {
                        Some(((), extent)) => {
                            made.push(Arc::new(TopicPartition::found(index, partition, extent, None)));
                        }
                        None => drop(failed.get_or_insert(AppendError::Closed.into())),
                    }
                }
                Err(error) => drop(failed.get_or_insert(error)),
            }
        }
        let Some(error) = failed else { return Ok(made) };
        self.remove_partitions(topic, indexes).await;
        Err(error.into())
    }

    /// Removes partitions that no topic has. What can't be removed now is when the broker starts again.
    async fn remove_partitions(&self, topic: &str, indexes: std::ops::Range<i32>) {
        let names: Vec<_> = indexes.map(|index| name::in_engine(topic, index)).collect();
        let started: Vec<_> =
            names.iter().filter_map(|name| Some((name, self.log.start_delete(name).ok()?))).collect();
        for (name, deleting) in started {
            if let Err(error) = deleting.await {
                tracing::warn!(partition = name, %error, "deletion failed; the next startup will retry it");
            }
        }
    }
}

fn unopened(indexes: std::ops::Range<i32>) -> Vec<Arc<TopicPartition>> {
    indexes.map(|index| Arc::new(TopicPartition::elsewhere(index))).collect()
}

fn producers_key(topic: &Topic, partition: &TopicPartition) -> String {
    format!("{PRODUCERS}{}/{}", topic.id, partition.index)
}

#[cfg(test)]
mod tests;
