//! The public handle, which controls and stops tiered storage for one log.

mod closing;
mod completeness;
mod contents;
mod embedded;
mod ext;
mod release;
mod stall;
mod start;

use std::sync::{Arc, Weak};

use thalweg::{Offset, Partition, PartitionId, Retention};
use thalweg_io::fork::ProcessLocal;
use tokio::runtime::Handle;
use tokio::task::JoinSet;

pub(crate) use self::closing::{NOTE_NAME as GARBAGE_NAME, Run};
pub(crate) use self::embedded::{check_owner, close_embedded, embed, embedded_status, stop_embedded};
pub use self::embedded::{maintain, upload};
pub use self::ext::TierExt;
pub use self::start::{Ownership, StartError, open_tier};
use super::commands::{Job, Submitter};
use super::committer::Manifest;
use super::config::{KeyCompaction, TierConfig};
use super::error::TierError;
use super::maintenance::task as maintenance;
use super::manifest::index::Index;
use super::manifest::root::SharedCatalog;
use super::owner::Owner;
use super::panics::catch_panic;
use super::ranges::Publisher;
use super::state::Archive;
use super::status::{Shared, TierStatus};
use crate::reservation::Reservation;
use crate::store::{Deleter, ObjectStore};
use crate::threads::Threads;

/// Uploads a log's `tiered` partitions to an object store, and serves reads from there.
///
/// Most programs call [`open`](crate::open) instead, which does this for them, and bounds the backlog.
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

    /// The current counters and backlog.
    #[must_use]
    pub fn status(&self) -> TierStatus {
        self.shared.status(&self.catalog, &self.config)
    }

    /// Permanently drops the records below `to` from the store only, and waits for that. [`Partition::trim`]
    /// drops them from the disk at once, and from the store with the next upload.
    ///
    /// # Errors
    /// [`TierError`]: the records were not dropped.
    pub async fn trim(&self, partition: PartitionId, to: Offset) -> Result<(), TierError> {
        self.submit(Job::Trim(partition, to)).await
    }

    /// Sets a partition's total retention, in place of its `store_retention`. It takes effect
    /// within `check_interval_ms`, and is saved in the remote manifest.
    pub fn retain(&self, partition: PartitionId, retention: Retention) {
        self.shared.retain(partition, retention);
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

    /// Gives each partition one object of its own: one for each 16 GiB unpacked, and another for what came
    /// after a recovery. Retention drops such an object as a whole.
    ///
    /// # Errors
    /// [`TierError`]. A later call resumes from the uploaded parts, even after a restart, unless garbage
    /// collection has removed them.
    pub async fn make_single_objects(&self) -> Result<(), TierError> {
        self.maintain(maintenance::Job::SingleObjects).await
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
