//! `__consumer_offsets`: a read-only view of the partitions that store the groups.
//!
//! It is not among the catalog's topics, so only code that asks for a *readable* topic can reach it.

use std::sync::Arc;

use kafka_protocol::ResponseError;
use thalweg::{AppendError, ControlError, Log};
use uuid::Uuid;

use crate::catalog::{Catalog, Topic, TopicError};
use crate::metadata::PARTITION;
use crate::partition::{Contents, Deployment, Leader, LeaderEpochs, TopicPartition};
use crate::refusal::Refusal;
use crate::settings::Settings;
use crate::topology::GROUPS;

pub(super) const OFFSETS_TOPIC: &str = "__consumer_offsets";
/// The topic id of a cluster's group partitions.
const OFFSETS_TOPIC_ID: Uuid = Uuid::from_u128(GROUPS);

impl Topic {
    /// Whether it is the view of the groups.
    pub(crate) fn is_internal(&self) -> bool {
        self.id == OFFSETS_TOPIC_ID
    }
}

impl Catalog {
    /// Adds the view of a single broker: one partition, over its metadata log.
    pub(crate) async fn add_offsets_topic(&self, log: &Log, has_groups: bool) -> Result<(), TopicError> {
        let closed = || ControlError::from(AppendError::Closed);
        let partition = log.partition(PARTITION).map_err(|_| closed())?;
        let marks = partition.watermarks().await.ok_or_else(closed)?;
        let (storage, deployment) = (partition.into(), Deployment::Single(LeaderEpochs::default()));
        let leader = Leader::new(0, storage, marks, deployment, Contents::Groups, &self.producers);
        self.set_offsets_topic(vec![TopicPartition::led_by(leader)]);
        self.registry.write().lists_offsets_topic = has_groups;
        if self.topic(OFFSETS_TOPIC).is_some() {
            tracing::warn!(
                "a stored topic {OFFSETS_TOPIC} hides the committed offsets; delete it to read them"
            );
        }
        Ok(())
    }

    /// Adds the view of a cluster. The node leads none of its partitions yet.
    pub(crate) fn add_replicated_offsets_topic(&self, partitions: usize) {
        self.set_offsets_topic((0..partitions as i32).map(TopicPartition::elsewhere).collect());
        self.list_offsets_topic();
    }

    fn set_offsets_topic(&self, partitions: Vec<TopicPartition>) {
        let settings = Settings::new([("cleanup.policy".to_owned(), "compact".to_owned())]);
        let (settings, partitions) = (settings.unwrap_or_default(), partitions.into_iter().map(Arc::new));
        let topic = Topic::new(OFFSETS_TOPIC.into(), OFFSETS_TOPIC_ID, settings, partitions.collect());
        self.registry.write().offsets_topic = Some(Arc::new(topic));
    }

    /// Replaces a partition of the view, whose leadership has come or gone.
    pub(crate) fn replace_offsets_partition(&self, partition: TopicPartition) {
        let Some(topic) = &mut self.registry.write().offsets_topic else { return };
        let mut changed = topic.with_settings(topic.settings.clone());
        if let Some(place) = changed.partitions.get_mut(partition.index as usize) {
            *place = Arc::new(partition);
        }
        *topic = Arc::new(changed);
    }

    /// Makes the view appear among all topics. Kafka creates the topic when a group is first used.
    pub(crate) fn list_offsets_topic(&self) {
        if !self.registry.read().lists_offsets_topic {
            self.registry.write().lists_offsets_topic = true;
        }
    }

    /// An earlier version may have stored an ordinary topic of the same name. Its records stay readable.
    fn offsets_topic(&self) -> Option<Arc<Topic>> {
        let known = self.registry.read();
        known.offsets_topic.clone().filter(|_| !known.by_name.contains_key(OFFSETS_TOPIC))
    }

    /// A topic or the view, by name.
    pub(crate) fn readable(&self, name: &str) -> Option<Arc<Topic>> {
        self.topic(name).or_else(|| self.offsets_topic().filter(|_| name == OFFSETS_TOPIC))
    }

    pub(crate) fn readable_by_id(&self, id: Uuid) -> Option<Arc<Topic>> {
        if id == OFFSETS_TOPIC_ID { self.offsets_topic() } else { self.topic_by_id(id) }
    }

    /// What a client sees when it asks for all topics.
    pub(crate) fn listed(&self) -> Vec<Arc<Topic>> {
        let (mut all, is_listed) = (self.topics(), self.registry.read().lists_offsets_topic);
        all.extend(self.offsets_topic().filter(|_| is_listed));
        all
    }

    /// Whether a group can commit an offset for this partition.
    pub(crate) fn has_readable(&self, topic: &str, index: i32) -> bool {
        self.readable(topic).is_some_and(|topic| topic.partition(index).is_some())
    }

    /// A topic that a request may change or append to.
    pub(crate) fn writable(&self, name: &str) -> Result<Arc<Topic>, Refusal> {
        match self.topic(name) {
            Some(topic) => Ok(topic),
            None => {
                self.check_not_internal(name).and(Err(Refusal::of(ResponseError::UnknownTopicOrPartition)))
            }
        }
    }

    pub(crate) fn check_not_internal(&self, name: &str) -> Result<(), Refusal> {
        if name != OFFSETS_TOPIC || self.offsets_topic().is_none() {
            return Ok(());
        }
        Err(Refusal::new(
            ResponseError::InvalidTopicException,
            format!("{OFFSETS_TOPIC} is internal and read-only"),
        ))
    }
}
