//! The progress counters and the cancellation flag, shared by a running backup and its handle.

use std::sync::atomic::Ordering::Relaxed;
use std::sync::atomic::{AtomicBool, AtomicU64};

use serde::{Deserialize, Serialize};

/// How far a backup has got. Once it is complete, the other fields add up to `total_bytes`.
///
/// ```
/// # use thalweg::*;
/// # let dir = tempfile::tempdir()?;
/// # let data = dir.path().join("data");
/// # let engine = Engine::open(Config::small(&data))?;
/// let progress = engine.backup(dir.path().join("backup")).wait()?;
/// assert_eq!(progress.done_bytes(), progress.total_bytes);
/// # Ok::<(), Box<dyn std::error::Error>>(())
/// ```
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub struct BackupProgress {
    /// The size of the segments and of the used part of the WAL; 0 until it is known.
    pub total_bytes: u64,
    /// Bytes that were written to the target.
    pub copied_bytes: u64,
    /// Bytes that the backup shares with the log through hard links.
    pub linked_bytes: u64,
    /// Bytes that the previous backup had already.
    pub reused_bytes: u64,
}

impl BackupProgress {
    /// The bytes that are copied, linked or reused.
    #[must_use]
    pub fn done_bytes(&self) -> u64 {
        self.copied_bytes + self.linked_bytes + self.reused_bytes
    }
}

/// Lock-free, so that a forked child can use the backup's handle too.
#[derive(Debug, Default)]
pub(crate) struct Status {
    pub total_bytes: AtomicU64,
    pub copied_bytes: AtomicU64,
    pub linked_bytes: AtomicU64,
    pub reused_bytes: AtomicU64,
    pub is_cancelled: AtomicBool,
}

impl Status {
    pub(crate) fn set(&self, progress: BackupProgress) {
        self.total_bytes.store(progress.total_bytes, Relaxed);
        self.copied_bytes.store(progress.copied_bytes, Relaxed);
        self.linked_bytes.store(progress.linked_bytes, Relaxed);
        self.reused_bytes.store(progress.reused_bytes, Relaxed);
    }

    pub(crate) fn progress(&self) -> BackupProgress {
        BackupProgress {
            copied_bytes: self.copied_bytes.load(Relaxed),
            linked_bytes: self.linked_bytes.load(Relaxed),
            reused_bytes: self.reused_bytes.load(Relaxed),
            total_bytes: self.total_bytes.load(Relaxed),
        }
    }
}
