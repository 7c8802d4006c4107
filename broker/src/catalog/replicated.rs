//! The topics of a cluster's node, which follow the metadata log.

use std::collections::HashMap;
use std::sync::Arc;

use thalweg_cluster::image::PartitionKey;
use uuid::Uuid;

use crate::catalog::{Catalog, KEYS, Scope, Topic, TopicRecord};
use crate::partition::TopicPartition;
use crate::settings::{Defaults, of_replica, replica_name};

/// What records of the metadata log have done to the topics.
#[derive(Default)]
pub(crate) struct Followed {
    /// The ids of the topics whose settings may have changed.
    pub configured: Vec<Uuid>,
    pub deleted: Vec<Arc<str>>,
}

impl Catalog {
    /// Applies a record of the metadata log, if it is about topics or their defaults.
    pub(crate) fn follow(
        &self,
        key: &str,
        value: Option<&[u8]>,
        followed: &mut Followed,
    ) -> serde_json::Result<()> {
        if let Some(name) = key.strip_prefix(KEYS) {
            self.follow_topic(name, value.map(serde_json::from_slice).transpose()?, followed);
        } else if let Some(scope) = [Scope::Cluster, Scope::Broker].into_iter().find(|it| it.key() == key) {
            let known = &mut *self.write();
            *scope.layer(Arc::make_mut(&mut known.defaults)) =
                value.map(serde_json::from_slice).transpose()?.unwrap_or_default();
            for topic in known.by_name.values_mut() {
                *topic = Arc::new(topic.with_settings(topic.settings.clone().with_defaults(&known.defaults)));
                followed.configured.push(topic.id);
            }
        }
        Ok(())
    }

    fn follow_topic(&self, name: &str, record: Option<TopicRecord>, followed: &mut Followed) {
        let (mut known, mut partitions) = (self.write(), Vec::new());
        match known.by_name.remove(name) {
            Some(before) if record.as_ref().is_some_and(|it| it.id == before.id) => {
                partitions.clone_from(&before.partitions)
            }
            Some(before) => {
                known.names.remove(&before.id);
                known.named_by_id.remove(&before.id);
                followed.deleted.push(before.name.clone());
            }
            None => {}
        }
        let Some(TopicRecord { id, partitions: count, settings, named_by_id, .. }) = record else { return };
        let added = partitions.len() as i32..count.cast_signed();
        partitions.extend(added.map(|index| Arc::new(TopicPartition::elsewhere(index))));
        let settings = settings.with_defaults(&known.defaults);
        known.put(Arc::new(Topic::new(name.into(), id, settings, partitions)));
        known.named_by_id.extend(named_by_id.then_some(id));
        followed.configured.push(id);
    }

    /// Replaces partitions whose leadership has come or gone, with one copy of each topic.
    pub(crate) fn replace_partitions(&self, by_topic: HashMap<Uuid, Vec<TopicPartition>>) {
        let mut known = self.write();
        for (id, replacements) in by_topic {
            let Some(topic) = known.names.get(&id).and_then(|name| known.by_name.get(name)) else { continue };
            let mut partitions = topic.partitions.clone();
            for partition in replacements {
                if let Some(place) = partitions.get_mut(partition.index as usize) {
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

    /// The broker's defaults for topic settings.
    pub(crate) fn defaults(&self) -> Defaults {
        Defaults::clone(&self.read().defaults)
    }
}
