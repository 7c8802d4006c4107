//! The handle of a read-only view of a log.

use std::path::Path;
use std::sync::Arc;

use thalweg_io::fork::ProcessLocal;

use super::AttachError;
use super::directory::DataDirectory;
use super::running::Running;
use super::server::{Described, Server};
use crate::api::partition::Partition;
use crate::config::Config;
use crate::ids::{Offset, PartitionId};
use crate::mailbox::query::PartitionInfo;
use crate::manifest::HistoryPoint;
use crate::metrics::ShardStats;
use crate::recovery::live::UpdateError;
use crate::recovery::open::{OpenError, check_fixed};

/// A read-only view of a log from any process, whether the log's writer runs, has stopped or restarts. It
/// takes no lock and writes nothing, so a writer never waits for it. Cheap to clone.
///
/// Its partitions are ordinary [`Partition`]s that refuse appends and changes. They show only records that
/// recovery keeps. A lookup or a new reader finds the view at most 100 ms old, and a reader that waits at the
/// end of a partition lets it poll as often. [`refresh`](Self::refresh) removes that lag. All its shards move
/// together, so at any moment it has all parts of an atomic append or none. A partition ends where the view
/// does, also for a reader from `Latest`, and its [`Watermarks`](crate::Watermarks) move only with the view.
///
/// A process has one view of each log, which its `LogView`s and [`SharedReader`](crate::SharedReader)s share.
/// The view reads each WAL once, and from then on only what is new. A read that may need tiered storage fails
/// with [`FetchError::NotOnDisk`](crate::FetchError::NotOnDisk).
///
/// If a shard is corrupt or unreadable, the view serves the others. Whatever needs that shard fails with its
/// error: its partitions, the list of all partitions, and the lookup of a name that is not found. A partition
/// of another shard is served up to the first atomic append that only that shard can prove complete. If it
/// has more records, its readers then fail instead of ending.
///
/// Keep a `LogView` while you read its partitions: their readers end when the last one is dropped. A forked
/// child has to open its own.
///
/// ```
/// # let dir = tempfile::tempdir().unwrap();
/// # let engine = thalweg::Engine::open(thalweg::Config::small(dir.path()))?;
/// # engine.create("orders", Default::default())?.append("first").wait()?;
/// use thalweg::{LogView, ReadFrom};
///
/// let view = LogView::open(dir.path())?;
/// for info in view.partitions()? {
///     println!("{} has the offsets {}..{}", info.name, info.log_start, info.flushed);
///     for record in view.partition(&info.name)?.read(ReadFrom::Earliest).to_end().records() {
///         println!("{:?}", record?);
///     }
/// }
/// # Ok::<(), Box<dyn std::error::Error>>(())
/// ```
#[derive(Clone)]
pub struct LogView {
    pub(super) running: Arc<ProcessLocal<Running>>,
}

impl LogView {
    /// Opens the log in `data_dir`, with all records that were acknowledged before the call.
    ///
    /// # Errors
    /// [`AttachError`].
    pub fn open(data_dir: impl AsRef<Path>) -> Result<LogView, AttachError> {
        let open = || {
            let view = LogView { running: Running::get(DataDirectory::open(data_dir.as_ref())?)? };
            view.refresh().inspect_err(|_| Running::forget(&view.running))?;
            Ok(view)
        };
        match open() {
            // The view was of a log that this directory held before.
            Err(AttachError::Replaced(_)) => open(),
            opened => opened,
        }
    }

    /// As [`Log::identity`](crate::Log::identity). A backup has the identity of its log. An open view fails
    /// with `Replaced` after a restore. A [`NamedReader`](crate::NamedReader) also notices one between two
    /// runs.
    #[must_use]
    pub fn identity(&self) -> u128 {
        self.running.directory.superblock.directory
    }

    /// The number of shards.
    #[must_use]
    pub fn shards(&self) -> usize {
        self.running.directory.superblock.shards.into()
    }

    /// Fails if these settings conflict with those fixed in the directory, as a writer's open would.
    #[doc(hidden)]
    pub fn check_config(&self, config: &Config) -> Result<(), OpenError> {
        check_fixed(config, &self.running.directory.superblock)
    }

    /// Updates the view with all records that were acknowledged before the call. Unless the writer shares its
    /// tail, this waits until the last commit is proven durable.
    ///
    /// # Errors
    /// [`AttachError`], unless at least one shard can be read. [`AttachError::Replaced`] is final: open a new
    /// view.
    pub fn refresh(&self) -> Result<(), AttachError> {
        self.ask(Server::refresh)
    }

    /// Refreshes the view, and lists its partitions at that one moment, sorted by name. A replica's end
    /// includes records that may still be truncated.
    ///
    /// # Errors
    /// As [`refresh`](Self::refresh); [`AttachError::Open`] if any shard cannot be read.
    pub fn partitions(&self) -> Result<Vec<PartitionInfo>, AttachError> {
        let (partitions, failure) = self.readable_partitions()?;
        failure.map_or(Ok(partitions), Err)
    }

    /// As [`partitions`](Self::partitions), without the shards that cannot be read. If there is one, the list
    /// is incomplete, and comes with that shard's error.
    ///
    /// # Errors
    /// As [`refresh`](Self::refresh).
    pub fn readable_partitions(&self) -> Result<(Vec<PartitionInfo>, Option<AttachError>), AttachError> {
        let list =
            |server: &mut Server| server.refresh().map(|()| (server.partitions(), server.check_whole()));
        let (partitions, whole) = self.ask(list)?;
        Ok((partitions, whole.err().map(|error| self.explain(error))))
    }

    /// Refreshes the view, and describes the partition `name`, which may be a replica.
    ///
    /// # Errors
    /// As [`refresh`](Self::refresh); [`AttachError::NoSuchPartition`]; a shard's error if it hides the
    /// partition or its end.
    pub fn describe(&self, name: &str) -> Result<PartitionInfo, AttachError> {
        self.refresh()?;
        let Described { info, partition, shortfall, .. } = self.find(name, None)?;
        shortfall.map_or(Ok(info), |error| Err(partition.named(error).into()))
    }

    /// The partition `name`. The view is refreshed only if it is stale, or does not know that name.
    ///
    /// # Errors
    /// As [`describe`](Self::describe); [`AttachError::Replica`].
    pub fn partition(&self, name: &str) -> Result<Partition, AttachError> {
        self.ask(Server::refresh_if_stale)?;
        let found = match self.find_readable(name, None) {
            Err(AttachError::NoSuchPartition(_) | AttachError::Open(_)) => {
                self.refresh().and_then(|()| self.find_readable(name, None))
            }
            found => found,
        };
        Ok(found?.partition)
    }

    /// Refreshes the view, and gives the sizes of a shard; none if there is no such shard. Counters and
    /// latencies are those of the view, not of a writer.
    ///
    /// # Errors
    /// As [`refresh`](Self::refresh).
    pub fn stats(&self, shard: usize) -> Result<Option<ShardStats>, AttachError> {
        self.ask(move |server| server.refresh().and_then(|()| server.stats(shard)))
    }

    /// The point in the log's history at which a partition had its records before `end`. The view must have
    /// them. A reader stores it with its position, for [`was_rolled_back`](Self::was_rolled_back).
    #[doc(hidden)]
    pub fn history_point(&self, partition: PartitionId, end: Offset) -> Result<HistoryPoint, AttachError> {
        self.ask(move |server| server.history_point(partition, end))
    }

    /// Whether the log has returned to a state before `point`, and was opened for writing since.
    #[doc(hidden)]
    pub fn was_rolled_back(&self, partition: PartitionId, point: HistoryPoint) -> Result<bool, AttachError> {
        self.ask(move |server| Ok(server.history(partition).has_replaced(point)))
    }

    pub(super) fn find(&self, name: &str, id: Option<PartitionId>) -> Result<Described, AttachError> {
        let owned = name.to_owned();
        let found = self.ask(move |server| match server.find(&owned, id) {
            // It may be on a shard that cannot be read.
            None => server.check_whole().map(|()| None),
            found => Ok(found),
        })?;
        found.ok_or_else(|| AttachError::NoSuchPartition(name.to_owned()))
    }

    pub(super) fn find_readable(
        &self,
        name: &str,
        id: Option<PartitionId>,
    ) -> Result<Described, AttachError> {
        let found = self.find(name, id)?;
        if found.is_replica { Err(AttachError::Replica(name.to_owned())) } else { Ok(found) }
    }

    pub(super) fn ask<T: Send + 'static>(
        &self,
        job: impl FnOnce(&mut Server) -> Result<T, UpdateError> + Send + 'static,
    ) -> Result<T, AttachError> {
        Running::ask(&self.running, job)?.map_err(|error| self.explain(error))
    }

    fn explain(&self, error: UpdateError) -> AttachError {
        match error {
            UpdateError::Replaced => self.replaced(),
            UpdateError::Failed(error) => error.into(),
        }
    }

    pub(super) fn replaced(&self) -> AttachError {
        AttachError::Replaced(self.running.directory.root.clone())
    }
}

impl std::fmt::Debug for LogView {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        write!(f, "LogView({:?})", self.running.directory.root)
    }
}
