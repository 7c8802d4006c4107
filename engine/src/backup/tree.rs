//! File operations below one directory, with errors that name the file.

use std::io::{self, ErrorKind};
use std::path::{Path, PathBuf};

use thalweg_io::lock::LOCK_FILE;
use thalweg_io::staging::StagingBackend;
use thalweg_io::{
    AlignedBuf, BLOCK, Backend, BlockingBackend, Durability, Entry, FileId, Op, OpenMode, Reactor,
};

use crate::backup::BackupError;
use crate::files::reread::read;
use crate::scheduler::{Class, Scheduler};
use crate::segment::{Origin, ReadFault};
use crate::superblock::SUPERBLOCK_NAME;

/// A data directory, or the directory above a backup's target.
pub(crate) struct Tree<B: Backend> {
    pub reactor: Reactor<B>,
    pub root: PathBuf,
}

pub(super) fn open_tree(root: &Path) -> Result<Tree<BlockingBackend>, BackupError> {
    let opened = BlockingBackend::without_threads(root);
    let backend = opened.map_err(|source| BackupError::Io { path: root.to_owned(), source })?;
    Ok(Tree { reactor: Reactor::new(backend), root: root.to_owned() })
}

/// Runs `work` on this thread. Only the reactor of `target` may have timers.
pub(super) fn block_on_both<T>(
    target: &Tree<BlockingBackend>,
    source: &Tree<BlockingBackend>,
    work: impl Future<Output = T>,
) -> T {
    let mut work = std::pin::pin!(work);
    target.reactor.block_on(std::future::poll_fn(|context| {
        let polled = work.as_mut().poll(context);
        source.reactor.poll_io();
        polled
    }))
}

impl<B: Backend> Tree<B> {
    /// The error for a failed check. One I/O error does not prove corruption.
    pub(super) fn corrupt(&self, path: &Path, fault: ReadFault) -> BackupError {
        let path = self.root.join(path);
        match fault.origin {
            Origin::Data => BackupError::Corrupt { path, position: fault.position, reason: fault.reason },
            Origin::Device | Origin::Host => BackupError::Io { path, source: io::Error::other(fault) },
        }
    }

    pub(super) fn error(&self, path: &Path) -> impl Fn(io::Error) -> BackupError {
        move |source| BackupError::Io { path: self.root.join(path), source }
    }

    pub(super) async fn list(&self, path: &Path) -> Result<Vec<Entry>, BackupError> {
        self.reactor.list(path).await.map_err(self.error(path))
    }

    pub(super) async fn create_dir(&self, path: &Path) -> Result<(), BackupError> {
        self.reactor.run(Op::CreateDir { path: path.into() }).await.map_err(self.error(path))
    }

    pub(super) async fn sync_dir(&self, path: &Path) -> Result<(), BackupError> {
        self.reactor.run(Op::SyncDir { path: path.into() }).await.map_err(self.error(path))
    }

    pub(super) async fn rename(&self, from: &Path, to: &Path) -> Result<(), BackupError> {
        self.reactor.run(Op::Rename { from: from.into(), to: to.into() }).await.map_err(self.error(to))
    }

    /// Calls `work` with an open file and its length. A new file is synced afterwards.
    pub(super) async fn with_file<T>(
        &self,
        path: &Path,
        mode: OpenMode,
        work: impl AsyncFnOnce(FileId, u64) -> Result<T, BackupError>,
    ) -> Result<T, BackupError> {
        let (file, len) = self.reactor.open(path, mode).await.map_err(self.error(path))?;
        let mut result = work(file, len).await;
        if result.is_ok() && mode == OpenMode::CreateNew {
            result = self.reactor.run(Op::Sync { file }).await.map_err(self.error(path)).and(result);
        }
        let closed = self.reactor.run(Op::Close { file }).await.map_err(self.error(path));
        result.and_then(|value| closed.map(|()| value))
    }

    pub(super) async fn last_block(&self, path: &Path) -> Result<Vec<u8>, BackupError> {
        let reactor = &self.reactor.erased();
        let last = async |file, len: u64| {
            read(reactor, file, len.saturating_sub(BLOCK as u64), BLOCK).await.map_err(self.error(path))
        };
        self.with_file(path, OpenMode::Read, last).await
    }

    /// Creates a file, padded to whole blocks, and reads it back.
    pub(super) async fn write(&self, path: &Path, bytes: &[u8]) -> Result<(), BackupError> {
        let write = async |file, _| {
            let written = self.reactor.write(file, 0, AlignedBuf::padded(bytes), Durability::Volatile).await;
            written.1.map_err(self.error(path))
        };
        self.with_file(path, OpenMode::CreateNew, write).await?;
        let reactor = &self.reactor.erased();
        let read_back = async |file, _| read(reactor, file, 0, bytes.len()).await.map_err(self.error(path));
        let found = self.with_file(path, OpenMode::Read, read_back).await?;
        match found.iter().zip(bytes).position(|(found, written)| found != written) {
            Some(at) => {
                Err(self.corrupt(path, ReadFault::data(at as u64, "it differs from what was written")))
            }
            None => Ok(()),
        }
    }
}

impl<B: StagingBackend> Tree<B> {
    /// Removes a file or a directory, if it exists. It follows no symbolic link.
    pub(super) async fn remove(&self, scheduler: &Scheduler, path: &Path) -> Result<(), BackupError> {
        let permit = scheduler.permit(Class::Backup, BLOCK).await;
        let removed = self.reactor.run(Op::Remove { path: path.into() }).await;
        drop(permit);
        match removed {
            Err(error) if error.kind() == ErrorKind::NotFound => Ok(()),
            Err(error) if error.kind() == ErrorKind::IsADirectory => {
                Box::pin(self.clear(scheduler, path)).await?;
                Box::pin(self.remove(scheduler, &path.join(LOCK_FILE))).await?;
                self.reactor.with_backend(|backend| backend.remove_dir(path))
            }
            removed => removed,
        }
        .map_err(self.error(path))
    }

    /// Removes everything but the lock file. The superblock goes first, so that the remainder cannot open.
    pub(super) async fn clear(&self, scheduler: &Scheduler, dir: &Path) -> Result<(), BackupError> {
        self.remove(scheduler, &dir.join(SUPERBLOCK_NAME)).await?;
        self.sync_dir(dir).await?;
        for entry in self.list(dir).await?.iter().filter(|entry| entry.name != LOCK_FILE) {
            self.remove(scheduler, &dir.join(&entry.name)).await?;
        }
        Ok(())
    }
}
