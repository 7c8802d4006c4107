//! Why a backup fails.

use std::io;
use std::path::PathBuf;

use thalweg_io::lock::LockError;

use crate::mailbox::append::AppendError;

/// Why a backup did not complete. The target still has a complete backup if it had one.
///
/// ```
/// # use thalweg::*;
/// # let dir = tempfile::tempdir()?;
/// # let data = dir.path().join("data");
/// # let engine = Engine::open(Config::small(&data))?;
/// let into_itself = engine.backup(data.join("backup")).wait();
/// assert!(matches!(into_itself, Err(BackupError::Target { .. })));
/// # Ok::<(), Box<dyn std::error::Error>>(())
/// ```
#[derive(Debug, thiserror::Error)]
#[non_exhaustive]
pub enum BackupError {
    /// The target holds something that a backup must not replace.
    #[error("cannot back up to {path}: {reason}")]
    Target {
        /// The target.
        path: PathBuf,
        /// Why the target was refused.
        reason: String,
    },
    /// A log has the target open, or another backup is writing to it.
    #[error(transparent)]
    Lock(#[from] LockError),
    /// Reading the log or writing the backup failed, for example because the target is full.
    #[error("{path}: {source}")]
    Io {
        /// The file or directory.
        path: PathBuf,
        /// The operating system's error.
        source: io::Error,
    },
    /// A file of the log is corrupt and the previous backup has no intact copy of it, or the target's device
    /// has corrupted the copy.
    #[error(
        "{path}, byte {position}: {reason}. The file or its copy is corrupt, so the previous backup was \
         kept; run `thalweg verify` on the log, and check both devices"
    )]
    Corrupt {
        /// The file.
        path: PathBuf,
        /// The byte position in the file.
        position: u64,
        /// What is wrong.
        reason: String,
    },
    /// The log has closed or stopped, or it needed the space of files that were not copied yet.
    #[error("the backup was interrupted: {0}")]
    Log(#[from] AppendError),
    /// The log is read-only, in memory, or was opened without the lock of a data directory.
    #[error("only a log that has a data directory open for writing can be backed up")]
    Unsupported,
    /// [`Backup::cancel`](crate::Backup::cancel) was called.
    #[error("the backup was cancelled")]
    Cancelled,
}
