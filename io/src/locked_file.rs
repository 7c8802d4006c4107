//! A small file that one holder at a time overwrites in place, through the page cache. Each call blocks.

use std::fs::File;
use std::io::{self, Read};
use std::os::fd::AsFd;
use std::os::unix::fs::{FileExt, OpenOptionsExt};
use std::path::Path;
use std::time::{Duration, Instant};

use rustix::fs::{FlockOperation, flock};
use rustix::io::{Errno, retry_on_intr};

use crate::fork::CloseOnFork;
use crate::owner::Owner;
use crate::real_files::{FILE_MODE, create_root};

/// A holder that was killed, or a program that it has just started, keeps the lock for a moment.
const LOCK_WAIT: Duration = Duration::from_millis(500);
const LOCK_PAUSE: Duration = Duration::from_millis(10);

/// An open file with an exclusive `flock`, until dropped. A forked child does not inherit it.
#[derive(Debug)]
pub struct LockedFile(CloseOnFork<File>);

impl LockedFile {
    /// Opens and locks a file, and returns it with its first `bytes_max` bytes. None if it has another
    /// holder. It creates the directory and the file if necessary, and syncs both.
    ///
    /// # Errors
    /// An I/O error.
    pub fn open(dir: &Path, name: &str, bytes_max: u64) -> io::Result<Option<(LockedFile, Vec<u8>)>> {
        create_root(dir)?;
        let locked = LockedFile(open_or_create(dir, name)?);
        let (file, start) = (locked.file(), Instant::now());
        if !file.metadata()?.is_file() {
            return Err(io::Error::new(io::ErrorKind::InvalidInput, "not a regular file"));
        }
        while let Err(errno) = retry_on_intr(|| flock(file, FlockOperation::NonBlockingLockExclusive)) {
            if errno != Errno::WOULDBLOCK {
                return Err(errno.into());
            }
            if start.elapsed() >= LOCK_WAIT {
                return Ok(None);
            }
            std::thread::sleep(LOCK_PAUSE);
        }
        file.sync_data()?;
        File::open(dir)?.sync_all()?;
        let mut bytes = Vec::new();
        file.take(bytes_max).read_to_end(&mut bytes)?;
        Ok(Some((locked, bytes)))
    }

    fn file(&self) -> &File {
        &self.0
    }

    /// Writes `bytes`, which then survive the end of the process.
    ///
    /// # Errors
    /// An I/O error.
    pub fn write_at(&self, bytes: &[u8], position: u64) -> io::Result<()> {
        self.file().write_all_at(bytes, position)
    }

    /// Makes the earlier writes survive a power cut.
    ///
    /// # Errors
    /// An I/O error.
    pub fn sync(&self) -> io::Result<()> {
        self.file().sync_data()
    }
}

fn open_or_create(dir: &Path, name: &str) -> io::Result<CloseOnFork<File>> {
    let mut options = File::options();
    options.read(true).write(true).mode(FILE_MODE.bits()).custom_flags(libc::O_NOFOLLOW);
    match CloseOnFork::open(|| options.clone().create_new(true).open(dir.join(name))) {
        Ok(created) => {
            if let Some(owner) = Owner::of(File::open(dir)?.as_fd()) {
                owner.give(created.as_fd());
            }
            Ok(created)
        }
        Err(error) if error.kind() == io::ErrorKind::AlreadyExists => {
            CloseOnFork::open(|| options.open(dir.join(name)))
        }
        Err(error) => Err(error),
    }
}

/// The names of the regular files in `dir`, unless they are not UTF-8.
///
/// # Errors
/// An I/O error.
pub fn names_in(dir: &Path) -> io::Result<Vec<String>> {
    let entries =
        crate::descriptors::above_stdio(|| std::fs::read_dir(dir))?.collect::<io::Result<Vec<_>>>()?;
    let files = entries.into_iter().filter(|entry| entry.file_type().is_ok_and(|kind| kind.is_file()));
    Ok(files.filter_map(|entry| entry.file_name().into_string().ok()).collect())
}

/// Reads a file without its lock, and syncs it, so that a power cut leaves these contents or later ones.
///
/// # Errors
/// An I/O error.
pub fn read_durable(path: &Path) -> io::Result<Vec<u8>> {
    let (mut file, mut bytes) = (crate::descriptors::above_stdio(|| File::open(path))?, Vec::new());
    file.read_to_end(&mut bytes)?;
    file.sync_data().map(|()| bytes)
}
