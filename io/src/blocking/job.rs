//! An operation on its way to a worker thread, and its result on the way back.

use std::io;
use std::ops::Range;
use std::os::fd::{AsFd, BorrowedFd, OwnedFd};
use std::sync::Arc;

use crossbeam_queue::SegQueue;
use rustix::io::Errno;

use crate::backend::{Buffer, CommitStrategy, Durability, Op, Reply, Tag};
use crate::data_dir::{DataDir, Outcome};
use crate::memory::{AlignedBuf, Region};
use crate::pwrite;
use crate::transfer::Transfer;
use crate::wake::Wake;

/// Work for any thread. It owns all that it needs, so no descriptor or buffer is freed during its call.
pub(super) enum Job {
    Op { tag: Tag, op: Op, file: Option<Arc<OwnedFd>>, dir: Arc<DataDir>, strategy: CommitStrategy },
    Prefault { region: Arc<Region>, bytes: Range<usize> },
}

/// An operation that has ended.
pub(super) struct Finished {
    pub tag: Tag,
    pub buffer: Option<Buffer>,
    pub result: io::Result<Outcome>,
    /// Why the kernel refused `RWF_DSYNC`, if a write had to be synced separately.
    pub dsync_refusal: Option<Errno>,
}

/// Where the workers leave their results for the shard.
pub(super) struct Outbox {
    pub finished: SegQueue<Finished>,
    pub wake: Arc<Wake>,
}

impl Outbox {
    pub(super) fn new() -> io::Result<Outbox> {
        Ok(Outbox { finished: SegQueue::new(), wake: Arc::new(Wake::new()?) })
    }

    /// Passes on what [`Job::run`] returned. Only the first result after the shard fell asleep wakes it.
    pub(super) fn deliver(&self, finished: Option<Finished>) {
        if let Some(finished) = finished {
            self.finished.push(finished);
            self.wake.notify();
        }
    }
}

impl Job {
    /// Makes the job's system calls on this thread. A prefault has no result.
    pub(super) fn run(self) -> Option<Finished> {
        let (tag, op, file, dir, strategy) = match self {
            Job::Op { tag, op, file, dir, strategy } => (tag, op, file, dir, strategy),
            Job::Prefault { region, bytes } => {
                region.prefault_range(bytes);
                return None;
            }
        };
        let fd = || io::Result::Ok(file.as_deref().ok_or(Errno::BADF)?.as_fd());
        let mut dsync_refusal = None;
        let (buffer, result) = match op {
            Op::Read { position, mut buf, .. } => {
                let result = fd().and_then(|fd| read(fd, position, &mut buf));
                (Some(Buffer::Aligned(buf)), result.map(|len| Outcome::Reply(Reply::Read(len))))
            }
            Op::Write { position, buf, durability, .. } => {
                let result = fd().and_then(|fd| write(fd, position, buf.as_slice(), durability, strategy));
                dsync_refusal = result.as_ref().ok().copied().flatten();
                (Some(buf), result.map(|_| Outcome::Reply(Reply::Done)))
            }
            op => (None, dir.call(op, file)),
        };
        Some(Finished { tag, buffer, result, dsync_refusal })
    }
}

/// Writes all of `bytes`. Returns the error code with which the kernel refused `RWF_DSYNC`, if it did.
fn write(
    fd: BorrowedFd<'_>,
    position: u64,
    bytes: &[u8],
    durability: Durability,
    strategy: CommitStrategy,
) -> io::Result<Option<Errno>> {
    match (durability, strategy) {
        (Durability::Volatile, _) => pwrite::write(fd, position, bytes).map(|()| None),
        (Durability::Durable, CommitStrategy::WriteThenSync) => {
            pwrite::write_then_sync(fd, position, bytes).map(|()| None)
        }
        (Durability::Durable, CommitStrategy::Dsync) => pwrite::write_dsync(fd, position, bytes),
    }
}

/// Reads until `buf` is full or the file ends; returns the bytes read.
fn read(fd: BorrowedFd<'_>, position: u64, buf: &mut AlignedBuf) -> io::Result<usize> {
    let mut transfer = Transfer::new(position, buf)?;
    while !transfer.complete() {
        let (at, range) = transfer.next();
        match rustix::io::pread(fd, &mut buf[range], at) {
            Ok(bytes) => {
                if !transfer.moved(bytes) {
                    break; // the end of the file
                }
            }
            Err(errno) => pwrite::pause_or_fail(errno)?,
        }
    }
    Ok(transfer.done())
}
