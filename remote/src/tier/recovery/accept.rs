//! Brings a data directory and its store in line after one of them has gone back to an older copy.
//!
//! A partition continues from the side that has more of it. If the two have different records at one offset,
//! the store's count. The manifest changes after the directory, and the start is recorded last, so the log is
//! refused until then, and the steps can be repeated after a crash.

use std::ops::Range;
use std::sync::Arc;

use thalweg::internal::record::cut_before;
use thalweg::internal::{PartitionExt, RemoteFrom};
use thalweg::{BatchView, FetchOptions, Log, Offset, Partition, PartitionInfo};

use super::inspect::Held;
use super::recover::{RecoverError, create_partition};
use crate::store::ObjectStore;
use crate::tier::cursors::restore_cursors;
use crate::tier::error::TierError;
use crate::tier::manifest::catalog::{Catalog, PartitionEntry};
use crate::tier::manifest::edit::{Change, TieredPartition};
use crate::tier::manifest::index::Index;
use crate::tier::manifest::log::{ManifestLog, fenced};
use crate::tier::manifest::versions::load;
use crate::tier::read::ranges::batches_before;
use crate::tier::restored::allow_store;
use crate::tier::starts::Starts;

/// The plan to go on with a log and a store, of which one is an older copy. No [`Tier`](crate::tier::Tier)
/// may run on either. Partitions that the store has never had are left as they are.
pub struct Acceptance {
    log: Log,
    store: Arc<dyn ObjectStore>,
    starts: Starts,
    manifest: ManifestLog,
    /// The directory's copy of the manifest.
    known: Catalog,
    is_directory_older: bool,
    is_store_older: bool,
    lost: Vec<Held>,
    changes: Vec<Change>,
    /// The partitions that start again on disk where they end in the store.
    replaced: Vec<PartitionEntry>,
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
        // An interrupted attempt may have deleted a part of the copy.
        let known = load(&*copy).await.unwrap_or_default();
        let manifest = ManifestLog::open(store.clone(), copy.clone(), log.identity(), true).await?;
        let root = manifest.catalog().read().clone();
        if root.number > 0 && root.owner != log.identity() {
            return Err(fenced(&*store, &root).into());
        } else if root.number == 0 && known.number > 0 {
            return Err(RecoverError::Nothing(store.url().to_owned()));
        }
        let starts = Starts::new(copy, log.identity());
        let (is_superseded, is_stale) = match starts.check(&*store).await {
            Err(TierError::Superseded { .. }) => (true, false),
            Err(TierError::StaleStore { .. }) => (false, true),
            checked => checked.map(|()| (false, false))?,
        };
        let index = Index::new(store.clone(), manifest.catalog().clone(), 1 << 20);
        let mut plan = Acceptance {
            is_directory_older: is_superseded || root.number > known.number,
            is_store_older: is_stale || root.number < known.number,
            log: log.clone(),
            store,
            starts,
            manifest,
            known,
            lost: Vec::new(),
            changes: Vec::new(),
            replaced: Vec::new(),
        };
        for entry in root.partitions.values() {
            // A deleted partition's entry stays for a while, even if a later partition has its name.
            if root.of_name(&entry.meta.name).is_some_and(|latest| latest.meta.number != entry.meta.number) {
                plan.changes.push(Change::Dropped(entry.meta.number));
            } else {
                plan.compare(&index, entry).await?;
            }
        }
        plan.add_missing(&root).await;
        Ok(plan)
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
        let known = self.known.of_id(meta.id).filter(|it| it.meta.name == meta.name);
        let (known_start, known_end) = known.map_or_else(Default::default, |it| (it.meta.start, it.end()));
        let common_end = end.min(info.log_end);
        if info.id != meta.id {
            // One side has deleted the partition, and created another of the same name.
            let is_store_newer = self.is_directory_older && end > known_end;
            if is_store_newer && info.config.tiered {
                self.lose(&meta.name, info.local_start, info.log_end);
                self.replaced.push(entry.clone());
            } else {
                self.lose(&meta.name, if is_store_newer { meta.start } else { end }, end);
                self.changes.push(Change::Dropped(meta.number));
            }
        } else if common_end > known_end.max(info.local_start)
            && self
                .has_diverged(index, &partition, &info, meta.start.max(info.local_start)..common_end)
                .await?
        {
            self.lose(&meta.name, known_end.max(info.local_start), info.log_end);
            self.replaced.push(entry.clone());
        } else if info.log_end < end {
            self.replaced.push(entry.clone());
        } else {
            // Trimmed records stay trimmed. A log has no holes, so it starts after any that the store lacks.
            let kept_start = meta.start.max(known_start);
            let start = if info.local_start > end { info.local_start } else { kept_start };
            self.lose(&meta.name, kept_start, start);
            let moved = TieredPartition { start, ..meta.clone() };
            self.changes.extend((start > meta.start).then_some(Change::Partition(moved)));
        }
        Ok(())
    }

    /// Whether the disk and the store have different batches just before `end`, apart from the records before
    /// `start`.
    async fn has_diverged(
        &self,
        index: &Index,
        partition: &Partition,
        info: &PartitionInfo,
        Range { start, end }: Range<Offset>,
    ) -> Result<bool, TierError> {
        let last = Offset(end.0 - 1);
        let reading = async {
            let Some(found) = index.locate(info.id, RemoteFrom::Offset(last), Default::default()).await?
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
            own.header().record_count == stored.header().record_count && own.body() != stored.body()
        } else {
            !info.config.compact
        })
    }

    /// Gives an entry to each uploaded partition that the store lacks, so that it starts where the disk does.
    async fn add_missing(&mut self, root: &Catalog) {
        let mut number = root.next_partition();
        for meta in Vec::from_iter(self.known.partitions.values().map(|it| it.meta.clone())) {
            let is_kept = |it: &PartitionEntry| {
                it.meta.id == meta.id || self.replaced.iter().any(|other| other.meta.name == meta.name)
            };
            if !root.of_name(&meta.name).is_some_and(is_kept)
                && let Some((_, info)) = self.local(&meta.name).await.filter(|(_, info)| info.id == meta.id)
            {
                self.lose(&meta.name, meta.start, info.local_start);
                let start = meta.start.max(info.local_start);
                self.changes.push(Change::Partition(TieredPartition { number, start, ..meta }));
                number += 1;
            }
        }
    }

    /// Carries the plan out. Every other copy of the directory is refused from then on.
    ///
    /// # Errors
    /// [`RecoverError`]. Make a new plan, and apply that.
    pub async fn apply(mut self) -> Result<(), RecoverError> {
        let planned = self.changes.len();
        for entry in &self.replaced {
            let name = entry.meta.name.clone();
            if let Ok(deleting) = self.log.start_delete(&name) {
                deleting.await.map_err(|source| RecoverError::Create { name, source })?;
            }
            self.changes.push(create_partition(&self.log, entry).await?);
        }
        restore_cursors(&self.log, &self.changes[planned..]).await?;
        self.manifest.take_ownership(|_| self.changes.clone()).await?;
        allow_store(&self.log, self.store.url()).map_err(TierError::from)?;
        Ok(self.starts.force(&*self.store).await?)
    }
}
