//! An immutable snapshot of a topic. A change creates a new one, and requests in flight keep the old one.

use std::sync::Arc;

use kafka_protocol::ResponseError;
use thalweg_cluster::image::PartitionKey;
use uuid::Uuid;

use crate::batch::{BatchLimits, Policy};
use crate::partition::{Leader, TopicPartition};
use crate::settings::{Settings, TimestampType};

/// A topic.
#[derive(Debug)]
pub struct Topic {
    /// Its name.
    pub name: Arc<str>,
    /// Its id: another one each time a topic of the name is made (KIP-516).
    pub id: Uuid,
    /// Its settings.
    pub settings: Settings,
    /// The rules for batches that follow from the settings.
    pub rules: Rules,
    /// Its partitions, by index.
    pub partitions: Vec<Arc<TopicPartition>>,
}

/// What a topic asks of a batch: its settings, read once.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Rules {
    /// The limits on a batch's size and timestamps.
    pub limits: BatchLimits,
    /// Whether records carry the producer's time or the broker's.
    pub(crate) timestamp_type: TimestampType,
    /// Whether every record needs a key.
    pub keys: bool,
}

impl Topic {
    /// A topic with these settings.
    #[must_use]
    pub(crate) fn new(
        name: Arc<str>,
        id: Uuid,
        settings: Settings,
        partitions: Vec<Arc<TopicPartition>>,
    ) -> Topic {
        let timestamp_type = settings.timestamp_type();
        let (before, after) = match timestamp_type {
            TimestampType::CreateTime => settings.timestamp_bounds_ms(),
            // The broker replaces the producer's timestamps, so any are accepted.
            TimestampType::LogAppendTime => (i64::MAX, i64::MAX),
        };
        let limits = BatchLimits {
            batch_bytes_max: settings.batch_bytes_max(),
            before_ms_max: before,
            after_ms_max: after,
        };
        let rules = Rules { limits, timestamp_type, keys: settings.compacts() };
        Topic { name, id, settings, rules, partitions }
    }

    /// The same topic with other settings.
    pub(crate) fn with_settings(&self, settings: Settings) -> Topic {
        Topic::new(self.name.clone(), self.id, settings, self.partitions.clone())
    }

    /// What validation requires of the topic's batches.
    pub(crate) fn policy(&self) -> Policy {
        let Rules { limits, timestamp_type, keys } = self.rules;
        let append_time = timestamp_type == TimestampType::LogAppendTime;
        Policy { limits, requires_keys: keys, append_time, compression: self.settings.compression() }
    }

    /// The partition of this index, if this broker leads it.
    pub(crate) fn led(&self, index: i32) -> Result<&Arc<Leader>, ResponseError> {
        self.partition(index).ok_or(ResponseError::UnknownTopicOrPartition)?.leader()
    }

    /// The partition of this index.
    #[must_use]
    pub fn partition(&self, index: i32) -> Option<&Arc<TopicPartition>> {
        self.partitions.get(usize::try_from(index).ok()?)
    }
}

/// A partition of a topic, as the cluster knows it.
pub(crate) fn key_of(topic: &Topic, index: i32) -> PartitionKey {
    PartitionKey::new(topic.id.as_u128(), index.cast_unsigned())
}
