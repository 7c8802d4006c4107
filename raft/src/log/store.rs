//! The logs of all Raft groups in one engine.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, Mutex, RwLock, RwLockReadGuard, Weak};

use thalweg::internal::{LogExt, RestoreExt};
use thalweg::{AppendError, Log, PartitionConfig};
use thalweg_io::mutex::{lock, unpoisoned};

use crate::encoding::{FRAME_BYTES_MAX, decode};
use crate::log::disk::{Disk, WRITE_OVERHEAD_BYTES, open_or_create};
use crate::log::fencing::{Probe, fence};
use crate::log::group::{Group, GroupLog};
use crate::log::records::{Kind, Pointer};
use crate::log::saving::Saving;
use crate::log::slots::Slots;
use crate::log::state_log::StateLog;
use crate::sole_member::is_sole_member;
use crate::wait::{block_on, wait};
use crate::{Entry, Error, HardState, Result};

/// The settings of a [`RaftStore`]. Batching is the engine's: a commit group starts when the disk is free,
/// and with `group.linger_us` it first waits that long for more saves, or until `group.bytes_max` have
/// arrived.
#[derive(Clone, Debug)]
#[non_exhaustive]
pub struct StoreConfig {
    /// The first part of its partitions' names, so that stores can share an engine. Default: `raft`.
    pub name: String,
    /// Memory for recent entries, divided among the open groups, bytes. Default: 32 MiB.
    pub cache_bytes: u64,
    /// Opens the store although its directory was restored from a backup. The node may then have forgotten a
    /// vote or an entry, which is safe only if it is its groups' only voter, or all nodes start over from
    /// that state. It is needed once after each restore, unless each group's log shows that the group has
    /// only one member. Default: false.
    ///
    /// The store cannot see the members if you use `GroupLog` without an adapter. With your own openraft
    /// types, it sees them only in openraft's own entry type with the default codec, until that entry is
    /// purged. A learner that was backed up before it saw its own membership looks like a lone voter.
    pub accepts_restore: bool,
    /// Turns the [compression](PartitionConfig::with_compress) of entries and snapshots on or off, for each
    /// group when it is opened. By default a group stays as it is, and a new one is not compressed.
    pub compress: Option<bool>,
}

impl Default for StoreConfig {
    fn default() -> StoreConfig {
        StoreConfig { name: "raft".to_owned(), cache_bytes: 32 << 20, accepts_restore: false, compress: None }
    }
}

/// What a store's groups share.
pub(super) struct Shared {
    /// One for each shard.
    pub state_logs: Vec<Mutex<StateLog>>,
    pub slots: Arc<Slots>,
    pub entry_bytes_max: u64,
    cache_bytes: u64,
    open_groups: AtomicU64,
    is_replaced: RwLock<bool>,
}

impl Shared {
    /// Keeps a new store from replacing this one. No epoch fences the creation or deletion of a partition.
    pub(super) fn keep_current(&self) -> Result<RwLockReadGuard<'_, bool>> {
        let is_replaced = unpoisoned(self.is_replaced.read());
        if *is_replaced {
            let reason = "this Raft store was opened again after a failed write; use the new handle";
            return Err(Error::Refused(reason.to_owned()));
        }
        Ok(is_replaced)
    }

    /// It changes only when the number of groups doubles, so that opening a group seldom visits the others.
    pub(super) fn cache_bytes_per_group(&self) -> u64 {
        self.cache_bytes / self.open_groups.load(Ordering::Relaxed).next_power_of_two()
    }
}

/// The logs of any number of Raft groups. Cheap to clone; threads share it freely.
///
/// The engine may hold other partitions too. All handles of one name on one engine share their state.
#[derive(Clone)]
pub struct RaftStore(Arc<Inner>);

struct Inner {
    log: Log,
    /// Of the names of the groups' partitions.
    prefix: String,
    /// The settings of those partitions.
    settings: PartitionConfig,
    shared: Arc<Shared>,
    groups: Mutex<BTreeMap<u64, Arc<Group>>>,
}

/// An engine's stores, by name.
type OpenStores = Mutex<BTreeMap<String, Weak<Inner>>>;

/// Whether the store comes from a backup, and has to prove that it may open.
fn needs_proof(log: &Log, config: &StoreConfig) -> Result<bool> {
    // Release 0.1.2 opened such a store, which may have been running ever since.
    let is_accepted = config.accepts_restore || log.is_from_undated_backup().map_err(Error::Io)?;
    // A store that is created after the restore has forgotten nothing.
    Ok(log.partition(&format!("{}/state/0", config.name)).is_ok() && !is_accepted)
}

impl RaftStore {
    /// Opens the store in `log`, or creates it. This raises the directory to format version 2.
    ///
    /// If the store is open already, this is another handle to it. Only if one of its writes has failed is it
    /// read from the engine again. Its earlier handles, groups and snapshot writers are then fenced.
    ///
    /// # Errors
    /// [`Error::Engine`], [`Error::ChecksumMismatch`], [`Error::CorruptRecord`]; [`Error::Refused`] if the
    /// store comes from a backup and may have other members (see [`StoreConfig::accepts_restore`]).
    pub fn open(log: &Log) -> Result<RaftStore> {
        RaftStore::open_with(log, StoreConfig::default())
    }

    /// As [`open`](Self::open), with settings. A store that is open already keeps the settings that it has.
    ///
    /// # Errors
    /// As [`open`](Self::open).
    pub fn open_with(log: &Log, config: StoreConfig) -> Result<RaftStore> {
        let stores = log.extension::<OpenStores>();
        let mut stores = lock(&stores);
        stores.retain(|_, store| store.strong_count() > 0);
        if let Some(open) = stores.get(&config.name).and_then(Weak::upgrade).map(RaftStore) {
            if open.is_healthy()? {
                return Ok(open);
            }
            *unpoisoned(open.0.shared.is_replaced.write()) = true;
            stores.remove(&config.name);
        }
        let restore = format!("raft/{}", config.name);
        let is_restored = log.has_unhandled_restore(&restore).map_err(Error::Io)?;
        let needs_proof = is_restored && needs_proof(log, &config)?;
        // Before the load, so that a crash cannot make a new store look restored.
        if is_restored && !needs_proof {
            log.set_restore_handled(&restore).map_err(Error::Io)?;
        }
        let store = RaftStore::load(log, &config)?;
        if needs_proof {
            store.check_sole_member()?;
            log.set_restore_handled(&restore).map_err(Error::Io)?;
        }
        stores.insert(config.name, Arc::downgrade(&store.0));
        Ok(store)
    }

    /// Refuses a restored store unless it has no other node to have promised anything to.
    fn check_sole_member(&self) -> Result<()> {
        let refuse = |reason: &str| {
            Error::Refused(format!(
                "this Raft store was restored from a backup, so its node may have forgotten a vote or an \
                 entry, and {reason}; replace it with a node that has a new id and an empty directory, or \
                 set StoreConfig::accepts_restore"
            ))
        };
        let ids = self.group_ids();
        if ids.is_empty() {
            return Err(refuse("it may have joined its first group since"));
        }
        for (id, group) in ids.iter().zip(self.groups(ids.iter().copied())?) {
            if !is_sole_member(&group)? {
                return Err(refuse(&format!("the log of group {id} does not show it as the only member")));
            }
        }
        Ok(())
    }

    /// Whether the engine has accepted all of its writes.
    fn is_healthy(&self) -> Result<bool> {
        let mut probes: Vec<_> = self.0.shared.state_logs.iter().map(|log| lock(log).probe()).collect();
        for group in lock(&self.0.groups).values() {
            let view = lock(&group.view);
            let unconfirmed =
                group.disk.iter().filter(|disk| disk.durable.load(Ordering::Acquire) < view.version);
            probes.extend(unconfirmed.map(|disk| Probe::send(&disk.replica, disk.epoch, view.version)));
        }
        probes.into_iter().try_fold(true, |so_far, probe| Ok(so_far && probe.all_accepted()?))
    }

    fn load(log: &Log, config: &StoreConfig) -> Result<RaftStore> {
        let StoreConfig { ref name, cache_bytes, compress, .. } = *config;
        let plain = PartitionConfig::default();
        let settings = compress.map_or(plain, |compress| plain.with_compress(compress));
        let (prefix, limit) = (format!("{name}/group/"), u64::from(log.limits().batch_bytes_max));
        if limit < 2 * WRITE_OVERHEAD_BYTES {
            let least = 2 * WRITE_OVERHEAD_BYTES;
            return Err(Error::Refused(format!("limits.batch_bytes_max must be at least {least} for Raft")));
        }
        let mut partitions = log.partitions();
        partitions.retain(|partition| partition.name().starts_with(&prefix));
        let groups: BTreeSet<_> = partitions.iter().map(|partition| partition.id()).collect();
        let (mut state_logs, mut in_use) = (Vec::new(), BTreeSet::new());
        for shard in 0..log.shards() {
            let replica = block_on(open_or_create(log, format!("{name}/state/{shard}"), plain, Some(shard)))?;
            let state_log = StateLog::open(replica, &groups, limit)?;
            for pointer in state_log.all(Kind::Snapshot) {
                in_use.insert(decode::<Pointer>("a snapshot pointer", pointer)?.slot);
            }
            state_logs.push(Mutex::new(state_log));
        }
        let epoch = |shard: usize| lock(&state_logs[shard]).epoch;
        fence(partitions.iter().map(|partition| (partition.clone(), epoch(partition.shard()))))?;
        let slots =
            Slots::open(log, format!("{name}/snapshot/"), settings, epoch(0), |slot| in_use.contains(&slot))?;
        let entry_bytes_max = (limit - WRITE_OVERHEAD_BYTES).min(FRAME_BYTES_MAX / 2);
        let (open_groups, is_replaced) = Default::default();
        let shared =
            Arc::new(Shared { state_logs, slots, entry_bytes_max, cache_bytes, open_groups, is_replaced });
        Ok(RaftStore(Arc::new(Inner {
            log: log.clone(),
            prefix,
            settings,
            shared,
            groups: Mutex::default(),
        })))
    }

    /// The ids of all groups, ascending.
    #[must_use]
    pub fn group_ids(&self) -> Vec<u64> {
        let id = |partition: thalweg::Partition| partition.name().strip_prefix(&self.0.prefix)?.parse().ok();
        BTreeSet::from_iter(self.0.log.partitions().into_iter().filter_map(id)).into_iter().collect()
    }

    /// The log of a group, which is created if it does not exist. It lives on shard `id % shards`.
    ///
    /// # Errors
    /// [`Error::Engine`], [`Error::CorruptRecord`].
    pub fn group(&self, id: u64) -> Result<GroupLog> {
        Ok(self.groups([id])?.remove(0))
    }

    /// As [`group`](Self::group) for many, with shared syncs.
    ///
    /// # Errors
    /// As [`group`](Self::group).
    pub fn groups(&self, ids: impl IntoIterator<Item = u64>) -> Result<Vec<GroupLog>> {
        let ids = Vec::from_iter(ids);
        let (_current, mut open) = (self.0.shared.keep_current()?, lock(&self.0.groups));
        let missing: BTreeSet<u64> = ids.iter().copied().filter(|id| !open.contains_key(id)).collect();
        let start = |id: &u64| {
            let shard = (id % self.0.log.shards() as u64) as usize;
            open_or_create(&self.0.log, format!("{}{id}", self.0.prefix), self.0.settings, Some(shard))
        };
        let replicas = block_on(futures_util::future::join_all(missing.iter().map(start)));
        let replicas = replicas.into_iter().collect::<Result<Vec<_>>>()?;
        let infos: Vec<_> = replicas.iter().map(thalweg::Replica::describe).collect();
        for ((id, replica), info) in missing.into_iter().zip(replicas).zip(infos) {
            let info = wait(info).ok_or(AppendError::Closed)?;
            let (shared, durable) = (self.0.shared.clone(), Arc::new(info.version.into()));
            let epoch = lock(&shared.state_logs[replica.partition().shard()]).epoch;
            let disk = Disk { replica, shared, epoch, durable };
            open.insert(id, Arc::new(Group { view: Mutex::new(disk.load(&info)?), disk: Some(disk) }));
            let before = self.0.shared.open_groups.fetch_add(1, Ordering::Relaxed);
            if before.is_power_of_two() {
                let share = self.0.shared.cache_bytes_per_group();
                open.values().for_each(|group| lock(&group.view).cache.evict(0, share));
            }
        }
        Ok(ids.iter().map(|id| GroupLog::new(open[id].clone(), self.clone())).collect())
    }

    /// Deletes a group with its entries and its snapshot, if it exists. Its handles fail from then on.
    ///
    /// # Errors
    /// [`Error::Engine`].
    pub fn remove_group(&self, id: u64) -> Result<()> {
        let (_current, mut open) = (self.0.shared.keep_current()?, lock(&self.0.groups));
        let Ok(partition) = self.0.log.partition(&format!("{}{id}", self.0.prefix)) else { return Ok(()) };
        // Its saves wait: one that the engine refused would also stop the other groups of the shard.
        let group = open.get(&id).cloned();
        let mut view = group.as_ref().map(|group| lock(&group.view));
        wait(self.0.log.start_delete(partition.name())?)?;
        view.iter_mut().for_each(|view| view.is_removed = true);
        self.0.shared.open_groups.fetch_sub(open.remove(&id).is_some().into(), Ordering::Relaxed);
        let mut state_log = lock(&self.0.shared.state_logs[partition.shard()]);
        let pointer = state_log.get(partition.id(), Kind::Snapshot).cloned();
        state_log.forget(partition.id());
        match (view.as_mut().and_then(|view| view.snapshot.take()), pointer) {
            (Some(snapshot), _) => snapshot.set_stored(false),
            (None, Some(pointer)) => {
                let lease =
                    self.0.shared.slots.stored(decode::<Pointer>("a snapshot pointer", &pointer)?.slot);
                lease.into_iter().for_each(|lease| lease.is_stored.store(false, Ordering::Release));
            }
            (None, None) => {}
        }
        Ok(())
    }

    /// [Saves](GroupLog::save) to several groups of this store, each at most once. The groups of one shard
    /// share one sync, as far as they fit in the engine's `limits.batch_bytes_max`.
    ///
    /// # Errors
    /// As [`GroupLog::save`]. If one save breaks a rule, none is made.
    pub fn write<'a>(
        &self,
        saves: impl IntoIterator<Item = (&'a GroupLog, Option<HardState>, &'a [Entry])>,
    ) -> Result<Saving> {
        // Ordered by partition, so that concurrent writes take the groups' locks in one order.
        let mut ordered = BTreeMap::new();
        for (group, state, entries) in saves {
            let disk = group.disk().filter(|disk| Arc::ptr_eq(&disk.shared, &self.0.shared));
            let disk = disk.ok_or_else(|| Error::Refused(format!("{group:?} is not of this store")))?;
            if ordered.insert((disk.shard(), disk.partition()), (group, disk, state, entries)).is_some() {
                return Err(Error::Refused(format!("{group:?} is in one write twice")));
            }
        }
        let mut views: Vec<_> = ordered.values().map(|(group, ..)| group.view()).collect();
        for ((group, _, state, entries), view) in ordered.values().zip(&views) {
            group.check_save(view, *state, entries, 1)?;
        }
        let (mut saving, mut by_shard) = (Saving::default(), BTreeMap::new());
        for ((group, disk, state, entries), view) in ordered.values().zip(&mut views) {
            let removal = view.save(*state, entries);
            let parts = group.stage(view, removal, entries, &mut saving);
            by_shard.entry(disk.shard()).or_insert((disk, Vec::new())).1.extend(parts);
        }
        by_shard.into_values().for_each(|(disk, parts)| disk.submit(parts, &mut saving));
        Ok(saving)
    }
}
