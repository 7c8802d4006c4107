//! The history of an open log: started beside it, asked things, and stopped.

use std::ops::Range;
use std::sync::Arc;
use std::time::Duration;

use thalweg::{Log, Offset, PartitionId, Retention};
use tokio::runtime::{Builder, Handle, Runtime};
use tokio::sync::{mpsc, oneshot};
use tokio::task::JoinSet;

use super::config::{TierConfig, TierConfigError};
use super::error::TierError;
use super::manifest::lease::{LeaseTerms, UploadLease};
use super::manifest::log::{ManifestLog, SharedCatalog};
use super::read::quota::ReadQuota;
use super::read::reader::Reader;
use super::status::{Shared, TierStatus};
use super::upload::backlog::keep_measuring;
use super::worker::{Command, Job, Worker};
use crate::store::ObjectStore;

/// Commands that may wait for the worker.
const COMMANDS_MAX: usize = 64;
/// Threads that gather, check and send: never a shard's.
const THREADS: usize = 2;

/// Why the history of a log did not start.
#[derive(Debug, thiserror::Error)]
pub enum StartError {
    /// A setting can't work.
    #[error(transparent)]
    Config(#[from] TierConfigError),
    /// Its catalog can't be had.
    #[error(transparent)]
    Tier(#[from] TierError),
    /// No threads.
    #[error("threads for uploads: {0}")]
    Threads(std::io::Error),
}

/// Keeps the history of a log's `tiered` partitions in an object store, and gives it back to readers.
///
/// Threads of its own do all of it. Dropping it stops uploads and reads of what is no longer on disk; close
/// the log after it.
pub struct Tier {
    store: Arc<dyn ObjectStore>,
    catalog: SharedCatalog,
    config: TierConfig,
    shared: Arc<Shared>,
    commands: mpsc::Sender<Command>,
    /// What works for it, until it is dropped.
    _tasks: JoinSet<()>,
    /// Those that it has of its own.
    _threads: Option<Threads>,
}

impl Tier {
    /// Loads the catalog, tells the log what is kept, and starts to upload. `copy` takes a copy of the
    /// catalog: a [folder on the log's own disk](crate::store::Folder::open_journaled), so that it opens when
    /// the store is out of reach. `takes_over`: also if another data directory has kept its history there so
    /// far.
    ///
    /// # Errors
    /// [`StartError`].
    pub fn start(
        log: &Log,
        store: Arc<dyn ObjectStore>,
        copy: Arc<dyn ObjectStore>,
        config: TierConfig,
        takes_over: bool,
    ) -> Result<Tier, StartError> {
        Tier::on_threads(log, Tier::begin(log.clone(), store, copy, config, takes_over, None))
    }

    /// As [`start`](Self::start), but the history goes on only under a lease. Until that is had, records wait
    /// on disk as they do for a store that is away; readers need none.
    ///
    /// # Errors
    /// [`StartError`].
    pub fn start_leased(
        log: &Log,
        store: Arc<dyn ObjectStore>,
        copy: Arc<dyn ObjectStore>,
        config: TierConfig,
        terms: LeaseTerms,
    ) -> Result<Tier, StartError> {
        Tier::on_threads(log, Tier::begin(log.clone(), store, copy, config, false, Some(terms)))
    }

    fn on_threads(
        log: &Log,
        starting: impl Future<Output = Result<Tier, StartError>> + Send + 'static,
    ) -> Result<Tier, StartError> {
        let shards = log.clone();
        let runtime = Builder::new_multi_thread()
            .worker_threads(THREADS)
            .thread_name("thalweg-tier")
            .on_thread_start(move || shards.step_back())
            .enable_all()
            .build()
            .map_err(StartError::Threads)?;
        let (runtime, threads) = (runtime.handle().clone(), Threads(Some(runtime)));
        Ok(Tier { _threads: Some(threads), ..run_on(&runtime, starting)? })
    }

    /// As [`start`](Self::start), in the tokio runtime that the caller is in, and by its clock. Reads of what
    /// is no longer on disk go on there until it ends.
    ///
    /// # Errors
    /// [`StartError`].
    pub async fn start_within(
        log: &Log,
        store: Arc<dyn ObjectStore>,
        copy: Arc<dyn ObjectStore>,
        config: TierConfig,
        takes_over: bool,
    ) -> Result<Tier, StartError> {
        Tier::begin(log.clone(), store, copy, config, takes_over, None).await
    }

    async fn begin(
        log: Log,
        store: Arc<dyn ObjectStore>,
        copy: Arc<dyn ObjectStore>,
        config: TierConfig,
        takes_over: bool,
        terms: Option<LeaseTerms>,
    ) -> Result<Tier, StartError> {
        config.validate()?;
        let mut manifest = ManifestLog::open(store.clone(), copy, log.identity(), takes_over).await?;
        manifest.lease =
            terms.map(|terms| UploadLease::new(terms, store.url(), log.identity(), log.shards()));
        let catalog = manifest.catalog().clone();
        let shared = Arc::new(Shared::default());
        let read_bytes_per_s = config.read_bytes_per_core_s.saturating_mul(log.spare_cores() as u64);
        let quota = ReadQuota::new(read_bytes_per_s, shared.clone());
        let reader =
            Reader::new(Handle::current(), store.clone(), catalog.clone(), config.cache_bytes, quota);
        let (commands, taken) = mpsc::channel(COMMANDS_MAX);
        let mut worker =
            Worker::new(log.clone(), store.clone(), manifest, reader, config.clone(), shared.clone(), taken);
        worker.begin(takes_over).await?;
        let mut tasks = JoinSet::new();
        tasks.spawn(keep_measuring(log.clone(), shared.clone()));
        tasks.spawn(worker.run());
        Ok(Tier { store, catalog, config, shared, commands, _tasks: tasks, _threads: None })
    }

    /// How it is doing.
    #[must_use]
    pub fn status(&self) -> TierStatus {
        self.shared.status(self.store.url(), &self.catalog, &self.config)
    }

    /// How much of the backlog that is allowed there is: 1.0 is all of it. From 0.95 on producers should be
    /// slowed; nothing that is on disk only is ever dropped.
    #[must_use]
    pub fn pressure(&self) -> f64 {
        self.shared.pressure(&self.config)
    }

    /// The offsets that the store has of a partition.
    #[must_use]
    pub fn remote_range(&self, partition: PartitionId) -> Option<Range<Offset>> {
        self.catalog.read().of_id(partition).map(|kept| kept.meta.start..kept.end())
    }

    /// The catalog as it is at the moment, to be looked at.
    #[must_use]
    pub fn catalog(&self) -> super::manifest::catalog::Catalog {
        self.catalog.read().clone()
    }

    /// Drops records below `to` from the history, for good. The caller trims the partition too.
    ///
    /// # Errors
    /// [`TierError`]: they are still there.
    pub async fn trim(&self, partition: PartitionId, to: Offset) -> Result<(), TierError> {
        self.submit(Job::Trim(partition, to)).await
    }

    /// Says how much of a partition is kept in all: its own settings say how much of that stays on disk. Acts
    /// within `check_interval_ms`, and is remembered with the history.
    pub fn retain(&self, partition: PartitionId, retention: Retention) {
        self.shared.retain(partition, retention);
    }

    /// Uploads all that is flushed by now, however little it is.
    ///
    /// # Errors
    /// [`TierError`]. [`TierError::Unread`] if some of it can't be read: the rest has been uploaded.
    pub async fn flush(&self) -> Result<(), TierError> {
        self.submit(Job::Flush).await
    }

    /// Lets retention, merging and clearing up look for work now.
    ///
    /// # Errors
    /// [`TierError`].
    pub async fn run_maintenance(&self) -> Result<(), TierError> {
        self.submit(Job::Maintenance).await
    }

    /// Merges small objects into as few as their largest size allows, whatever that costs.
    ///
    /// # Errors
    /// [`TierError`]. What was merged so far stays so.
    pub async fn compact_objects(&self) -> Result<(), TierError> {
        self.submit(Job::CompactObjects).await
    }

    /// Gives each partition one object of its own: one for each 16 GiB, and another for what came after a
    /// recovery. Retention drops such an object as a whole. Uploads wait meanwhile.
    ///
    /// # Errors
    /// [`TierError`]. Asked again, also after a restart, it goes on with the parts that were sent, unless
    /// clearing up has come in between.
    pub async fn make_single_objects(&self) -> Result<(), TierError> {
        self.submit(Job::SingleObjects).await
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

    async fn submit(&self, job: Job) -> Result<(), TierError> {
        let (reply, replied) = oneshot::channel();
        let sent = self.commands.send(Command { job, reply }).await;
        match (sent, replied.await) {
            (Ok(()), Ok(done)) => done,
            _ => Err(TierError::Stopped),
        }
    }
}

/// Ends when it is dropped, whatever the threads do. An upload that ends in the middle leaves an object that
/// nobody refers to.
struct Threads(Option<Runtime>);

impl Drop for Threads {
    fn drop(&mut self) {
        match self.0.take() {
            // Who drops it in a runtime of his own may not wait there.
            Some(runtime) if Handle::try_current().is_ok() => runtime.shutdown_background(),
            Some(runtime) => runtime.shutdown_timeout(Duration::from_secs(1)),
            None => {}
        }
    }
}

/// Starts it on its threads and waits for that, whether the caller is in a runtime of his own or not.
fn run_on(
    runtime: &Handle,
    starting: impl Future<Output = Result<Tier, StartError>> + Send + 'static,
) -> Result<Tier, StartError> {
    let (done, reply) = std::sync::mpsc::channel();
    runtime.spawn(async move { done.send(starting.await) });
    reply.recv().unwrap_or(Err(StartError::Tier(TierError::Stopped)))
}
