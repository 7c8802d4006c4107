//! This process's disk traffic, and the disk space of a directory.

use std::fs;
use std::io;
use std::os::unix::fs::MetadataExt;
use std::path::Path;

/// The most that one growing log may take.
const SPACE_BYTES_MAX: u64 = 16 << 30;
/// The unit of `st_blocks`.
const STAT_BLOCK_BYTES: u64 = 512;

/// Bytes that this process has read from and written to storage. The kernel counts direct I/O and io_uring,
/// but not the file system's journal.
#[derive(Clone, Copy)]
pub(crate) struct Traffic {
    pub(crate) read_bytes: u64,
    pub(crate) written_bytes: u64,
}

impl Traffic {
    /// The totals so far; `None` if the kernel does not count.
    pub(crate) fn total() -> Option<Traffic> {
        let text = fs::read_to_string("/proc/self/io").ok()?;
        let field = |name| text.lines().find_map(|line| line.strip_prefix(name)?.trim().parse().ok());
        Some(Traffic { read_bytes: field("read_bytes:")?, written_bytes: field("write_bytes:")? })
    }

    /// The traffic since these totals; `None` if no write was counted, as on tmpfs.
    pub(crate) fn since(self) -> Option<Traffic> {
        let now = Traffic::total().filter(|now| now.written_bytes > self.written_bytes)?;
        Some(Traffic {
            read_bytes: now.read_bytes.saturating_sub(self.read_bytes),
            written_bytes: now.written_bytes - self.written_bytes,
        })
    }
}

/// Bytes allocated to the files below `dir`. Skips files that are deleted during the walk.
pub(crate) fn used_bytes(dir: &Path) -> u64 {
    let bytes = |entry: fs::DirEntry| match entry.metadata() {
        Ok(found) if found.is_dir() => used_bytes(&entry.path()),
        Ok(found) => found.blocks() * STAT_BLOCK_BYTES,
        Err(_) => 0,
    };
    fs::read_dir(dir).into_iter().flatten().flatten().map(bytes).sum()
}

/// The size to which a log in `dir` may grow: 16 GiB, or half of the free space.
pub(crate) fn space_limit(dir: &Path) -> io::Result<u64> {
    let found = rustix::fs::statvfs(dir)?;
    Ok((found.f_bavail.saturating_mul(found.f_frsize) / 2).min(SPACE_BYTES_MAX))
}
