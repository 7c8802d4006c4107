//! The directories on the path to an object.

use std::io;
use std::os::fd::{AsFd, BorrowedFd, OwnedFd};

use rustix::fs::{AtFlags, Mode, OFlags, fsync, mkdirat, openat, unlinkat};
use rustix::io::{Errno, retry_on_intr};
use thalweg_io::descriptors::reserve_stdio;

use super::access::Access;

const FOLDER: OFlags = OFlags::RDONLY.union(OFlags::DIRECTORY).union(OFlags::NOFOLLOW).union(OFlags::CLOEXEC);

/// Opens a subdirectory. Refuses a symbolic link, which could lead out of the store.
pub(super) fn open(above: BorrowedFd<'_>, part: &str) -> io::Result<OwnedFd> {
    reserve_stdio();
    Ok(retry_on_intr(|| openat(above, part, FOLDER, Mode::empty()))?)
}

/// The open folders from the root to an object.
pub(super) struct FolderChain<'a> {
    root: &'a OwnedFd,
    below: Vec<OwnedFd>,
}

impl<'a> FolderChain<'a> {
    /// Opens the nested directories `parts`.
    pub(super) fn open(root: &'a OwnedFd, parts: &[&str]) -> io::Result<Self> {
        Self::walk(root, parts, open)
    }

    /// Like `open`, but creates missing directories.
    pub(super) fn make(root: &'a OwnedFd, parts: &[&str], access: Access) -> io::Result<Self> {
        Self::walk(root, parts, |above, part| match mkdirat(above, part, access.folder_mode) {
            Ok(()) => open(above, part).inspect(|folder| access.created(folder.as_fd())),
            Err(Errno::EXIST) => open(above, part),
            Err(error) => Err(error.into()),
        })
    }

    fn walk(
        root: &'a OwnedFd,
        parts: &[&str],
        step: impl Fn(BorrowedFd<'_>, &str) -> io::Result<OwnedFd>,
    ) -> io::Result<Self> {
        let mut way = Self { root, below: Vec::with_capacity(parts.len()) };
        for part in parts {
            let next = step(way.last(), part)?;
            way.below.push(next);
        }
        Ok(way)
    }

    /// The directory that contains the object.
    pub(super) fn last(&self) -> BorrowedFd<'_> {
        self.below.last().unwrap_or(self.root).as_fd()
    }

    /// Syncs every directory, including those that already existed. Another writer may have just created one
    /// without syncing it yet, and a power cut would then lose the object with it.
    pub(super) fn sync(&self) -> io::Result<()> {
        for folder in self.below.iter().rev().chain([self.root]) {
            retry_on_intr(|| fsync(folder))?;
        }
        Ok(())
    }

    /// Removes empty directories, deepest first. It needs no sync: one that reappears is still empty.
    pub(super) fn prune(&self, parts: &[&str]) {
        for at in (0..parts.len()).rev() {
            let above = if at == 0 { self.root } else { &self.below[at - 1] };
            if unlinkat(above, parts[at], AtFlags::REMOVEDIR).is_err() {
                return;
            }
        }
    }
}
