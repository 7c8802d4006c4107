//! The partitions of an exclusive owner. Tiered storage and the WAL delete what belongs to none of them.

use std::collections::BTreeMap;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Mutex, MutexGuard, Weak};

use futures_util::future::BoxFuture;
use thalweg::Retention;
use thalweg_io::mutex::lock;

use crate::tier::Roles;
use crate::wal::Wal;

#[derive(Default)]
pub(super) struct Registry {
    partitions: Mutex<BTreeMap<String, Retention>>,
    /// Whether the owner has named all its partitions.
    pub is_complete: AtomicBool,
    pub wal: std::sync::OnceLock<Weak<Wal>>,
}

impl Registry {
    pub(super) fn partitions(&self) -> MutexGuard<'_, BTreeMap<String, Retention>> {
        lock(&self.partitions)
    }

    /// A successor may have created partitions or changed their retention.
    async fn is_current(&self) -> bool {
        let wal = self.wal.get().and_then(Weak::upgrade).filter(|_| self.maintains());
        let Some(wal) = wal else { return false };
        wal.check_owner().await.is_ok()
    }
}

impl Roles for Registry {
    fn leads(&self, partition: &str) -> bool {
        self.partitions().contains_key(partition)
    }

    fn maintains(&self) -> bool {
        self.is_complete.load(Ordering::Acquire)
    }

    fn retentions(&self, partitions: Vec<String>) -> BoxFuture<'_, BTreeMap<String, Retention>> {
        Box::pin(async move {
            let is_current = self.is_current().await;
            let known = self.partitions();
            let retention = |name: String| known.get(&name).map(|retention| (name, *retention));
            partitions.into_iter().filter(|_| is_current).filter_map(retention).collect()
        })
    }

    fn deleted(&self, mut partitions: Vec<String>) -> BoxFuture<'_, Vec<String>> {
        Box::pin(async move {
            partitions.retain(|name| !self.leads(name));
            let is_current = !partitions.is_empty() && self.is_current().await;
            partitions.retain(|name| is_current && !self.leads(name));
            partitions
        })
    }
}
