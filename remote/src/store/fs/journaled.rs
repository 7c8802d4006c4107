//! A directory store whose small objects are in a [journal](super::journal). Larger ones are files.

use std::fs::File;
use std::io::{self, ErrorKind};
use std::ops::Range;
use std::os::fd::AsFd;
use std::os::unix::fs::OpenOptionsExt;
use std::path::{Path, PathBuf};
use std::sync::Mutex;

use bytes::Bytes;
use thalweg_io::descriptors::reserve_stdio;
use thalweg_io::mutex::lock;
use thalweg_io::{FILE_MODE, wall_ms};

use super::super::{Created, ObjectInfo};
use super::journal::Journal;
use super::place::{FileStore, within};
use super::record::Object;
use super::{Objects, access};
use crate::stretches::checksum;

/// The largest object in the journal. A version of the remote manifest with a thousand runs fits.
const OBJECT_BYTES_MAX: usize = 64 << 10;
/// The limit on the total size of the journal's objects, which are also kept in memory.
const ALL_BYTES_MAX: usize = 2 << 20;

/// An open store.
pub(super) struct Journaled {
    root: PathBuf,
    files: FileStore,
    journal: Mutex<Journal>,
}

impl Journaled {
    pub(super) fn open(root: &Path) -> io::Result<Self> {
        // The folder is the log's own, so no other program depends on its permissions.
        if access::is_public(root)
            && let Err(error) = access::make_private(root)
        {
            tracing::warn!(folder = %root.display(), %error, "any user can read it; run `chmod o-rwx`");
        }
        let (root, files) = (std::path::absolute(root)?, FileStore::open(root)?);
        Ok(Self { journal: Mutex::new(Journal::new(&root)), root, files })
    }

    /// Runs `work` on the up-to-date journal, under a lock that excludes other threads and processes.
    fn alone<T>(&self, work: impl FnOnce(&mut Journal) -> io::Result<T>) -> io::Result<T> {
        let mut journal = lock(&self.journal);
        reserve_stdio();
        let folder = File::open(&self.root)?;
        folder.lock()?;
        let done = journal.catch_up().and_then(|()| work(&mut journal));
        // Closing may not release the lock: a child shares the descriptor between fork and exec.
        folder.unlock()?;
        done
    }

    fn small(&self, name: &str) -> io::Result<Option<Object>> {
        self.alone(|journal| Ok(journal.objects().get(name).cloned()))
    }

    fn list_in(
        &self,
        journal: &Journal,
        (prefix, after): (&str, &str),
        max: usize,
    ) -> io::Result<Vec<ObjectInfo>> {
        let mut found = self.files.list(prefix, after, max)?;
        let wanted =
            journal.objects().iter().filter(|(name, _)| name.starts_with(prefix) && name[..] > *after);
        found.extend(wanted.take(max).map(|(name, object)| describe(name, object)));
        found.sort_unstable_by(|one, other| one.name.cmp(&other.name));
        found.truncate(max);
        Ok(found)
    }

    /// Creates an object on a full disk. An empty file needs no block, unlike a record, a draft or a folder.
    fn create_empty_file(&self, journal: &Journal, name: &str) -> io::Result<Created> {
        if journal.objects().contains_key(name) || self.files.info(name)?.is_some() {
            return Ok(Created::Exists);
        }
        let file =
            File::options().write(true).create_new(true).mode(FILE_MODE.bits()).open(self.root.join(name))?;
        let folder = File::open(&self.root)?;
        access::Access::of(folder.as_fd())?.created(file.as_fd());
        folder.sync_all().map(|()| Created::Yes)
    }

    /// Refuses a name that is another object's directory, or whose path goes through another object.
    fn check_folders(&self, journal: &Journal, name: &str) -> io::Result<()> {
        let mut clashes = !self.list_in(journal, (&format!("{name}/"), ""), 1)?.is_empty();
        for above in name.match_indices('/').map(|(at, _)| &name[..at]) {
            clashes |= journal.objects().contains_key(above) || self.files.info(above)?.is_some();
        }
        if clashes {
            return Err(io::Error::new(
                ErrorKind::NotADirectory,
                "an object's name cannot also be the directory of another object",
            ));
        }
        Ok(())
    }
}

impl Objects for Journaled {
    fn create(&self, name: &str, bytes: &[u8]) -> io::Result<Created> {
        let created = self.alone(|journal| {
            journal.settle()?;
            if journal.objects().contains_key(name) {
                return Ok(Created::Exists);
            }
            self.check_folders(journal, name)?;
            let all_bytes: usize = journal.objects().values().map(|object| object.bytes.len()).sum();
            let fits = bytes.len() <= OBJECT_BYTES_MAX && all_bytes + bytes.len() <= ALL_BYTES_MAX;
            if !fits || self.files.info(name)?.is_some() {
                return self.files.create(name, bytes);
            }
            let object = Object { bytes: Bytes::copy_from_slice(bytes), modified_ms: wall_ms() };
            journal.append(name, Some(object)).map(|()| Created::Yes)
        });
        let is_full = |it: &io::Error| matches!(it.kind(), ErrorKind::StorageFull | ErrorKind::QuotaExceeded);
        if created.as_ref().is_err_and(is_full) && bytes.is_empty() && !name.contains('/') {
            return self.alone(|journal| self.create_empty_file(journal, name));
        }
        created
    }

    fn compose(&self, name: &str, parts: &[String]) -> io::Result<()> {
        self.alone(|journal| {
            journal.settle()?;
            if journal.objects().contains_key(name) {
                return Ok(());
            }
            self.check_folders(journal, name)?;
            let small = |part: &str| journal.objects().get(part).map(|object| object.bytes.clone());
            self.files.compose_with(name, parts, small)
        })
    }

    fn read_back(&self, name: &str) -> io::Result<(u64, u32)> {
        let Some(Object { bytes, .. }) = self.small(name)? else { return self.files.read_back(name) };
        Ok((bytes.len() as u64, checksum(&bytes)))
    }

    fn read(&self, name: &str, range: Option<Range<u64>>) -> io::Result<Bytes> {
        let Some(Object { bytes, .. }) = self.small(name)? else { return self.files.read(name, range) };
        let range = within(range, bytes.len() as u64)?;
        Ok(bytes.slice(range.start.min(range.end) as usize..range.end as usize))
    }

    fn info(&self, name: &str) -> io::Result<Option<ObjectInfo>> {
        self.small(name)?.map_or_else(|| self.files.info(name), |object| Ok(Some(describe(name, &object))))
    }

    fn list(&self, prefix: &str, after: &str, max: usize) -> io::Result<Vec<ObjectInfo>> {
        self.alone(|journal| self.list_in(journal, (prefix, after), max))
    }

    fn erase_deleted(&self) -> io::Result<()> {
        self.alone(Journal::rewrite)
    }

    fn delete(&self, name: &str) -> io::Result<()> {
        self.alone(|journal| {
            // This must work on a full disk too, where the journal cannot be rewritten.
            if !name.contains('/') && self.files.info(name)?.is_some_and(|file| file.bytes == 0) {
                std::fs::remove_file(self.root.join(name))?;
                File::open(&self.root)?.sync_all()?;
                if !journal.objects().contains_key(name) {
                    return Ok(());
                }
            }
            journal.settle()?;
            if journal.objects().contains_key(name) {
                journal.append(name, None)
            } else {
                self.files.delete(name)
            }
        })
    }
}

fn describe(name: &str, object: &Object) -> ObjectInfo {
    ObjectInfo { name: name.to_owned(), bytes: object.bytes.len() as u64, modified_ms: object.modified_ms }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn names(objects: &dyn Objects, after: &str, max: usize) -> Vec<String> {
        objects.list("", after, max).unwrap().into_iter().map(|object| object.name).collect()
    }

    #[test]
    fn a_folder_that_had_no_journal_goes_on_with_one() {
        let root = tempfile::tempdir().unwrap();
        let files = FileStore::open(root.path()).unwrap();
        assert!(["s/1", "s/3"].iter().all(|name| files.create(name, b"file").unwrap() == Created::Yes));
        let both = Journaled::open(root.path()).unwrap();
        assert_eq!(both.create("s/1", b"record").unwrap(), Created::Exists);
        assert!(["s/2", "s/4"].iter().all(|name| both.create(name, b"record").unwrap() == Created::Yes));
        assert_eq!(both.create("s/2", &vec![0; OBJECT_BYTES_MAX + 1]).unwrap(), Created::Exists);
        assert_eq!(names(&files, "", 9), ["s/1", "s/3"]);
        assert_eq!(names(&both, "s/1", 2), ["s/2", "s/3"]);
        ["s/1", "s/2"].iter().for_each(|name| both.delete(name).unwrap());
        let again = Journaled::open(root.path()).unwrap();
        assert_eq!(names(&again, "", 9), ["s/3", "s/4"]);
        assert_eq!(["s/3", "s/4"].map(|name| again.read(name, None).unwrap()), ["file", "record"]);
    }

    #[test]
    fn what_would_take_too_much_memory_becomes_a_file() {
        let root = tempfile::tempdir().unwrap();
        let both = Journaled::open(root.path()).unwrap();
        both.create("large", &vec![0; OBJECT_BYTES_MAX + 1]).unwrap();
        for nth in 0..=ALL_BYTES_MAX / OBJECT_BYTES_MAX {
            both.create(&nth.to_string(), &vec![0; OBJECT_BYTES_MAX]).unwrap();
        }
        assert_eq!(names(&both.files, "", 99), ["32", "large"]);
    }

    #[test]
    fn of_those_who_have_it_open_one_gets_a_name() {
        let root = tempfile::tempdir().unwrap();
        let race = || {
            let own = Journaled::open(root.path()).unwrap();
            (0..200).filter(|nth| own.create(&nth.to_string(), b"").unwrap() == Created::Yes).count()
        };
        let won: usize = std::thread::scope(|scope| {
            [(); 4].map(|()| scope.spawn(race)).into_iter().map(|racer| racer.join().unwrap()).sum()
        });
        assert_eq!((won, names(&Journaled::open(root.path()).unwrap(), "", 999).len()), (200, 200));
    }
}
