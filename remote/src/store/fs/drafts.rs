//! Temporary files for objects that are being written, in a directory that no object name can refer to.
//!
//! The writer holds a lock on its file, which the kernel releases when the process exits. A file that can be
//! locked was therefore left by a crash, whatever its age.

use std::fs::File;
use std::io;
use std::os::fd::{AsFd, OwnedFd};

use rustix::fs::{AtFlags, Dir, FlockOperation, Mode, OFlags, RenameFlags};
use rustix::fs::{flock, fstat, linkat, openat, renameat_with, unlinkat};
use rustix::io::{Errno, retry_on_intr};
use thalweg_io::FILE_MODE;
use thalweg_io::descriptors::reserve_stdio;

use super::access::Access;
use super::folders::FolderChain;

const NO_EXCLUSIVE_CREATE: &str = "this file system cannot hold a store, because it has neither hard links \
    nor a rename that refuses to replace a file. If it is a mounted bucket, use the bucket's own URL";

/// The directory's name. No object's name begins with a dot.
pub(super) const FOLDER: &str = ".drafts";

const DRAFT: OFlags = OFlags::RDWR.union(OFlags::NOFOLLOW).union(OFlags::CLOEXEC);

/// A complete, synced object under a temporary name.
pub(super) struct Draft<'a> {
    drafts: &'a OwnedFd,
    name: String,
    /// Keeps the lock.
    _file: File,
}

impl<'a> Draft<'a> {
    /// Creates a draft, writes it with `fill`, and syncs it.
    pub(super) fn write(
        drafts: &'a OwnedFd,
        access: Access,
        fill: impl Fn(&File) -> io::Result<()>,
    ) -> io::Result<Self> {
        loop {
            let name = format!("{:016x}", fastrand::u64(..));
            let flags = DRAFT | OFlags::CREATE | OFlags::EXCL;
            reserve_stdio();
            let file = match retry_on_intr(|| openat(drafts, &name, flags, FILE_MODE)) {
                Err(Errno::EXIST) => continue,
                file => File::from(file?),
            };
            access.created(file.as_fd());
            retry_on_intr(|| flock(&file, FlockOperation::LockExclusive))?;
            // `tidy` may have removed the file between its creation and the lock.
            if fstat(&file)?.st_nlink == 0 {
                continue;
            }
            let draft = Self { drafts, name, _file: file };
            fill(&draft._file)?;
            draft._file.sync_all()?;
            return Ok(draft);
        }
    }

    /// Moves the draft to `name`. Returns false if that exists.
    pub(super) fn publish(&self, way: &FolderChain<'_>, name: &str) -> io::Result<bool> {
        let moved = renameat_with(self.drafts, &self.name, way.last(), name, RenameFlags::NOREPLACE);
        let named = match moved {
            // NFS and some other file systems lack `RENAME_NOREPLACE`. A link never replaces either.
            Err(Errno::INVAL | Errno::NOSYS | Errno::NOTSUP) => {
                match linkat(self.drafts, &self.name, way.last(), name, AtFlags::empty()) {
                    Err(error @ (Errno::PERM | Errno::NOSYS | Errno::NOTSUP)) => {
                        let reason = format!("{NO_EXCLUSIVE_CREATE} ({error})");
                        return Err(io::Error::new(io::ErrorKind::PermissionDenied, reason));
                    }
                    linked => linked,
                }
            }
            moved => moved,
        };
        match named {
            Ok(()) => Ok(true),
            Err(Errno::EXIST) => Ok(false),
            Err(error) => Err(error.into()),
        }
    }
}

impl Drop for Draft<'_> {
    fn drop(&mut self) {
        // A renamed draft is already gone. After any other failure, `tidy` removes it later.
        let _ = unlinkat(self.drafts, &self.name, AtFlags::empty());
    }
}

/// Removes the drafts of crashed writers.
pub(super) fn tidy(drafts: &OwnedFd) -> io::Result<()> {
    for entry in Dir::read_from(drafts.as_fd())? {
        let entry = entry?;
        let Ok(file) = openat(drafts, entry.file_name(), DRAFT, Mode::empty()) else { continue };
        if flock(&file, FlockOperation::NonBlockingLockExclusive).is_ok() {
            let _ = unlinkat(drafts, entry.file_name(), AtFlags::empty());
        }
    }
    Ok(())
}
