//! A node that runs on after its store has been recovered elsewhere.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::{AtomicU32, Ordering};
use std::time::Duration;

use futures_util::future::BoxFuture;
use thalweg::{LeaderEpoch, Retention};
use thalweg_remote::internal::modes::{Storage, StorageConfig};
use thalweg_remote::internal::tier::Roles;
use thalweg_remote::modes::{Durability, PartitionOptions, StorageMode, WalBackend, WalError};
use thalweg_remote::tier::recover;

use crate::tier::world::{PATIENCE, World, new_folder};

/// Maintains the store and knows no partition, or leads all and maintains nothing.
struct Role {
    maintains: bool,
    /// How often it has taken a partition for a deleted one.
    verdicts: AtomicU32,
}

impl Roles for Role {
    fn leads(&self, _: &str) -> bool {
        !self.maintains
    }

    fn maintains(&self) -> bool {
        self.maintains
    }

    fn retentions(&self, _: Vec<String>) -> BoxFuture<'_, BTreeMap<String, Retention>> {
        Box::pin(async { BTreeMap::new() })
    }

    fn deleted(&self, mut partitions: Vec<String>) -> BoxFuture<'_, Vec<String>> {
        partitions.retain(|_| self.maintains);
        self.verdicts.fetch_add(partitions.len() as u32, Ordering::Relaxed);
        Box::pin(async { partitions })
    }
}

fn storage(world: &mut World, maintains: bool) -> (Storage, Arc<Role>) {
    let (mut config, role) =
        (StorageConfig::new(world.store.clone()), Arc::new(Role { maintains, verdicts: 0.into() }));
    (config.disk_tier, config.roles) = (world.tier.take().map(Arc::new), Some(role.clone() as _));
    (config.tier.check_interval_ms, config.tier.upload_age_max_ms) = (20, 100);
    (Storage::new(config), role)
}

#[tokio::test]
async fn a_replaced_node_neither_deletes_nor_opens_diskless_partitions() {
    let (mut old, dir, options) = (World::new(), new_folder(), PartitionOptions::new(StorageMode::Diskless));
    old.create("metadata", 1 << 30);
    old.fill("metadata", 0, 10);
    old.tier().flush().await.unwrap();
    let (stale, role) = storage(&mut old, true);
    stale.start(StorageMode::Diskless).await.unwrap();

    let mut new = World::closed(dir.path(), old.store.clone());
    new.open_log();
    recover(new.log(), new.store.clone(), new.copy(), |_, _| ()).await.unwrap();
    new.start(false).unwrap();
    let (successor, _) = storage(&mut new, false);
    let later = successor.attach("later", &options, Some(LeaderEpoch(1))).await.unwrap();
    WalBackend::append(&later, "record".into(), Durability::Committed).await.unwrap();
    successor.merge().await.unwrap();

    let stored = || stale.stats()[0].tier.partitions;
    let judging = async {
        while role.verdicts.load(Ordering::Relaxed) < 5 {
            tokio::time::sleep(Duration::from_millis(10)).await;
        }
    };
    tokio::time::timeout(PATIENCE, judging).await.unwrap();
    assert_eq!((stored(), successor.stats()[0].tier.uploaded_objects), (1, 1));
    let opened = stale.attach("unknown", &options, Some(LeaderEpoch(1))).await;
    assert!(matches!(opened, Err(WalError::Fenced)), "{opened:?}");
}
