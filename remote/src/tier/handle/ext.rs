//! What a broker asks of a [`Tier`], beyond the methods for programs.

use std::sync::atomic::Ordering;
use std::time::Duration;

use bytes::Bytes;
use thalweg::internal::record::Size;
use thalweg::internal::{RetentionHold, StateSnapshot};
use thalweg::{Offset, Partition, PartitionId, Retention};

use super::Tier;
use crate::store::{Failure, ObjectStore, StoreError};
use crate::tier::commands::Job;
use crate::tier::error::TierError;
use crate::tier::health::ManifestStatus;
use crate::tier::manifest::catalog::Catalog;
use crate::tier::manifest::edit::object_name;
use crate::tier::manifest::versions::Stored;

/// The methods of [`Tier`] for shared stores, metrics, a broker's metadata and derived state.
#[expect(async_fn_in_trait, reason = "only `Tier` implements it, so callers see that the futures are `Send`")]
pub trait TierExt {
    /// Resolves when another owner has taken over the store, or the log turns out to be an old copy. While it
    /// is polled, it sends one small request a second.
    async fn fenced(&self) -> TierError;

    /// The upload backlog as a fraction of its limit. Apply backpressure to producers from 0.95: records that
    /// are not uploaded are never deleted.
    fn pressure(&self) -> f64;

    /// The size of the remote manifest, how commits to it fare, and the backlog of maintenance.
    fn manifest_status(&self) -> ManifestStatus;

    /// The bytes of a partition's batches in the store.
    fn remote_bytes(&self, partition: PartitionId) -> Option<u64>;

    /// Lets a replica read the records of the partition with its name in a shared store. Returns the end
    /// offset of those records in the manifest as last read, so the call does not wait for the store.
    async fn attach(&self, partition: &Partition) -> Offset;

    /// Whether the store was down at the start, so that the manifest came from its local copy.
    fn started_offline(&self) -> bool;

    /// The number of refreshes so far. A refresh reads a shared store's manifest, and gives each replica its
    /// remote range. Each call requests two more, which run about a second apart while the store responds.
    fn refreshes(&self) -> u64;

    /// Commits what another log has passed to `Roles::forward_commit`, together with the commits of all
    /// others, and returns the response. None if the request is not for this manifest, or has failed.
    async fn commit_forwarded(&self, request: Bytes) -> Option<Bytes>;

    /// Checks that no other owner has taken over the store. It does not wait for uploads.
    ///
    /// # Errors
    /// [`TierError::Fenced`], and others.
    async fn check_owner(&self) -> Result<(), TierError>;

    /// Names the partition in which the caller records what its other partitions are. This metadata partition
    /// is then uploaded before the first records of a new partition, and a deleted partition leaves the
    /// manifest with its next upload. Only the first call counts, and none for a shared store.
    fn set_metadata(&self, partition: PartitionId);

    /// Names the partitions that a start or a recovery needs, beside that of
    /// [`set_metadata`](Self::set_metadata). Their objects get spare copies. Only the first call counts.
    fn set_metadata_prefix(&self, prefix: &'static str);

    /// Skips the small first uploads that measure the link, so that objects have their full size at once.
    fn assume_fast_link(&self);

    /// Whether `store` has the newest version of the manifest that this log knows.
    ///
    /// # Errors
    /// [`StoreError`].
    async fn has_manifest_in(&self, store: &dyn ObjectStore) -> Result<bool, StoreError>;

    /// Has each maintenance pass ask `source` for the retention of a partition, by its name. The retention
    /// in the remote manifest, which may be outdated, then deletes nothing.
    fn set_retention_source(&self, source: impl Fn(&str) -> Option<Retention> + Send + Sync + 'static);

    /// As [`Tier::flush`], for one partition. In a shared store, any replica can upload what it knows
    /// to be committed.
    ///
    /// # Errors
    /// [`TierError`].
    async fn flush_partition(&self, partition: PartitionId) -> Result<(), TierError>;

    /// The current state as `read_catalog_root` has it, without a request.
    fn catalog_root(&self) -> Catalog;

    /// What holds back retention in the store, for a partition that this log leads, if that has lasted.
    fn retention_hold(&self, partition: PartitionId) -> Option<RetentionHold>;

    /// The end of the stored run that has `offset`, or of its index page if that cannot be read.
    ///
    /// # Errors
    /// [`StoreError`] if the store is unavailable.
    async fn end_of_run(&self, partition: PartitionId, offset: Offset) -> Result<Option<Offset>, StoreError>;

    /// If the object with the record at `offset`, or its index page, no longer exists, the end of the
    /// partition's records in it. This tells a lost object from an outage.
    ///
    /// # Errors
    /// [`TierError`].
    async fn end_of_lost_run(
        &self,
        partition: PartitionId,
        offset: Offset,
    ) -> Result<Option<Offset>, TierError>;

    /// Whether the store is known to have a snapshot of a partition's derived state.
    fn has_state_snapshot(&self, partition: &Partition) -> bool;

    /// The store's latest snapshot of a partition's derived state, or a cached one
    /// that reaches `wanted`. If the snapshot ends earlier, the partition can read the later records from the
    /// store.
    ///
    /// # Errors
    /// [`TierError`].
    async fn state_snapshot(
        &self,
        partition: &Partition,
        wanted: Offset,
    ) -> Result<Option<StateSnapshot>, TierError>;

    /// Stores a derived state that has changed without new records. It does nothing unless the store's
    /// snapshot has the same end: otherwise the next upload takes a new one.
    ///
    /// # Errors
    /// [`TierError`].
    async fn replace_state_snapshot(
        &self,
        partition: &Partition,
        snapshot: StateSnapshot,
    ) -> Result<(), TierError>;
}

impl TierExt for Tier {
    async fn fenced(&self) -> TierError {
        let owner = self.owner();
        let replaced = self.on_own_threads(async move { owner.replaced().await });
        tokio::select! {
            biased;
            error = replaced => error.unwrap_or(TierError::Stopped),
            error = self.shared.outdated.wait() => error.clone(),
        }
    }

    fn pressure(&self) -> f64 {
        self.shared.pressure(&self.config)
    }

    fn manifest_status(&self) -> ManifestStatus {
        let status = self.shared.health.status(&self.catalog.read());
        let cached_bytes = self.publisher.reader.cached_bytes();
        ManifestStatus { overdue_deletions: self.deleter.overdue(), cached_bytes, ..status }
    }

    fn remote_bytes(&self, partition: PartitionId) -> Option<u64> {
        self.catalog.read().of_id(partition).map(|kept| kept.bytes())
    }

    async fn attach(&self, partition: &Partition) -> Offset {
        self.publisher.attach(partition).await
    }

    fn started_offline(&self) -> bool {
        self.started_offline
    }

    fn refreshes(&self) -> u64 {
        let count = self.shared.refreshes.load(Ordering::Acquire);
        // The next refresh may have begun before this call, so await two.
        self.shared.refreshes_awaited.fetch_max(count + 2, Ordering::AcqRel);
        count
    }

    async fn commit_forwarded(&self, request: Bytes) -> Option<Bytes> {
        let manifest = self.manifest.upgrade()?;
        self.on_own_threads(async move { manifest.commit_forwarded(&request).await }).await?
    }

    async fn check_owner(&self) -> Result<(), TierError> {
        let owner = self.owner();
        self.on_own_threads(async move { owner.check().await }).await.unwrap_or(Err(TierError::Stopped))
    }

    fn set_metadata(&self, partition: PartitionId) {
        self.shared.set_apart(*self.shared.metadata.get_or_init(|| partition));
    }

    fn set_metadata_prefix(&self, prefix: &'static str) {
        self.shared.metadata_prefix.get_or_init(|| prefix);
    }

    fn assume_fast_link(&self) {
        self.shared.pace.record(
            Size { bytes: u64::MAX, unpacked_bytes: u64::MAX },
            Duration::ZERO,
            Duration::ZERO,
        );
    }

    async fn has_manifest_in(&self, store: &dyn ObjectStore) -> Result<bool, StoreError> {
        let (number, crc) = {
            let catalog = self.catalog.read();
            (catalog.number, catalog.crc)
        };
        match Stored::read(store, number).await {
            Err(TierError::Store(error)) if !error.is_unreadable() => Err(error),
            read => Ok(read.is_ok_and(|it| it.crc == crc && it.header.owner == self.owner)),
        }
    }

    fn set_retention_source(&self, source: impl Fn(&str) -> Option<Retention> + Send + Sync + 'static) {
        self.shared.set_retention_source(Box::new(source));
    }

    async fn flush_partition(&self, partition: PartitionId) -> Result<(), TierError> {
        self.submit(Job::FlushPartition(partition)).await
    }

    fn catalog_root(&self) -> Catalog {
        self.catalog.read().clone()
    }

    fn retention_hold(&self, partition: PartitionId) -> Option<RetentionHold> {
        thalweg_io::mutex::lock(&self.shared.holds).get(partition)
    }

    async fn end_of_run(&self, partition: PartitionId, offset: Offset) -> Result<Option<Offset>, StoreError> {
        match self.run_at(partition, offset).await {
            Err(error) if error.is_unreadable() || !error.is_retryable() => {
                Ok(self.in_root(partition, offset).map(|page| page.run.end_offset))
            }
            found => Ok(found?.map(|run| run.end_offset)),
        }
    }

    async fn end_of_lost_run(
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

    fn has_state_snapshot(&self, partition: &Partition) -> bool {
        self.archive.snapshot(partition.name()).is_some()
    }

    async fn state_snapshot(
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

    async fn replace_state_snapshot(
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
}
