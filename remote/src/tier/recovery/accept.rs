//! Makes a data directory the owner of a store, after either has gone back to an older copy, or another
//! directory has had the store. A recovery is the case of an empty directory.
//!
//! A partition continues from the side that has more of it. If the two have different records at one offset,
//! the store's count. The manifest changes after the directory, and the start is recorded last, so the log is
//! refused until then, and the steps can be repeated after a crash.

use std::collections::{BTreeMap, BTreeSet};
use std::ops::Range;
use std::sync::{Arc, RwLockReadGuard};

use futures_util::{StreamExt, stream};
use thalweg::internal::record::cut_before;
use thalweg::internal::{LogExt, PartitionExt, RemoteFrom, StoreRecord, StoreRole};
use thalweg::{
    BatchView, ControlError, FetchOptions, Log, Offset, Partition, PartitionId, PartitionInfo, Retention,
};

use super::inspect::Held;
use crate::store::ObjectStore;
use crate::tier::cursors::restore_cursors;
use crate::tier::error::TierError;
use crate::tier::manifest::catalog::{Catalog, PartitionEntry};
use crate::tier::manifest::edit::{Change, TieredPartition};
use crate::tier::manifest::index::Index;
use crate::tier::manifest::log::{ManifestLog, fenced};
use crate::tier::manifest::versions::{VERSIONS, load};
use crate::tier::read::ranges::batches_before;
use crate::tier::restored::allow_store;
use crate::tier::roles::OBJECT_WAL_OWNER;
use crate::tier::starts::Starts;

/// Partitions that are created at once, so that they share their syncs.
const CREATIONS_MAX: usize = 256;

/// Why a recovery or a takeover failed.
#[derive(Debug, thiserror::Error)]
pub enum RecoverError {
    /// The log already has partitions.
    #[error("the data directory already has {0} partitions: recover into a new one")]
    NotEmpty(usize),
    /// The store has no remote manifest.
    #[error("{0}: the store contains no tiered data; check the URL and its prefix")]
    Nothing(String),
    /// The store holds a log that this one has never been part of, and this one has records.
    #[error(
        "{0} holds another log, and this data directory has never written there; nothing was changed. Check \
         the URL. To keep this directory's records, call `give_up` (in Python and C: `give_up_store`), and \
         open it with a new prefix. To resume the store's log instead, open an empty directory with `recover`"
    )]
    Unrelated(String),
    /// The store failed, or its manifest cannot be used.
    #[error(transparent)]
    Tier(#[from] TierError),
    /// The log could not create or change a partition.
    #[error("cannot set up partition {name}: {source}")]
    Create {
        /// The partition.
        name: String,
        /// The log's error.
        source: ControlError,
    },
}

/// The plan to go on with a log and a store, of which one is an older copy. No [`Tier`](crate::tier::Tier)
/// may run on either. Partitions that the store has never had are left as they are.
pub struct Acceptance {
    log: Log,
    store: Arc<dyn ObjectStore>,
    starts: Starts,
    pub(super) manifest: ManifestLog,
    /// The directory's copy of the manifest.
    known: Catalog,
    /// The directory's trims that the store may lack. Trimmed records are no loss.
    trims: BTreeMap<PartitionId, Offset>,
    /// Whether the directory is a copy. Its trims may have been a test, so they do count as a loss.
    is_copy: bool,
    /// Whether the store may be empty, or have another owner, which may still run.
    is_takeover: bool,
    is_directory_older: bool,
    is_store_older: bool,
    lost: Vec<Held>,
    changes: Vec<Change>,
    /// The numbers of the entries that leave the manifest.
    dropped: BTreeSet<u32>,
    /// The partitions that start again on disk where they end in the store.
    pub(super) replaced: Vec<PartitionEntry>,
}

impl Acceptance {
    /// Compares the log with its store, and changes nothing. `copy` is as for
    /// [`Tier::start`](crate::tier::Tier::start).
    ///
    /// # Errors
    /// [`RecoverError`], also if the store is empty or belongs to another log.
    pub async fn plan(
        log: &Log,
        store: Arc<dyn ObjectStore>,
        copy: Arc<dyn ObjectStore>,
    ) -> Result<Acceptance, RecoverError> {
        Acceptance::new(log, store, copy, false).await
    }

    /// With `is_takeover`, the store may be empty, or any directory may have taken it from this log. A log
    /// that has never had a record may take any store.
    pub(crate) async fn new(
        log: &Log,
        store: Arc<dyn ObjectStore>,
        copy: Arc<dyn ObjectStore>,
        is_takeover: bool,
    ) -> Result<Acceptance, RecoverError> {
        // An interrupted attempt may have deleted a part of the copy.
        let (identity, copied) = (log.identity(), load(&*copy).await.unwrap_or_default());
        let manifest = ManifestLog::open(store.clone(), copy.clone(), identity, true).await?;
        let root = manifest.catalog().read().clone();
        let is_foreign = root.number > 0 && root.owner != identity;
        if !is_takeover && is_foreign {
            return Err(fenced(&*store, &root).into());
        } else if !is_takeover && root.number == 0 && copied.number > 0 {
            return Err(RecoverError::Nothing(store.url().to_owned()));
        }
        check_recoverable(&*store, &root)?;
        let starts = Starts::new(copy, identity);
        // An interrupted takeover leaves the inverted identity as the owner. A drill copies the owner's.
        let is_related = !is_foreign
            || [!identity, copied.owner].contains(&root.owner)
            || starts.are_in(&*store).await.map_err(TierError::from)?;
        if !is_related && has_had_records(log).await {
            return Err(RecoverError::Unrelated(store.url().to_owned()));
        }
        let known = if is_related && copied.owner == identity { copied } else { Catalog::default() };
        let (is_superseded, is_stale) = match starts.check(&*store).await {
            Err(TierError::Superseded { .. }) => (true, false),
            Err(TierError::StaleStore { .. }) => (false, true),
            checked => checked.map(|()| (false, false))?,
        };
        let record = log.data_dir().and_then(|it| StoreRecord::read(it).ok()).flatten();
        let mut plan = Acceptance {
            is_directory_older: is_superseded || is_foreign || root.number > known.number,
            is_store_older: is_stale || root.number < known.number,
            log: log.clone(),
            store,
            starts,
            manifest,
            known,
            trims: log.pending_trims().await,
            is_copy: record.is_some_and(|it| it.role == StoreRole::Copy),
            is_takeover,
            lost: Vec::new(),
            changes: Vec::new(),
            dropped: BTreeSet::new(),
            replaced: Vec::new(),
        };
        plan.compare_all().await?;
        Ok(plan)
    }

    async fn compare_all(&mut self) -> Result<(), TierError> {
        (self.lost, self.changes, self.dropped, self.replaced) = Default::default();
        let root = self.root().clone();
        let index = Index::new(self.store.clone(), self.manifest.catalog().clone(), 1 << 20);
        for entry in root.partitions.values() {
            // A deleted partition's entry stays for a while, even if a later partition has its name.
            if root.of_name(&entry.meta.name).is_some_and(|latest| latest.meta.number != entry.meta.number) {
                self.dropped.insert(entry.meta.number);
            } else {
                self.compare(&index, entry).await?;
            }
        }
        self.add_missing(&root).await;
        Ok(())
    }

    /// The store's manifest. Its version is 0 if the store is empty.
    pub(crate) fn root(&self) -> RwLockReadGuard<'_, Catalog> {
        self.manifest.catalog().read()
    }

    /// Fences an owner that may still run, and adds its last commits to the plan. An empty or older store has
    /// no running owner. It gets no new version either, which after a crash would hide that it is older.
    pub(crate) async fn fence(&mut self) -> Result<(), TierError> {
        let planned = self.root().number;
        if planned == 0 || self.is_store_older && !self.is_directory_older {
            return Ok(());
        }
        self.manifest.fence().await?;
        if self.root().number > planned + 1 {
            self.is_directory_older = true;
            self.compare_all().await?;
        }
        Ok(())
    }

    /// Whether another copy of the directory has used the store since. What it appended and did not upload is
    /// lost.
    #[must_use]
    pub fn is_directory_older(&self) -> bool {
        self.is_directory_older
    }

    /// Whether the store lacks commits or starts of this directory.
    #[must_use]
    pub fn is_store_older(&self) -> bool {
        self.is_store_older
    }

    /// The records that are known to be lost, or that [`apply`](Self::apply) gives up.
    #[must_use]
    pub fn lost(&self) -> &[Held] {
        &self.lost
    }

    fn lose(&mut self, partition: &str, from: Offset, to: Offset) {
        self.lost.extend((from < to).then(|| Held { partition: partition.to_owned(), from, to }));
    }

    async fn local(&self, name: &str) -> Option<(Partition, PartitionInfo)> {
        let partition = self.log.partition(name).ok()?;
        partition.describe().await.map(|info| (partition, info))
    }

    async fn compare(&mut self, index: &Index, entry: &PartitionEntry) -> Result<(), TierError> {
        let (meta, end) = (&entry.meta, entry.end());
        let Some((partition, info)) = self.local(&meta.name).await else {
            self.replaced.push(entry.clone());
            return Ok(());
        };
        // An entry keeps its number, but a directory that creates the partition again gives it another id.
        let known = self.known.partitions.get(&meta.number).filter(|it| it.meta.name == meta.name);
        let own = known.filter(|it| it.meta.id == info.id);
        // Without a copy of the manifest, as in a backup, only the records can tell.
        let is_undecided = self.is_takeover && known.is_none() && self.known.of_id(info.id).is_none();
        let is_continued = is_undecided && self.is_directory_older && info.local_start <= end;
        if own.is_none() && info.id != meta.id && !is_continued {
            // One side has deleted the partition, and created another of the same name.
            let is_store_newer =
                self.is_directory_older && end > known.map_or(Offset(0), PartitionEntry::end);
            if is_store_newer && (info.config.tiered || self.is_takeover) {
                self.lose(&meta.name, info.local_start, info.log_end);
                self.replaced.push(entry.clone());
            } else {
                self.lose(&meta.name, if is_store_newer { meta.start } else { end }, end);
                self.dropped.insert(meta.number);
            }
            return Ok(());
        }
        let (known_start, known_end) = own.map_or_else(Default::default, |it| (it.meta.start, it.end()));
        let trimmed = self.trims.get(&info.id).copied().unwrap_or_default();
        if self.is_copy {
            self.lose(&meta.name, meta.start, trimmed.min(known_end).min(end));
        }
        // A partition that is created again forgets its trim. Later offsets may be the other side's records.
        let start = meta.start.max(trimmed.min(known_end).min(end));
        let replacement =
            || PartitionEntry { meta: TieredPartition { start, ..meta.clone() }, runs: entry.runs.clone() };
        let unproven = known_end.max(info.local_start)..end.min(info.log_end);
        if let Some(from) = self.first_difference(index, meta, (&partition, &info), unproven.clone()).await? {
            self.lose(&meta.name, from, info.log_end);
            self.replaced.push(replacement());
        } else if info.log_end < end {
            // The store no longer has these offsets, and may have had other records there.
            self.lose(&meta.name, unproven.start, unproven.end.min(meta.start));
            self.replaced.push(replacement());
        } else {
            // If one side has trimmed all offsets that both may have given out, nothing can be compared.
            // That trim also removes the other side's records at those offsets, so they count as lost.
            if self.is_directory_older && meta.start >= end {
                self.lose(&meta.name, unproven.start, end);
            } else if self.is_directory_older {
                let removed_to = if info.local_start >= end { trimmed.min(end) } else { Offset(0) };
                self.lose(&meta.name, known_end.max(meta.start), removed_to);
            }
            // Trimmed records stay trimmed. A log has no holes, so it starts after any that the store lacks.
            let kept_start = meta.start.max(known_start);
            let start = if info.local_start > end { info.local_start } else { kept_start };
            self.lose(&meta.name, kept_start.max(trimmed), start);
            let moved = TieredPartition { id: info.id, start, ..meta.clone() };
            let has_later_cursors = self.is_directory_older && !meta.cursors.is_empty();
            self.changes.extend((moved != *meta || has_later_cursors).then_some(Change::Partition(moved)));
        }
        Ok(())
    }

    /// The first of `offsets` at which the disk's records differ from the store's, if they have diverged.
    async fn first_difference(
        &self,
        index: &Index,
        meta: &TieredPartition,
        local @ (_, info): (&Partition, &PartitionInfo),
        offsets: Range<Offset>,
    ) -> Result<Option<Offset>, TierError> {
        if offsets.is_empty() || !self.differs_at(index, meta, local, offsets.end - 1).await? {
            return Ok(None);
        }
        // Compaction may hide a difference, and the store cannot be compared before its start.
        let first = offsets.start.max(meta.start);
        let (mut low, mut high) = (first, if info.config.compact { first } else { offsets.end - 1 });
        while low < high {
            let middle = low.plus((high.0 - low.0) / 2);
            match self.differs_at(index, meta, local, middle).await? {
                true => high = middle,
                false => low = middle.plus(1),
            }
        }
        Ok(Some(if low == first { offsets.start } else { low }))
    }

    /// Whether the disk and the store have different batches at the offset `last`.
    async fn differs_at(
        &self,
        index: &Index,
        meta: &TieredPartition,
        (partition, info): (&Partition, &PartitionInfo),
        last: Offset,
    ) -> Result<bool, TierError> {
        let (start, end) = (meta.start.max(info.local_start), last.plus(1));
        let reading = async {
            let Some(found) = index.locate(meta.id, RemoteFrom::Offset(last), Default::default()).await?
            else {
                return Ok(Vec::new());
            };
            batches_before(&*self.store, &found.object.meta, &found.placed.run, end).await
        };
        let stored = match reading.await {
            Err(error) if error.is_unreadable() => Vec::new(),
            read => read?,
        };
        let own = partition.fetch_uncommitted(last, FetchOptions::default()).await?.batches;
        let has_last = |batch: &&BatchView| batch.base_offset() <= last && last < batch.end_offset();
        let Some((own, stored)) = own.iter().find(has_last).zip(stored.iter().find(has_last)) else {
            return Ok(false);
        };
        // Either side may have cut the trimmed records off.
        let [own, stored] =
            [own, stored].map(|it| cut_before(it, start.min(last)).unwrap_or_else(|| it.clone()));
        // Compaction removes records from a batch, and on disk it also joins batches.
        Ok(if (own.base_offset(), own.end_offset()) == (stored.base_offset(), stored.end_offset()) {
            own.header().record_count == stored.header().record_count
                && (own.header().max_timestamp_ms, own.body())
                    != (stored.header().max_timestamp_ms, stored.body())
        } else {
            !info.config.compact
        })
    }

    /// Gives an entry to each uploaded partition that the store lacks, so that it starts where the disk does.
    async fn add_missing(&mut self, root: &Catalog) {
        let mut number = root.next_partition();
        for partition in self.log.partitions() {
            if root.of_name(partition.name()).is_some_and(|it| !self.dropped.contains(&it.meta.number)) {
                continue;
            }
            let Some(info) = partition.describe().await else { continue };
            let trimmed = self.trims.get(&info.id).copied().unwrap_or_default();
            if let Some(meta) = self.known.of_id(info.id).map(|it| it.meta.clone()) {
                self.lose(&meta.name, meta.start.max(trimmed), info.local_start);
                let start = meta.start.max(info.local_start);
                // The cursors would lie beyond the end of an entry without runs.
                let cursors = Default::default();
                self.changes.push(Change::Partition(TieredPartition { number, start, cursors, ..meta }));
                number += 1;
            } else if self.is_takeover && self.known.number == 0 && info.config.tiered {
                // A backup does not know where its partitions began in the store.
                self.lose(&info.name, trimmed, info.local_start);
            }
        }
    }

    /// Creates the partitions that start where they end in the store, and restores their cursors.
    pub(super) async fn change_directory(
        &mut self,
        mut progress: impl FnMut(u64, u64),
    ) -> Result<(), RecoverError> {
        let (replaced, first) = (&self.replaced, self.changes.len());
        let creations = Vec::from_iter(replaced.iter().map(|entry| create_partition(&self.log, entry)));
        let mut creations = stream::iter(creations).buffered(CREATIONS_MAX);
        while let Some(created) = creations.next().await {
            self.changes.push(Change::Partition(created?));
            progress((self.changes.len() - first) as u64, replaced.len() as u64);
        }
        let with_cursors = &self.changes[if self.is_directory_older { 0 } else { first }..];
        Ok(restore_cursors(&self.log, with_cursors).await?)
    }

    /// Carries the plan out. Every other copy of the directory is refused from then on.
    ///
    /// # Errors
    /// [`RecoverError`]. Make a new plan, and apply that.
    pub async fn apply(self) -> Result<(), RecoverError> {
        self.apply_with(|_, _| ()).await
    }

    /// `progress` gets the number of partitions created, and the total.
    pub(crate) async fn apply_with(mut self, progress: impl FnMut(u64, u64)) -> Result<(), RecoverError> {
        self.change_directory(progress).await?;
        let changes = Vec::from_iter(self.dropped.into_iter().map(Change::Dropped).chain(self.changes));
        // It fails if any other commit has followed the plan.
        self.manifest.commit_with(|_| changes, true).await?;
        allow_store(&self.log, self.store.url()).map_err(TierError::from)?;
        Ok(self.starts.force(&*self.store).await?)
    }
}

/// Refuses a manifest that no data directory can own.
pub(crate) fn check_recoverable(store: &dyn ObjectStore, root: &Catalog) -> Result<(), TierError> {
    let reason = "this is the data of diskless topics or of an ObjectLog, and needs no recovery: start the \
        broker or the program on its store. Recover a broker with a disk from its store's root";
    (root.number == 0 || root.owner != OBJECT_WAL_OWNER).ok_or_else(|| TierError::Damaged {
        store: store.url().to_owned(),
        name: VERSIONS.into(),
        reason: reason.into(),
    })
}

async fn has_had_records(log: &Log) -> bool {
    for partition in log.partitions() {
        if partition.describe().await.is_none_or(|info| info.log_end > Offset(0)) {
            return true;
        }
    }
    false
}

/// Creates a partition that starts where its entry ends, in place of any other of that name. Returns the
/// entry with its new id.
async fn create_partition(log: &Log, entry: &PartitionEntry) -> Result<TieredPartition, RecoverError> {
    let name = entry.meta.name.as_str();
    let failed = |source| RecoverError::Create { name: name.to_owned(), source };
    if let Ok(deleting) = log.start_delete(name) {
        deleting.await.map_err(failed)?;
    }
    let mut config = entry.meta.config;
    if !config.tiered {
        // Only a tiered partition can be created with a store retention.
        config.store_retention = Retention::default();
    }
    let partition = log.start_recreate(name, config).await.map_err(failed)?;
    if entry.end().0 > 0 {
        partition.begin_at(entry.end()).await.map_err(failed)?;
    }
    Ok(TieredPartition { id: partition.id(), ..entry.meta.clone() })
}
