//! File operations below one directory, with errors that name the file.

use std::io;
use std::path::{Path, PathBuf};

use thalweg_io::{AlignedBuf, BLOCK, Backend, Durability, Entry, FileId, Op, OpenMode, Reactor};

use crate::backup::BackupError;
use crate::files::reread::read;

/// The data directory, or the directory above the target.
pub(crate) struct Tree<B: Backend> {
    pub reactor: Reactor<B>,
    pub root: PathBuf,
}

impl<B: Backend> Tree<B> {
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

    /// Creates a file, padded to whole blocks.
    pub(super) async fn write(&self, path: &Path, bytes: &[u8]) -> Result<(), BackupError> {
        let write = async |file, _| {
            let written = self.reactor.write(file, 0, AlignedBuf::padded(bytes), Durability::Volatile).await;
            written.1.map_err(self.error(path))
        };
        self.with_file(path, OpenMode::CreateNew, write).await
    }
}
