//! The processes that share a log, and may become its owner.
//!
//! Each holds a shared lock on the file `MEMBERS`. An exclusive opening is refused while any does, so it
//! cannot take the directory between two owners. The first member writes what all must agree on to the file.

use std::fs::File;
use std::io::{self, Read};
use std::os::fd::{AsFd, BorrowedFd, OwnedFd};
use std::os::unix::fs::FileExt;
use std::path::Path;

use rustix::fs::{FileType, OFlags};

use crate::byte_lock::{Kind, find_locked, try_lock};
use crate::fork::CloseOnFork;
use crate::lock::{open_dir, open_in, open_or_create};

/// The file's name in a data directory.
pub const MEMBERS_FILE: &str = "MEMBERS";
/// The most bytes of the file that are read.
const TERMS_BYTES_MAX: u64 = 64 << 10;

/// This process's membership, until it is dropped. A forked child does not inherit it.
#[derive(Debug)]
pub struct Membership {
    _file: CloseOnFork<OwnedFd>,
    /// What the first of the present members has written.
    pub terms: String,
}

impl Membership {
    /// Joins the members of the data directory `root`, and sets the `terms` if it has none. Returns `None` if
    /// another process is setting them at this moment, so that the caller should try again.
    ///
    /// # Errors
    /// An I/O error, such as a lack of permission to write the log.
    pub fn try_join(root: &Path, terms: &str) -> io::Result<Option<Membership>> {
        let file = open_or_create(open_dir(root)?.as_fd(), MEMBERS_FILE)?;
        // Root may open another user's log, and must not write through a link that this user has made.
        let (named, opened) = (rustix::fs::lstat(root.join(MEMBERS_FILE))?, rustix::fs::fstat(&*file)?);
        if !FileType::from_raw_mode(named.st_mode).is_file() || named.st_ino != opened.st_ino {
            return Err(io::Error::other(format!("{MEMBERS_FILE} is not a regular file")));
        }
        let copy = CloseOnFork::open(|| file.try_clone().map(File::from))?;
        if try_lock(&*file, Kind::Exclusive, 0..1).is_ok() {
            copy.write_all_at(terms.as_bytes(), 0)?;
            copy.set_len(terms.len() as u64)?;
        }
        match try_lock(&*file, Kind::Shared, 0..1) {
            Err(error) if error.kind() == io::ErrorKind::WouldBlock => return Ok(None),
            locked => locked?,
        }
        let mut terms = String::new();
        (&*copy).take(TERMS_BYTES_MAX).read_to_string(&mut terms)?;
        Ok(Some(Membership { _file: file, terms }))
    }
}

/// Whether any process has the data directory `root` open as a member.
#[must_use]
pub fn has_members(root: &Path) -> bool {
    open_dir(root).is_ok_and(|dir| has_members_in(dir.as_fd()))
}

pub(crate) fn has_members_in(dir: BorrowedFd<'_>) -> bool {
    open_in(dir, MEMBERS_FILE, OFlags::RDONLY).is_ok_and(|file| find_locked(&*file, 0..1).is_some())
}
