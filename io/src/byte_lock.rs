//! Locks on ranges of a file's bytes, which belong to the open file (OFD locks).
//!
//! Unlike with `flock`, a process can test for one without taking it, and change its kind atomically.

use std::io;
use std::ops::Range;
use std::os::fd::{AsFd, AsRawFd};

#[derive(Clone, Copy)]
pub(crate) enum Kind {
    Shared,
    Exclusive,
}

fn call(file: impl AsFd, command: libc::c_int, kind: Kind, bytes: Range<u64>) -> io::Result<libc::flock> {
    let kind = match kind {
        Kind::Shared => libc::F_RDLCK,
        Kind::Exclusive => libc::F_WRLCK,
    };
    // SAFETY: all zeros are a valid `flock`.
    let mut lock: libc::flock = unsafe { std::mem::zeroed() };
    (lock.l_type, lock.l_start, lock.l_len) = (kind as _, bytes.start as _, (bytes.end - bytes.start) as _);
    // SAFETY: both commands take a pointer to a `flock`, which outlives the call.
    let code = unsafe { libc::fcntl(file.as_fd().as_raw_fd(), command, &raw mut lock) };
    if code < 0 { Err(io::Error::last_os_error()) } else { Ok(lock) }
}

/// Fails with `WouldBlock` if another open file has a lock that conflicts.
pub(crate) fn try_lock(file: impl AsFd, kind: Kind, bytes: Range<u64>) -> io::Result<()> {
    call(file, libc::F_OFD_SETLK, kind, bytes).map(drop)
}

/// One of `bytes` that another open file has locked.
pub(crate) fn find_locked(file: impl AsFd, bytes: Range<u64>) -> Option<u64> {
    let found = call(file, libc::F_OFD_GETLK, Kind::Exclusive, bytes.clone()).ok()?;
    (libc::c_int::from(found.l_type) != libc::F_UNLCK).then(|| (found.l_start as u64).max(bytes.start))
}
