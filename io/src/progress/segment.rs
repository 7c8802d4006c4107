//! The memory of a progress page, and the lock that names it.

use std::io;
use std::os::fd::{AsRawFd, BorrowedFd};
use std::ptr::NonNull;
use std::sync::atomic::{AtomicU32, AtomicU64};

use rustix::mm::{Advice, madvise};

pub(super) const MAGIC: u64 = u64::from_le_bytes(*b"TLWPRG\x00\x01");
/// Whoever can read the data directory must be able to follow it, and the page holds only counters.
const MODE: i32 = 0o644;

#[repr(C, align(64))]
pub(super) struct Header {
    pub magic: AtomicU64,
    pub token: AtomicU64,
    /// The futex. It counts the changes that readers are woken for.
    pub changes: AtomicU32,
}

/// Identifies a page. The token tells it from a segment with the same id in another IPC namespace.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct Name {
    pub id: i32,
    pub token: libc::off_t,
}

impl Name {
    /// Locks a range of `directory`, until that open file is closed.
    pub(super) fn announce(self, directory: BorrowedFd<'_>) -> io::Result<()> {
        lock(directory, libc::F_OFD_SETLK, libc::F_RDLCK, self).map(drop)
    }

    /// The name that a running writer has announced. It takes no lock.
    pub(super) fn announced(directory: BorrowedFd<'_>) -> Option<Name> {
        let found = lock(directory, libc::F_OFD_GETLK, libc::F_WRLCK, Name { id: 0, token: 0 }).ok()?;
        let id = i32::try_from(found.l_start).ok().filter(|_| i32::from(found.l_type) == libc::F_RDLCK)?;
        Some(Name { id, token: found.l_len })
    }
}

fn lock(file: BorrowedFd<'_>, command: i32, kind: i32, range: Name) -> io::Result<libc::flock> {
    // SAFETY: `flock` holds only integers.
    let mut lock: libc::flock = unsafe { std::mem::zeroed() };
    (lock.l_type, lock.l_start, lock.l_len) = (kind as libc::c_short, range.id.into(), range.token);
    // SAFETY: both lock commands take a pointer to one `flock`.
    checked(unsafe { libc::fcntl(file.as_raw_fd(), command, &raw mut lock) }).map(|_| lock)
}

fn checked(result: i32) -> io::Result<i32> {
    if result < 0 { Err(io::Error::last_os_error()) } else { Ok(result) }
}

/// An attached segment. A forked child does not have its memory, and must neither use nor drop it.
pub(super) struct Segment {
    pub id: i32,
    start: NonNull<Header>,
    slots: usize,
}

// SAFETY: the memory is reached only through atomics.
unsafe impl Send for Segment {}
// SAFETY: as above.
unsafe impl Sync for Segment {}

fn bytes_for(slots: usize) -> usize {
    size_of::<Header>() + slots * size_of::<u64>()
}

impl Segment {
    pub(super) fn create(slots: usize) -> io::Result<Segment> {
        // SAFETY: the call takes no pointer.
        let id = checked(unsafe { libc::shmget(libc::IPC_PRIVATE, bytes_for(slots), MODE) })?;
        let segment = Segment::attach(id, slots, 0);
        // Linux frees the segment after its last detach, and lets others attach until then.
        // SAFETY: this command ignores its pointer.
        checked(unsafe { libc::shmctl(id, libc::IPC_RMID, std::ptr::null_mut()) })?;
        segment
    }

    /// Fails unless the segment has the size of a page with `slots` values.
    pub(super) fn attach(id: i32, slots: usize, flags: i32) -> io::Result<Segment> {
        // SAFETY: the kernel chooses the address, so no existing memory changes.
        let address = unsafe { libc::shmat(id, std::ptr::null(), flags) };
        let start = NonNull::new(address.cast()).filter(|_| address.addr() != usize::MAX);
        let segment = Segment { id, start: start.ok_or_else(io::Error::last_os_error)?, slots };
        if segment.status()?.shm_segsz != bytes_for(slots) {
            return Err(io::ErrorKind::InvalidData.into());
        }
        // A child that never reads the log would otherwise count as a reader.
        // SAFETY: the range is this segment's, and the advice changes nothing in this process.
        unsafe { madvise(address, bytes_for(slots), Advice::LinuxDontFork) }?;
        Ok(segment)
    }

    pub(super) fn status(&self) -> io::Result<libc::shmid_ds> {
        // SAFETY: `shmid_ds` holds only integers.
        let mut status: libc::shmid_ds = unsafe { std::mem::zeroed() };
        // SAFETY: the command writes one `shmid_ds`.
        checked(unsafe { libc::shmctl(self.id, libc::IPC_STAT, &raw mut status) }).map(|_| status)
    }

    pub(super) fn header(&self) -> &Header {
        // SAFETY: the segment is page-aligned, was checked to be long enough, and stays attached until drop.
        // Every process reaches it only through atomics, and a read-only one only through relaxed loads.
        unsafe { self.start.as_ref() }
    }

    pub(super) fn values(&self) -> &[AtomicU64] {
        // SAFETY: as in `header`, and the values follow the header.
        unsafe { std::slice::from_raw_parts(self.start.as_ptr().add(1).cast(), self.slots) }
    }
}

impl Drop for Segment {
    fn drop(&mut self) {
        // SAFETY: the address came from `shmat`, and no reference into the memory outlives `self`.
        unsafe { libc::shmdt(self.start.as_ptr().cast()) };
    }
}
