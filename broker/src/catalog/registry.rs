//! The topics in memory, which follow the metadata log.

use std::collections::{BTreeMap, HashMap, HashSet};
use std::sync::{Arc, PoisonError, RwLock, RwLockReadGuard, RwLockWriteGuard};

use thalweg_cluster::image::PartitionKey;
use uuid::Uuid;

use crate::catalog::{KEYS, Scope, Topic, TopicRecord};
use crate::groups::Topics;
use crate::metadata::{Change, JournalError};
use crate::partition::TopicPartition;
use crate::settings::{Defaults, Settings, of_replica, replica_name};

pub(crate) struct Registry(RwLock<Known>);

/// What changes of the metadata have done to the topics.
#[derive(Default)]
pub(crate) struct Followed {
    /// The ids of the topics that are new, or whose settings or partitions may have changed.
    pub configured: Vec<Uuid>,
    pub deleted: Vec<Arc<Topic>>,
}

/// Partitions that were opened ahead of their topic's record, and appear together with it.
pub(crate) type Prepared = HashMap<PartitionKey, TopicPartition>;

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
    fn put(&mut self, topic: Arc<Topic>) {
        self.names.insert(topic.id, topic.name.clone());
        self.by_name.insert(topic.name.clone(), topic);
    }

    fn follow_topic(
        &mut self,
        name: &str,
        record: Option<TopicRecord>,
        prepared: &mut Prepared,
        followed: &mut Followed,
    ) {
        let mut partitions = Vec::new();
        match self.by_name.remove(name) {
            Some(before) if record.as_ref().is_some_and(|it| it.id == before.id) => {
                partitions.clone_from(&before.partitions)
            }
            Some(before) => {
                self.names.remove(&before.id);
                self.named_by_id.remove(&before.id);
                followed.deleted.push(before);
            }
            None => {}
        }
        let Some(TopicRecord { id, partitions: count, settings, named_by_id, .. }) = record else { return };
        for index in partitions.len() as u32..count {
            let partition = prepared.remove(&PartitionKey::new(id.as_u128(), index));
            partition.iter().for_each(TopicPartition::publish);
            partitions
                .push(Arc::new(partition.unwrap_or_else(|| TopicPartition::elsewhere(index.cast_signed()))));
        }
        self.put(Arc::new(Topic::new(name.into(), id, settings.with_defaults(&self.defaults), partitions)));
        self.named_by_id.extend(named_by_id.then_some(id));
        followed.configured.push(id);
    }

    fn follow_defaults(&mut self, scope: Scope, layer: Settings, followed: &mut Followed) {
        *scope.layer(Arc::make_mut(&mut self.defaults)) = layer;
        for topic in self.by_name.values_mut() {
            *topic = Arc::new(topic.with_settings(topic.settings.clone().with_defaults(&self.defaults)));
            followed.configured.push(topic.id);
        }
    }
}

impl Registry {
    /// `file` has the topic defaults of the broker's configuration.
    pub(super) fn new(file: Settings) -> Registry {
        let defaults = Arc::new(Defaults { file, ..Defaults::default() });
        Registry(RwLock::new(Known { defaults, ..Known::default() }))
    }

    pub(super) fn read(&self) -> RwLockReadGuard<'_, Known> {
        self.0.read().unwrap_or_else(PoisonError::into_inner)
    }

    pub(super) fn write(&self) -> RwLockWriteGuard<'_, Known> {
        let mut known = self.0.write().unwrap_or_else(PoisonError::into_inner);
        known.version += 1;
        known
    }

    pub(super) fn topic(&self, name: &str) -> Option<Arc<Topic>> {
        self.read().by_name.get(name).cloned()
    }

    pub(super) fn topic_by_id(&self, id: Uuid) -> Option<Arc<Topic>> {
        let known = self.read();
        known.names.get(&id).and_then(|name| known.by_name.get(name)).cloned()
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
            } else if let Some(scope) = Scope::ALL.into_iter().find(|it| it.key() == change.key) {
                self.write().follow_defaults(scope, change.parse()?.unwrap_or_default(), &mut followed);
            }
        }
        Ok(followed)
    }

    /// Replaces partitions whose leadership has come or gone, with one copy of each topic.
    pub(crate) fn replace_partitions(&self, by_topic: HashMap<Uuid, Vec<TopicPartition>>) {
        let mut known = self.write();
        for (id, replacements) in by_topic {
            let Some(topic) = known.names.get(&id).and_then(|name| known.by_name.get(name)) else { continue };
            let mut partitions = topic.partitions.clone();
            for partition in replacements {
                if let Some(place) = partitions.get_mut(partition.index as usize) {
                    partition.publish();
                    *place = Arc::new(partition);
                }
            }
            let topic =
                Topic { partitions, name: topic.name.clone(), settings: topic.settings.clone(), ..**topic };
            known.put(Arc::new(topic));
        }
    }

    /// The topic of a partition, and the name of its replicas in the engine.
    pub(crate) fn locate(&self, key: PartitionKey) -> Option<(Arc<Topic>, String)> {
        let topic = self.topic_by_id(Uuid::from_u128(key.topic))?;
        let id = Some(topic.id).filter(|id| self.read().named_by_id.contains(id));
        let name = replica_name(&topic.name, key.index, id);
        Some((topic, name))
    }

    /// The inverse of [`locate`](Self::locate): none for a replica of a deleted topic.
    pub(crate) fn key_of(&self, replica: &str) -> Option<PartitionKey> {
        let (topic, index, _) = of_replica(replica)?;
        let key = PartitionKey::new(self.topic(topic)?.id.as_u128(), index);
        self.locate(key).filter(|(_, name)| name == replica).map(|_| key)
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
