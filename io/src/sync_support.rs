//! What a durable write may rely on, by file system. Every backend on real files asks here.
//!
//! **`RWF_DSYNC`.** Each file system implements the flag itself, and one that ignores it reports no error.
//! FUSE and virtiofs only pass it on to a server that usually drops it. overlayfs depends on its upper layer,
//! and a network file system on its client and server. So the flag is used only on an allow list. Everywhere
//! else, a write is followed by `fdatasync`, whatever strategy was asked for.
//!
//! **Overlapping commits.** Linux reports a failed writeback once per open file:
//!
//! 1. Commits A and B write to the page cache.
//! 2. B's sync writes both back, fails on A's pages, and takes the error.
//! 3. A's sync finds no dirty page and no error, so A is acknowledged although it is lost.
//!
//! A direct write reports its own error. But accepting `O_DIRECT` proves little: a file server may have a
//! page cache of its own, and ext4 with `data=journal` or encryption falls back to buffered I/O. So commits
//! overlap only on the allow list, and only if the kernel confirms direct I/O.

use std::io;
use std::os::fd::BorrowedFd;
use std::path::Path;
use std::sync::atomic::{AtomicBool, Ordering};

use rustix::fs::{AtFlags, OFlags, Stat, StatxFlags};

use crate::backend::CommitStrategy;
use crate::data_dir::DataDir;
use crate::mounts::Mount;

const EXT4_MAGIC: u64 = 0xef53;
const XFS_MAGIC: u64 = 0x5846_5342;
const TMPFS_MAGIC: u64 = 0x0102_1994;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum FileSystem {
    /// ext4 or XFS.
    Allowed,
    /// tmpfs, which has nothing to sync and no writeback that could fail.
    Memory,
    Other,
}

impl FileSystem {
    fn of(fd: BorrowedFd<'_>, stat: &Stat) -> FileSystem {
        let magic = rustix::fs::fstatfs(fd).ok().and_then(|found| u64::try_from(found.f_type).ok());
        FileSystem::identify(magic.unwrap_or(0), rustix::fs::major(stat.st_dev))
    }

    fn identify(magic: u64, device_major: u32) -> FileSystem {
        match magic {
            // 9p can report the magic number of its server's file system, but it has no block device.
            EXT4_MAGIC | XFS_MAGIC if device_major != 0 => FileSystem::Allowed,
            TMPFS_MAGIC => FileSystem::Memory,
            _ => FileSystem::Other,
        }
    }
}

/// What holds for a data directory, and for all files that were opened in it for writing. A shard's folder
/// may be a mount or a link, so one file on another file system lowers it for the whole directory.
pub(crate) struct SyncSupport {
    root_device: u64,
    root: FileSystem,
    honours_dsync: AtomicBool,
    may_overlap: AtomicBool,
}

impl SyncSupport {
    pub(crate) fn of(root: BorrowedFd<'_>) -> io::Result<SyncSupport> {
        let stat = rustix::fs::fstat(root)?;
        Ok(SyncSupport::new(stat.st_dev, FileSystem::of(root, &stat)))
    }

    fn new(root_device: u64, root: FileSystem) -> SyncSupport {
        let is_known = root != FileSystem::Other;
        SyncSupport { root_device, root, honours_dsync: is_known.into(), may_overlap: is_known.into() }
    }

    /// Takes a file into account, before its first write.
    pub(crate) fn inspect(&self, file: BorrowedFd<'_>, stat: &Stat) {
        let is_beside_root = stat.st_dev == self.root_device;
        match if is_beside_root { self.root } else { FileSystem::of(file, stat) } {
            FileSystem::Allowed if self.may_overlap() && !is_direct(file, stat) => {
                self.may_overlap.store(false, Ordering::Relaxed);
            }
            FileSystem::Allowed | FileSystem::Memory => {}
            FileSystem::Other => {
                self.honours_dsync.store(false, Ordering::Relaxed);
                self.may_overlap.store(false, Ordering::Relaxed);
            }
        }
    }

    /// `wanted`, or `WriteThenSync` if `RWF_DSYNC` is not known to be durable here.
    pub(crate) fn strategy(&self, wanted: CommitStrategy) -> CommitStrategy {
        if self.honours_dsync.load(Ordering::Relaxed) { wanted } else { CommitStrategy::WriteThenSync }
    }

    /// See [`Backend::may_overlap_commits`](crate::Backend::may_overlap_commits).
    pub(crate) fn may_overlap(&self) -> bool {
        self.may_overlap.load(Ordering::Relaxed)
    }
}

/// The strategy that a backend uses in the data directory `root` if it is given `wanted`.
///
/// # Errors
/// The directory cannot be opened.
pub fn strategy_in(root: &Path, wanted: CommitStrategy) -> io::Result<CommitStrategy> {
    Ok(DataDir::open(root)?.sync_support.strategy(wanted))
}

/// Whether the writes to a file of ext4 or XFS bypass the page cache.
fn is_direct(file: BorrowedFd<'_>, stat: &Stat) -> bool {
    if !rustix::fs::fcntl_getfl(file).is_ok_and(|flags| flags.contains(OFlags::DIRECT)) {
        return false;
    }
    match rustix::fs::statx(file, "", AtFlags::EMPTY_PATH, StatxFlags::DIOALIGN) {
        Ok(found) if found.stx_mask & StatxFlags::DIOALIGN.bits() != 0 => found.stx_dio_offset_align != 0,
        // Linux reports that only since 6.1.
        _ => !has_cached_writes(file, stat),
    }
}

/// Whether ext4 uses the page cache in spite of `O_DIRECT`: for an encrypted file, or one whose data it
/// journals.
fn has_cached_writes(file: BorrowedFd<'_>, stat: &Stat) -> bool {
    const JOURNAL_DATA_OR_ENCRYPTED: u32 = 0x4000 | 0x800;
    let device = format!("{}:{}", rustix::fs::major(stat.st_dev), rustix::fs::minor(stat.st_dev));
    let mounts =
        Mount::parse_all(&std::fs::read_to_string("/proc/thread-self/mountinfo").unwrap_or_default());
    mounts.iter().any(|mount| mount.device == device && mount.has("data=journal"))
        || rustix::fs::ioctl_getflags(file).is_ok_and(|flags| flags.bits() & JOURNAL_DATA_OR_ENCRYPTED != 0)
}

#[cfg(test)]
mod tests {
    use std::fs::File;
    use std::os::fd::AsFd;

    use super::*;

    const BOTH: [CommitStrategy; 2] = [CommitStrategy::Dsync, CommitStrategy::WriteThenSync];

    fn inspect(support: &SyncSupport, file: &File) {
        support.inspect(file.as_fd(), &rustix::fs::fstat(file).unwrap());
    }

    #[test]
    fn only_the_allow_list_gets_the_flag_and_overlap() {
        let (fuse, overlay, nfs, btrfs) = (0x6573_5546, 0x794c_7630, 0x6969, 0x9123_683e);
        for (magic, major) in
            [(fuse, 0), (fuse, 8), (overlay, 0), (nfs, 0), (btrfs, 0), (EXT4_MAGIC, 0), (0, 8)]
        {
            let support = SyncSupport::new(0, FileSystem::identify(magic, major));
            assert_eq!(BOTH.map(|it| support.strategy(it)), [CommitStrategy::WriteThenSync; 2], "{magic:x}");
            assert!(!support.may_overlap(), "{magic:x}");
        }
        for magic in [EXT4_MAGIC, XFS_MAGIC] {
            let support = SyncSupport::new(0, FileSystem::identify(magic, 8));
            assert!(BOTH.iter().all(|it| support.strategy(*it) == *it) && support.may_overlap());
        }
    }

    #[test]
    fn a_buffered_file_ends_overlap_and_a_file_elsewhere_ends_the_flag() {
        let buffered = tempfile::tempfile().unwrap();
        let support = SyncSupport::new(rustix::fs::fstat(&buffered).unwrap().st_dev, FileSystem::Allowed);
        inspect(&support, &buffered);
        assert!(!support.may_overlap());
        assert_eq!(support.strategy(CommitStrategy::Dsync), CommitStrategy::Dsync);
        inspect(&support, &File::open("/proc/self/status").unwrap());
        assert_eq!(support.strategy(CommitStrategy::Dsync), CommitStrategy::WriteThenSync);
    }

    #[test]
    fn a_data_directory_on_the_allow_list_keeps_its_overlap() {
        let dir = tempfile::tempdir().unwrap();
        let data = DataDir::open(dir.path()).unwrap();
        let before = data.sync_support.may_overlap();
        let open = crate::Op::Open { path: "wal".into(), mode: crate::OpenMode::CreateNew };
        let Ok(crate::data_dir::Outcome::Opened(file, _)) = data.call(open, None) else {
            panic!("not opened")
        };
        let is_cached = has_cached_writes(file.as_fd(), &rustix::fs::fstat(&file).unwrap());
        assert_eq!(data.sync_support.may_overlap(), before && !is_cached);
    }
}
