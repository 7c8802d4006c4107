//! The lengths of WAL files. A small log has *short* files, which are shorter than `wal.file_bytes`.
//!
//! `maintain/grow.rs` extends the spare files as the load requires, and `maintain/shrink.rs` shortens them.

use thalweg_io::{BLOCK, Nanos};

use crate::config::{CONTROL_RESERVE, GROUP_OVERHEAD};
use crate::wal::ring::WalRing;

/// The bytes at the end of a file that appends can't use.
pub(crate) const END_BYTES: u64 = CONTROL_RESERVE + GROUP_OVERHEAD + 2 * BLOCK as u64;
/// Two such files and the manifest take under 1 MiB.
const FIRST_BYTES: u64 = 384 << 10;
/// Each growth multiplies the length by this.
const FACTOR: u64 = 8;

/// The length of a new log's files.
pub(crate) fn first_bytes(file_bytes: u64) -> u64 {
    or_full(FIRST_BYTES, file_bytes)
}

/// Rounds a length of over half the full size up, because that saves a step.
fn or_full(len: u64, file_bytes: u64) -> u64 {
    if 2 * len > file_bytes { file_bytes } else { len }
}

/// Whether a WAL may have short files.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) enum Sizing {
    /// The files grow with the load.
    #[default]
    ByLoad,
    /// The files always have the full size.
    Full,
    /// The shard is closing, and will make its files short.
    Shrinking,
}

/// How far the files have grown, and the load that makes them grow further.
#[derive(Default)]
pub(crate) struct Growth {
    /// The length of the longest spare file so far, or the length that a close keeps.
    pub reached: u64,
    /// The bytes of groups since the shard opened, or since it last left a file because of its age.
    pub written: u64,
    /// Whether the background task has yet to be told that the load requires longer files.
    pub is_due: bool,
    /// The files keep their length until then, because a longer one has failed.
    pub paused_until: Nanos,
}

impl WalRing {
    /// Goes on with the lengths that recovery has found.
    pub(crate) fn start_sizing(&mut self, sizing: Sizing) {
        // A close leaves the active file as long as its groups need, so a short one says nothing of the load.
        let active = self.active.iter().map(|file| file.listed_len).filter(|len| *len == self.file_bytes);
        let lengths = active.chain(self.spares.iter().map(|spare| spare.len));
        (self.sizing, self.growth.reached) = (sizing, lengths.fold(first_bytes(self.file_bytes), u64::max));
    }

    /// The byte at which ordinary groups must end in the active file.
    pub(crate) fn end(&self) -> u64 {
        self.active.as_ref().map_or(self.spare_bytes(), |active| active.listed_len)
    }

    /// The length that every spare file should have.
    pub(crate) fn spare_bytes(&self) -> u64 {
        if self.sizing == Sizing::Full { self.file_bytes } else { self.growth.reached }
    }

    pub(crate) fn is_short(&self) -> bool {
        self.spare_bytes() < self.file_bytes
    }

    /// The length of the files that the load requires. It rises when half of that length has been written.
    pub(crate) fn required_bytes(&self) -> u64 {
        let mut len = first_bytes(self.file_bytes);
        while len < self.file_bytes && self.growth.written >= len / 2 {
            len = or_full(FACTOR * len, self.file_bytes);
        }
        len
    }

    /// Records that a spare file has `len` bytes, so that the next ones get as many.
    pub(crate) fn reach(&mut self, len: u64) {
        if self.sizing != Sizing::Shrinking {
            self.growth.reached = self.growth.reached.max(len);
        }
    }

    /// Adds a group of `bytes` to the load.
    pub(crate) fn count_written(&mut self, bytes: u64) {
        if self.is_short() {
            let before = self.required_bytes();
            self.growth.written += bytes;
            self.growth.is_due |= self.required_bytes() > before;
        }
    }
}
