//! The writing end of a progress page.

use std::io;
use std::sync::atomic::Ordering::{Relaxed, Release};

use rustix::thread::futex::{self, Flags};

use super::segment::{MAGIC, Name, Segment};
use crate::fork::ProcessLocal;
use crate::lock::DirLock;
use crate::real_files::random;

/// Writes a progress page, from any number of threads. A forked child may only drop it.
pub struct ProgressWriter {
    segment: ProcessLocal<Segment>,
    name: Name,
}

impl ProgressWriter {
    /// A page of `slots` zeros, which no reader finds yet.
    ///
    /// # Errors
    /// The host forbids System V shared memory, or has no segment left.
    pub fn create(slots: usize) -> io::Result<ProgressWriter> {
        let segment = ProcessLocal::new(Segment::create(slots)?);
        // As the length of a lock, it must be positive, and must not overflow when it is added to the id.
        let token = (random() as libc::off_t & (libc::off_t::MAX >> 1)) | 1;
        segment.header().token.store(token as u64, Relaxed);
        segment.header().magic.store(MAGIC, Release);
        Ok(ProgressWriter { name: Name { id: segment.id, token }, segment })
    }

    /// Lets the readers of the locked directory find the page, for as long as `lock` is held.
    ///
    /// # Errors
    /// The file system cannot lock a directory.
    pub fn announce(&self, lock: &DirLock) -> io::Result<()> {
        self.name.announce(lock.directory())
    }

    /// Publishes a value. Readers are not told of it before [`mark_changed`](Self::mark_changed).
    pub fn set(&self, slot: usize, value: u64) {
        self.segment.values()[slot].store(value, Release);
    }

    /// Tells readers that values have changed. Those that sleep also need a [`wake`](Self::wake).
    pub fn mark_changed(&self) {
        self.segment.header().changes.fetch_add(1, Release);
    }

    /// Wakes one reader, which wakes the others. So its cost does not grow with their number. It is always a
    /// system call, because readers cannot write that they sleep.
    pub fn wake(&self) {
        let _ = futex::wake(&self.segment.header().changes, Flags::empty(), 1);
    }
}
