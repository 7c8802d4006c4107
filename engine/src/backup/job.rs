//! One backup, from locking its target to replacing it.

use std::io::{self, ErrorKind};
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use thalweg_io::lock::LockError;
use thalweg_io::staging::{self, StagingBackend};
use thalweg_io::{DirLock, boot, small_file};

use crate::backup::copy::Copier;
use crate::backup::marker::Marker;
use crate::backup::recheck::Recheck;
use crate::backup::snapshot::Snapshot;
use crate::backup::stage::Stager;
use crate::backup::target::{Target, is_reserved, staging_name};
use crate::backup::tree::{block_on_both, open_tree};
use crate::backup::{BackupError, Status, Tree};
use crate::mailbox::Mailbox;
use crate::scheduler::{Device, Limits, Scheduler};
use crate::superblock::SUPERBLOCK_NAME;

pub(crate) struct Job {
    pub mailboxes: Vec<Arc<Mailbox>>,
    /// The identity of the data directory.
    pub identity: u128,
    /// The data directory's own marker if it was restored from a backup, or else the default.
    pub own: Marker,
    /// The time of the last repair that lost records, in ms since the Unix epoch.
    pub repaired_ms: Option<i64>,
    /// The URL of the log's object store.
    pub store: Option<String>,
    /// See [`ALWAYS_BYTES_MAX`](super::ALWAYS_BYTES_MAX).
    pub recheck_bytes_max: u64,
    pub status: Arc<Status>,
}

fn error_at(path: &Path) -> impl Fn(io::Error) -> BackupError {
    move |source| BackupError::Io { path: path.to_owned(), source }
}

/// Splits the absolute path of a backup into its parent, which it creates, and its name.
pub(crate) fn resolve_target(path: &Path) -> Result<(PathBuf, PathBuf), BackupError> {
    staging::resolve(path).map_err(|error| match error.kind() {
        ErrorKind::InvalidInput => BackupError::Target { path: path.to_owned(), reason: error.to_string() },
        _ => error_at(path)(error),
    })
}

impl Job {
    /// Backs up the data directory `root` to `name` in `parent`, on this thread. Both directories are
    /// absolute. Returns the backup's start time, in ms since the Unix epoch.
    pub(crate) fn run_blocking(
        &self,
        root: &Path,
        (parent, name): (PathBuf, PathBuf),
        limits: Limits,
    ) -> Result<i64, BackupError> {
        let path = &parent.join(&name);
        if path.is_symlink() {
            return Err(BackupError::Target {
                path: path.to_owned(),
                reason: "it is a symbolic link".to_owned(),
            });
        }
        if is_reserved(&name) {
            let reason = "the end of its name is reserved for temporary directories".to_owned();
            return Err(BackupError::Target { path: path.to_owned(), reason });
        }
        // Any name inside a data directory may be needed by its log later.
        if small_file::exists(&parent, SUPERBLOCK_NAME) {
            let reason = "it is directly inside a data directory".to_owned();
            return Err(BackupError::Target { path: path.to_owned(), reason });
        }
        let fingerprint = staging::fingerprint(&root.join(SUPERBLOCK_NAME)).map_err(error_at(root))?;
        let (source, tree) = (open_tree(root)?, open_tree(&parent)?);
        let device = Device::of_host(boot::device_of(root).map_err(error_at(root))?);
        let policy = self.mailboxes[0].io_policy.clone();
        let scheduler = Scheduler::new(tree.reactor.erased(), device, policy, limits);
        scheduler.state_limits(self.mailboxes[0].maintenance().disk_limits());
        // A shared lock keeps writers out, and creates no file in a directory that may not be ours.
        let _target_lock = match DirLock::acquire_shared(path, Duration::ZERO) {
            Err(LockError::Io { source, .. }) if source.kind() == ErrorKind::NotFound => None,
            locked => Some(locked?),
        };
        let staged = parent.join(staging_name(&name));
        staging::create_like(&staged, path).map_err(error_at(&staged))?;
        let _staging_lock = DirLock::acquire(&staged, Duration::ZERO)?;
        block_on_both(&tree, &source, self.run(&source, &tree, &name, &scheduler, fingerprint.trim_end()))
    }

    /// Backs up `source` to `name` in `tree`. The caller drives the reactors of both trees, and `scheduler`
    /// runs on the reactor of `tree`.
    pub(crate) async fn run<B: StagingBackend>(
        &self,
        source: &Tree<B>,
        tree: &Tree<B>,
        name: &Path,
        scheduler: &Scheduler,
        fingerprint: &str,
    ) -> Result<i64, BackupError> {
        let (target, status) = (&Target::new(tree, scheduler, name), &*self.status);
        let marker = Marker {
            fingerprint: fingerprint.to_owned(),
            started_ms: source.reactor.wall_ms(),
            source: self.own.restore_id,
            ..Marker::default()
        };
        target.prepare().await?;
        let staged = async {
            let previous = target.check(self.identity, &self.own).await?;
            if previous
                .as_ref()
                .zip(self.repaired_ms)
                .is_some_and(|(it, repaired_ms)| it.started_ms <= repaired_ms)
            {
                return Err(target.refusal("it may have records that a repair of the log has given up since"));
            }
            target.remove_previous().await?;
            let (snapshot, images) = &Snapshot::take(scheduler.reactor(), &self.mailboxes, status).await?;
            let check_wanted = &|| snapshot.check();
            let copier =
                Copier { source, target: tree, dir: &target.staging, scheduler, status, check_wanted };
            let recheck = Recheck::new(previous.as_ref(), &marker, self.recheck_bytes_max);
            let stager = Stager { copier, previous: name, snapshot, recheck };
            let staged = stager.stage(images, self.identity, &marker, self.store.as_deref()).await;
            // If a shard has released its pins, report that cause instead of the missing file.
            staged.map(|()| previous.is_some()).map_err(|error| snapshot.check().err().unwrap_or(error))
        };
        let staged = staged.await;
        if staged.is_err() {
            target.discard(&target.staging).await;
        }
        target.publish(staged?).await?;
        Ok(marker.started_ms)
    }
}
