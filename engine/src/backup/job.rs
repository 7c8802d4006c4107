//! One backup, from locking its target to replacing it.

use std::io::{self, ErrorKind};
use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

use thalweg_io::lock::LockError;
use thalweg_io::staging::{self, StagingBackend};
use thalweg_io::{BlockingBackend, CommitStrategy, DirLock, Reactor, boot, small_file};

use crate::backup::copy::Copier;
use crate::backup::snapshot::Snapshot;
use crate::backup::target::{Target, is_reserved, staging_name};
use crate::backup::{BackupError, BackupProgress, Status, Tree};
use crate::mailbox::Mailbox;
use crate::scheduler::{Device, Limits, Scheduler};
use crate::superblock::SUPERBLOCK_NAME;

pub(crate) struct Job {
    pub mailboxes: Vec<Arc<Mailbox>>,
    /// That of the data directory.
    pub identity: u128,
    pub status: Arc<Status>,
}

fn error_at(path: &Path) -> impl Fn(io::Error) -> BackupError {
    move |source| BackupError::Io { path: path.to_owned(), source }
}

fn open_tree(root: &Path) -> Result<Tree<BlockingBackend>, BackupError> {
    let backend = BlockingBackend::open(root, CommitStrategy::Dsync).map_err(error_at(root))?;
    Ok(Tree { reactor: Reactor::new(backend), root: root.to_owned() })
}

impl Job {
    /// Backs the data directory `root` up to `path`, on this thread. Both are absolute.
    pub(crate) fn run_blocking(
        &self,
        root: &Path,
        path: &Path,
        limits: Limits,
    ) -> Result<BackupProgress, BackupError> {
        let (parent, name) = staging::resolve(path).map_err(|error| match error.kind() {
            ErrorKind::InvalidInput => {
                BackupError::Target { path: path.to_owned(), reason: error.to_string() }
            }
            _ => error_at(path)(error),
        })?;
        if is_reserved(&name) {
            let reason = "the end of its name is reserved for temporary directories".to_owned();
            return Err(BackupError::Target { path: path.to_owned(), reason });
        }
        // The log may come to need any name there.
        if small_file::exists(&parent, SUPERBLOCK_NAME) {
            let reason = "it is directly inside a data directory".to_owned();
            return Err(BackupError::Target { path: path.to_owned(), reason });
        }
        let origin = staging::fingerprint(&root.join(SUPERBLOCK_NAME)).map_err(error_at(root))?;
        let (source, tree) = (open_tree(root)?, open_tree(&parent)?);
        let device = Device::of_host(boot::device_of(root).map_err(error_at(root))?);
        let policy = self.mailboxes[0].io_policy.clone();
        let scheduler = Scheduler::new(source.reactor.erased(), device, policy, limits);
        // A shared lock keeps writers out, and creates no file in a directory that may not be ours.
        let _target_lock = match DirLock::acquire_shared(path, Duration::ZERO) {
            Err(LockError::Io { source, .. }) if source.kind() == ErrorKind::NotFound => None,
            locked => Some(locked?),
        };
        let staged = parent.join(staging_name(&name));
        staging::create_like(&staged, path).map_err(error_at(&staged))?;
        let _staging_lock = DirLock::acquire(&staged, Duration::ZERO)?;
        let mut running = std::pin::pin!(self.run(&source, &tree, &name, &scheduler, &origin));
        source.reactor.block_on(std::future::poll_fn(|context| {
            let polled = running.as_mut().poll(context);
            tree.reactor.poll_io();
            polled
        }))
    }

    /// Backs `source` up to `name` in `tree`. The caller drives the reactors of both. `origin` tells the
    /// data directory from its restored copies.
    pub(crate) async fn run<B: StagingBackend>(
        &self,
        source: &Tree<B>,
        tree: &Tree<B>,
        name: &Path,
        scheduler: &Scheduler,
        origin: &str,
    ) -> Result<BackupProgress, BackupError> {
        let target = &Target::new(tree, scheduler, name);
        target.prepare().await?;
        let staged = async {
            let replaces = target.check(self.identity).await?;
            target.remove_previous().await?;
            let (snapshot, images) =
                &Snapshot::take(scheduler.reactor(), &self.mailboxes, &self.status).await?;
            let staged =
                Copier { source, target, scheduler, snapshot }.stage(images, self.identity, origin).await;
            // If the shard has taken its files back, that is why one is missing.
            staged.map(|()| replaces).map_err(|error| snapshot.check().err().unwrap_or(error))
        };
        let staged = staged.await;
        if staged.is_err() {
            target.discard(&target.staging).await;
        }
        target.publish(staged?).await?;
        Ok(self.status.progress())
    }
}
