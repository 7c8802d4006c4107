//! The handle of a read-only view of a log.

use std::path::Path;
use std::sync::{Arc, PoisonError};

use thalweg_io::fork::ProcessLocal;

use super::AttachError;
use super::checkpoint::{Checkpoint, Checksum, Discontinuity};
use super::directory::DataDirectory;
use super::running::Running;
use super::server::{Described, Server};
use crate::api::archive::{OpenArchive, cover, default_archive, probe};
use crate::api::lookup::PartitionError;
use crate::api::partition::Partition;
use crate::api::reader::tombstones::Tombstones;
use crate::config::Config;
use crate::ids::{Offset, PartitionId};
use crate::mailbox::query::PartitionInfo;
use crate::mailbox::slot::block_on;
use crate::manifest::HistoryPoint;
use crate::metrics::ShardStats;
use crate::recovery::live::UpdateError;
use crate::recovery::open::{OpenError, check_fixed};

/// How many partitions of a list ask tiered storage for their start at once.
const STARTS_AT_ONCE: usize = 256;

/// A read-only view of a log from any process, whether the log's writer runs, has stopped or restarts. It
/// takes no lock and writes nothing, so a writer never waits for it. Cheap to clone.
///
/// Its partitions are ordinary [`Partition`]s that refuse appends and changes. They show only records that
/// recovery keeps. A lookup or a new reader finds the view at most 100 ms old, and [`refresh`](Self::refresh)
/// removes that lag. The writer wakes a reader that waits at the end of a partition. All the view's shards
/// move together, so at any moment it has all parts of an atomic append or none. A partition ends where the
/// view does, also for a reader from `Latest`, and its [`Watermarks`](crate::detail::Watermarks) move only
/// with the view.
///
/// A process has one view of each log, which its `LogView`s and [`SharedReader`](crate::SharedReader)s share.
/// The view reads each WAL once, and from then on only what is new. To read tiered storage too, open it with
/// `thalweg_remote::open_view`. Otherwise a read that may need the store fails with
/// [`FetchError::NotOnDisk`](crate::FetchError::NotOnDisk).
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
            default_archive().map_or(Ok(()), |open| view.set_archive(open, false))?;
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
    /// runs, if it has lost records before the reader's position.
    #[must_use]
    pub fn identity(&self) -> u128 {
        self.running.directory.superblock.directory
    }

    /// The number of shards.
    #[must_use]
    pub fn shards(&self) -> usize {
        self.running.directory.superblock.shards.into()
    }

    /// Updates the view with all records that were acknowledged before the call. If the writer was killed or
    /// is in another IPC namespace, this waits until the last commit is proven durable.
    ///
    /// # Errors
    /// [`AttachError`], unless at least one shard can be read. [`AttachError::Replaced`] is final: open a new
    /// view.
    pub fn refresh(&self) -> Result<(), AttachError> {
        self.ask(Server::refresh_with_archive)
    }

    /// Refreshes the view, and lists its partitions at that one moment, sorted by name. A replica's end
    /// includes records that may still be truncated.
    ///
    /// # Errors
    /// As [`refresh`](Self::refresh); [`AttachError::Open`] if any shard cannot be read;
    /// [`AttachError::Fetch`] if the store fails, which knows where the tiered partitions start.
    pub fn partitions(&self) -> Result<Vec<PartitionInfo>, AttachError> {
        let (partitions, failure) = self.readable_partitions()?;
        failure.map_or(Ok(partitions), Err)
    }

    /// As [`partitions`](Self::partitions), without the shards that cannot be read. If there is one, the list
    /// is incomplete, and comes with that shard's error. If the store fails, the list comes with that error,
    /// and tiered partitions may start earlier than it says.
    ///
    /// # Errors
    /// As [`refresh`](Self::refresh).
    pub fn readable_partitions(&self) -> Result<(Vec<PartitionInfo>, Option<AttachError>), AttachError> {
        let (mut partitions, failure) = self.local_partitions()?;
        let links = self.ask(|server| Ok(server.links()))?;
        let covered = partitions.chunks_mut(STARTS_AT_ONCE).try_for_each(|some| {
            let ask = |info: &PartitionInfo| probe(&links[info.id.0 as usize % links.len()], info);
            let asked = Vec::from_iter(some.iter().map(ask));
            some.iter_mut().zip(asked).try_for_each(|(info, probed)| {
                cover(info, block_on(probed))
                    .map_err(|source| PartitionError { partition: info.name[..].into(), source }.into())
            })
        });
        Ok((partitions, failure.or(covered.err())))
    }

    /// Refreshes the view, and describes the partition `name`, which may be a replica.
    ///
    /// # Errors
    /// As [`refresh`](Self::refresh); [`AttachError::NoSuchPartition`]; a shard's error if it hides the
    /// partition or its end; [`AttachError::Fetch`] if the store fails, which knows where it starts.
    pub fn describe(&self, name: &str) -> Result<PartitionInfo, AttachError> {
        self.refresh()?;
        let (mut info, partition) = self.find_whole(name)?;
        let probed = block_on(probe(&partition.link, &info));
        cover(&mut info, probed).map_err(|error| partition.named(error))?;
        Ok(info)
    }

    fn find_whole(&self, name: &str) -> Result<(PartitionInfo, Partition), AttachError> {
        let Described { info, partition, shortfall, .. } = self.find(name, None)?;
        match shortfall {
            Some(error) => Err(partition.named(error).into()),
            None => Ok((info, partition)),
        }
    }

    /// Opens the view that a forked child uses in place of this one.
    pub(super) fn reopen(&self) -> Result<LogView, AttachError> {
        let view = LogView::open(&self.running.directory.root)?;
        // The thread that held the lock at the fork does not exist here.
        if let Some(open) = self.running.open_archive.try_lock().ok().and_then(|open| open.clone()) {
            view.set_archive(&open, false)?;
        }
        Ok(view)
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

/// The internal methods of a [`LogView`].
pub trait ViewExt {
    /// As [`LogView::open`], for a program that reads few of the existing records. If the process has no view
    /// of the log yet, the new one does not copy the WAL into its cache.
    fn open_for_few_reads(data_dir: &Path) -> Result<LogView, AttachError>;

    /// Lets the process's view of the log read tiered storage. It keeps an archive that it has, unless
    /// `replaces`.
    fn set_archive(&self, open: &OpenArchive, replaces: bool) -> Result<(), AttachError>;

    /// As [`LogView::readable_partitions`], without asking tiered storage where they start.
    fn local_partitions(&self) -> Result<(Vec<PartitionInfo>, Option<AttachError>), AttachError>;

    /// As [`LogView::describe`], without asking tiered storage where it starts.
    fn describe_local(&self, name: &str) -> Result<PartitionInfo, AttachError>;

    /// Fails if these settings conflict with those fixed in the directory, as a writer's open would.
    fn check_config(&self, config: &Config) -> Result<(), OpenError>;

    /// The point in the log's history at which a partition had its records before `end`. The view must have
    /// them. A reader stores it with its position, for [`check_position`](Self::check_position).
    fn history_point(&self, partition: PartitionId, end: Offset) -> Result<HistoryPoint, AttachError>;

    /// Refreshes the view, and checks that the partition `name` continues from a stored position, whose
    /// witness has this `checksum`. Returns the rule for the reads from there.
    fn check_position(
        &self,
        name: &str,
        stored: &mut Checkpoint,
        checksum: Checksum,
    ) -> Result<Result<Tombstones, Discontinuity>, AttachError>;
}

impl ViewExt for LogView {
    fn open_for_few_reads(data_dir: &Path) -> Result<LogView, AttachError> {
        let unread = Running::get(DataDirectory::open(data_dir)?)?;
        Running::ask(&unread, Server::skip_caching_first_pass)?;
        LogView::open(data_dir)
    }

    fn set_archive(&self, open: &OpenArchive, replaces: bool) -> Result<(), AttachError> {
        let mut own = self.running.open_archive.lock().unwrap_or_else(PoisonError::into_inner);
        if own.is_none() || replaces {
            let archive = open(&self.running.directory.root, self.identity());
            Running::ask(&self.running, move |server| server.set_archive(&archive))?;
            *own = Some(open.clone());
        }
        Ok(())
    }

    fn local_partitions(&self) -> Result<(Vec<PartitionInfo>, Option<AttachError>), AttachError> {
        let list = |server: &mut Server| {
            server.refresh_with_archive().map(|()| (server.partitions(), server.check_whole()))
        };
        let (partitions, whole) = self.ask(list)?;
        Ok((partitions, whole.err().map(|error| self.explain(error))))
    }

    fn describe_local(&self, name: &str) -> Result<PartitionInfo, AttachError> {
        self.ask(Server::refresh)?;
        Ok(self.find_whole(name)?.0)
    }

    fn check_config(&self, config: &Config) -> Result<(), OpenError> {
        check_fixed(config, &self.running.directory.superblock)
    }

    fn history_point(&self, partition: PartitionId, end: Offset) -> Result<HistoryPoint, AttachError> {
        self.ask(move |server| server.history_point(partition, end))
    }

    fn check_position(
        &self,
        name: &str,
        stored: &mut Checkpoint,
        checksum: Checksum,
    ) -> Result<Result<Tombstones, Discontinuity>, AttachError> {
        self.ask(Server::refresh)?;
        stored.check(self, &self.find_readable(name, None)?, checksum)
    }
}
