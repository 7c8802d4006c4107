//! Starts a backup, and follows it.

use std::io;
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::path::{Path, PathBuf};
use std::pin::Pin;
use std::sync::atomic::Ordering;
use std::sync::{Arc, Mutex};
use std::task::{Context, Poll};

use thalweg_io::{signals, small_file};

use crate::api::log::Log;
use crate::api::ticket::Ticket;
use crate::backup::{BackupError, BackupProgress, Job, MARKER_NAME, Status};
use crate::config::Config;
use crate::mailbox::slot::{Slot, block_on};
use crate::scheduler::Limits;

type BackupResult = Result<BackupProgress, BackupError>;

/// What backups need of a log that has locked its data directory.
pub(super) struct BackupSource {
    root: PathBuf,
    limits: Limits,
    running: Mutex<()>,
}

impl BackupSource {
    pub(super) fn new(config: &Config) -> Arc<BackupSource> {
        let root = std::path::absolute(&config.data_dir).unwrap_or_else(|_| config.data_dir.clone());
        let limits = Limits { bytes_per_s_max: config.segment.background_bytes_per_s, ..Limits::default() };
        Arc::new(BackupSource { root, limits, running: Mutex::new(()) })
    }
}

/// A backup in progress: a future that can also be waited for. Dropping it cancels the backup.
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
    /// object store are not in it.
    ///
    /// `path` must be absent, empty, or a backup of this log that was never opened for writing. That backup
    /// is replaced once the new one is complete. Segments are hard-linked on the log's own file system, and
    /// elsewhere copied unless the previous backup has them. A log's backups run one after another.
    pub fn backup(&self, path: impl AsRef<Path>) -> Backup {
        let status = Arc::<Status>::default();
        let started = self.start_backup(path.as_ref(), status.clone());
        Backup { result: started.unwrap_or_else(|error| Ticket::ready(Err(error))), status }
    }

    /// Whether the data directory is a backup or was restored from one, which its file `BACKUP` shows. Such a
    /// log must not use the original's object store, which cannot tell the two apart.
    #[must_use]
    pub fn is_from_backup(&self) -> bool {
        self.restored_directory().is_some()
    }

    /// The data directory, if it comes from a backup.
    #[doc(hidden)]
    #[must_use]
    pub fn restored_directory(&self) -> Option<&Path> {
        Some(self.inner.backups.get()?.root.as_path()).filter(|root| small_file::exists(root, MARKER_NAME))
    }

    /// As [`backup`](Self::backup), on simulated disks. The caller polls both reactors.
    #[cfg(feature = "planted")]
    #[doc(hidden)]
    pub async fn simulate_backup(
        self,
        source_and_parent: [thalweg_io::Reactor<thalweg_io::sim::SimBackend>; 2],
        name: &str,
    ) -> BackupResult {
        let [data, parent] =
            source_and_parent.map(|reactor| crate::backup::Tree { reactor, root: "".into() });
        let scheduler = crate::scheduler::Scheduler::offline(data.reactor.erased());
        self.backup_job(Arc::default()).run(&data, &parent, name.as_ref(), &scheduler, "simulated").await
    }

    fn backup_job(&self, status: Arc<Status>) -> Job {
        let mailboxes = self.links().iter().map(|link| link.mailbox.clone()).collect();
        Job { mailboxes, identity: self.identity(), status }
    }

    fn start_backup(&self, path: &Path, status: Arc<Status>) -> Result<Ticket<BackupResult>, BackupError> {
        self.check_process()?;
        let source = self.inner.backups.get().ok_or(BackupError::Unsupported)?.clone();
        let io = |source| BackupError::Io { path: path.to_owned(), source };
        let path = std::path::absolute(path).map_err(io)?;
        let (log, job, slot) = (self.clone(), self.backup_job(status), Arc::new(Slot::new()));
        let ticket = Ticket::sent_in_parts(&job.mailboxes[0], slot.clone(), Vec::new());
        let run = move || {
            log.deprioritize_current_thread();
            let _one_at_a_time = source.running.lock();
            let result =
                catch_unwind(AssertUnwindSafe(|| job.run_blocking(&source.root, &path, source.limits)));
            let panicked = |_| Err(BackupError::Io { path, source: io::Error::other("the backup panicked") });
            slot.fill(result.unwrap_or_else(panicked));
        };
        let builder = std::thread::Builder::new().name("thalweg-backup".to_owned());
        signals::blocked(|| builder.spawn(run)).map_err(io)?;
        Ok(ticket)
    }
}

impl Backup {
    /// How far it has got.
    #[must_use]
    pub fn progress(&self) -> BackupProgress {
        self.status.progress()
    }

    /// Whether the result is ready.
    #[must_use]
    pub fn is_ready(&self) -> bool {
        self.result.is_ready()
    }

    /// Asks it to stop. Unless it completes first, it removes what it has written, and then resolves to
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
