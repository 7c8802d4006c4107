//! Small objects as records in one file. The file is zero-filled in advance, so a record changes no file
//! system metadata and costs one write and one sync.

use std::collections::BTreeMap;
use std::fs::{self, File};
use std::io::{self, ErrorKind};
use std::os::fd::AsFd;
use std::os::unix::fs::{FileExt, MetadataExt, OpenOptionsExt};
use std::path::{Path, PathBuf};

use thalweg::internal::wire::Malformed;
use thalweg_io::{BLOCK, FILE_MODE};

use super::access::Access;
use super::record::{self, MAGIC, Object};

/// The names of the journal, and of its replacement during a rewrite. No object's name begins with a dot.
const FILE: &str = ".journal";
const NEXT: &str = ".journal.next";
/// The zeros that are appended when the file grows: room for 64 small records, yet a short write.
const ROOM_BYTES: usize = 256 << 10;
/// The file is rewritten once it exceeds twice its length after the last rewrite by this much.
const GROWTH_BYTES: u64 = 2 << 20;

/// The journal's contents, as far as they have been read. The caller must hold the directory's lock.
pub(super) struct Journal {
    folder: PathBuf,
    /// `None` until the file exists. Keeping it open prevents the reuse of its inode number.
    file: Option<File>,
    objects: BTreeMap<String, Object>,
    /// The end of the last record. `first_end` is its value after this instance's last rewrite, or 0.
    end: u64,
    first_end: u64,
    /// Whether a write or sync has failed, so that the file's cached contents may not be on the disk.
    in_doubt: bool,
}

impl Journal {
    /// The journal in `folder`. Call `catch_up` to read it.
    pub(super) fn new(folder: &Path) -> Journal {
        let (folder, objects) = (folder.to_owned(), BTreeMap::new());
        Journal { folder, file: None, objects, end: 0, first_end: 0, in_doubt: false }
    }

    pub(super) fn objects(&self) -> &BTreeMap<String, Object> {
        &self.objects
    }

    /// The objects in the journal of `folder`. It needs no lock and no right to write.
    pub(super) fn peek(folder: &Path) -> io::Result<BTreeMap<String, Object>> {
        let mut journal = Journal::new(folder);
        match fs::read(folder.join(FILE)) {
            Err(error) if error.kind() == ErrorKind::NotFound => {}
            bytes => journal.replay(&bytes?)?,
        }
        Ok(journal.objects)
    }

    /// Reads the records that other writers have appended since the last call.
    pub(super) fn catch_up(&mut self) -> io::Result<()> {
        let file = match File::options().read(true).write(true).open(self.folder.join(FILE)) {
            Err(error) if error.kind() == ErrorKind::NotFound => {
                *self = Journal::new(&self.folder);
                return Ok(());
            }
            file => file?,
        };
        let found = file.metadata()?;
        let known = self.file.as_ref().map(File::metadata).transpose()?;
        if known.is_some_and(|known| known.ino() == found.ino()) {
            let mut next = [0; MAGIC.len()];
            if file.read_at(&mut next, self.end)? == 0 || next != MAGIC {
                return Ok(());
            }
        } else {
            *self = Journal::new(&self.folder);
        }
        let mut bytes = vec![0; found.len().saturating_sub(self.end) as usize];
        file.read_exact_at(&mut bytes, self.end)?;
        self.replay(&bytes)?;
        // The writer may have been killed before its sync, and callers rely on these records.
        self.in_doubt |= file.sync_data().and_then(|()| File::open(&self.folder)?.sync_all()).is_err();
        self.file = Some(file);
        Ok(())
    }

    /// Applies the records in `bytes`, which follow the last known one. Skips torn and corrupt records.
    fn replay(&mut self, bytes: &[u8]) -> io::Result<()> {
        let (begin, mut at) = (self.end, 0);
        while at < bytes.len() {
            let position = begin + at as u64;
            match record::decode(position, &bytes[at..]) {
                Ok((name, object, length)) => {
                    self.apply(name, object, position + length as u64);
                    at += length;
                }
                Err(newer @ Malformed::Version { .. }) if position == 0 => {
                    return Err(io::Error::new(ErrorKind::InvalidData, format!("{FILE}: {newer}")));
                }
                Err(_) => at += BLOCK,
            }
        }
        Ok(())
    }

    fn apply(&mut self, name: String, object: Option<Object>, end: u64) {
        match object {
            Some(object) => self.objects.insert(name, object),
            None => self.objects.remove(&name),
        };
        self.end = end;
    }

    /// Rewrites the file after a failure. Another sync is not enough: the kernel reports an error only once.
    pub(super) fn settle(&mut self) -> io::Result<()> {
        if self.in_doubt { self.rewrite() } else { Ok(()) }
    }

    /// Durably creates the object `name`, or deletes it if `object` is `None`.
    pub(super) fn append(&mut self, name: &str, object: Option<Object>) -> io::Result<()> {
        if self.file.is_none() || self.end > 2 * self.first_end + GROWTH_BYTES {
            self.rewrite()?;
        }
        let file = self.file.as_ref().ok_or(ErrorKind::NotFound)?;
        let mut blocks = record::encode(self.end, name, object.as_ref());
        let end = self.end + blocks.len() as u64;
        if end > file.metadata()?.len() {
            blocks.resize(blocks.len() + ROOM_BYTES, 0);
        }
        let written = file.write_all_at(&blocks, self.end).and_then(|()| file.sync_data());
        written.inspect_err(|_| self.in_doubt = true)?;
        self.apply(name.to_owned(), object, end);
        Ok(())
    }

    /// Replaces the file with one that has only the live objects.
    pub(super) fn rewrite(&mut self) -> io::Result<()> {
        let mut bytes = Vec::new();
        for (name, object) in &self.objects {
            bytes.extend(record::encode(bytes.len() as u64, name, Some(object)));
        }
        let next = self.folder.join(NEXT);
        // An old file may be a link to another, which must be neither written nor given away.
        match fs::remove_file(&next) {
            Err(error) if error.kind() != ErrorKind::NotFound => return Err(error),
            _ => {}
        }
        let file =
            File::options().read(true).write(true).create_new(true).mode(FILE_MODE.bits()).open(&next)?;
        Access::of(File::open(&self.folder)?.as_fd())?.created(file.as_fd());
        file.write_all_at(&bytes, 0)?;
        file.sync_all()?;
        fs::rename(next, self.folder.join(FILE))?;
        (self.file, self.end, self.first_end) = (Some(file), bytes.len() as u64, bytes.len() as u64);
        let named = File::open(&self.folder).and_then(|folder| folder.sync_all());
        self.in_doubt = named.is_err();
        named
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn object(blocks: usize) -> Option<Object> {
        Some(Object { bytes: vec![7; blocks * BLOCK - 100].into(), modified_ms: 1 })
    }

    fn opened(folder: &Path) -> Journal {
        let mut journal = Journal::new(folder);
        journal.catch_up().unwrap();
        journal
    }

    fn names(journal: &Journal) -> String {
        journal.objects.keys().map(String::as_str).collect()
    }

    /// A folder whose journal has `a` in block 0, `b` in blocks 1 to 3, and `c` in blocks 4 to 6.
    fn three() -> (tempfile::TempDir, Journal) {
        let folder = tempfile::tempdir().unwrap();
        let mut journal = opened(folder.path());
        for (name, blocks) in [("a", 1), ("b", 3), ("c", 3)] {
            journal.append(name, object(blocks)).unwrap();
        }
        (folder, journal)
    }

    fn overwrite(folder: &Path, position: usize, bytes: &[u8]) {
        let file = File::options().write(true).open(folder.join(FILE)).unwrap();
        file.write_all_at(bytes, position as u64).unwrap();
    }

    #[test]
    fn whichever_blocks_of_a_record_are_lost_the_others_stay_and_it_goes_on() {
        for (first, left) in [(1, "ac"), (4, "ab")] {
            for lost in 1..8 {
                let (folder, _) = three();
                for block in (0..3).filter(|block| lost >> block & 1 == 1) {
                    overwrite(folder.path(), (first + block) * BLOCK, &[0; BLOCK]);
                }
                let mut journal = opened(folder.path());
                assert_eq!(names(&journal), left, "{lost:03b}");
                journal.append("d", object(1)).unwrap();
                assert_eq!(names(&opened(folder.path())), format!("{left}d"), "{lost:03b}");
            }
        }
    }

    #[test]
    fn the_file_seldom_grows_and_stays_short_and_another_reader_follows() {
        let (folder, mut journal) = three();
        let mut other = opened(folder.path());
        let (mut length, mut changes) = (0, 0);
        for nth in 0..1200 {
            journal.append("d", object(1).filter(|_| nth % 2 == 0)).unwrap();
            other.catch_up().unwrap();
            assert_eq!(other.objects, journal.objects);
            let now = fs::metadata(folder.path().join(FILE)).unwrap().len();
            changes += u32::from(std::mem::replace(&mut length, now) != now);
            assert!(length < 3 << 20, "{length} B");
        }
        assert!(changes < 25, "its length has changed {changes} times");
    }

    #[test]
    fn the_file_is_rewritten_after_a_failed_write() {
        let (folder, mut journal) = three();
        journal.file = Some(File::open(folder.path().join(FILE)).unwrap());
        journal.append("d", object(1)).unwrap_err();
        // As if the kernel had dropped a dirty page.
        overwrite(folder.path(), 0, &[0; BLOCK]);
        journal.catch_up().unwrap();
        journal.settle().unwrap();
        assert_eq!(names(&opened(folder.path())), "abc");
    }

    #[test]
    fn one_of_a_newer_version_is_refused() {
        let (folder, _) = three();
        overwrite(folder.path(), 7, &[2]);
        let error = Journal::new(folder.path()).catch_up().unwrap_err().to_string();
        assert!(error.contains(FILE) && error.contains("version"), "{error}");
    }
}
