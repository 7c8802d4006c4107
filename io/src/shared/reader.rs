//! The reading end of a ring.

use std::fs::File;
use std::io;
use std::path::Path;
use std::sync::atomic::{Ordering, fence};

use memmap2::MmapOptions;
use rustix::fs::{FlockOperation, flock};
use rustix::io::Errno;

use super::{CLOSED, Field, HEADER_BYTES, MAGIC, Map, RUNNING, WORD, file};

/// The writer has overwritten the bytes.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct Lapped;

/// What the writer has committed.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct Progress {
    /// The position after the committed bytes.
    pub committed: u64,
    /// The number of that commit, or of a later one.
    pub sequence: u64,
}

/// Reads a ring. Only [`open`](Self::open) and [`has_writer`](Self::has_writer) make system calls.
pub struct RingReader {
    map: Map,
    file: File,
}

impl RingReader {
    /// Maps the ring named by the file `name` in the data directory `root`. `None` if no writer is running.
    ///
    /// # Errors
    /// An I/O error, such as a lack of permission; `InvalidData` if the memory is not a ring of this version.
    pub fn open(root: &Path, name: &str) -> io::Result<Option<RingReader>> {
        let Some(path) = file::find(&root.join(name))? else { return Ok(None) };
        let Some(file) = file::open(&path)? else { return Ok(None) };
        let reader = RingReader { map: Map(MmapOptions::new().populate().map_raw_read_only(&file)?), file };
        let len = reader.map.0.len();
        if len <= HEADER_BYTES || !len.is_multiple_of(WORD) || reader.load(Field::Magic) != MAGIC {
            let reason = format!("{} is not a shared tail of this version", path.display());
            return Err(io::Error::new(io::ErrorKind::InvalidData, reason));
        }
        Ok(reader.has_writer().then_some(reader))
    }

    /// An acquiring load, in the form that read-only memory allows.
    fn load(&self, field: Field) -> u64 {
        let value = self.map.field(field).load(Ordering::Relaxed);
        fence(Ordering::Acquire);
        value
    }

    /// Tells the writer that this reader waits for the bytes of `key`.
    ///
    /// # Errors
    /// An I/O error, such as a lack of descriptors.
    pub fn announce(&self, key: u32) -> io::Result<super::Interest> {
        super::interest::announce(&self.file, key)
    }

    /// The ring's size in bytes.
    #[must_use]
    pub fn capacity(&self) -> u64 {
        self.map.capacity()
    }

    /// The position after the written bytes.
    #[must_use]
    pub fn written(&self) -> u64 {
        self.load(Field::Written)
    }

    /// The position after the committed bytes.
    #[must_use]
    pub fn committed(&self) -> u64 {
        self.load(Field::Committed)
    }

    /// The writer's latest commit. `None` before the first commit, and once the ring is closed.
    #[must_use]
    pub fn progress(&self) -> Option<Progress> {
        let progress = || Progress { committed: self.committed(), sequence: self.sequence() };
        (self.load(Field::State) == RUNNING).then(progress)
    }

    /// The number of the latest commit, also once the ring is closed.
    #[must_use]
    pub fn sequence(&self) -> u64 {
        self.load(Field::Sequence)
    }

    /// See [`RingWriter::set_generation`](super::RingWriter::set_generation).
    #[must_use]
    pub fn generation(&self) -> u64 {
        self.load(Field::Generation)
    }

    /// Whether the writer has closed the ring. False if the writer was killed.
    #[must_use]
    pub fn is_closed(&self) -> bool {
        self.load(Field::State) == CLOSED
    }

    /// Whether the writer still holds its lock.
    #[must_use]
    pub fn has_writer(&self) -> bool {
        flock(&self.file, FlockOperation::NonBlockingLockShared) == Err(Errno::WOULDBLOCK)
    }

    /// Copies written bytes from `position` on.
    ///
    /// # Errors
    /// [`Lapped`]: `out` then holds garbage.
    ///
    /// # Panics
    /// Unless the length of `out` is a multiple of 8 and fits the ring.
    pub fn read(&self, position: u64, out: &mut [u8]) -> Result<(), Lapped> {
        let len = out.len();
        assert!(len.is_multiple_of(WORD) && len as u64 <= self.capacity());
        let mut words = out.as_chunks_mut::<WORD>().0.iter_mut();
        for part in self.map.span(position, len) {
            for (from, to) in part.iter().zip(&mut words) {
                *to = from.load(Ordering::Relaxed).to_ne_bytes();
            }
        }
        fence(Ordering::Acquire);
        let distance = self.load(Field::Reserved).wrapping_sub(position);
        if distance <= self.capacity() { Ok(()) } else { Err(Lapped) }
    }
}
