//! The owner of a data directory, for a process that runs as root.
//!
//! A file that root creates in another user's data directory would lock that user out. So root gives what it
//! creates to the owner of `LOCK`, or of the directory itself while there is no `LOCK`.

use std::os::fd::BorrowedFd;

use rustix::fs::{AtFlags, Gid, Stat, Uid};

use crate::lock::LOCK_FILE;

/// The user and group that new files are given to.
#[derive(Clone, Copy, Debug)]
pub struct Owner(Uid, Gid);

impl Owner {
    /// The owner of the data directory `root`, if this process is root and the owner is not.
    #[must_use]
    pub fn of(root: BorrowedFd<'_>) -> Option<Owner> {
        if !rustix::process::geteuid().is_root() {
            return None;
        }
        let lock = rustix::fs::statat(root, LOCK_FILE, AtFlags::SYMLINK_NOFOLLOW);
        Owner::of_file(&lock.or_else(|_| rustix::fs::fstat(root)).ok()?)
    }

    /// The owner of a file or directory, if this process is root and the owner is not.
    pub(crate) fn of_file(stat: &Stat) -> Option<Owner> {
        let is_other_user = stat.st_uid != 0 && rustix::process::geteuid().is_root();
        is_other_user.then(|| Owner(Uid::from_raw(stat.st_uid), Gid::from_raw(stat.st_gid)))
    }

    /// Changes the owner of a file or directory. Use it only on one that this process has just created: an
    /// existing name may be a link to any of root's files.
    pub fn give(self, created: BorrowedFd<'_>) {
        if let Err(error) = rustix::fs::fchown(created, Some(self.0), Some(self.1)) {
            let uid = self.0.as_raw();
            tracing::warn!(
                %error,
                uid,
                "cannot change the owner of a new file to the data directory's owner; run chown on it"
            );
        }
    }
}
