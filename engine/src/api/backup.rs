//! Starts a backup, and reports its progress.

use std::io::{self, ErrorKind};
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::path::{Path, PathBuf};
use std::pin::Pin;
use std::sync::atomic::Ordering;
use std::sync::{Arc, Mutex};
use std::task::{Context, Poll};

use thalweg_io::mutex::lock;
use thalweg_io::socket::Directory;
use thalweg_io::{signals, small_file, staging};

use crate::api::guests::backup::back_up_as_guest;
use crate::api::log::Log;
use crate::api::log_ext::LogExt;
use crate::api::ticket::Ticket;
use crate::backup::{
    ALWAYS_BYTES_MAX, BackupError, BackupProgress, Job, MARKER_NAME, Marker, Status, resolve_target,
};
use crate::config::Config;
use crate::files::names::{REPAIRED_NAME, file_number};
use crate::files::store_record::{STORE_NAME, store_url};
use crate::inspect::repaired_ms;
use crate::mailbox::slot::{Slot, block_on};
use crate::scheduler::Limits;

type BackupResult = Result<BackupProgress, BackupError>;

/// A file in the data directory with the start of its last successful backup, in decimal ms.
const LAST_BACKUP_NAME: &str = "LAST-BACKUP";

/// Where a backup goes.
pub(super) enum Target {
    Path(PathBuf),
    /// A name in a directory that a guest has passed.
    Passed(Directory, PathBuf),
}

/// What backups need of a log that has locked its data directory.
pub(super) struct BackupSource {
    pub root: PathBuf,
    limits: Limits,
    running: Mutex<()>,
    /// Held while the marker is changed.
    marking: Mutex<()>,
}

impl BackupSource {
    pub(super) fn new(config: &Config) -> Arc<BackupSource> {
        let root = std::path::absolute(&config.data_dir).unwrap_or_else(|_| config.data_dir.clone());
        let limits = Limits { bytes_per_s_max: config.segment.background_bytes_per_s, ..Limits::default() };
        Arc::new(BackupSource { root, limits, running: Mutex::new(()), marking: Mutex::new(()) })
    }

    pub(super) fn load_last_backup(&self, log: &Log) {
        let stored = small_file::read(&self.root, LAST_BACKUP_NAME).unwrap_or_default();
        log.show_last_backup(String::from_utf8_lossy(&stored).trim_end().parse().unwrap_or(0));
    }

    /// Reads the backup marker, which exists only in a backup or a restored directory.
    fn marker(&self) -> io::Result<Option<Marker>> {
        match small_file::read(&self.root, MARKER_NAME) {
            Err(error) if error.kind() == ErrorKind::NotFound => Ok(None),
            read => Ok(Some(Marker::decode(&read?))),
        }
    }

    /// Changes the marker if there is one, and returns it.
    fn update_marker(&self, change: impl FnOnce(&mut Marker)) -> io::Result<Option<Marker>> {
        let _one_at_a_time = lock(&self.marking);
        let Some(before) = self.marker()? else { return Ok(None) };
        let mut marker = before.clone();
        change(&mut marker);
        if marker != before {
            small_file::replace(&self.root, MARKER_NAME, &marker.encode())?;
        }
        Ok(Some(marker))
    }

    fn repaired_ms(&self) -> Result<Option<i64>, BackupError> {
        repaired_ms(&self.root)
            .map_err(|source| BackupError::Io { path: self.root.join(REPAIRED_NAME), source })
    }

    /// Has the shard check a segment that a backup has failed on, so that it reports and repairs corruption.
    fn scrub_if_corrupt(&self, log: &Log, error: &BackupError) -> Option<()> {
        let (BackupError::Corrupt { path, .. } | BackupError::Io { path, .. }) = error else { return None };
        let (dir, name) = path.strip_prefix(&self.root).ok()?.to_str()?.split_once('/')?;
        drop(log.check_segment(dir.strip_prefix("shard-")?.parse().ok()?, file_number(name)?));
        Some(())
    }

    fn run(&self, log: &Log, target: &Target, status: Arc<Status>) -> BackupResult {
        let _one_at_a_time = self.running.lock();
        let place = match target {
            Target::Passed(directory, name) => (directory.path(), name.clone()),
            Target::Path(path) => {
                while let Some(guest) = log.guest() {
                    if status.is_cancelled.load(Ordering::Relaxed) {
                        return Err(BackupError::Cancelled);
                    } else if let Some(progress) = back_up_as_guest(guest, log, path, &status)? {
                        return Ok(progress);
                    }
                }
                resolve_target(path)?
            }
        };
        // A former guest's log has another source by now.
        let source = log.inner.backups.get().filter(|source| !std::ptr::eq(&***source, self));
        if let Some(source) = source {
            return source.run(log, target, status);
        }
        let job = log.backup_job(status);
        let own = self.update_marker(|marker| {
            if marker.restore_id == 0 {
                marker.restore_id = staging::random_id();
            }
        });
        let own = own.map_err(|source| BackupError::Io { path: self.root.join(MARKER_NAME), source })?;
        let store = store_url(&self.root)
            .map_err(|source| BackupError::Io { path: self.root.join(STORE_NAME), source })?;
        let job = Job { own: own.unwrap_or_default(), repaired_ms: self.repaired_ms()?, store, ..job };
        let ended = job.run_blocking(&self.root, place, self.limits);
        let started_ms =
            ended.inspect_err(|error| _ = self.scrub_if_corrupt(log, error))?.max(0).unsigned_abs();
        log.show_last_backup(started_ms);
        let line = format!("{started_ms}\n");
        if let Err(error) = small_file::replace(&self.root, LAST_BACKUP_NAME, line.as_bytes()) {
            tracing::warn!(%error, "could not store the time of the backup; a restart will forget it");
        }
        Ok(job.status.progress())
    }
}

/// A backup in progress: a future that can also be waited for. Dropping it cancels the backup.
///
/// ```
/// # use thalweg::*;
/// # let dir = tempfile::tempdir()?;
/// # let data = dir.path().join("data");
/// # let engine = Engine::open(Config::small(&data))?;
/// # let orders = engine.create("orders", Default::default())?;
/// let backup = engine.backup(dir.path().join("backup"));
/// orders.append_blocking("appends continue meanwhile")?;
/// backup.wait()?;
/// # Ok::<(), Box<dyn std::error::Error>>(())
/// ```
#[must_use = "dropping a backup cancels it"]
pub struct Backup {
    result: Ticket<BackupResult>,
    status: Arc<Status>,
}

impl Log {
    /// Starts to back the log up to the directory `path`, while appends continue.
    ///
    /// The backup is a data directory that shows all shards at one moment. It has every record that was
    /// acknowledged before this call, and all or nothing of each atomic append. Records that are only in an
    /// object store are not in it. It records the URL of that store, but does not own it.
    ///
    /// `path` must be absent, empty, or a backup of this log that was never opened for writing. That backup
    /// is replaced once the new one is complete. Segments are hard-linked on the log's own file system, and
    /// elsewhere copied unless the previous backup has them. A log's backups run one after another.
    ///
    /// On NFS, a crash during the replacement leaves the previous backup in `NAME.thalweg-previous`. The next
    /// backup moves it back.
    ///
    /// All new data is read back and verified, and so is a part of the previous backup's data. Corruption is
    /// never published: the backup takes the intact copy of a segment, or fails.
    /// [`restore`](crate::restore) makes a data directory from it.
    pub fn backup(&self, path: impl AsRef<Path>) -> Backup {
        let path = path.as_ref();
        self.backup_to(Target::Path(std::path::absolute(path).unwrap_or_else(|_| path.to_owned())))
    }

    pub(super) fn backup_to(&self, target: Target) -> Backup {
        let status = Arc::<Status>::default();
        let started = self.start_backup(target, status.clone());
        Backup { result: started.unwrap_or_else(|error| Ticket::ready(Err(error))), status }
    }

    /// Whether the data directory is a backup or was restored from one, which its file `BACKUP` shows. Such a
    /// log must not use the original's object store, which cannot tell the two apart.
    #[must_use]
    pub fn is_from_backup(&self) -> bool {
        self.restored_directory().is_some()
    }

    fn show_last_backup(&self, started_ms: u64) {
        self.links().iter().for_each(|link| link.mailbox.last_backup_ms.store(started_ms, Ordering::Relaxed));
    }

    pub(super) fn backup_job(&self, status: Arc<Status>) -> Job {
        let mailboxes = self.links().iter().map(|link| Arc::clone(&link.mailbox)).collect();
        let (identity, own) = (self.identity(), Marker::default());
        Job {
            mailboxes,
            identity,
            own,
            repaired_ms: None,
            store: None,
            recheck_bytes_max: ALWAYS_BYTES_MAX,
            status,
        }
    }

    fn start_backup(&self, target: Target, status: Arc<Status>) -> Result<Ticket<BackupResult>, BackupError> {
        self.check_process()?;
        let source = self.inner.backups.get().ok_or(BackupError::Unsupported)?.clone();
        let (Target::Path(path) | Target::Passed(_, path)) = &target;
        let (log, path, slot) = (self.clone(), path.clone(), Arc::new(Slot::new()));
        let io = {
            let path = path.clone();
            |source| BackupError::Io { path, source }
        };
        let ticket = Ticket::sent_in_parts(&self.links()[0].mailbox, slot.clone(), Vec::new());
        let run = move || {
            // A cluster's transactions wait while its backup begins.
            log.yield_to_shards();
            let result = catch_unwind(AssertUnwindSafe(|| source.run(&log, &target, status)));
            let panicked = |_| Err(BackupError::Io { path, source: io::Error::other("the backup panicked") });
            slot.fill(result.unwrap_or_else(panicked));
        };
        let builder = std::thread::Builder::new().name("thalweg-backup".to_owned());
        signals::blocked(|| builder.spawn(run)).map_err(io)?;
        Ok(ticket)
    }
}

impl Backup {
    /// The backup's progress so far.
    #[must_use]
    pub fn progress(&self) -> BackupProgress {
        self.status.progress()
    }

    /// Whether the result is ready.
    #[must_use]
    pub fn is_ready(&self) -> bool {
        self.result.is_ready()
    }

    /// Cancels the backup. Unless it completes first, it removes what it has written, and then resolves to
    /// [`BackupError::Cancelled`].
    pub fn cancel(&self) {
        self.status.is_cancelled.store(true, Ordering::Relaxed);
    }

    /// Blocks until the backup is complete and durable.
    ///
    /// # Errors
    /// [`BackupError`]. The thread of an [`OwnedShard`](crate::OwnedShard) must keep turning instead.
    pub fn wait(self) -> Result<BackupProgress, BackupError> {
        block_on(self)
    }
}

impl Future for Backup {
    type Output = Result<BackupProgress, BackupError>;

    fn poll(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<Self::Output> {
        Pin::new(&mut self.result).poll(context)
    }
}

impl Drop for Backup {
    fn drop(&mut self) {
        self.cancel();
    }
}

impl std::fmt::Debug for Backup {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Backup").field("progress", &self.progress()).finish_non_exhaustive()
    }
}

/// What the components on a [`Log`] need to know about a restore of its directory.
pub trait RestoreExt {
    /// The data directory, if it comes from a backup.
    #[must_use]
    fn restored_directory(&self) -> Option<&Path>;

    /// Whether the directory was restored, and the component `name` has not
    /// [dealt with that](Self::set_restore_handled) yet.
    ///
    /// # Errors
    /// An I/O error.
    fn has_unhandled_restore(&self, name: &str) -> io::Result<bool>;

    /// When the backup that the directory was restored from started, ms since the Unix epoch; 0 if unknown.
    #[must_use]
    fn restored_from_ms(&self) -> Option<i64>;

    /// Whether the directory was restored from a backup of release 0.1.2, whose marker records nothing.
    ///
    /// # Errors
    /// An I/O error.
    fn is_from_undated_backup(&self) -> io::Result<bool>;

    /// Records durably that the component `name` has dealt with the restore. A later restore does not inherit
    /// this record.
    ///
    /// # Errors
    /// An I/O error.
    fn set_restore_handled(&self, name: &str) -> io::Result<()>;
}

impl RestoreExt for Log {
    fn restored_directory(&self) -> Option<&Path> {
        Some(self.inner.backups.get()?.root.as_path()).filter(|root| small_file::exists(root, MARKER_NAME))
    }

    fn has_unhandled_restore(&self, name: &str) -> io::Result<bool> {
        let marker = self.inner.backups.get().map_or(Ok(None), |source| source.marker())?;
        Ok(marker.is_some_and(|it| !it.handled_by.contains(&name.escape_debug().to_string())))
    }

    fn restored_from_ms(&self) -> Option<i64> {
        Some(self.inner.backups.get()?.marker().ok()??.started_ms)
    }

    fn is_from_undated_backup(&self) -> io::Result<bool> {
        let marker = self.inner.backups.get().map_or(Ok(None), |source| source.marker())?;
        Ok(marker.is_some_and(|it| it.started_ms == 0))
    }

    fn set_restore_handled(&self, name: &str) -> io::Result<()> {
        let Some(source) = self.inner.backups.get() else { return Ok(()) };
        source.update_marker(|marker| marker.handled_by.push(name.escape_debug().to_string())).map(drop)
    }
}
