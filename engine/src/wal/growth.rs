//! The sizes and the state of a *short* WAL: one whose active file has not grown to `wal.file_bytes` yet.
//!
//! A short WAL keeps no spare file. `maintain/grow.rs` extends it, and `maintain/shrink.rs` shortens it.

use std::sync::Arc;

use thalweg_io::{BLOCK, Nanos};

use crate::config::{CONTROL_RESERVE, GROUP_OVERHEAD};
use crate::wal::ring::{WalFile, WalRing};

/// The bytes at the end of a file that appends can't use.
pub(crate) const END_BYTES: u64 = CONTROL_RESERVE + GROUP_OVERHEAD + 2 * BLOCK as u64;
/// The step of a file of the default size, whose first length is then 512 KiB.
const STEP_BYTES_MAX: u64 = 216 << 10;

/// The least that a short file keeps free for appends. It covers a lone caller's commits during a growth.
pub(crate) fn step_bytes(file_bytes: u64) -> u64 {
    (file_bytes.saturating_sub(END_BYTES) / 32 + 1).next_multiple_of(BLOCK as u64).min(STEP_BYTES_MAX)
}

/// The length of a new short file.
pub(crate) fn first_bytes(file_bytes: u64) -> u64 {
    (END_BYTES + 2 * step_bytes(file_bytes)).min(file_bytes)
}

/// Why the active file could not grow.
pub(crate) struct GrowthFailure {
    /// None if the disk lacks the space.
    pub reason: Option<Arc<str>>,
    pub retry_at: Nanos,
}

/// Whether a WAL may be short.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) enum Sizing {
    /// The WAL is short until its load has made a file grow to the full size.
    #[default]
    ByLoad,
    /// The WAL always has its full size.
    Full,
    /// The shard is closing, and will make its WAL short.
    Shrinking,
}

/// The growth of the active file.
#[derive(Default)]
pub(crate) struct Growth {
    /// The file's position when the shard opened, or 0 if the file was started later.
    pub start: u64,
    /// The length that the next group waits for, or 0.
    pub needed: u64,
    /// While this is set, the file must remain the active one.
    pub is_running: bool,
    /// Whether a sync of the file is in flight, or has failed. No commit counts as durable then.
    pub is_syncing: bool,
    pub failure: Option<GrowthFailure>,
}

impl WalRing {
    /// The active file, if it is short.
    pub(crate) fn short_file(&self) -> Option<&WalFile> {
        self.active.as_ref().filter(|active| active.len < self.file_bytes)
    }

    /// The byte at which ordinary groups must end in the active file.
    pub(crate) fn end(&self) -> u64 {
        self.short_file().map_or(self.file_bytes, |active| active.len)
    }

    /// Whether the WAL gets another file only when it needs one, and then a short one.
    pub(crate) fn is_short(&self) -> bool {
        match self.sizing {
            Sizing::ByLoad => self.active.is_none() || self.short_file().is_some(),
            Sizing::Full => false,
            Sizing::Shrinking => true,
        }
    }

    /// The length of the next new file.
    pub(crate) fn next_file_bytes(&self) -> u64 {
        if self.is_short() { first_bytes(self.file_bytes) } else { self.file_bytes }
    }

    /// Whether groups can go on beyond the active file's end, in a spare or because the file can grow.
    pub(crate) fn can_continue(&self) -> bool {
        !self.spares.is_empty() || self.short_file().is_some() && self.growth.failure.is_none()
    }
}
