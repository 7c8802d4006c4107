//! Makes a data directory the owner of a store, after either has gone back to an older copy, or another
//! directory has had the store. A recovery is the case of an empty directory.
//!
//! In a program's takeover, the store [decides](super::decide), unless it is the older side. Otherwise a
//! partition continues from the side that has more of it. If the two have different records at one offset,
//! the store's count. The manifest changes after the directory, and the start is recorded last, so the log is
//! refused until then, and the steps can be repeated after a crash.

use std::collections::{BTreeMap, BTreeSet};
use std::ops::Range;
use std::sync::{Arc, RwLockReadGuard};

use futures_util::{StreamExt, stream};
use thalweg::internal::{LogExt, PartitionExt, StoreRecord, StoreRole};
use thalweg::{ControlError, Log, Offset, Partition, PartitionId, Retention};

use super::compare::{Comparison, Pair};
use super::decide::Sides;
use super::error::RecoverError;
use super::inspect::Held;
use super::waiting::await_release;
use crate::store::ObjectStore;
use crate::tier::cursors::restore_cursors;
use crate::tier::error::TierError;
use crate::tier::manifest::catalog::{Catalog, PartitionEntry};
use crate::tier::manifest::edit::{Change, TieredPartition};
use crate::tier::manifest::index::Index;
use crate::tier::manifest::log::{ManifestLog, fenced};
use crate::tier::manifest::versions::{VERSIONS, load};
use crate::tier::requests;
use crate::tier::restored::allow_store;
use crate::tier::roles::OBJECT_WAL_OWNER;
use crate::tier::starts::Starts;

/// Partitions that are created at once, so that they share their syncs.
const CREATIONS_MAX: usize = 256;

/// The plan to go on with a log and a store, of which one is an older copy. No [`Tier`](crate::tier::Tier)
/// may run on either.
pub struct Acceptance {
    log: Log,
    store: Arc<dyn ObjectStore>,
    starts: Starts,
    pub(super) manifest: ManifestLog,
    /// The directory's copy of the manifest.
    known: Catalog,
    /// The directory's trims that the store may lack. Trimmed records are no loss.
    trims: BTreeMap<PartitionId, Offset>,
    /// Whether the store may be empty, or have another owner, which may still run.
    is_takeover: bool,
    is_directory_older: bool,
    is_store_older: bool,
    /// See [`Sides::has_original`].
    has_original: bool,
    /// Whether the store's owner is a recovered log, which has given the partitions other ids.
    is_others: bool,
    pub(super) steps: Steps,
}

/// What a plan changes, and what that loses.
#[derive(Default)]
pub(super) struct Steps {
    lost: Vec<Held>,
    /// The part of `lost` that only the disk has.
    dropped: Vec<Held>,
    changes: Vec<Change>,
    /// The numbers of the entries that leave the manifest.
    removed: BTreeSet<u32>,
    /// The partitions that start again on disk where they end in the store.
    pub replaced: Vec<PartitionEntry>,
    /// The partitions that stay on disk, and take the settings and the start of their entries.
    following: Vec<(Partition, TieredPartition)>,
    /// The tiered partitions that the store lacks, each with its total retention.
    undecided: Vec<(Partition, Retention)>,
}

impl Steps {
    fn lose(&mut self, partition: &str, from: Offset, to: Offset) {
        if from < to {
            self.lost.push(Held { partition: partition.to_owned(), from, to });
        }
    }

    fn drop_from_disk(&mut self, partition: &str, Range { start: from, end: to }: Range<Offset>) {
        if from < to {
            self.dropped.push(Held { partition: partition.to_owned(), from, to });
        }
        self.lose(partition, from, to);
    }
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
        let is_copy = record.is_some_and(|it| it.role == StoreRole::Copy);
        // An interrupted takeover has hidden the owner, which may have been any log that has used the store.
        let is_others = is_foreign
            && (root.owner != !identity || starts.has_others_in(&*store).await.map_err(TierError::from)?);
        let mut plan = Acceptance {
            is_directory_older: is_superseded || is_foreign || root.number > known.number,
            is_store_older: is_stale || root.number < known.number,
            // A backup has no copy of the manifest.
            has_original: !is_others && (is_copy || known.number == 0),
            is_others,
            log: log.clone(),
            store,
            starts,
            manifest,
            known,
            trims: log.pending_trims().await,
            is_takeover,
            steps: Steps::default(),
        };
        plan.compare_all().await?;
        Ok(plan)
    }

    /// Such a store is an old copy, and the directory knows what was decided later.
    fn is_only_store_older(&self) -> bool {
        self.is_store_older && !self.is_directory_older
    }

    async fn compare_all(&mut self) -> Result<(), TierError> {
        self.steps = Steps::default();
        let root = self.root().clone();
        let store = self.store.clone();
        let index = Index::new(store.clone(), self.manifest.catalog().clone(), 1 << 20);
        for entry in root.partitions.values() {
            let meta = &entry.meta;
            // A deleted partition's entry stays for a while, even if a later partition has its name.
            if root.of_name(&meta.name).is_some_and(|latest| latest.meta.number != meta.number) {
                self.steps.removed.insert(meta.number);
                continue;
            }
            let partition = self.log.partition(&meta.name).ok();
            let info = if let Some(partition) = &partition { partition.describe().await } else { None };
            let (Some(partition), Some(info)) = (&partition, &info) else {
                self.steps.replaced.push(entry.clone());
                continue;
            };
            let pair = Pair { store: &*store, index: &index, meta, partition, info };
            if self.is_takeover && !self.is_only_store_older() {
                self.follow_store(&pair, entry).await?;
            } else {
                self.follow_longer_side(&pair, entry).await?;
            }
        }
        self.add_missing(&root).await;
        Ok(())
    }

    /// The store's manifest. Its version is 0 if the store is empty.
    pub(crate) fn root(&self) -> RwLockReadGuard<'_, Catalog> {
        self.manifest.catalog().read()
    }

    /// Lets an owner that still runs finish its uploads. `wait_ms` is as
    /// [`recovery_wait_ms`](crate::tier::TierConfig::recovery_wait_ms).
    pub(crate) async fn await_release(&mut self, wait_ms: u64) -> Result<(), TierError> {
        if wait_ms == 0 {
            return Ok(());
        }
        // The trial can be slow, and the owner takes no appends between its release and the takeover.
        self.manifest.check_store().await?;
        let root = self.root().clone();
        await_release(&*self.store, root, wait_ms).await
    }

    /// Fences an owner that may still run, and adds its last commits to the plan. An empty or older store has
    /// no running owner. It gets no new version either, which after a crash would hide that it is older.
    pub(crate) async fn fence(&mut self) -> Result<(), TierError> {
        let planned = self.root().number;
        if planned == 0 || self.is_only_store_older() {
            return Ok(());
        }
        let answered = requests::list(&*self.store).await?;
        self.manifest.fence().await?;
        requests::delete(&*self.store, &answered).await;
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
        &self.steps.lost
    }

    /// The part of [`lost`](Self::lost) that is still on disk, and nowhere else.
    pub(crate) fn dropped(&self) -> &[Held] {
        &self.steps.dropped
    }

    fn trimmed_to(&self, partition: PartitionId) -> Offset {
        self.trims.get(&partition).copied().unwrap_or_default()
    }

    /// Keeps the partition's entry, with its id on disk and this start.
    fn keep_entry(&mut self, pair: &Pair<'_>, start: Offset) {
        let moved = TieredPartition { id: pair.info.id, start, ..pair.meta.clone() };
        let has_later_cursors = self.is_directory_older && !pair.meta.cursors.is_empty();
        if moved != *pair.meta || has_later_cursors {
            self.steps.changes.push(Change::Partition(moved));
        }
    }

    async fn follow_store(&mut self, pair: &Pair<'_>, entry: &PartitionEntry) -> Result<(), TierError> {
        let Pair { meta, info, .. } = *pair;
        // If the store has gone back too, it may have other records where the directory's uploads were.
        let known = self.known.of_id(info.id).filter(|_| !self.is_store_older);
        let uploaded_end = known.map_or(Offset(0), PartitionEntry::end);
        // An entry keeps its number, but a directory that creates the partition again gives it another id.
        let is_same_entry =
            known.map_or(info.id == meta.id && !self.is_others, |it| it.meta.number == meta.number);
        let proven_end = if is_same_entry { uploaded_end } else { Offset(0) };
        let unproven = proven_end.max(info.local_start)..entry.end().min(info.log_end);
        let sides = Sides {
            stored: meta.start..entry.end(),
            on_disk: info.local_start..info.log_end,
            uploaded_end,
            trimmed_to: self.trimmed_to(info.id),
            comparison: pair.compare(unproven).await?,
            is_same_entry,
            is_tiered: meta.config.tiered || info.config.tiered,
            may_be_erased: self.is_directory_older && (meta.config.compact || info.config.compact),
            has_original: self.has_original,
        };
        let decision = sides.decide();
        self.steps.drop_from_disk(&meta.name, decision.dropped);
        if !decision.keeps {
            self.steps.replaced.push(entry.clone());
            return Ok(());
        }
        self.keep_entry(pair, meta.start);
        self.steps.following.push((pair.partition.clone(), meta.clone()));
        Ok(())
    }

    async fn follow_longer_side(&mut self, pair: &Pair<'_>, entry: &PartitionEntry) -> Result<(), TierError> {
        let Pair { meta, info, .. } = *pair;
        let end = entry.end();
        let known = self.known.partitions.get(&meta.number).filter(|it| it.meta.name == meta.name);
        let own = known.filter(|it| it.meta.id == info.id);
        if own.is_none() && info.id != meta.id {
            // One side has deleted the partition, and created another of the same name.
            let is_store_newer =
                self.is_directory_older && end > known.map_or(Offset(0), PartitionEntry::end);
            if is_store_newer && info.config.tiered {
                self.steps.drop_from_disk(&meta.name, info.local_start..info.log_end);
                self.steps.replaced.push(entry.clone());
            } else {
                self.steps.lose(&meta.name, if is_store_newer { meta.start } else { end }, end);
                self.steps.removed.insert(meta.number);
            }
            return Ok(());
        }
        let known_start = own.map_or(Offset(0), |it| it.meta.start);
        let known_end = own.map_or(Offset(0), PartitionEntry::end);
        let trimmed = self.trimmed_to(info.id);
        // A partition that is created again forgets its trim. Later offsets may be the other side's records.
        let start = meta.start.max(trimmed.min(known_end).min(end));
        let replacement =
            || PartitionEntry { meta: TieredPartition { start, ..meta.clone() }, runs: entry.runs.clone() };
        let unproven = known_end.max(info.local_start)..end.min(info.log_end);
        if let Comparison::DiffersFrom(from) = pair.compare(unproven.clone()).await? {
            self.steps.drop_from_disk(&meta.name, from..info.log_end);
            self.steps.replaced.push(replacement());
        } else if info.log_end < end {
            // The store no longer has these offsets, and may have had other records there.
            self.steps.drop_from_disk(&meta.name, unproven.start..unproven.end.min(meta.start));
            self.steps.replaced.push(replacement());
        } else {
            // If one side has trimmed all offsets that both may have given out, nothing can be compared.
            // That trim also removes the other side's records at those offsets, so they count as lost.
            if self.is_directory_older && meta.start >= end {
                self.steps.lose(&meta.name, unproven.start, end);
            } else if self.is_directory_older {
                let removed_to = if info.local_start >= end { trimmed.min(end) } else { Offset(0) };
                self.steps.lose(&meta.name, known_end.max(meta.start), removed_to);
            }
            // Trimmed records stay trimmed. A log has no holes, so it starts after any that the store lacks.
            let kept_start = meta.start.max(known_start);
            let start = if info.local_start > end { info.local_start } else { kept_start };
            self.steps.lose(&meta.name, kept_start.max(trimmed), start);
            self.keep_entry(pair, start);
        }
        Ok(())
    }

    /// Plans for the partitions that the store lacks. After a takeover of a store that has a log, they may
    /// have been erased there, so the program has to decide. Otherwise each that was uploaded before gets an
    /// entry, so that it starts where the disk does.
    async fn add_missing(&mut self, root: &Catalog) {
        let may_be_erased = self.is_takeover && root.number > 0;
        let mut number = root.next_partition();
        for partition in self.log.partitions() {
            if root.of_name(partition.name()).is_some_and(|it| !self.steps.removed.contains(&it.meta.number))
            {
                continue;
            }
            let Some(info) = partition.describe().await else { continue };
            let trimmed = self.trimmed_to(info.id);
            let known = self.known.of_id(info.id).map(|it| it.meta.clone());
            if let Some(meta) = &known {
                self.steps.lose(&meta.name, meta.start.max(trimmed), info.local_start);
            } else if self.is_takeover && self.known.number == 0 && info.config.tiered {
                // A backup does not know where its partitions began in the store.
                self.steps.lose(&info.name, trimmed, info.local_start);
            }
            if may_be_erased {
                if info.config.tiered {
                    self.steps.undecided.push((partition, info.config.store_retention));
                }
            } else if let Some(meta) = known {
                let start = meta.start.max(info.local_start);
                // The cursors would lie beyond the end of an entry without runs.
                let cursors = Default::default();
                self.steps.changes.push(Change::Partition(TieredPartition {
                    number,
                    start,
                    // The disk's records may have values that the store had removed.
                    clean_end: Offset(0),
                    cursors,
                    ..meta
                }));
                number += 1;
            }
        }
    }

    /// Gives the partitions that stay on disk their new settings and starts. The changes share their syncs.
    async fn change_kept_partitions(&self) -> Result<(), RecoverError> {
        let mut tickets = Vec::new();
        for (partition, meta) in &self.steps.following {
            tickets.push((partition, partition.recover_settings(meta.config)));
            tickets.push((partition, partition.recover_start(meta.start)));
        }
        for (partition, retention) in &self.steps.undecided {
            tickets.push((partition, partition.make_undecided(*retention)));
        }
        for (partition, ticket) in tickets {
            ticket.await.map_err(failed_in(partition.name()))?;
        }
        Ok(())
    }

    /// Creates the partitions that start where they end in the store, and restores their cursors.
    pub(super) async fn change_directory(
        &mut self,
        mut progress: impl FnMut(u64, u64),
    ) -> Result<(), RecoverError> {
        self.change_kept_partitions().await?;
        let Steps { replaced, changes, .. } = &mut self.steps;
        let first = changes.len();
        let creations = Vec::from_iter(replaced.iter().map(|entry| create_partition(&self.log, entry)));
        let mut creations = stream::iter(creations).buffered(CREATIONS_MAX);
        while let Some(created) = creations.next().await {
            changes.push(Change::Partition(created?));
            progress((changes.len() - first) as u64, replaced.len() as u64);
        }
        let with_cursors = &changes[if self.is_directory_older { 0 } else { first }..];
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
        let Steps { removed, changes, .. } = self.steps;
        let changes = Vec::from_iter(removed.into_iter().map(Change::Dropped).chain(changes));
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

fn failed_in(name: &str) -> impl Fn(ControlError) -> RecoverError + Copy {
    move |source| RecoverError::Create { name: name.to_owned(), source }
}

/// Creates a partition that starts where its entry ends, in place of any other of that name. Returns the
/// entry with its new id.
async fn create_partition(log: &Log, entry: &PartitionEntry) -> Result<TieredPartition, RecoverError> {
    let name = entry.meta.name.as_str();
    let failed = failed_in(name);
    if let Ok(deleting) = log.start_discard(name) {
        deleting.await.map_err(failed)?;
    }
    let mut config = entry.meta.config;
    if !config.tiered {
        // Only a tiered partition can be created with a store retention.
        config.store_retention = Retention::default();
    }
    let partition = log.start_recreate(name, config).await.map_err(failed)?;
    if entry.end().0 > 0 {
        partition.recover_start(entry.end()).await.map_err(failed)?;
    }
    Ok(TieredPartition { id: partition.id(), ..entry.meta.clone() })
}
