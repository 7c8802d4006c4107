//! `thalweg tier begin` on a node of a cluster.
//!
//! The node forgets its store. The cluster takes the new one once most voters have done so, and its leaders
//! then upload their replicas. Only hybrid partitions are uploaded here: their one copy is on the node that
//! led them, which deletes it if another node is elected.

use std::collections::{BTreeMap, BTreeSet};
use std::path::Path;
use std::sync::Arc;

use bytes::Bytes;
use futures_util::future::BoxFuture;
use thalweg::{Log, Retention};
use thalweg_cluster::image::PartitionKey;
use thalweg_cluster::node::{Metadata, founder_of};
use thalweg_remote::internal::modes::Positions;
use thalweg_remote::internal::tier::{
    Ownership, Roles, TierExt, check_restored, open_tier, read_catalog_root,
};
use thalweg_remote::modes::StorageMode;
use thalweg_remote::store::ObjectStore;
use thalweg_remote::tier::{Tier, TierConfig, TierError};

use crate::catalog::{KEYS, STORAGE, StorageRecord, TopicRecord};
use crate::config::ConfigError;
use crate::metadata::{PARTITION, commit_all, partition_record_key, terms};
use crate::settings::replica_name;
use crate::tiering::{self, BEGUN, HistoryError, LastStore, clear_copy};

/// The partitions that are in a storage mode, with the names of their replicas.
pub(crate) fn partitions_in(metadata: &Metadata, wanted: StorageMode) -> Vec<(PartitionKey, String)> {
    let mut found = Vec::new();
    for (key, name) in metadata.values.keys().filter_map(|key| Some((key, key.strip_prefix(KEYS)?))) {
        let Some(topic) = metadata.get::<TopicRecord>(key) else { continue };
        for key in (0..topic.partitions).map(|index| PartitionKey::new(topic.id.as_u128(), index)) {
            let storage = metadata.get::<StorageRecord>(&partition_record_key(STORAGE, key));
            let (mode, id) = topic.location(storage.as_ref());
            found.extend((mode == wanted).then(|| (key, replica_name(name, key.index, id))));
        }
    }
    found
}

/// Uploads these partitions, and deletes nothing.
struct Uploads(BTreeSet<String>);

impl Roles for Uploads {
    fn leads(&self, partition: &str) -> bool {
        self.0.contains(partition)
    }

    fn maintains(&self) -> bool {
        false
    }

    fn retentions(&self, _: Vec<String>) -> BoxFuture<'_, BTreeMap<String, Retention>> {
        Box::pin(async { BTreeMap::new() })
    }

    fn deleted(&self, _: Vec<String>) -> BoxFuture<'_, Vec<String>> {
        Box::pin(async { Vec::new() })
    }
}

/// Prepares the directory of a stopped node for a new `store`, which must be empty, or have been given to
/// other nodes of the cluster in this way. [Flush](Tier::flush) the result. It can be repeated after a crash.
///
/// # Errors
/// [`HistoryError`].
pub async fn begin_store_of_node(
    log: &Log,
    data_dir: &Path,
    store: Arc<dyn ObjectStore>,
) -> Result<Tier, HistoryError> {
    let unusable = |reason: String| ConfigError::new("engine.data_dir", data_dir.display(), reason);
    let founder = founder_of(data_dir).map_err(|error| unusable(error.to_string()))?;
    let metadata = Metadata::read(log).map_err(|error| unusable(error.to_string()))?;
    let is_in_use = check_store(&*store, founder, LastStore::read(data_dir).unwrap_or_default()).await?;
    check_restored(log, &*store, true).await.map_err(TierError::from)?;
    give_up_store(data_dir, &metadata, &*store).await?;
    let copy = tiering::copy(data_dir)?;

    // A cluster that already runs on the new store has given out the offsets of this node's copies again.
    let hybrid = if is_in_use { Vec::new() } else { partitions_in(&metadata, StorageMode::Hybrid) };
    let replicas = Vec::from_iter(hybrid.iter().filter_map(|it| log.partition(&it.1).ok()?.as_replica()));
    let ownership =
        Ownership::Shared(founder, Arc::new(Uploads(hybrid.into_iter().map(|it| it.1).collect())));
    let config = TierConfig { check_interval_ms: u64::MAX, ..TierConfig::default() };
    let tier = open_tier(log, store, Some(copy), config, ownership, None).await?;
    for replica in replicas {
        commit_all(&replica).await;
        tier.attach(replica.partition()).await;
    }
    Ok(tier)
}

/// Makes a node forget its store, and vote for `store` in its place.
pub(super) async fn give_up_store(
    data_dir: &Path,
    metadata: &Metadata,
    store: &dyn ObjectStore,
) -> Result<(), HistoryError> {
    store.create(BEGUN, Bytes::new()).await.map_err(TierError::from)?;
    let replaces = Some(metadata.get(terms::STORE_MARK).unwrap_or_default());
    let saved = LastStore { replaces, ..LastStore::default() }.save(data_dir);
    saved
        .and_then(|()| Positions::forget(data_dir))
        .map_err(|error| ConfigError::new("engine.data_dir", data_dir.display(), error.to_string()))?;
    Ok(clear_copy(&*tiering::copy(data_dir)?).await.map_err(TierError::from)?)
}

/// Returns whether the cluster has started on the store.
async fn check_store(store: &dyn ObjectStore, founder: u128, last: LastStore) -> Result<bool, HistoryError> {
    let root = read_catalog_root(store).await?;
    let names = store.list("identity/", "", usize::MAX).await.map_err(TierError::from)?;
    let has = |name: &str| names.iter().any(|object| object.name == name);
    let is_foreign = root.number > 0 && root.owner != founder;
    let rule = if last.mark.as_deref().is_some_and(has) {
        "is this node's present store, or a copy of it: give a new prefix"
    } else if is_foreign || (!has(BEGUN) && (root.number > 0 || !names.is_empty())) {
        "already contains a tiered log: give a new prefix"
    } else {
        return Ok(names.len() > 1 || root.partitions.values().any(|it| it.meta.name == PARTITION));
    };
    Err(ConfigError::new("store.url", store.url(), rule).into())
}
