//! The writing end of a ring. It keeps its own state, and reads nothing from the shared memory.

use std::io;
use std::ops::Range;
use std::path::Path;
use std::sync::atomic::{Ordering, fence};

use memmap2::{Advice, MmapOptions};

use super::file::Files;
use super::{CLOSED, Field, HEADER_BYTES, MAGIC, Map, RUNNING, WORD};
use crate::fork::ProcessLocal;

/// Writes a ring. Dropping it closes the ring and removes its files. A forked child may only drop it,
/// which does nothing.
pub struct RingWriter {
    map: ProcessLocal<Map>,
    written: u64,
    committed: u64,
    /// The ring has none of the bytes before this position.
    erased: u64,
    files: ProcessLocal<Files>,
}

impl RingWriter {
    /// Creates a ring of at least `bytes`, which readers find through the file `name` in the data directory
    /// `root`. The caller must hold the directory's lock.
    ///
    /// # Errors
    /// An I/O error, such as a full `/dev/shm`.
    pub fn create(root: &Path, name: &str, bytes: u64) -> io::Result<RingWriter> {
        let page = HEADER_BYTES as u64;
        let len = bytes.max(page).checked_next_multiple_of(page).and_then(|len| len.checked_add(page));
        let mut files = Files::create(root, name, len.ok_or(io::ErrorKind::FileTooLarge)?)?;
        let map = Map(MmapOptions::new().populate().map_raw(&*files.memory)?);
        // A child's copy of the map would keep the lock by which readers know that the writer is alive.
        map.0.advise(Advice::DontFork)?;
        map.field(Field::Magic).store(MAGIC, Ordering::Release);
        files.publish()?;
        let (map, files) = (ProcessLocal::new(map), ProcessLocal::new(files));
        Ok(RingWriter { map, written: 0, committed: 0, erased: 0, files })
    }

    /// The keys that readers have [announced](super::RingReader::announce), in no order.
    #[must_use]
    pub fn announced(&self) -> Vec<u32> {
        super::interest::announced(&self.files.memory)
    }

    fn map(&self) -> &Map {
        assert!(!self.map.is_inherited(), "a forked child does not have the ring's memory");
        &self.map
    }

    /// Appends `bytes`, and returns the position after them. A write larger than the ring laps every reader.
    ///
    /// # Panics
    /// If the length of `bytes` is not a multiple of 8.
    pub fn write(&mut self, bytes: &[u8]) -> u64 {
        let (mut words, rest) = bytes.as_chunks::<WORD>();
        assert!(rest.is_empty());
        let (end, capacity) = (self.written + bytes.len() as u64, self.map().capacity());
        let (copied, kept) = (if bytes.len() as u64 <= capacity { bytes.len() } else { 0 }, self.erased);
        self.erased = kept.max(end.saturating_sub(capacity));
        self.reserve(end);
        if copied < bytes.len() {
            // Nothing overwrites the older bytes, and no position refers to them any more.
            self.zero(kept..self.written);
        }
        for part in self.map().span(self.written, copied) {
            for (to, from) in part.iter().zip(words) {
                to.store(u64::from_ne_bytes(*from), Ordering::Relaxed);
            }
            words = &words[part.len()..];
        }
        self.map().field(Field::Written).store(end, Ordering::Release);
        self.written = end;
        end
    }

    /// Erases up to `bytes_max` of the oldest bytes before `position`, which must be committed. A reader that
    /// has not read them is lapped. Returns whether none of them are left.
    pub fn erase_before(&mut self, position: u64, bytes_max: u64) -> bool {
        debug_assert!(position <= self.committed && bytes_max.is_multiple_of(WORD as u64));
        let range = self.erased..position.min(self.erased + bytes_max);
        if !range.is_empty() {
            self.erased = range.end;
            self.reserve(self.written);
            self.zero(range);
        }
        self.erased >= position
    }

    /// Announces a write up to `end`, and laps the readers that are before the erased position.
    fn reserve(&self, end: u64) {
        let map = self.map();
        let reserved = if self.erased > 0 { self.erased + map.capacity() } else { end };
        map.field(Field::Reserved).store(reserved, Ordering::Relaxed);
        // A reader that sees any of the new bytes also sees the reservation.
        fence(Ordering::Release);
    }

    fn zero(&self, range: Range<u64>) {
        let parts = self.map().span(range.start, (range.end - range.start) as usize);
        parts.into_iter().flatten().for_each(|word| word.store(0, Ordering::Relaxed));
    }

    /// The position after the committed bytes.
    #[must_use]
    pub fn committed(&self) -> u64 {
        self.committed
    }

    /// Tells readers that the bytes before `position` are committed, and publishes the caller's `sequence`.
    pub fn commit(&mut self, position: u64, sequence: u64) {
        debug_assert!(position <= self.written);
        self.committed = position;
        self.map().field(Field::Sequence).store(sequence, Ordering::Release);
        self.map().field(Field::Committed).store(position, Ordering::Release);
        self.map().field(Field::State).store(RUNNING, Ordering::Release);
    }

    /// Publishes a generation number, whose meaning the caller defines.
    pub fn set_generation(&mut self, generation: u64) {
        self.map().field(Field::Generation).store(generation, Ordering::Release);
    }
}

impl Drop for RingWriter {
    fn drop(&mut self) {
        if !self.map.is_inherited() {
            self.map().field(Field::State).store(CLOSED, Ordering::Release);
        }
    }
}
