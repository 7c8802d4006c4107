//! The replicas on this node, and the settings that the engine has for them.

use std::collections::BTreeMap;
use std::convert::Infallible;
use std::sync::{Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use thalweg::{CompactionTrigger, Partition, PartitionConfig, Retention, Watermarks};
use thalweg_cluster::image::PartitionKey;
use thalweg_cluster::node::{METADATA, METADATA_NAME, Node};
use thalweg_remote::tier::KeyCompaction;

use crate::services::Broker;
use crate::topology::{GROUPS, GROUPS_PREFIX};

/// How often the replicas are checked for corruption that the engine has found in the background.
const CHECK_EVERY: Duration = Duration::from_secs(1);

/// What a replica should be like.
pub(super) struct Wanted {
    pub name: String,
    pub config: PartitionConfig,
    trigger: CompactionTrigger,
    /// On disk and in the object store together.
    retention: Retention,
    /// In the object store.
    compaction: Option<KeyCompaction>,
}

impl Wanted {
    /// None if the partition's topic is not known.
    pub(super) fn of(broker: &Broker, node: &Node, key: PartitionKey) -> Option<Wanted> {
        let internal = |name| {
            let config = PartitionConfig {
                compact: true,
                tiered: broker.history.is_some(),
                ..PartitionConfig::default()
            };
            let (trigger, retention) = Default::default();
            Wanted { name, config, trigger, retention, compaction: None }
        };
        let mut wanted = match key {
            METADATA => internal(METADATA_NAME.to_owned()),
            PartitionKey { topic: GROUPS, index, .. } => internal(format!("{GROUPS_PREFIX}{index}")),
            _ => {
                let (topic, name) = broker.topics.registry.locate(key)?;
                let settings = broker.topics.registry.settings_of(&topic, key.index);
                let (config, trigger) = (settings.of_partition(), settings.compaction_trigger());
                Wanted {
                    name,
                    config,
                    trigger,
                    retention: settings.retention(),
                    compaction: settings.key_compaction(),
                }
            }
        };
        // A replica that is away must still get the tombstones, or it would keep deleted values for ever.
        if wanted.config.compact && node.assignment(key).is_none_or(|it| it.isr.len() < it.replicas.len()) {
            wanted.config.tombstone_age_ms = u64::MAX;
            wanted.compaction.iter_mut().for_each(|it| it.tombstone_age_ms = u64::MAX);
        }
        Some(wanted)
    }
}

pub(super) struct Open {
    pub partition: Partition,
    pub marks: Watermarks,
    pub config: PartitionConfig,
    pub trigger: CompactionTrigger,
}

/// The replicas that have been opened since the start.
#[derive(Default)]
pub(super) struct OpenReplicas(Mutex<BTreeMap<PartitionKey, Open>>);

impl OpenReplicas {
    pub(super) fn lock(&self) -> MutexGuard<'_, BTreeMap<PartitionKey, Open>> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }

    pub(super) fn partition(&self, key: PartitionKey) -> Option<Partition> {
        self.lock().get(&key).map(|open| open.partition.clone())
    }

    pub(super) fn is_compacted(&self, key: PartitionKey) -> bool {
        self.lock().get(&key).is_some_and(|open| open.config.compact)
    }

    pub(super) fn of_topic(&self, topic: u128) -> Vec<PartitionKey> {
        self.lock()
            .range(PartitionKey::new(topic, 0)..=PartitionKey::new(topic, u32::MAX))
            .map(|(key, _)| *key)
            .collect()
    }

    /// Tells the engine and tiered storage what has changed in a replica's settings.
    pub(super) fn configure(&self, broker: &Broker, node: &Node, key: PartitionKey) {
        let mut all = self.lock();
        let Some(open) = all.get_mut(&key) else { return };
        let Some(Wanted { name, config, trigger, retention, compaction }) = Wanted::of(broker, node, key)
        else {
            return;
        };
        if let Some(history) = &broker.history {
            // The store keeps its records after tiering is turned off.
            history.retain(open.partition.id(), retention);
            history.tier().set_compaction(open.partition.id(), compaction);
        }
        if std::mem::replace(&mut open.trigger, trigger) != trigger {
            tokio::spawn(open.partition.set_compaction_trigger(trigger));
        }
        if std::mem::replace(&mut open.config, config) != config {
            let configuring = open.partition.configure(config);
            tokio::spawn(async move {
                if let Err(error) = configuring.await {
                    tracing::warn!(replica = name, %error, "could not apply the settings to a replica");
                }
            });
        }
    }

    /// Has the replicas copied again that the engine can't merge or compact. No client may ever read the
    /// corrupt batch, and meanwhile the replica would keep deleted values. Runs until it is dropped.
    pub(super) async fn report_corruption(&self, node: &Node) -> Infallible {
        loop {
            tokio::time::sleep(CHECK_EVERY).await;
            let mut keys = Vec::new();
            keys.extend(self.lock().iter().filter(|it| it.1.marks.take_read_failure()).map(|it| *it.0));
            keys.retain(|key| node.assignment(*key).is_some_and(|it| it.isr.len() > 1));
            for key in keys {
                tracing::error!(partition = %key, "a replica can't be merged; it will be copied again");
                node.report_corrupt(key);
            }
        }
    }

    /// Drops the records before `start`, as far as the replica has them committed.
    pub(super) fn trim(&self, key: PartitionKey, start: u64) {
        if let Some(Open { partition, marks, .. }) = self.lock().get(&key) {
            let start = marks.high_watermark().min(thalweg::Offset(start));
            if start > marks.local_start() {
                let partition = partition.clone();
                tokio::spawn(async move { partition.save_and_trim(start).await });
            }
        }
    }
}
