//! The root in memory, which the committer updates and all others read.

use std::collections::{BTreeMap, VecDeque};
use std::sync::{Arc, Mutex, RwLock, RwLockReadGuard, RwLockWriteGuard};

use thalweg::{Log, Offset, Partition, PartitionId};
use thalweg_io::mutex::{lock, unpoisoned};

use super::catalog::{Catalog, Conflict};
use super::edit::{Change, TieredPartition};
use super::forward::Head;
use super::op::Op;
use super::version::{Body, Version};

/// How many of the latest versions are remembered, to recognize the head of a forwarded commit.
const HEADS_MAX: usize = 1024;

/// Clones share the state.
#[derive(Clone, Default)]
pub(crate) struct SharedCatalog {
    state: Arc<RwLock<Catalog>>,
    heads: Arc<Mutex<VecDeque<Head>>>,
    /// In a cluster, the log whose partition ids the entries get.
    node: Option<Log>,
    /// Whether the entries' numbers are their ids, for a reader that has no log.
    is_numbered: bool,
    /// For a directory that does not own the store, the ids that it has given to entries, by their numbers.
    own_ids: Option<Arc<Mutex<BTreeMap<u32, PartitionId>>>>,
}

impl SharedCatalog {
    pub(super) fn new(node: Option<Log>) -> SharedCatalog {
        SharedCatalog { node, ..SharedCatalog::default() }
    }

    /// The stored ids may change with the owner, and in a cluster they are not unique.
    pub(crate) fn numbered() -> SharedCatalog {
        SharedCatalog { is_numbered: true, ..SharedCatalog::default() }
    }

    /// The entries have no ids until they are [given](Self::give_id) some.
    pub(crate) fn with_own_ids() -> SharedCatalog {
        SharedCatalog { own_ids: Some(Arc::default()), ..SharedCatalog::default() }
    }

    pub(crate) fn give_id(&self, number: u32, id: PartitionId) {
        let mut catalog = self.write();
        self.own_ids.iter().for_each(|ids| _ = lock(ids).insert(number, id));
        catalog.bind(number, id);
    }

    /// How far a partition's tombstones are dropped, for a reader that has no log. A log knows that itself.
    pub(crate) fn tombstones_end(&self, id: PartitionId) -> Option<Offset> {
        self.read().of_id(id).filter(|_| self.is_numbered).map(|kept| kept.meta.tombstones_end)
    }

    /// The id of a partition in this process. It is an unused one if a node lacks the partition.
    fn local_id(&self, meta: &TieredPartition) -> PartitionId {
        let unused = PartitionId(u32::MAX - meta.number);
        match (&self.node, &self.own_ids) {
            (Some(log), _) => log.partition(&meta.name).map_or(unused, |it| it.id()),
            (_, Some(ids)) => lock(ids).get(&meta.number).copied().unwrap_or(unused),
            _ if self.is_numbered => PartitionId(meta.number),
            _ => meta.id,
        }
    }

    pub(crate) fn is_shared(&self) -> bool {
        self.node.is_some()
    }

    /// Only a manifest of format 2 takes forwarded proposals.
    pub(crate) fn is_forwardable(&self) -> bool {
        self.read().first_epoch.is_some()
    }

    pub(crate) fn read(&self) -> RwLockReadGuard<'_, Catalog> {
        unpoisoned(self.state.read())
    }

    fn write(&self) -> RwLockWriteGuard<'_, Catalog> {
        unpoisoned(self.state.write())
    }

    pub(super) fn remember(&self, head: Head) {
        let mut heads = lock(&self.heads);
        heads.push_front(head);
        heads.truncate(HEADS_MAX);
    }

    /// Whether this is a recent version of this manifest.
    pub(crate) fn has_had(&self, head: Head) -> bool {
        lock(&self.heads).contains(&head)
    }

    fn localize(&self, catalog: &mut Catalog) {
        if !self.is_shared() && !self.is_numbered && self.own_ids.is_none() {
            return;
        }
        catalog.by_id.clear();
        for (number, kept) in &mut catalog.partitions {
            kept.meta.id = self.local_id(&kept.meta);
            catalog.by_id.insert(kept.meta.id, *number);
        }
    }

    pub(super) fn advance(&self, mut version: Version, crc: u32) -> Result<(), Conflict> {
        // Under the lock, so that a replica is either found here or bound afterwards.
        let mut catalog = self.write();
        match &mut version.body {
            Body::Snapshot(root) => self.localize(root),
            Body::Changes(ops) => {
                for op in ops {
                    if let Op::Change(Change::Partition(meta)) = op {
                        meta.id = self.local_id(meta);
                    }
                }
            }
        }
        catalog.advance(version, crc)
    }

    pub(super) fn replace(&self, root: Catalog) {
        let mut catalog = self.write();
        *catalog = root;
        self.localize(&mut catalog);
    }

    /// In a cluster, connects a replica to the entry of its name, if the entry is older than the replica.
    pub(crate) fn bind(&self, partition: &Partition) {
        if self.is_shared() && self.read().of_id(partition.id()).is_none() {
            let mut catalog = self.write();
            if let Some(number) = catalog.of_name(partition.name()).map(|kept| kept.meta.number) {
                catalog.bind(number, partition.id());
            }
        }
    }
}
