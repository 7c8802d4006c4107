//! A shard's open file, for a durable write on another thread.

use std::io;
use std::os::fd::{AsFd, BorrowedFd, OwnedFd};
use std::sync::{Arc, Mutex, MutexGuard};

use crate::backend::CommitStrategy;
use crate::mutex::lock;
use crate::pwrite;

/// A file that any thread can write, one at a time. Clones share it. See
/// [`Backend::share`](crate::Backend::share).
#[derive(Clone, Debug)]
#[non_exhaustive]
pub struct SharedFile {
    /// Locked during a write. None once it is closed.
    fd: Arc<Mutex<Option<OwnedFd>>>,
    strategy: CommitStrategy,
}

impl SharedFile {
    /// None if the process has no descriptor left.
    pub(crate) fn new(fd: BorrowedFd<'_>, strategy: CommitStrategy) -> Option<SharedFile> {
        Some(SharedFile { fd: Arc::new(Mutex::new(Some(fd.try_clone_to_owned().ok()?))), strategy })
    }

    fn lock(&self) -> MutexGuard<'_, Option<OwnedFd>> {
        // Nothing panics while it holds the lock.
        lock(&self.fd)
    }

    /// Writes all of `bytes` as a [durable](crate::Durability::Durable) write of a backend does, and blocks
    /// until that has ended.
    ///
    /// # Errors
    /// An I/O error, which must not be retried; or the file is [closed](Self::close).
    pub fn write_durably(&self, position: u64, bytes: &[u8]) -> io::Result<()> {
        crate::slow_disk::delay_write();
        let fd = self.lock();
        let fd = fd.as_ref().ok_or_else(|| io::Error::other("the file is closed"))?.as_fd();
        match self.strategy {
            CommitStrategy::WriteThenSync => pwrite::write_then_sync(fd, position, bytes),
            CommitStrategy::Dsync => pwrite::write_dsync(fd, position, bytes).map(drop),
        }
    }

    /// Waits for a write in progress, and fails all later ones.
    pub fn close(&self) {
        *self.lock() = None;
    }
}
