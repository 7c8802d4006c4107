//! The topics in memory, which follow the metadata log.

use std::borrow::Cow;
use std::collections::{BTreeMap, HashMap, HashSet};
use std::sync::{Arc, RwLock, RwLockReadGuard, RwLockWriteGuard};

use thalweg::Retention;
use thalweg_cluster::image::PartitionKey;
use thalweg_io::mutex::unpoisoned;
use thalweg_remote::modes::StorageMode;
use uuid::Uuid;

use crate::catalog::{EPOCHS, KEYS, STORAGE, Scope, StorageRecord, Topic, TopicRecord};
use crate::groups::Topics;
use crate::metadata::{Change, JournalError, partition_of_record, terms};
use crate::partition::{LeaderEpochs, TopicPartition};
use crate::settings::{Defaults, Settings, of_replica, replica_name};

pub(crate) struct Registry(RwLock<Known>);

/// What changes of the metadata have done to the topics.
#[derive(Default)]
pub(crate) struct Followed {
    /// The ids of the topics that are new, or whose settings or partitions may have changed.
    pub configured: Vec<Uuid>,
    pub deleted: Vec<Arc<Topic>>,
    pub retired: Vec<Retired>,
}

/// A partition's replica that a copy in another storage mode has replaced.
pub(crate) struct Retired {
    pub key: PartitionKey,
    pub name: String,
    pub mode: StorageMode,
}

/// Partitions that were opened ahead of their topic's record, and appear together with it.
pub(crate) type Prepared = HashMap<PartitionKey, TopicPartition>;

#[derive(Default)]
pub(super) struct Known {
    pub defaults: Arc<Defaults>,
    /// The topic defaults in this broker's configuration. Its cluster's values override them.
    own_defaults: Settings,
    pub by_name: BTreeMap<Arc<str>, Arc<Topic>>,
    /// The partitions of all topics in `by_name`.
    partition_count: usize,
    pub names: HashMap<Uuid, Arc<str>>,
    pub named_by_id: HashSet<Uuid>,
    /// The first mode of each topic whose mode has changed, and where its partitions are.
    created_as: HashMap<Uuid, StorageMode>,
    storage: HashMap<PartitionKey, StorageRecord>,
    /// On a single broker, the leader epochs of each topic's partitions, from its first recovery on.
    epochs: HashMap<Uuid, Vec<LeaderEpochs>>,
    /// Rises with every change.
    pub version: u64,
    /// The view `__consumer_offsets`, and whether it is among all topics yet.
    pub offsets_topic: Option<Arc<Topic>>,
    pub lists_offsets_topic: bool,
}

impl Known {
    pub(super) fn partition_count(&self) -> usize {
        self.partition_count
    }

    fn put(&mut self, topic: Arc<Topic>) {
        self.names.insert(topic.id, topic.name.clone());
        self.partition_count += topic.partitions.len();
        let before = self.by_name.insert(topic.name.clone(), topic);
        self.partition_count -= before.map_or(0, |it| it.partitions.len());
    }

    fn take(&mut self, name: &str) -> Option<Arc<Topic>> {
        self.by_name.remove(name).inspect(|it| self.partition_count -= it.partitions.len())
    }

    fn topic_by_id(&self, id: Uuid) -> Option<&Arc<Topic>> {
        self.by_name.get(self.names.get(&id)?)
    }

    /// The mode that a partition is in, and the name of its replicas.
    fn locate(&self, topic: &Topic, index: u32) -> (StorageMode, String) {
        let current =
            self.storage.get(&PartitionKey::new(topic.id.as_u128(), index)).and_then(|it| it.current);
        let id = current.map(|it| it.id).or(self.named_by_id.get(&topic.id).copied());
        (self.mode_of(topic, index), replica_name(&topic.name, index, id))
    }

    fn mode_of(&self, topic: &Topic, index: u32) -> StorageMode {
        let Some(first) = self.created_as.get(&topic.id) else { return topic.settings.mode() };
        let current =
            self.storage.get(&PartitionKey::new(topic.id.as_u128(), index)).and_then(|it| it.current);
        current.map_or(*first, |it| it.mode)
    }

    fn follow_storage(&mut self, key: PartitionKey, record: Option<StorageRecord>, followed: &mut Followed) {
        let topic = self.topic_by_id(Uuid::from_u128(key.topic)).cloned();
        let before = topic.as_ref().map(|topic| self.locate(topic, key.index));
        match record {
            Some(record) => self.storage.insert(key, record),
            None => self.storage.remove(&key),
        };
        if let Some((topic, (mode, name))) = topic.zip(before)
            && self.locate(&topic, key.index).1 != name
        {
            topic.partition(key.index.cast_signed()).into_iter().for_each(|partition| partition.retire());
            self.replace_partitions(topic.id, vec![TopicPartition::elsewhere(key.index.cast_signed())]);
            followed.retired.push(Retired { key, name, mode });
        }
    }

    fn replace_partitions(&mut self, id: Uuid, replacements: Vec<TopicPartition>) {
        let Some(topic) = self.topic_by_id(id) else { return };
        let mut partitions = topic.partitions.clone();
        for partition in replacements {
            if let Some(place) = partitions.get_mut(partition.index as usize) {
                partition.publish();
                *place = Arc::new(partition);
            }
        }
        let topic =
            Topic { partitions, name: topic.name.clone(), settings: topic.settings.clone(), ..**topic };
        self.put(Arc::new(topic));
    }

    fn follow_topic(
        &mut self,
        name: &str,
        record: Option<TopicRecord>,
        prepared: &mut Prepared,
        followed: &mut Followed,
    ) {
        let mut partitions = Vec::new();
        match self.take(name) {
            Some(before) if record.as_ref().is_some_and(|it| it.id == before.id) => {
                partitions.clone_from(&before.partitions)
            }
            Some(before) => {
                self.names.remove(&before.id);
                self.named_by_id.remove(&before.id);
                self.created_as.remove(&before.id);
                followed.deleted.push(before);
            }
            None => {}
        }
        let Some(TopicRecord { id, partitions: count, settings, named_by_id, created_as, .. }) = record
        else {
            return;
        };
        for index in partitions.len() as u32..count {
            let partition = prepared.remove(&PartitionKey::new(id.as_u128(), index));
            partition.iter().for_each(TopicPartition::publish);
            partitions
                .push(Arc::new(partition.unwrap_or_else(|| TopicPartition::elsewhere(index.cast_signed()))));
        }
        self.put(Arc::new(Topic::new(name.into(), id, settings.with_defaults(&self.defaults), partitions)));
        self.named_by_id.extend(named_by_id.then_some(id));
        self.created_as.extend(created_as.map(|mode| (id, mode)));
        followed.configured.push(id);
    }

    fn follow_defaults(&mut self, change: impl FnOnce(&mut Defaults), followed: &mut Followed) {
        change(Arc::make_mut(&mut self.defaults));
        for topic in self.by_name.values_mut() {
            *topic = Arc::new(topic.with_settings(topic.settings.clone().with_defaults(&self.defaults)));
            followed.configured.push(topic.id);
        }
    }
}

impl Registry {
    /// `file` has the topic defaults of the broker's configuration.
    pub(super) fn new(file: Settings) -> Registry {
        let defaults = Arc::new(Defaults { file: file.clone(), ..Defaults::default() });
        Registry(RwLock::new(Known { defaults, own_defaults: file, ..Known::default() }))
    }

    pub(super) fn read(&self) -> RwLockReadGuard<'_, Known> {
        unpoisoned(self.0.read())
    }

    pub(super) fn write(&self) -> RwLockWriteGuard<'_, Known> {
        let mut known = unpoisoned(self.0.write());
        known.version += 1;
        known
    }

    pub(super) fn topic(&self, name: &str) -> Option<Arc<Topic>> {
        self.read().by_name.get(name).cloned()
    }

    pub(super) fn topic_by_id(&self, id: Uuid) -> Option<Arc<Topic>> {
        self.read().topic_by_id(id).cloned()
    }

    pub(super) fn topics(&self) -> Vec<Arc<Topic>> {
        self.read().by_name.values().cloned().collect()
    }

    /// Applies the changes that are about topics or their defaults.
    pub(crate) fn follow(
        &self,
        changes: &[Change],
        mut prepared: Prepared,
    ) -> Result<Followed, JournalError> {
        let mut followed = Followed::default();
        for change in changes {
            if let Some(name) = change.key.strip_prefix(KEYS) {
                self.write().follow_topic(name, change.parse()?, &mut prepared, &mut followed);
            } else if let Some(key) = partition_of_record(STORAGE, &change.key) {
                self.write().follow_storage(key, change.parse()?, &mut followed);
            } else if let Some(id) = change.key.strip_prefix(EPOCHS).and_then(|id| id.parse().ok()) {
                match change.parse()? {
                    Some(epochs) => self.write().epochs.insert(id, epochs),
                    None => self.write().epochs.remove(&id),
                };
            } else if let Some(scope) = Scope::ALL.into_iter().find(|it| it.key() == change.key) {
                let layer = change.parse()?.unwrap_or_default();
                self.write().follow_defaults(|all| *scope.layer(all) = layer, &mut followed);
            } else if change.key == terms::TOPIC_DEFAULTS {
                let file = change.parse()?.unwrap_or_else(|| self.read().own_defaults.clone());
                self.write().follow_defaults(|all| all.file = file, &mut followed);
            }
        }
        Ok(followed)
    }

    /// Replaces partitions whose leadership has come or gone, with one copy of each topic.
    pub(crate) fn replace_partitions(&self, by_topic: HashMap<Uuid, Vec<TopicPartition>>) {
        let mut known = self.write();
        by_topic.into_iter().for_each(|(id, replacements)| known.replace_partitions(id, replacements));
    }

    /// The topic of a partition, and the name of its replicas in the engine.
    pub(crate) fn locate(&self, key: PartitionKey) -> Option<(Arc<Topic>, String)> {
        let known = self.read();
        let topic = known.topic_by_id(Uuid::from_u128(key.topic))?;
        Some((topic.clone(), known.locate(topic, key.index).1))
    }

    /// The settings that apply to a partition. They differ from its topic's while that changes its mode.
    pub(crate) fn settings_of<'a>(&self, topic: &'a Topic, index: u32) -> Cow<'a, Settings> {
        match self.read().mode_of(topic, index) {
            mode if mode == topic.settings.mode() => Cow::Borrowed(&topic.settings),
            mode => Cow::Owned(topic.settings.while_in(mode)),
        }
    }

    pub(super) fn leader_epochs(&self, key: PartitionKey) -> LeaderEpochs {
        let (known, id) = (self.read(), Uuid::from_u128(key.topic));
        known.epochs.get(&id).and_then(|all| all.get(key.index as usize)).cloned().unwrap_or_default()
    }

    pub(crate) fn has_changed_mode(&self, topic: &Topic) -> bool {
        self.read().created_as.contains_key(&topic.id)
    }

    /// If a partition is a copy from another mode, the offset up to which that is in the object store.
    pub(crate) fn copied_to(&self, key: PartitionKey) -> Option<u64> {
        Some(self.read().storage.get(&key)?.current?.copied_to)
    }

    /// How many of a topic's partitions are not in its mode yet.
    pub(crate) fn partitions_to_move(&self, topic: &Topic) -> usize {
        let (known, mode) = (self.read(), topic.settings.mode());
        let count = if known.created_as.contains_key(&topic.id) { topic.partitions.len() as u32 } else { 0 };
        (0..count).filter(|index| known.mode_of(topic, *index) != mode).count()
    }

    /// The partitions that are not in their topic's mode, or that have an abandoned copy.
    pub(super) fn changing(&self) -> Vec<PartitionKey> {
        let (known, mut keys) = (self.read(), Vec::new());
        for topic in known.created_as.keys().filter_map(|id| known.topic_by_id(*id)) {
            let (mode, id) = (topic.settings.mode(), topic.id.as_u128());
            let has_copy = |key| known.storage.get(&key).is_some_and(|it| it.next.is_some());
            let all = (0..topic.partitions.len() as u32).map(|index| PartitionKey::new(id, index));
            keys.extend(all.filter(|key| known.mode_of(topic, key.index) != mode || has_copy(*key)));
        }
        keys.sort_unstable();
        keys
    }

    /// Whether a replica is a copy that some leader is filling.
    pub(crate) fn is_copy(&self, replica: &str) -> bool {
        let next = || {
            let (topic, index, id) = of_replica(replica)?;
            let key = PartitionKey::new(self.topic(topic)?.id.as_u128(), index);
            self.read().storage.get(&key)?.next.filter(|next| Some(next.id) == id)
        };
        next().is_some()
    }

    /// Whether a replica has the name of a topic whose mode has changed.
    pub(crate) fn may_be_retired(&self, replica: &str) -> bool {
        of_replica(replica)
            .and_then(|(topic, ..)| self.topic(topic))
            .is_some_and(|it| self.has_changed_mode(&it))
    }

    /// The inverse of [`locate`](Self::locate): none for a replica of a deleted topic.
    pub(crate) fn key_of(&self, replica: &str) -> Option<PartitionKey> {
        let (topic, index, _) = of_replica(replica)?;
        let key = PartitionKey::new(self.topic(topic)?.id.as_u128(), index);
        self.locate(key).filter(|(_, name)| name == replica).map(|_| key)
    }

    /// The total retention of the partition that has this name in the engine, whether or not it is open.
    pub(crate) fn retention_of(&self, replica: &str) -> Option<Retention> {
        Some(self.locate(self.key_of(replica)?)?.0.settings.retention())
    }
}

/// `__consumer_offsets` can be subscribed to by its name, but matches no pattern.
impl Topics for Arc<Registry> {
    fn version(&self) -> u64 {
        self.read().version
    }

    fn find(&self, name: &str) -> Option<(Uuid, i32)> {
        let known = self.read();
        let view = known.offsets_topic.as_ref().filter(|view| &*view.name == name);
        known.by_name.get(name).or(view).map(|topic| (topic.id, topic.partitions.len() as i32))
    }

    fn name(&self, id: Uuid) -> Option<Arc<str>> {
        let known = self.read();
        let view = known.offsets_topic.as_ref().filter(|view| view.id == id);
        known.names.get(&id).or(view.map(|view| &view.name)).cloned()
    }

    fn names(&self) -> Vec<Arc<str>> {
        self.read().by_name.keys().cloned().collect()
    }
}
