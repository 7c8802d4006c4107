//! What this node does in the cluster's tiered storage.

use std::collections::{BTreeMap, HashMap, HashSet};
use std::sync::{Arc, Mutex, MutexGuard, OnceLock, Weak};
use std::time::Duration;

use bytes::Bytes;
use futures_util::future::BoxFuture;
use thalweg::{Offset, Retention};
use thalweg_cluster::image::PartitionKey;
use thalweg_cluster::node::METADATA_NAME;
use thalweg_io::mutex::lock;
use thalweg_remote::internal::tier::{Roles, TierExt};
use thalweg_remote::modes::StorageMode;
use tokio::sync::watch;

use crate::services::Broker;
use crate::settings::of_replica;
use crate::tiering::Verdict;
use crate::topology::PeerRequest;

/// Half of what a frame between nodes holds.
const REQUEST_BYTES_MAX: usize = 8 << 20;

/// Commits to the manifest that the request is for: that of the disks, or that of diskless topics.
pub(super) async fn commit_forwarded(broker: &Weak<Broker>, request: Bytes) -> Option<Bytes> {
    let tiers = {
        let broker = broker.upgrade()?;
        let diskless = broker.modes.as_ref().and_then(|modes| modes.storage.tier(StorageMode::Diskless));
        Vec::from_iter(broker.history.iter().map(|it| it.tier()).chain(diskless).cloned())
    };
    for tier in tiers {
        if let Some(response) = tier.commit_forwarded(request.slice(1..)).await {
            return Some(response);
        }
    }
    None
}

/// The names of the replicas that this node leads, by key and as a set.
type Names = (HashMap<PartitionKey, Arc<str>>, HashSet<Arc<str>>);

#[derive(Default)]
pub(super) struct Led {
    names: Mutex<Names>,
    /// For replicas that may be retired, the end of the metadata when they were first found to be unknown.
    retired_by: Mutex<HashMap<String, Offset>>,
    pub store: OnceLock<watch::Receiver<Verdict>>,
    /// Tiered storage starts before the broker exists.
    pub broker: OnceLock<Weak<Broker>>,
}

impl Led {
    fn lock(&self) -> MutexGuard<'_, Names> {
        lock(&self.names)
    }

    /// The broker, once it has applied all metadata that is committed now.
    async fn synced(&self) -> Option<Arc<Broker>> {
        let broker = self.broker.get()?.upgrade()?;
        broker.metadata.sync().await.ok()?;
        Some(broker)
    }

    /// Leaves out the replicas that a recovery would need: the store lacks the metadata that names their
    /// successors in another storage mode.
    async fn retain_obsolete(&self, broker: &Broker, partitions: &mut Vec<String>) {
        let Some(metadata) = broker.modes.as_ref().and_then(|modes| modes.metadata()) else { return };
        let Some(end) = metadata.end().await else { return partitions.clear() };
        let mut retired_by = lock(&self.retired_by);
        partitions.retain(|name| {
            let is_needed = broker.topics.registry.may_be_retired(name)
                && !metadata.is_stored(*retired_by.entry(name.clone()).or_insert(end));
            if !is_needed {
                retired_by.remove(name);
            }
            !is_needed
        });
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
        self.leads(METADATA_NAME) && self.trusts_store()
    }

    /// Only voters replace it, so that the DELETE requests do not grow with the cluster.
    fn replaces_new_maintainer(&self, wait: Duration) -> bool {
        let broker = self.broker.get().filter(|_| self.trusts_store()).and_then(Weak::upgrade);
        let Some(node) = broker.as_ref().and_then(|it| it.topology.node().ok()) else { return false };
        node.is_voter() && node.controller().is_some_and(|id| node.alive_for(id) < wait)
    }

    fn trusts_store(&self) -> bool {
        self.store.get().is_some_and(|verdict| *verdict.borrow() == Verdict::Verified)
    }

    fn forward_commit(&self, request: Bytes) -> BoxFuture<'_, Option<Bytes>> {
        Box::pin(async move {
            let node = self.broker.get()?.upgrade()?.topology.node().ok()?.clone();
            let can_forward = request.len() <= REQUEST_BYTES_MAX;
            let controller = node.controller().filter(|id| can_forward && *id != node.id())?;
            node.request(controller, [&PeerRequest::ManifestCommit.tag(), &request[..]].concat().into()).await
        })
    }

    /// A quorum may be rebuilt on a former controller, whose last batches differ from those in the store.
    fn restated_from(&self, partition: &str) -> Offset {
        let broker = self.broker.get().filter(|_| partition == METADATA_NAME).and_then(Weak::upgrade);
        broker.and_then(|it| it.topology.node().ok()?.metadata().rebuilt_from()).unwrap_or_default()
    }

    fn retentions(&self, partitions: Vec<String>) -> BoxFuture<'_, BTreeMap<String, Retention>> {
        Box::pin(async move {
            let Some(broker) = self.synced().await else { return BTreeMap::new() };
            let retention = |name: String| broker.topics.registry.retention_of(&name).map(|it| (name, it));
            partitions.into_iter().filter_map(retention).collect()
        })
    }

    fn deleted(&self, mut partitions: Vec<String>) -> BoxFuture<'_, Vec<String>> {
        Box::pin(async move {
            let Some(broker) = self.broker.get().and_then(Weak::upgrade) else { return Vec::new() };
            let registry = &broker.topics.registry;
            // In this order, because a copy becomes the partition.
            let is_unknown = |name: &String| {
                of_replica(name).is_some() && !registry.is_copy(name) && registry.key_of(name).is_none()
            };
            partitions.retain(is_unknown);
            // This node's metadata may be older than the manifest, and lack a topic that is new.
            let is_current = !partitions.is_empty() && self.synced().await.is_some();
            partitions.retain(|name| {
                is_current && is_unknown(name) && !broker.topics.set_aside.keeps_in_store(name)
            });
            self.retain_obsolete(&broker, &mut partitions).await;
            partitions
        })
    }
}
