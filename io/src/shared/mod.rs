//! A ring of bytes in shared memory: one process writes it, and any number of others read it.
//!
//! Readers map the ring read-only, and the writer never waits for them. It
//! overwrites what they have not read. A reader copies first, and then checks that the writer has not
//! reached those bytes meanwhile, as with a seqlock.
//!
//! Positions count bytes since the ring was created, and are multiples of 8. `docs/internals/format.md`,
//! "Shared tail", has the layout.

mod file;
mod interest;
mod reader;
mod writer;

use std::sync::atomic::AtomicU64;

use memmap2::MmapRaw;

pub use file::remove_abandoned;
pub use interest::Interest;
pub use reader::{Lapped, Progress, RingReader};
pub use writer::RingWriter;

const WORD: usize = size_of::<u64>();
const HEADER_BYTES: usize = 4096;
const MAGIC: u64 = u64::from_le_bytes(*b"TLWSHM\x00\x01");

/// The words of the header, by index. Those that change at different moments have their own cache lines.
#[derive(Clone, Copy)]
enum Field {
    Magic = 0,
    /// The writer may be changing the bytes up to here.
    Reserved = 16,
    Written = 17,
    Generation = 18,
    Committed = 32,
    Sequence = 33,
    State = 34,
}

/// The values of [`Field::State`]. It is 0 until the first commit.
const RUNNING: u64 = 1;
const CLOSED: u64 = 2;

struct Map(MmapRaw);

impl Map {
    fn words(&self) -> &[AtomicU64] {
        // SAFETY: the map is page-aligned, as long as it says, and lives as long as `self`. Every process
        // reaches it only through atomics, and a read-only map only through relaxed loads.
        unsafe { std::slice::from_raw_parts(self.0.as_ptr().cast(), self.0.len() / WORD) }
    }

    fn field(&self, field: Field) -> &AtomicU64 {
        &self.words()[field as usize]
    }

    fn capacity(&self) -> u64 {
        (self.0.len() - HEADER_BYTES) as u64
    }

    /// The words that hold `len` bytes at `position`: before and after the ring wraps around.
    fn span(&self, position: u64, len: usize) -> [&[AtomicU64]; 2] {
        let (ring, count) = (&self.words()[HEADER_BYTES / WORD..], len / WORD);
        let rest = &ring[(position % self.capacity()) as usize / WORD..];
        let first = &rest[..count.min(rest.len())];
        [first, &ring[..count - first.len()]]
    }
}

#[cfg(test)]
mod tests {
    use std::os::unix::fs::PermissionsExt;

    use super::*;

    #[test]
    fn a_reader_gets_the_bytes_across_the_wrap_until_they_are_overwritten() {
        // A program that another test starts holds a copy of the writer's lock until its `exec`.
        if crate::isolation::ran_in_child() {
            return;
        }
        let dir = tempfile::tempdir().unwrap();
        let mut writer = RingWriter::create(dir.path(), "RING", 4096).unwrap();
        let reader = RingReader::open(dir.path(), "RING").unwrap().unwrap();
        assert!(reader.progress().is_none());
        writer.write(&[1; 4000]);
        let end = writer.write(&[2; 200]);
        writer.commit(end, 7);
        assert_eq!(reader.progress(), Some(Progress { committed: 4200, sequence: 7 }));
        let mut out = [0; 200];
        assert_eq!((reader.read(4000, &mut out), out), (Ok(()), [2; 200]));
        assert_eq!(reader.read(96, &mut out), Err(Lapped));
        assert_eq!((reader.read(104, &mut out), out), (Ok(()), [1; 200]));
        assert!(!reader.is_closed() && reader.has_writer());
        drop(writer);
        assert!(reader.is_closed() && !reader.has_writer());
        assert!(RingReader::open(dir.path(), "RING").unwrap().is_none());
    }

    #[test]
    fn erased_bytes_leave_the_memory_and_lap_only_the_readers_before_them() {
        let dir = tempfile::tempdir().unwrap();
        let mut writer = RingWriter::create(dir.path(), "RING", 4096).unwrap();
        let reader = RingReader::open(dir.path(), "RING").unwrap().unwrap();
        let memory = file::find(&dir.path().join("RING")).unwrap().unwrap();
        let count =
            |byte| std::fs::read(&memory).unwrap()[HEADER_BYTES..].iter().filter(|it| **it == byte).count();
        writer.write(&[1; 4000]);
        let old = writer.write(&[2; 200]);
        let end = writer.write(&[3; 64]);
        writer.commit(end, 1);
        assert!(!writer.erase_before(old, 2048) && writer.erase_before(old, 2048));
        writer.write(&[4; 8]);
        assert_eq!([1, 2, 3, 4].map(count), [0, 0, 64, 8]);
        let mut out = [0; 64];
        assert_eq!(reader.read(old - 8, &mut out), Err(Lapped));
        assert_eq!((reader.read(old, &mut out), out), (Ok(()), [3; 64]));
        // A write that is larger than the ring copies nothing.
        let end = writer.write(&[5; 8192]);
        assert_eq!((count(0), reader.read(old, &mut out)), (4096, Err(Lapped)));
        writer.write(&[6; 64]);
        assert_eq!((reader.read(end, &mut out), out), (Ok(()), [6; 64]));
    }

    #[test]
    fn a_private_directory_has_a_private_ring() {
        let dir = tempfile::tempdir().unwrap();
        let root = dir.path().join("data");
        std::fs::create_dir(&root).unwrap();
        std::fs::set_permissions(dir.path(), PermissionsExt::from_mode(0o700)).unwrap();
        let _writer = RingWriter::create(&root, "RING", 4096).unwrap();
        let memory = file::find(&root.join("RING")).unwrap().unwrap();
        assert_eq!(memory.metadata().unwrap().permissions().mode() & 0o777, 0o400);
    }

    #[test]
    fn memory_that_was_never_published_is_removed_too() {
        let dir = tempfile::tempdir().unwrap();
        std::mem::forget(file::Files::create(dir.path(), "RING", 4096).unwrap());
        let name = std::fs::read_to_string(dir.path().join("RING")).unwrap();
        let memory = std::path::Path::new("/dev/shm").join(name);
        assert!(memory.is_file() && file::find(&dir.path().join("RING")).unwrap().is_none());
        remove_abandoned(dir.path(), "RING");
        assert!(!memory.exists());
    }

    #[test]
    fn nobody_may_write_the_memory_and_a_copy_of_the_directory_leaves_it_alone() {
        let (dir, copy) = (tempfile::tempdir().unwrap(), tempfile::tempdir().unwrap());
        let _writer = RingWriter::create(dir.path(), "RING", 4096).unwrap();
        let memory = file::find(&dir.path().join("RING")).unwrap().unwrap();
        assert_eq!(memory.metadata().unwrap().permissions().mode() & 0o227, 0);
        std::fs::copy(dir.path().join("RING"), copy.path().join("RING")).unwrap();
        assert!(RingReader::open(copy.path(), "RING").unwrap().is_none());
        remove_abandoned(copy.path(), "RING");
        assert!(memory.exists() && !copy.path().join("RING").exists());
    }
}
