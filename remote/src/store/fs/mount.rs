//! A directory store whose file system may be mounted after the store is opened, and unmounted while it is.
//!
//! Each request checks which directory is at the path. Only a write creates that directory.

use std::io::{self, ErrorKind};
use std::ops::Range;
use std::path::{Path, PathBuf};
use std::sync::{Arc, Mutex};

use bytes::Bytes;
use thalweg_io::mutex::lock;
use thalweg_io::staging::device_and_inode;

use super::super::{Created, ObjectInfo};
use super::{Folder, Objects};

/// Fails unless the directory at the path, which may be missing, can be the expected store. The flag says
/// whether a directory at that path has been used before.
pub(crate) type MountCheck = Box<dyn Fn(&Path, bool) -> io::Result<()> + Send + Sync>;

struct Opened {
    device_and_inode: (u64, u64),
    is_writable: bool,
    objects: Arc<dyn Objects>,
}

#[derive(Default)]
struct State {
    opened: Option<Opened>,
    was_used: bool,
}

pub(super) struct Mount {
    root: PathBuf,
    check: MountCheck,
    state: Mutex<State>,
}

impl Mount {
    pub(super) fn new(root: &Path, check: MountCheck) -> Mount {
        Mount { root: root.to_owned(), check, state: Mutex::default() }
    }

    /// None if there is nothing to read yet.
    fn current(&self, writes: bool) -> io::Result<Option<Arc<dyn Objects>>> {
        let identify = || device_and_inode(&self.root);
        let (found, mut state) = (identify(), lock(&self.state));
        match state.opened.as_ref().filter(|it| found.as_ref().ok() == Some(&it.device_and_inode)) {
            Some(opened) if opened.is_writable || !writes => return Ok(Some(opened.objects.clone())),
            Some(_) => {}
            None => (self.check)(&self.root, state.was_used)?,
        }
        if !writes && found.is_err_and(|error| error.kind() == ErrorKind::NotFound) {
            return Ok(None);
        }
        let objects =
            if writes { Folder::open(&self.root) } else { Folder::open_read_only(&self.root) }?.place;
        let opened = Opened { device_and_inode: identify()?, is_writable: writes, objects: objects.clone() };
        *state = State { opened: Some(opened), was_used: true };
        Ok(Some(objects))
    }

    fn run<T>(
        &self,
        writes: bool,
        work: impl FnOnce(&dyn Objects) -> io::Result<T>,
    ) -> io::Result<Option<T>> {
        self.current(writes)?.map(|objects| work(&*objects)).transpose().inspect_err(|error| {
            // A disk that was unplugged may return with the same numbers, but its descriptors stay broken.
            if !matches!(error.kind(), ErrorKind::NotFound | ErrorKind::UnexpectedEof) {
                lock(&self.state).opened = None;
            }
        })
    }

    fn require<T>(&self, writes: bool, work: impl FnOnce(&dyn Objects) -> io::Result<T>) -> io::Result<T> {
        self.run(writes, work)?.ok_or_else(|| ErrorKind::NotFound.into())
    }
}

impl Objects for Mount {
    fn create(&self, name: &str, bytes: &[u8]) -> io::Result<Created> {
        self.require(true, |it| it.create(name, bytes))
    }

    fn compose(&self, name: &str, parts: &[String]) -> io::Result<()> {
        self.require(true, |it| it.compose(name, parts))
    }

    fn read_back(&self, name: &str) -> io::Result<(u64, u32)> {
        self.require(false, |it| it.read_back(name))
    }

    fn read(&self, name: &str, range: Option<Range<u64>>) -> io::Result<Bytes> {
        self.require(false, |it| it.read(name, range))
    }

    fn info(&self, name: &str) -> io::Result<Option<ObjectInfo>> {
        self.run(false, |it| it.info(name)).map(Option::flatten)
    }

    fn list(&self, prefix: &str, after: &str, max: usize) -> io::Result<Vec<ObjectInfo>> {
        self.run(false, |it| it.list(prefix, after, max)).map(Option::unwrap_or_default)
    }

    fn delete(&self, name: &str) -> io::Result<()> {
        self.require(true, |it| it.delete(name))
    }
}
