//! What this node does in the cluster's tiered storage.

use std::collections::{BTreeMap, HashMap, HashSet};
use std::sync::{Arc, Mutex, MutexGuard, OnceLock, PoisonError, Weak};

use futures_util::future::BoxFuture;
use thalweg::{Offset, Retention};
use thalweg_cluster::image::PartitionKey;
use thalweg_cluster::node::METADATA_NAME;
use thalweg_remote::tier::Roles;

use crate::services::Broker;
use crate::settings::of_replica;

/// The names of the replicas that this node leads, by key and as a set.
type Names = (HashMap<PartitionKey, Arc<str>>, HashSet<Arc<str>>);

#[derive(Default)]
pub(super) struct Led {
    names: Mutex<Names>,
    /// Tiered storage starts before the broker exists.
    pub broker: OnceLock<Weak<Broker>>,
}

impl Led {
    fn lock(&self) -> MutexGuard<'_, Names> {
        self.names.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// The broker, once it has applied all metadata that is committed now.
    async fn synced(&self) -> Option<Arc<Broker>> {
        let broker = self.broker.get()?.upgrade()?;
        broker.metadata.sync().await.ok()?;
        Some(broker)
    }

    /// Records the name of a replica that this node leads now, or that it does not lead it.
    pub(super) fn set(&self, key: PartitionKey, name: Option<Arc<str>>) {
        let (by_key, names) = &mut *self.lock();
        by_key.remove(&key).into_iter().for_each(|before| _ = names.remove(&before));
        names.extend(name.clone());
        by_key.extend(name.map(|name| (key, name)));
    }
}

impl Roles for Led {
    fn leads(&self, partition: &str) -> bool {
        self.lock().1.contains(partition)
    }

    fn maintains(&self) -> bool {
        self.leads(METADATA_NAME)
    }

    /// A quorum may be rebuilt on a former controller, whose last batches differ from those in the store.
    fn restated_from(&self, partition: &str) -> Offset {
        let broker = self.broker.get().filter(|_| partition == METADATA_NAME).and_then(Weak::upgrade);
        broker.and_then(|it| it.topology.node().ok()?.metadata().rebuilt_from()).unwrap_or_default()
    }

    fn retentions(&self, partitions: Vec<String>) -> BoxFuture<'_, BTreeMap<String, Retention>> {
        Box::pin(async move {
            let Some(broker) = self.synced().await else { return BTreeMap::new() };
            let retention = |name: String| {
                let (topic, _) = broker.topics.registry.locate(broker.topics.registry.key_of(&name)?)?;
                Some((name, topic.settings.retention()))
            };
            partitions.into_iter().filter_map(retention).collect()
        })
    }

    fn deleted(&self, mut partitions: Vec<String>) -> BoxFuture<'_, Vec<String>> {
        Box::pin(async move {
            let Some(broker) = self.broker.get().and_then(Weak::upgrade) else { return Vec::new() };
            let is_unknown =
                |name: &String| of_replica(name).is_some() && broker.topics.registry.key_of(name).is_none();
            partitions.retain(is_unknown);
            // This node's metadata may be older than the manifest, and lack a topic that is new.
            let is_current = !partitions.is_empty() && self.synced().await.is_some();
            partitions.retain(|name| is_current && is_unknown(name));
            partitions
        })
    }
}
