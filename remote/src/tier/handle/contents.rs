//! What a [`Tier`] tells about the partitions in its store.

use std::collections::BTreeMap;
use std::error::Error;
use std::ops::Range;

use thalweg::segment::Run;
use thalweg::{LeaderEpoch, Offset, Partition, PartitionId, RemoteFrom, StateSnapshot};
use thalweg_io::sim::Process;

use super::Tier;
use crate::store::{Failure, StoreError};
use crate::threads::{Threads, block_on};
use crate::tier::error::TierError;
use crate::tier::manifest::catalog::{Catalog, Placed};
use crate::tier::manifest::edit::object_name;
use crate::tier::manifest::index::{Located, expand};
use crate::tier::read::ranges;

impl Tier {
    /// A copy of the remote manifest's current state, with every run. It blocks while it reads the index
    /// pages. If that fails, it logs an error, and each page stands for its runs as in
    /// [`read_catalog_root`](crate::tier::read_catalog_root).
    ///
    /// After [`start_within`](Self::start_within) on a single-threaded runtime, the call also blocks the open
    /// connections to an HTTP store, and waits for each to time out.
    #[deprecated(note = "use `tier::read_catalog`, which does not block and returns the store's errors")]
    #[must_use]
    pub fn catalog(&self) -> Catalog {
        let root = self.catalog.read().clone();
        if root.pages.is_empty() {
            return root;
        }
        self.expand_blocking(root.clone()).unwrap_or_else(|error| {
            tracing::error!(%error, "cannot read the index pages, so the catalog has only their summaries");
            root
        })
    }

    /// The current state as [`read_catalog_root`](crate::tier::read_catalog_root) has it, without a request.
    #[doc(hidden)]
    #[must_use]
    pub fn catalog_root(&self) -> Catalog {
        self.catalog.read().clone()
    }

    fn expand_blocking(&self, mut catalog: Catalog) -> Result<Catalog, Box<dyn Error>> {
        self.check_process()?;
        if Process::current().is_some() {
            return Err("a simulated process has no other thread to read them on".into());
        }
        // After `start_within`, the tier's runtime may be the one that this call blocks.
        let own = self._threads.is_none().then(|| Threads::single("thalweg-catalog")).transpose()?;
        let runtime = own.as_ref().map_or(&self.runtime, |(runtime, _)| runtime);
        let store = self.store.clone();
        let expanding = runtime.spawn(async move { expand(&*store, &mut catalog).await.map(|()| catalog) });
        Ok(block_on(expanding)??)
    }

    /// The bytes of a partition's batches in the store.
    #[must_use]
    pub fn remote_bytes(&self, partition: PartitionId) -> Option<u64> {
        self.catalog.read().of_id(partition).map(|kept| kept.bytes())
    }

    /// What holds back retention in the store, for a partition that this log leads, if that has lasted.
    #[doc(hidden)]
    #[must_use]
    pub fn retention_hold(&self, partition: PartitionId) -> Option<thalweg::RetentionHold> {
        crate::mutex::lock(&self.shared.holds).get(partition)
    }

    /// The stored run that has `offset`, or else the next one.
    ///
    /// # Errors
    /// [`StoreError`] if its index page cannot be read.
    pub async fn run_at(&self, partition: PartitionId, offset: Offset) -> Result<Option<Run>, StoreError> {
        Ok(self.locate(partition, offset).await?.map(|found| found.placed.run))
    }

    /// The end of the stored run that has `offset`, or of its index page if that cannot be read.
    ///
    /// # Errors
    /// [`StoreError`] if the store is unavailable.
    #[doc(hidden)]
    pub async fn end_of_run(
        &self,
        partition: PartitionId,
        offset: Offset,
    ) -> Result<Option<Offset>, StoreError> {
        match self.run_at(partition, offset).await {
            Err(error) if error.is_unreadable() || !error.is_retryable() => {
                Ok(self.in_root(partition, offset).map(|page| page.run.end_offset))
            }
            found => Ok(found?.map(|run| run.end_offset)),
        }
    }

    /// The run or the page that has `offset`.
    fn in_root(&self, partition: PartitionId, offset: Offset) -> Option<Placed> {
        self.catalog.read().locate(partition, RemoteFrom::Offset(offset))
    }

    async fn locate(&self, partition: PartitionId, offset: Offset) -> Result<Option<Located>, StoreError> {
        self.index.locate(partition, RemoteFrom::Offset(offset)).await
    }

    /// The offsets that the store has of a partition.
    #[must_use]
    pub fn remote_range(&self, partition: PartitionId) -> Option<Range<Offset>> {
        self.catalog.read().of_id(partition).map(|kept| kept.meta.start..kept.end())
    }

    /// If the object with the record at `offset`, or its index page, no longer exists, the end of the
    /// partition's records in it. This tells a lost object from an outage.
    ///
    /// # Errors
    /// [`TierError`].
    pub async fn end_of_lost_run(
        &self,
        partition: PartitionId,
        offset: Offset,
    ) -> Result<Option<Offset>, TierError> {
        self.check_process()?;
        let page = self.in_root(partition, offset);
        let placed = match self.locate(partition, offset).await {
            Ok(Some(found)) => found.placed,
            Err(error) if error.failure == Failure::NotFound => {
                self.refresh().await?;
                let page = page.filter(|it| Some(*it) == self.in_root(partition, offset));
                return Ok(page.map(|it| it.run.end_offset));
            }
            Err(error) if error.is_retryable() && !error.is_loss() => return Err(error.into()),
            _ => return Ok(None),
        };
        if self.store.info(&object_name(placed.file)).await?.is_some() {
            return Ok(None);
        }
        // A merge may have replaced the object.
        self.refresh().await?;
        Ok((self.locate(partition, offset).await?.is_some_and(|now| now.placed == placed))
            .then_some(placed.run.end_offset))
    }

    /// Whether the store is known to have a snapshot of a partition's derived state.
    #[must_use]
    pub fn has_state_snapshot(&self, partition: &Partition) -> bool {
        self.archive.snapshot(partition.name()).is_some()
    }

    /// The store's latest snapshot of a partition's [derived state](thalweg::DerivedState), or a cached one
    /// that reaches `wanted`. If the snapshot ends earlier, the partition can read the later records from the
    /// store.
    ///
    /// # Errors
    /// [`TierError`].
    pub async fn state_snapshot(
        &self,
        partition: &Partition,
        wanted: Offset,
    ) -> Result<Option<StateSnapshot>, TierError> {
        self.check_process()?;
        let (id, name) = (partition.id(), partition.name());
        if self.shared.roles.is_some() && self.remote_range(id).is_none_or(|range| range.end < wanted) {
            self.refresh().await?;
        }
        // A snapshot of this name would be that of a deleted partition.
        if self.remote_range(id).is_none() {
            return Ok(None);
        }
        if self.archive.end(name) < wanted {
            self.archive.refresh().await?;
        }
        if self.shared.roles.is_some() {
            self.attach(partition).await;
        }
        Ok(self.archive.snapshot(name))
    }

    /// Stores a derived state that has changed without new records. It does nothing unless the store's
    /// snapshot has the same end: otherwise the next upload takes a new one.
    ///
    /// # Errors
    /// [`TierError`].
    pub async fn replace_state_snapshot(
        &self,
        partition: &Partition,
        snapshot: StateSnapshot,
    ) -> Result<(), TierError> {
        self.check_process()?;
        let is_stored = self.remote_range(partition.id()).is_some_and(|range| snapshot.end <= range.end);
        if is_stored && self.shared.uploads(partition.name()) {
            let exists = async { partition.describe().await.is_some() };
            self.archive.replace(partition.name(), snapshot, exists).await?;
        }
        Ok(())
    }

    /// The number of the manifest's current version.
    pub(crate) fn version(&self) -> u64 {
        self.catalog.read().number
    }

    /// Where each partition ends in the store, by name.
    pub(crate) fn ends(&self) -> BTreeMap<String, Offset> {
        self.catalog.read().partitions.values().map(|it| (it.meta.name.clone(), it.end())).collect()
    }

    /// Where each of a partition's runs and index pages ends.
    pub(crate) fn run_ends(&self, partition: PartitionId) -> Vec<Offset> {
        let catalog = self.catalog.read();
        catalog.of_id(partition).iter().flat_map(|it| &it.runs).map(|it| it.run.end_offset).collect()
    }

    /// The leader epoch of the stored batch that ends at `end`, if there is one.
    pub(crate) async fn epoch_before(
        &self,
        partition: PartitionId,
        end: Offset,
    ) -> Result<Option<LeaderEpoch>, StoreError> {
        let Some(found) = self.locate(partition, Offset(end.0.saturating_sub(1))).await? else {
            return Ok(None);
        };
        let batches =
            ranges::batches_before(&*self.store, &found.object.meta, &found.placed.run, end).await?;
        Ok(batches.iter().find(|batch| batch.end_offset() == end).map(|batch| batch.header().leader_epoch))
    }
}
