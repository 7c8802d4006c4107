//! The blocking system calls on a data directory and its files, other than reads and writes. Any thread may
//! make them.

use std::ffi::CString;
use std::io;
use std::ops::Range;
use std::os::fd::{AsFd, BorrowedFd, OwnedFd};
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use rustix::fs::{AtFlags, Dir, FallocateFlags, FileType, Mode, OFlags};
use rustix::io::{Errno, retry_on_intr};

use crate::backend::{Entry, Op, OpenMode, Presence, Reply};
use crate::descriptors::{move_above_stdio, reserve_stdio};
use crate::owner::Owner;
use crate::real_files::{DIR_MODE, FILE_MODE, dir_path, extend, file_path, open_flags};
use crate::stat;
use crate::sync_support::SyncSupport;

/// An open data directory.
pub(crate) struct DataDir {
    root: OwnedFd,
    /// Canonical, so that it means the same after a change of the working directory or of a symbolic link.
    root_path: PathBuf,
    owner: Option<Owner>,
    pub(crate) sync_support: SyncSupport,
}

/// What a successful call returns.
pub(crate) enum Outcome {
    Reply(Reply),
    /// A file that has no id yet, and its length.
    Opened(OwnedFd, u64),
}

impl DataDir {
    /// Opens the data directory, which must exist.
    pub(crate) fn open(root: &Path) -> io::Result<DataDir> {
        let flags = OFlags::RDONLY | OFlags::DIRECTORY | OFlags::CLOEXEC;
        reserve_stdio();
        let fd = retry_on_intr(|| rustix::fs::open(root, flags, Mode::empty()))?;
        let (root_path, owner) = (std::fs::canonicalize(root)?, Owner::of(fd.as_fd()));
        let sync_support = SyncSupport::of(fd.as_fd())?;
        Ok(DataDir { root: fd, root_path, owner, sync_support })
    }

    /// Runs an operation that is neither a read nor a write. `file` is the open file that it names, if any.
    pub(crate) fn call(&self, op: Op, file: Option<Arc<OwnedFd>>) -> io::Result<Outcome> {
        let fd = file.as_deref().map(AsFd::as_fd).ok_or(Errno::BADF);
        match op {
            Op::Open { path, mode } => {
                let (fd, len) = self.prepare(self.open_file(&path, mode)?, mode)?;
                return Ok(Outcome::Opened(fd, len));
            }
            Op::List { path } => return self.list(&path).map(Reply::Listed).map(Outcome::Reply),
            Op::Allocate { len, .. } => return allocate(fd?, len).map(Outcome::Reply),
            Op::Close { .. } => drop(file.ok_or(Errno::BADF)?),
            // `fdatasync` skips only metadata that is not needed to read the data, such as timestamps.
            Op::Sync { .. } => retry_on_intr(|| rustix::fs::fdatasync(fd?))?,
            Op::Truncate { len, .. } => retry_on_intr(|| rustix::fs::ftruncate(fd?, len))?,
            Op::Rename { from, to } => self.rename(&from, &to)?,
            Op::Remove { path } => self.remove_path(&path)?,
            Op::CreateDir { path } => self.create_dir(&path)?,
            Op::SyncDir { path } => self.sync_dir(&path)?,
            Op::Read { .. } | Op::Write { .. } => unreachable!("reads and writes have their own path"),
        }
        Ok(Outcome::Reply(Reply::Done))
    }

    fn open_file(&self, path: &Path, mode: OpenMode) -> io::Result<OwnedFd> {
        let (path, flags) = (file_path(path)?, open_flags(mode));
        reserve_stdio();
        Ok(retry_on_intr(|| rustix::fs::openat(&self.root, path.as_c_str(), flags, FILE_MODE))?)
    }

    /// Makes a file that was opened with [`open_flags`] ready for use. Returns it with its length.
    pub(crate) fn prepare(&self, fd: OwnedFd, mode: OpenMode) -> io::Result<(OwnedFd, u64)> {
        let fd = move_above_stdio(fd)?;
        if mode == OpenMode::CreateNew {
            self.created(fd.as_fd());
        }
        let stat = rustix::fs::fstat(&fd)?;
        if FileType::from_raw_mode(stat.st_mode) != FileType::RegularFile {
            return Err(io::Error::new(io::ErrorKind::InvalidInput, "not a regular file"));
        }
        use_direct_io(fd.as_fd())?;
        if mode != OpenMode::Read {
            self.sync_support.inspect(fd.as_fd(), &stat);
        }
        Ok((fd, stat.st_size.unsigned_abs()))
    }

    /// See [`Backend::presence`](crate::Backend::presence).
    pub(crate) fn presence(&self, path: &Path, open: Option<BorrowedFd<'_>>) -> Presence {
        match path.as_os_str().is_empty() {
            true => stat::presence(rustix::fs::stat(&self.root_path), Some(self.root())),
            false => stat::presence(rustix::fs::statat(&self.root, path, AtFlags::empty()), open),
        }
    }

    /// Gives a file that was just created to the data directory's owner.
    pub(crate) fn created(&self, file: BorrowedFd<'_>) {
        if let Some(owner) = self.owner {
            owner.give(file);
        }
    }

    /// As [`created`](Self::created), for a directory.
    pub(crate) fn created_dir(&self, path: &CString) -> io::Result<()> {
        if let Some(owner) = self.owner {
            let flags = OFlags::RDONLY | OFlags::DIRECTORY | OFlags::NOFOLLOW | OFlags::CLOEXEC;
            owner.give(rustix::fs::openat(&self.root, path.as_c_str(), flags, Mode::empty())?.as_fd());
        }
        Ok(())
    }

    /// The data directory.
    pub(crate) fn root(&self) -> BorrowedFd<'_> {
        self.root.as_fd()
    }

    /// Whether the file has another hard link. Also true if `stat` fails.
    pub(crate) fn has_other_links(&self, path: &Path) -> bool {
        !rustix::fs::statat(&self.root, path, AtFlags::empty()).is_ok_and(|stat| stat.st_nlink <= 1)
    }

    /// Frees a range of a file's blocks.
    pub(crate) fn punch_hole(&self, path: &Path, range: Range<u64>) -> io::Result<()> {
        let fd = self.open_file(path, OpenMode::ReadWrite)?;
        let flags = FallocateFlags::PUNCH_HOLE | FallocateFlags::KEEP_SIZE;
        Ok(retry_on_intr(|| rustix::fs::fallocate(&fd, flags, range.start, range.end - range.start))?)
    }

    /// Renames a file or directory, replacing the target.
    pub(crate) fn rename(&self, from: &Path, to: &Path) -> io::Result<()> {
        let (from, to) = (file_path(from)?, file_path(to)?);
        Ok(retry_on_intr(|| rustix::fs::renameat(&self.root, from.as_c_str(), &self.root, to.as_c_str()))?)
    }

    /// Removes a file.
    pub(crate) fn remove_path(&self, path: &Path) -> io::Result<()> {
        let path = file_path(path)?;
        Ok(retry_on_intr(|| rustix::fs::unlinkat(&self.root, path.as_c_str(), AtFlags::empty()))?)
    }

    /// Creates a directory, if there is none.
    pub(crate) fn create_dir(&self, path: &Path) -> io::Result<()> {
        let path = file_path(path)?;
        match retry_on_intr(|| rustix::fs::mkdirat(&self.root, path.as_c_str(), DIR_MODE)) {
            Err(Errno::EXIST) => self.is_dir(&path),
            Err(errno) => Err(errno.into()),
            Ok(()) => self.created_dir(&path),
        }
    }

    /// After `mkdirat` found that `path` exists: `Ok` if it is a directory, else `AlreadyExists`.
    pub(crate) fn is_dir(&self, path: &CString) -> io::Result<()> {
        let stat = rustix::fs::statat(&self.root, path.as_c_str(), AtFlags::empty())?;
        match FileType::from_raw_mode(stat.st_mode) {
            FileType::Directory => Ok(()),
            _ => Err(Errno::EXIST.into()),
        }
    }

    /// Opens a directory, to sync or list it.
    pub(crate) fn open_dir(&self, path: &Path) -> io::Result<OwnedFd> {
        let path = dir_path(path)?;
        let flags = OFlags::RDONLY | OFlags::DIRECTORY | OFlags::CLOEXEC;
        reserve_stdio();
        Ok(retry_on_intr(|| rustix::fs::openat(&self.root, path.as_c_str(), flags, Mode::empty()))?)
    }

    /// Makes the names in a directory durable.
    pub(crate) fn sync_dir(&self, path: &Path) -> io::Result<()> {
        let dir = self.open_dir(path)?;
        Ok(retry_on_intr(|| rustix::fs::fsync(&dir))?)
    }

    /// The names in a directory, sorted.
    pub(crate) fn list(&self, path: &Path) -> io::Result<Vec<Entry>> {
        let dir = self.open_dir(path)?;
        let mut entries = Vec::new();
        for found in Dir::read_from(&dir)? {
            let found = found?;
            let name = found.file_name();
            if matches!(name.to_bytes(), b"." | b"..") {
                continue;
            }
            // A link that can't be followed must not hide the rest of the directory.
            let followed = match rustix::fs::statat(&dir, name, AtFlags::empty()) {
                Err(Errno::LOOP | Errno::ACCESS | Errno::NOTDIR) => {
                    rustix::fs::statat(&dir, name, AtFlags::SYMLINK_NOFOLLOW)
                }
                followed => followed,
            };
            let stat = match followed {
                // Removed since the directory was read.
                Err(Errno::NOENT) => continue,
                stat => stat?,
            };
            let is_dir = FileType::from_raw_mode(stat.st_mode) == FileType::Directory;
            let len = if is_dir { 0 } else { stat.st_size.unsigned_abs() };
            entries.push(Entry { name: name.to_string_lossy().into_owned(), len, is_dir });
        }
        entries.sort_unstable();
        Ok(entries)
    }

    /// The bytes that an unprivileged user may still write, if the file system reports them.
    pub(crate) fn free_bytes(&self) -> Option<u64> {
        let stat = rustix::fs::fstatvfs(&self.root).ok()?;
        // Some memory file systems report no block counts.
        (stat.f_blocks > 0).then(|| stat.f_bavail.saturating_mul(stat.f_frsize))
    }
}

/// Reserves space so that a file is at least `len` bytes long.
fn allocate(fd: BorrowedFd<'_>, len: u64) -> io::Result<Reply> {
    if len == 0 {
        return Ok(Reply::Done);
    }
    match retry_on_intr(|| rustix::fs::fallocate(fd, FallocateFlags::empty(), 0, len)) {
        Err(Errno::OPNOTSUPP | Errno::NOSYS) => extend(fd, len),
        result => Ok(result.map(|()| Reply::Done)?),
    }
}

/// Switches to direct I/O where the file system has it.
fn use_direct_io(fd: BorrowedFd<'_>) -> io::Result<()> {
    static SAID: AtomicBool = AtomicBool::new(false);
    let flags = rustix::fs::fcntl_getfl(fd)?;
    match rustix::fs::fcntl_setfl(fd, flags | OFlags::DIRECT) {
        Err(Errno::INVAL | Errno::OPNOTSUPP) => {
            if !SAID.swap(true, Ordering::Relaxed) {
                tracing::warn!(
                    "the file system does not support direct I/O; using the page cache, which is as durable \
                     but slower"
                );
            }
            Ok(())
        }
        result => Ok(result?),
    }
}
