//! A directory store in which each object is a file.

use std::fs::File;
use std::io::{self, ErrorKind};
use std::ops::Range;
use std::os::fd::{AsFd, OwnedFd};
use std::path::Path;
use std::sync::atomic::{AtomicU64, Ordering};

use bytes::Bytes;
use rustix::fs::{AtFlags, FileType, Mode, OFlags, Stat, openat, statat, unlinkat};
use rustix::io::{Errno, retry_on_intr};
use thalweg_io::boot::create_data_dir;
use thalweg_io::descriptors::reserve_stdio;
use thalweg_io::{Nanos, monotonic};

use super::super::{Created, ObjectInfo};
use super::access::Access;
use super::drafts::{self, Draft};
use super::folders::{self, FolderChain};
use super::walk::Walk;
use super::{Objects, direct};

/// The most attempts to create an object whose directory concurrent deletes keep removing.
const VANISHED_MAX: u32 = 100;
/// How often an open store looks for the drafts of other writers that have crashed, µs.
const TIDY_INTERVAL_US: u64 = 600_000_000;

/// An open store.
pub(super) struct FileStore {
    root: OwnedFd,
    /// None if the store is only read.
    drafts: Option<OwnedFd>,
    access: Access,
    /// By the monotonic clock.
    tidy_at_ns: AtomicU64,
}

impl FileStore {
    pub(super) fn open(root: &Path) -> io::Result<Self> {
        if !root.is_dir() {
            create_data_dir(root)?;
        }
        reserve_stdio();
        let root = OwnedFd::from(File::open(root)?);
        let access = Access::of(root.as_fd())?;
        let way = FolderChain::make(&root, &[drafts::FOLDER], access)?;
        way.sync()?;
        drop(way);
        let drafts = Some(folders::open(root.as_fd(), drafts::FOLDER)?);
        let store = Self { root, drafts, access, tidy_at_ns: AtomicU64::new(0) };
        store.tidy_if_due()?;
        Ok(store)
    }

    pub(super) fn open_read_only(root: &Path) -> io::Result<Self> {
        reserve_stdio();
        let root =
            rustix::fs::open(root, OFlags::RDONLY | OFlags::DIRECTORY | OFlags::CLOEXEC, Mode::empty())?;
        Ok(Self { access: Access::of(root.as_fd())?, root, drafts: None, tidy_at_ns: AtomicU64::new(0) })
    }

    /// Fails if the store is only read.
    fn drafts(&self) -> io::Result<&OwnedFd> {
        self.drafts.as_ref().ok_or_else(|| ErrorKind::ReadOnlyFilesystem.into())
    }

    /// A draft has records, and its writer may never start again.
    fn tidy_if_due(&self) -> io::Result<()> {
        let now = monotonic();
        if now < Nanos(self.tidy_at_ns.load(Ordering::Relaxed)) {
            return Ok(());
        }
        self.tidy_at_ns.store(now.plus_us(TIDY_INTERVAL_US).0, Ordering::Relaxed);
        drafts::tidy(self.drafts()?)
    }

    /// Concatenates `parts` into a new object. `elsewhere` returns the parts that are not files.
    pub(super) fn compose_with(
        &self,
        name: &str,
        parts: &[String],
        elsewhere: impl Fn(&str) -> Option<Bytes>,
    ) -> io::Result<()> {
        // Check the parts first, because `create_by` retries `NotFound` as a removed directory.
        for part in parts.iter().filter(|part| elsewhere(part).is_none()) {
            self.info(part)?.ok_or(ErrorKind::NotFound)?;
        }
        let append = |file: &File, position, part: &str| {
            let bytes = elsewhere(part).map_or_else(|| self.read(part, None), Ok)?;
            direct::write(file, position, &bytes).map(|()| position + bytes.len() as u64)
        };
        let fill =
            |file: &File| parts.iter().try_fold(0, |position, part| append(file, position, part)).map(drop);
        self.create_by(name, fill).map(drop)
    }

    fn create_by(&self, name: &str, fill: impl Fn(&File) -> io::Result<()>) -> io::Result<Created> {
        let (parts, last) = split(name);
        let mut draft = None;
        for _ in 0..VANISHED_MAX {
            match self.try_create(&parts, last, &fill, &mut draft) {
                Err(error) if error.kind() == ErrorKind::NotFound => {}
                done => return done,
            }
        }
        Err(io::Error::other("the object's directory was removed each time it was created"))
    }

    fn try_create<'a>(
        &'a self,
        parts: &[&str],
        last: &str,
        fill: impl Fn(&File) -> io::Result<()>,
        draft: &mut Option<Draft<'a>>,
    ) -> io::Result<Created> {
        let drafts = self.drafts()?;
        let way = FolderChain::make(&self.root, parts, self.access)?;
        // Look before writing a draft: the loser of a race usually finds that the name exists.
        let mut free = find(&way, last)?.is_none();
        if free {
            if draft.is_none() {
                *draft = Some(Draft::write(drafts, self.access, fill)?);
            }
            free = draft.as_ref().expect("written above").publish(&way, last)?;
        }
        if !free && find(&way, last)?.is_some_and(|stat| !is_object(&stat)) {
            return Err(io::Error::new(
                ErrorKind::IsADirectory,
                "this name is the directory of other objects",
            ));
        }
        // Sync an existing object's path too: the caller relies on it to survive a power cut.
        way.sync()?;
        Ok(if free { Created::Yes } else { Created::Exists })
    }

    /// Opens the directories on an object's path. `None` if one is missing.
    fn way(&self, parts: &[&str]) -> io::Result<Option<FolderChain<'_>>> {
        match FolderChain::open(&self.root, parts) {
            Err(error) if matches!(error.kind(), ErrorKind::NotFound | ErrorKind::NotADirectory) => Ok(None),
            way => way.map(Some),
        }
    }

    /// Opens an object's file, and returns it with its length.
    fn file(&self, name: &str) -> io::Result<(File, u64)> {
        let (parts, last) = split(name);
        let way = self.way(&parts)?.ok_or(ErrorKind::NotFound)?;
        let flags = OFlags::RDONLY | OFlags::NOFOLLOW | OFlags::CLOEXEC;
        reserve_stdio();
        let file = File::from(retry_on_intr(|| openat(way.last(), last, flags, Mode::empty()))?);
        let metadata = file.metadata()?;
        if !metadata.is_file() {
            return Err(ErrorKind::NotFound.into());
        }
        Ok((file, metadata.len()))
    }
}

impl Objects for FileStore {
    fn create(&self, name: &str, bytes: &[u8]) -> io::Result<Created> {
        self.create_by(name, |file| direct::write(file, 0, bytes))
    }

    fn compose(&self, name: &str, parts: &[String]) -> io::Result<()> {
        self.compose_with(name, parts, |_| None)
    }

    fn read_back(&self, name: &str) -> io::Result<(u64, u32)> {
        let (file, length) = self.file(name)?;
        Ok((length, direct::checksum(&file, length)?))
    }

    fn read(&self, name: &str, range: Option<Range<u64>>) -> io::Result<Bytes> {
        let (file, length) = self.file(name)?;
        direct::read(&file, within(range, length)?)
    }

    fn info(&self, name: &str) -> io::Result<Option<ObjectInfo>> {
        let (parts, last) = split(name);
        let Some(way) = self.way(&parts)? else { return Ok(None) };
        Ok(find(&way, last)?.filter(is_object).map(|stat| describe(name.to_owned(), &stat)))
    }

    fn list(&self, prefix: &str, after: &str, max: usize) -> io::Result<Vec<ObjectInfo>> {
        let _ = self.tidy_if_due();
        let mut walk = Walk::new(prefix, after, max);
        walk.visit(&self.root, "")?;
        Ok(walk.found)
    }

    fn delete(&self, name: &str) -> io::Result<()> {
        self.drafts()?;
        let _ = self.tidy_if_due();
        let (parts, last) = split(name);
        let Some(way) = self.way(&parts)? else { return Ok(()) };
        match unlinkat(way.last(), last, AtFlags::empty()) {
            Ok(()) => retry_on_intr(|| rustix::fs::fsync(way.last()))?,
            Err(Errno::NOENT | Errno::ISDIR) => return Ok(()),
            Err(error) => return Err(error.into()),
        }
        way.prune(&parts);
        Ok(())
    }
}

/// Checks `range` against an object's length. `None` selects the whole object.
pub(super) fn within(range: Option<Range<u64>>, length: u64) -> io::Result<Range<u64>> {
    let range = range.unwrap_or(0..length);
    if range.end > length {
        let reason =
            format!("the object has {length} B, but bytes {}..{} were requested", range.start, range.end);
        return Err(io::Error::new(ErrorKind::UnexpectedEof, reason));
    }
    Ok(range)
}

/// Splits an object's name into its directories and its file name.
fn split(name: &str) -> (Vec<&str>, &str) {
    let mut parts: Vec<&str> = name.split('/').collect();
    let last = parts.pop().expect("split gives one part at least");
    (parts, last)
}

fn find(way: &FolderChain<'_>, name: &str) -> io::Result<Option<Stat>> {
    match statat(way.last(), name, AtFlags::SYMLINK_NOFOLLOW) {
        Ok(stat) => Ok(Some(stat)),
        Err(Errno::NOENT) => Ok(None),
        Err(error) => Err(error.into()),
    }
}

pub(super) fn is_object(stat: &Stat) -> bool {
    FileType::from_raw_mode(stat.st_mode) == FileType::RegularFile
}

pub(super) fn describe(name: String, stat: &Stat) -> ObjectInfo {
    let modified_ms = stat.st_mtime * 1000 + stat.st_mtime_nsec as i64 / 1_000_000;
    ObjectInfo { name, bytes: stat.st_size as u64, modified_ms }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_open_store_removes_the_draft_of_a_writer_that_crashed() {
        let root = tempfile::tempdir().unwrap();
        let store = FileStore::open(root.path()).unwrap();
        let abandoned = root.path().join(drafts::FOLDER).join("0");
        std::fs::write(&abandoned, "record").unwrap();
        let live = Draft::write(store.drafts.as_ref().unwrap(), store.access, |_| Ok(())).unwrap();
        store.tidy_at_ns.store(0, Ordering::Relaxed);
        store.delete("other").unwrap();
        assert!(!abandoned.exists());
        assert!(live.publish(&store.way(&[]).unwrap().unwrap(), "live").unwrap());
    }
}
