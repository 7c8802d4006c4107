//! The interface through which a shard uses files, clocks and randomness.
//!
//! # Contract
//! Every backend passes the suite in `tests/engine/contract`, except for tests that need a clock or thread
//! that it lacks. The simulator exercises the worst behaviour that the contract allows.
//!
//! 1. A completed [`Durability::Durable`] write survives a power cut. It says nothing about any
//!    other write. A file has one at a time in flight, unless [`Backend::may_overlap_commits`].
//! 2. [`Op::Sync`] covers exactly the writes, the allocation and the length whose completion was
//!    *reaped before the sync was submitted*.
//! 3. Nothing else is ordered. Writes in flight or not synced may survive a power cut whole, in part (per
//!    512-byte sector) or not at all, in any order. To order two writes, submit the second only after the
//!    first is durable.
//! 4. A name (created, renamed, removed) survives a power cut only after [`Op::SyncDir`] on its
//!    directory, submitted after the operation completed. A directory's own name likewise.
//! 5. The backend finishes short reads and writes and retries `EINTR` and `EAGAIN`. Any other
//!    error is final: a caller never retries a failed write or sync on the same bytes.
//! 6. A buffer belongs to its operation from `submit` until its completion is reaped, and comes
//!    back with it, error or not.
//! 7. A buffer is freed only after its operation ends. Dropping a backend waits for the operations in flight,
//!    except in the host program's executor, where they continue without the backend.
//!
//! Paths are relative to the data directory the backend was opened on.

use std::fmt;
use std::io;
use std::ops::Range;
use std::os::fd::BorrowedFd;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use crate::memory::{AlignedBuf, ChunkView, Region};
use crate::shared_file::SharedFile;
use crate::wake::Wake;

/// The unit of every write: positions, lengths and addresses are multiples of it.
///
/// Current devices require 512 or 4,096 B for direct I/O. 4,096 satisfies both, and is the page size of the
/// file systems on them.
pub const BLOCK: usize = 4096;

/// An open file of one backend. Meaningless to any other backend.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub struct FileId(pub u32);

/// The caller's identifier for an operation in flight, returned in its [`Completion`].
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub struct Tag(pub u64);

/// A point on the backend's monotonic clock, nanoseconds from an arbitrary start.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct Nanos(pub u64);

impl Nanos {
    /// The point `micros` µs after this one.
    #[must_use]
    pub fn plus_us(self, micros: u64) -> Nanos {
        Nanos(self.0.saturating_add(micros.saturating_mul(1000)))
    }

    /// Nanoseconds from `earlier` to this point, 0 if `earlier` is later.
    #[must_use]
    pub fn since(self, earlier: Nanos) -> u64 {
        self.0.saturating_sub(earlier.0)
    }
}

/// Whether a write's completion promises that its bytes survive a power cut.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Durability {
    /// The bytes may be lost until a later [`Op::Sync`].
    Volatile,
    /// The bytes are on stable storage when the write completes, by the backend's
    /// [`CommitStrategy`].
    Durable,
}

/// How a backend makes a [`Durability::Durable`] write durable.
///
/// A backend uses `RWF_DSYNC` only on ext4, XFS and tmpfs. Elsewhere, `Dsync` means `WriteThenSync`.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub enum CommitStrategy {
    /// One write carrying `RWF_DSYNC`: one round trip, and a single FUA write where the device
    /// has it.
    #[default]
    Dsync,
    /// A write, and an `fdatasync` once it has completed.
    WriteThenSync,
}

impl fmt::Display for CommitStrategy {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.pad(match self {
            CommitStrategy::Dsync => "dsync",
            CommitStrategy::WriteThenSync => "write_then_sync",
        })
    }
}

/// How a file is opened. Every file is opened for direct I/O where the file system has it.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum OpenMode {
    /// Must exist; only read.
    Read,
    /// Must exist; read and written.
    ReadWrite,
    /// Must not exist; read and written.
    CreateNew,
}

/// A buffer lent to an operation.
#[derive(Debug)]
pub enum Buffer {
    /// An owned buffer.
    Aligned(AlignedBuf),
    /// A published part of the tail cache. Used only as the source of a write.
    View(ChunkView),
}

impl Buffer {
    /// The bytes.
    #[must_use]
    pub fn as_slice(&self) -> &[u8] {
        match self {
            Buffer::Aligned(buf) => buf,
            Buffer::View(view) => view,
        }
    }
}

/// One request. Buffers and positions of reads and writes are multiples of [`BLOCK`].
#[derive(Debug)]
pub enum Op {
    /// Opens `path`; returns [`Reply::Opened`].
    Open {
        /// Relative to the data directory.
        path: PathBuf,
        /// Read, read and write, or create.
        mode: OpenMode,
    },
    /// Closes `file`. Nothing may be in flight on it.
    Close {
        /// The file to close; its id may be used again afterwards.
        file: FileId,
    },
    /// Fills `buf` from `position`; returns [`Reply::Read`] with the bytes read, which are fewer than `buf`
    /// holds only at the end of the file.
    Read {
        /// Where to read.
        file: FileId,
        /// First byte.
        position: u64,
        /// Filled from its start.
        buf: AlignedBuf,
    },
    /// Writes all of `buf` at `position`; returns [`Reply::Done`].
    Write {
        /// Where to write.
        file: FileId,
        /// First byte.
        position: u64,
        /// Written whole.
        buf: Buffer,
        /// Whether the bytes are durable when the write completes.
        durability: Durability,
    },
    /// Makes completed writes, allocation and length of `file` durable.
    Sync {
        /// The file.
        file: FileId,
    },
    /// Reserves space so that `file` is at least `len` bytes long. The blocks read as zeros; only writing
    /// them makes later commits cheap. Returns [`Reply::Done`], or [`Reply::Unreserved`] where the file
    /// system has no `fallocate`: the length grows, and a write may still find no space.
    Allocate {
        /// The file.
        file: FileId,
        /// Bytes from the start of the file.
        len: u64,
    },
    /// Sets the length of `file`.
    Truncate {
        /// The file.
        file: FileId,
        /// New length in bytes.
        len: u64,
    },
    /// Renames `from` to `to`, replacing it.
    Rename {
        /// Existing path.
        from: PathBuf,
        /// New path.
        to: PathBuf,
    },
    /// Removes a file.
    Remove {
        /// Existing path.
        path: PathBuf,
    },
    /// Creates a directory; it is no error if it exists.
    CreateDir {
        /// Path of the directory.
        path: PathBuf,
    },
    /// Makes the names in a directory durable.
    SyncDir {
        /// Path of the directory; empty for the data directory itself.
        path: PathBuf,
    },
    /// Lists a directory in name order; returns [`Reply::Listed`].
    List {
        /// Path of the directory; empty for the data directory itself.
        path: PathBuf,
    },
}

/// A name in a directory.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct Entry {
    /// File name, without its directory.
    pub name: String,
    /// Length in bytes; 0 for a directory.
    pub len: u64,
    /// Whether it is a directory.
    pub is_dir: bool,
}

/// What a path in the data directory currently refers to.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub enum Presence {
    /// The expected file or directory.
    Present {
        /// Its length in bytes.
        len: u64,
    },
    /// Nothing: it was removed or renamed.
    Missing,
    /// Another file or directory.
    Replaced,
    /// The path could not be checked, for example for lack of permission.
    Unknown,
}

/// What a successful operation returns.
#[derive(Debug)]
pub enum Reply {
    /// The operation succeeded, and has no result value.
    Done,
    /// A file was opened.
    Opened {
        /// Its id.
        file: FileId,
        /// Its length in bytes.
        len: u64,
    },
    /// The number of bytes read.
    Read(usize),
    /// The names in a directory, sorted.
    Listed(Vec<Entry>),
    /// The file has the requested length, but no space is reserved.
    Unreserved,
}

/// The result of a finished operation.
#[derive(Debug)]
pub struct Completion {
    /// As given to `submit`.
    pub tag: Tag,
    /// The operation's buffer, for reads and writes.
    pub buffer: Option<Buffer>,
    /// The reply, or a final error.
    pub result: io::Result<Reply>,
}

/// One shard's access to files, clocks and randomness. A backend belongs to one thread.
pub trait Backend: 'static {
    /// Name in logs, metrics and `--json`.
    const NAME: &'static str;

    /// Queues an operation. Never blocks and never fails: an error is a completion.
    fn submit(&mut self, op: Op, tag: Tag);

    /// Hands queued operations to the kernel and moves what has completed to `out`, in order of
    /// completion. Does not wait for anything. Returns how many completions it moved.
    fn poll(&mut self, out: &mut Vec<Completion>) -> usize;

    /// Sleeps until a completion is ready, [`Wake::notify`] is called or `deadline` has passed. May return
    /// early. A backend that runs in the host program's executor returns at once.
    fn park(&mut self, deadline: Option<Nanos>);

    /// Like [`park`](Self::park), for a backend whose thread belongs to the host program's executor. The
    /// future does not borrow the backend, so other tasks may use the backend meanwhile.
    fn idle(&mut self, deadline: Option<Nanos>) -> impl Future<Output = ()> + use<Self> {
        self.park(deadline);
        std::future::ready(())
    }

    /// Yields the core to other threads, for a caller that busy-polls. Returns false if polling again is
    /// useless, and the caller should park.
    fn yield_core(&self) -> bool {
        false
    }

    /// Whether truncating a file blocks this thread no more than closing one does. False for io_uring before
    /// Linux 6.9.
    fn truncates_aside(&self) -> bool {
        true
    }

    /// Whether [`poll`](Self::poll) starts a durable write without waiting for it to complete.
    fn writes_aside(&self) -> bool {
        false
    }

    /// Whether several durable writes to one file may be in flight. Without direct I/O they must not: the
    /// sync of one can take the writeback error of another, which then succeeds.
    fn may_overlap_commits(&self) -> bool {
        false
    }

    /// Makes some bytes of `region` resident on another thread, if the backend has one. It sends no reply.
    fn prefault_aside(&mut self, region: &Arc<Region>, bytes: Range<usize>) {
        let _ = (region, bytes);
    }

    /// If the backend makes durable writes on threads of its own: starts `count` of them, which never end
    /// for being idle.
    fn keep_commit_threads(&mut self, count: usize) {
        let _ = count;
    }

    /// Operations submitted and not yet reaped.
    fn in_flight(&self) -> usize;

    /// Keeps `fd` open until the operations in flight have ended, even if the backend is dropped first, so
    /// that a lock on `fd` outlives the writes. The default suits a backend that waits for them when dropped.
    ///
    /// # Errors
    /// An I/O error, or the backend cannot hold another descriptor.
    fn hold(&mut self, fd: BorrowedFd<'_>) -> io::Result<()> {
        let _ = fd;
        Ok(())
    }

    /// Tells the backend that many writes will come from this memory, so that it can register it.
    /// Registration is an optimisation: if it fails, the backend logs that once and continues without it.
    fn register(&mut self, region: &Arc<Region>);

    /// Like [`register`](Self::register), but registers each chunk only when a large write first comes from
    /// it, because registration makes memory resident.
    fn register_on_use(&mut self, region: &Arc<Region>) {
        let _ = region;
    }

    /// The handle with which other threads interrupt [`park`](Self::park).
    fn wake(&self) -> Arc<Wake>;

    /// The monotonic clock.
    fn now(&self) -> Nanos;

    /// Wall clock, milliseconds since the Unix epoch. May jump.
    fn wall_ms(&self) -> i64;

    /// Random bits: salts and identifiers.
    fn random(&mut self) -> u64;

    /// Bytes free for this data directory, if the host can tell.
    fn free_bytes(&self) -> Option<u64>;

    /// Whether `path` still exists and, if `file` is given, is that open file. The empty path asks whether
    /// the path that the backend was opened on still leads to its data directory. Costs two `stat` calls on
    /// this thread. `None` from a backend whose files no other program can touch.
    fn presence(&self, path: &Path, file: Option<FileId>) -> Option<Presence> {
        let _ = (path, file);
        None
    }

    /// A handle to an open file, for durable writes on other threads. `None` from a backend whose files only
    /// its own thread can write, or whose clocks are not the host's.
    fn share(&self, file: FileId) -> Option<SharedFile> {
        let _ = file;
        None
    }

    /// The whole blocks of a sparse file that have no space on the disk. Empty if the host can't tell.
    fn holes(&self, file: FileId) -> Vec<Range<u64>> {
        let _ = file;
        Vec::new()
    }

    /// How many bytes at the start of a file have been written, as opposed to only reserved. None if the host
    /// can't tell.
    fn written_bytes(&self, file: FileId) -> Option<u64> {
        let _ = file;
        None
    }

    /// Whether a file has another hard link, as a backup's segments do. Such a file is never changed in
    /// place, nor expected to free space. The default returns true. Costs a `stat` call on this thread.
    fn has_other_links(&self, path: &Path) -> bool {
        let _ = path;
        true
    }

    /// Frees the blocks of a file in `range`, which then read as zeros. The file keeps its length. It blocks
    /// this thread, and a crash may undo it.
    ///
    /// # Errors
    /// An I/O error; [`io::ErrorKind::Unsupported`] if the backend or the file system cannot punch holes.
    fn punch_hole(&self, path: &Path, range: Range<u64>) -> io::Result<()> {
        let _ = (path, range);
        Err(io::ErrorKind::Unsupported.into())
    }
}
