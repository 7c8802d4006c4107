//! Lets a reader tell the writer which key it waits for, although it can write nothing.
//!
//! The reader takes a read lock on the byte of that number in the ring's file. The kernel drops the lock when
//! the reader ends in any way.

use std::fs::File;
use std::io;
use std::os::fd::AsRawFd;

use crate::byte_lock::{Kind, find_locked, try_lock};
use crate::descriptors::above_stdio;

/// The most keys that the writer looks for.
const KEYS_MAX: usize = 1024;

/// A reader's interest in a key, until it is dropped.
#[derive(Debug)]
pub struct Interest {
    _file: File,
}

pub(super) fn announce(ring: &File, key: u32) -> io::Result<Interest> {
    // The lock belongs to the open file, which a process's readers share.
    let file = above_stdio(|| File::open(format!("/proc/thread-self/fd/{}", ring.as_raw_fd())))?;
    try_lock(&file, Kind::Shared, key.into()..u64::from(key) + 1)?;
    Ok(Interest { _file: file })
}

/// The keys that readers have announced. Without any, this is one system call.
pub(super) fn announced(ring: &File) -> Vec<u32> {
    let (mut keys, mut unsearched) = (Vec::new(), Vec::from_iter(Some(0..1 << u32::BITS)));
    while let Some(bytes) = unsearched.pop().filter(|_| keys.len() < KEYS_MAX) {
        let Some(key) = find_locked(ring, bytes.clone()) else { continue };
        keys.push(key as u32);
        unsearched.extend([bytes.start..key, key + 1..bytes.end].into_iter().filter(|rest| !rest.is_empty()));
    }
    keys
}
