//! The public handle, which controls and stops tiered storage for one log.

mod contents;
mod start;

use std::ops::Range;
use std::sync::atomic::Ordering;
use std::sync::{Arc, Weak};

use bytes::Bytes;
use thalweg::{Offset, Partition, PartitionId, Retention};
use thalweg_io::fork::ProcessLocal;
use tokio::runtime::Handle;
use tokio::task::JoinSet;

pub use self::start::{Ownership, StartError};
use super::commands::{Job, Submitter};
use super::committer::Manifest;
use super::config::{KeyCompaction, TierConfig};
use super::error::TierError;
use super::health::ManifestStatus;
use super::maintenance::task as maintenance;
use super::manifest::index::Index;
use super::manifest::root::SharedCatalog;
use super::manifest::versions::Stored;
use super::owner::Owner;
use super::panics::catch_panic;
use super::ranges::Publisher;
use super::state::Archive;
use super::status::{Shared, TierStatus};
use crate::reservation::Reservation;
use crate::store::{Deleter, ObjectStore, StoreError};
use crate::threads::Threads;

/// Uploads a log's `tiered` partitions to an object store, and serves reads from there.
///
/// It works on its own threads. Dropping it stops uploads and remote reads; drop it before closing the log.
pub struct Tier {
    store: Arc<dyn ObjectStore>,
    deleter: Arc<Deleter>,
    catalog: SharedCatalog,
    owner: u128,
    config: TierConfig,
    shared: Arc<Shared>,
    runtime: Handle,
    index: Arc<Index>,
    publisher: Arc<Publisher>,
    archive: Arc<Archive>,
    /// The tasks own the manifest, so that it is dropped on their threads.
    manifest: Weak<Manifest>,
    commands: ProcessLocal<(Submitter<Job>, Submitter<maintenance::Job>)>,
    started_offline: bool,
    /// The background tasks, which are aborted on drop.
    _tasks: ProcessLocal<JoinSet<()>>,
    /// Its own runtime, unless it runs in the caller's.
    _threads: Option<Threads>,
    _reservation: Option<Reservation>,
}

impl Tier {
    /// Lets a replica read the records of the partition with its name in a shared store. Returns the end
    /// offset of those records in the manifest as last read, so the call does not wait for the store.
    pub async fn attach(&self, partition: &Partition) -> Offset {
        self.publisher.attach(partition).await
    }

    /// Whether the store was down at the start, so that the manifest came from its local copy.
    #[must_use]
    pub fn started_offline(&self) -> bool {
        self.started_offline
    }

    /// The number of refreshes so far. A refresh reads a shared store's manifest, and gives each replica its
    /// remote range. Each call requests two more, which run about a second apart while the store responds.
    #[must_use]
    pub fn refreshes(&self) -> u64 {
        let count = self.shared.refreshes.load(Ordering::Acquire);
        // The next refresh may have begun before this call, so await two.
        self.shared.refreshes_awaited.fetch_max(count + 2, Ordering::AcqRel);
        count
    }

    /// Reads the manifest again. It fails if another owner has taken the store.
    pub(crate) async fn refresh(&self) -> Result<(), TierError> {
        if self.shared.roles.is_none() {
            return self.submit(Job::CheckOwner).await;
        }
        let manifest = self.manifest.upgrade().ok_or(TierError::Stopped)?;
        let refreshing = self.on_own_threads(async move { catch_panic(manifest.refresh()).await });
        let refreshed = refreshing.await.unwrap_or(Err(TierError::Stopped));
        refreshed.inspect_err(|error| {
            if error.is_fatal() { self.shared.stop(error) } else { self.shared.failed(error) }
        })
    }

    /// Commits what another log has passed to [`forward_commit`](super::Roles::forward_commit), together with
    /// the commits of all others, and returns the response. None if the request is not for this manifest, or
    /// has failed.
    pub async fn commit_forwarded(&self, request: Bytes) -> Option<Bytes> {
        let manifest = self.manifest.upgrade()?;
        self.on_own_threads(async move { manifest.commit_forwarded(&request).await }).await?
    }

    /// Keeps a partition's records out of the objects of other partitions, because they are soon trimmed.
    pub(crate) fn set_apart(&self, partition: PartitionId) {
        self.shared.set_apart(partition);
    }

    /// The end of the remote range that a replica of a shared store was last given.
    pub(crate) fn published_end(&self, partition: PartitionId) -> Offset {
        self.publisher.published_end(partition)
    }

    /// Sets whether this log uploads a partition that no node leads yet.
    pub(crate) fn set_adopted(&self, partition: &str, is_adopted: bool) {
        self.shared.set_adopted(partition, is_adopted);
    }

    /// Uploads a snapshot of a partition's derived state, unless the store has one that reaches `end`.
    pub(crate) async fn store_state(&self, partition: PartitionId, end: Offset) -> Result<(), TierError> {
        self.submit(Job::StoreState(partition, end)).await
    }

    /// Where the stored snapshot of a partition's derived state ends.
    pub(crate) fn state_end(&self, partition: &Partition) -> Offset {
        self.archive.end(partition.name())
    }

    pub(crate) fn owner(&self) -> Owner {
        Owner { store: self.store.clone(), catalog: self.catalog.clone(), identity: self.owner }
    }

    /// Resolves when another owner has taken over the store, or the log turns out to be an old copy. While it
    /// is polled, it sends one small request every [`OWNER_CHECK_INTERVAL`](super::OWNER_CHECK_INTERVAL).
    pub async fn fenced(&self) -> TierError {
        let owner = self.owner();
        let replaced = self.on_own_threads(async move { owner.replaced().await });
        tokio::select! {
            biased;
            error = replaced => error.unwrap_or(TierError::Stopped),
            error = self.shared.outdated.wait() => error.clone(),
        }
    }

    /// Checks that no other owner has taken over the store. It does not wait for uploads.
    ///
    /// # Errors
    /// [`TierError::Fenced`], and others.
    pub async fn check_owner(&self) -> Result<(), TierError> {
        let owner = self.owner();
        self.on_own_threads(async move { owner.check().await }).await.unwrap_or(Err(TierError::Stopped))
    }

    /// Runs `work` on the tier's runtime. A connection stays on the threads that opened it, and later carries
    /// uploads.
    async fn on_own_threads<T: Send + 'static>(
        &self,
        work: impl Future<Output = T> + Send + 'static,
    ) -> Option<T> {
        self.check_process().ok()?;
        let mut task = JoinSet::new();
        task.spawn_on(work, &self.runtime);
        task.join_next().await?.ok()
    }

    /// Names the partition in which the caller records what its other partitions are. This metadata partition
    /// is then uploaded before the first records of a new partition, and a deleted partition leaves the
    /// manifest with its next upload. Only the first call counts, and none for a shared store.
    pub fn set_metadata(&self, partition: PartitionId) {
        self.shared.set_apart(*self.shared.metadata.get_or_init(|| partition));
    }

    /// Names the partitions that a start or a recovery needs, beside that of
    /// [`set_metadata`](Self::set_metadata). Their objects get spare copies. Only the first call counts.
    #[doc(hidden)]
    pub fn set_metadata_prefix(&self, prefix: &'static str) {
        self.shared.metadata_prefix.get_or_init(|| prefix);
    }

    /// Whether `store` has the newest version of the manifest that this log knows.
    ///
    /// # Errors
    /// [`StoreError`].
    #[doc(hidden)]
    pub async fn has_manifest_in(&self, store: &dyn ObjectStore) -> Result<bool, StoreError> {
        let (number, crc) = {
            let catalog = self.catalog.read();
            (catalog.number, catalog.crc)
        };
        match Stored::read(store, number).await {
            Err(TierError::Store(error)) if !error.is_unreadable() => Err(error),
            read => Ok(read.is_ok_and(|it| it.crc == crc && it.header.owner == self.owner)),
        }
    }

    /// The current counters and backlog.
    #[must_use]
    pub fn status(&self) -> TierStatus {
        self.shared.status(self.store.url(), &self.catalog, &self.config)
    }

    /// The upload backlog as a fraction of its limit. Apply backpressure to producers from 0.95: records that
    /// are not uploaded are never deleted.
    #[must_use]
    pub fn pressure(&self) -> f64 {
        self.shared.pressure(&self.config)
    }

    /// The size of the remote manifest, how commits to it fare, and the backlog of maintenance.
    #[must_use]
    pub fn manifest_status(&self) -> ManifestStatus {
        let status = self.shared.health.status(&self.catalog.read());
        let cached_bytes = self.publisher.reader.cached_bytes();
        ManifestStatus { overdue_deletions: self.deleter.overdue(), cached_bytes, ..status }
    }

    /// Permanently drops the records below `to` from the store only. [`Partition::trim`] drops them from the
    /// store and the disk. In a shared store, call this first.
    ///
    /// # Errors
    /// [`TierError`]: the records were not dropped.
    pub async fn trim(&self, partition: PartitionId, to: Offset) -> Result<(), TierError> {
        self.submit(Job::Trim(partition, to)).await
    }

    /// Sets a partition's total retention; its own settings control how much stays on disk. It takes effect
    /// within `check_interval_ms`, and is saved in the remote manifest.
    pub fn retain(&self, partition: PartitionId, retention: Retention) {
        self.shared.retain(partition, retention);
    }

    /// Has each maintenance pass ask `source` for the retention of a partition, by its name. The retention
    /// in the remote manifest, which may be outdated, then deletes nothing.
    #[doc(hidden)]
    pub fn set_retention_source(&self, source: impl Fn(&str) -> Option<Retention> + Send + Sync + 'static) {
        self.shared.set_retention_source(Box::new(source));
    }

    /// Turns a partition's key compaction in the store on or off. The setting is not saved: set it after each
    /// start. Unless the partition is also compacted on disk, the compacted records are then read from the
    /// store.
    pub fn set_compaction(&self, partition: PartitionId, compaction: Option<KeyCompaction>) {
        self.shared.set_compaction(partition, compaction);
    }

    /// Uploads all records that are flushed now, even if they are not due.
    ///
    /// # Errors
    /// [`TierError`]. [`TierError::Unread`] if some records cannot be read; all others have been uploaded.
    pub async fn flush(&self) -> Result<(), TierError> {
        self.submit(Job::Flush).await
    }

    /// As [`flush`](Self::flush), for one partition. In a shared store, any replica can upload what it knows
    /// to be committed.
    ///
    /// # Errors
    /// [`TierError`].
    pub async fn flush_partition(&self, partition: PartitionId) -> Result<(), TierError> {
        self.submit(Job::FlushPartition(partition)).await
    }

    /// Runs retention, merging, garbage collection and scrubbing now.
    ///
    /// # Errors
    /// [`TierError`].
    pub async fn run_maintenance(&self) -> Result<(), TierError> {
        self.maintain(maintenance::Job::Pass).await
    }

    /// Merges small objects into as few as the size limit allows, regardless of write amplification, and
    /// rewrites those that hold deleted records.
    ///
    /// # Errors
    /// [`TierError`]. Completed merges remain.
    pub async fn compact_objects(&self) -> Result<(), TierError> {
        self.maintain(maintenance::Job::CompactObjects).await
    }

    /// Gives each partition one object of its own: one for each 16 GiB, and another for what came after a
    /// recovery. Retention drops such an object as a whole.
    ///
    /// # Errors
    /// [`TierError`]. A later call resumes from the uploaded parts, even after a restart, unless garbage
    /// collection has removed them.
    pub async fn make_single_objects(&self) -> Result<(), TierError> {
        self.maintain(maintenance::Job::SingleObjects).await
    }

    /// The former name of [`remote_range`](Self::remote_range).
    #[must_use]
    #[deprecated(note = "use `remote_range`")]
    pub fn kept(&self, partition: PartitionId) -> Option<Range<Offset>> {
        self.remote_range(partition)
    }

    /// The former name of [`run_maintenance`](Self::run_maintenance).
    ///
    /// # Errors
    /// [`TierError`].
    #[deprecated(note = "use `run_maintenance`")]
    pub async fn tidy(&self) -> Result<(), TierError> {
        self.run_maintenance().await
    }

    /// The former name of [`compact_objects`](Self::compact_objects).
    ///
    /// # Errors
    /// [`TierError`].
    #[deprecated(note = "use `compact_objects`")]
    pub async fn pack(&self) -> Result<(), TierError> {
        self.compact_objects().await
    }

    /// A forked child lacks the threads.
    fn check_process(&self) -> Result<(), TierError> {
        if self.commands.is_inherited() { Err(TierError::Stopped) } else { Ok(()) }
    }

    async fn submit(&self, job: Job) -> Result<(), TierError> {
        self.check_process()?;
        self.commands.0.submit(job).await
    }

    async fn maintain(&self, job: maintenance::Job) -> Result<(), TierError> {
        self.check_process()?;
        self.commands.1.submit(job).await
    }
}
