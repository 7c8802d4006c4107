//! Detects files that another program has changed, removed, replaced, or copied with holes.

use std::io;
use std::ops::Range;
use std::os::fd::{AsFd, BorrowedFd, OwnedFd};
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};

use rustix::fs::{SeekFrom, Stat};
use rustix::io::Errno;

use crate::backend::{BLOCK, Presence};
use crate::descriptors::{above_stdio, open_path};
use crate::real_files::wall_ms;

/// The unit of `st_blocks`, bytes.
const STAT_BLOCK: u64 = 512;
/// How far a file's timestamp can lag behind the clock: two of the kernel's longest ticks, and a margin.
const TICK_MS: u64 = 25;
/// The resolution of the coarsest file systems that store whole seconds.
const COARSE_MS: u64 = 2000;

/// Compares the file that a name now refers to with the file that was opened under that name.
pub(crate) fn presence(named: Result<Stat, Errno>, open: Option<BorrowedFd<'_>>) -> Presence {
    let named = match named {
        Ok(named) => named,
        Err(Errno::NOENT | Errno::NOTDIR) => return Presence::Missing,
        Err(_) => return Presence::Unknown,
    };
    match open.map(rustix::fs::fstat) {
        Some(Ok(open)) if (open.st_dev, open.st_ino) != (named.st_dev, named.st_ino) => Presence::Replaced,
        Some(Err(_)) => Presence::Unknown,
        Some(Ok(_)) | None => Presence::Present { len: named.st_size.unsigned_abs() },
    }
}

/// Remembers which directory a path referred to. It stays open, so that its inode number is not reused.
#[derive(Debug)]
#[non_exhaustive]
pub struct DirIdentity {
    path: PathBuf,
    fd: OwnedFd,
}

impl DirIdentity {
    /// The directory at `path` now.
    ///
    /// # Errors
    /// The directory cannot be opened.
    pub fn of(path: &Path) -> io::Result<DirIdentity> {
        Ok(DirIdentity { path: path.to_owned(), fd: above_stdio(|| open_path(path))? })
    }

    /// Whether the path now refers to something else, or no longer exists.
    #[must_use]
    pub fn is_replaced(&self) -> bool {
        let presence = presence(rustix::fs::stat(&self.path), Some(self.fd.as_fd()));
        matches!(presence, Presence::Missing | Presence::Replaced)
    }
}

/// When the last change of the file at `path` began, in ns since the Unix epoch. It reads nothing from the
/// device. None if that is unknown, or so recent that the next change could get the same timestamp.
#[must_use]
pub fn settled_change_time(path: &Path) -> Option<i64> {
    // Unlike the modification time, a program cannot set this one back.
    let metadata = std::fs::metadata(path).ok()?;
    let changed_ns = metadata.ctime().checked_mul(1_000_000_000)?.checked_add(metadata.ctime_nsec())?;
    is_settled(changed_ns, wall_ms()).then_some(changed_ns)
}

fn is_settled(changed_ns: i64, now_ms: i64) -> bool {
    let resolution_ms = if changed_ns % 1_000_000_000 == 0 { COARSE_MS } else { 0 };
    now_ms.abs_diff(changed_ns / 1_000_000) > resolution_ms + TICK_MS
}

/// Where the first hole or the first reserved and unwritten block of `file` starts, or else its end.
pub(crate) fn written_bytes(file: BorrowedFd<'_>) -> Option<u64> {
    let end = rustix::fs::seek(file, SeekFrom::Hole(0)).ok()?;
    Some(end / BLOCK as u64 * BLOCK as u64)
}

/// The whole blocks of `file` that lie in holes.
pub(crate) fn holes(file: BorrowedFd<'_>) -> Vec<Range<u64>> {
    let mut holes = Vec::new();
    let Ok(stat) = rustix::fs::fstat(file) else { return holes };
    let (len, block) = (stat.st_size.unsigned_abs(), BLOCK as u64);
    // Skip fully allocated files: `SEEK_HOLE` would also report their reserved but unwritten space.
    if (stat.st_blocks as u64).saturating_mul(STAT_BLOCK) >= len {
        return holes;
    }
    let mut at = 0;
    while at < len {
        let Ok(start) = rustix::fs::seek(file, SeekFrom::Hole(at)) else { break };
        let end = match rustix::fs::seek(file, SeekFrom::Data(start)) {
            Ok(end) if end > start => end,
            Err(Errno::NXIO) => len,
            _ => break,
        };
        let whole = start.next_multiple_of(block)..end / block * block;
        if !whole.is_empty() {
            holes.push(whole);
        }
        at = end;
    }
    holes
}

#[cfg(test)]
mod tests {
    use std::os::fd::AsFd;
    use std::os::unix::fs::FileExt;

    use super::*;

    #[test]
    fn a_timestamp_is_settled_once_no_change_can_get_the_same() {
        let (fine, coarse) = (10_000_000_001, 10_000_000_000);
        let at = |now_ms| (is_settled(fine, now_ms), is_settled(coarse, now_ms));
        assert_eq!(at(10_010), (false, false));
        assert_eq!(at(11_999), (true, false));
        assert_eq!(at(12_100), (true, true));
        assert_eq!(at(1000), (true, true), "the file server's clock is ahead");
    }

    #[test]
    fn holes_lie_around_the_written_blocks() {
        const MIB: u64 = 1 << 20;
        let file = tempfile::tempfile().unwrap();
        file.set_len(8 * MIB).unwrap();
        file.write_all_at(&vec![1; 2 << 20], 2 * MIB).unwrap();
        file.sync_all().unwrap();
        assert_eq!(holes(file.as_fd()), [0..2 * MIB, 4 * MIB..8 * MIB]);
        file.write_all_at(&vec![1; 8 << 20], 0).unwrap();
        assert_eq!(holes(file.as_fd()), []);
        rustix::fs::fallocate(&file, rustix::fs::FallocateFlags::empty(), 0, 16 * MIB).unwrap();
        assert_eq!(written_bytes(file.as_fd()), Some(8 * MIB));
    }
}
