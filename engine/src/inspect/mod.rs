//! Offline tools for a data directory that no engine has open: [`verify`] checks everything without changing
//! it, [`dump`] shows the contents of the files, and [`repair`] salvages the readable records and reports the
//! lost ones.
//!
//! All of them take the directory's lock, so they never inspect a log in use. Only a repair that is applied
//! writes to the directory; the others share the lock with other readers, and work on a read-only copy.

mod catalog;
mod changes;
mod dump;
mod ledger;
mod patch;
mod piece;
mod remains;
mod repair;
mod replicas;
mod salvage;
mod segments;
mod verify;

use std::collections::BTreeSet;
use std::io;
use std::path::{Path, PathBuf};
use std::time::Duration;

use thalweg_io::lock::LockError;
use thalweg_io::{BlockingBackend, DirLock, OpenMode, Reactor};

use crate::files::names::file_number;
use crate::ids::FileNumber;
use crate::manifest::{Manifest, ManifestError};
use crate::recovery::recover::{ShardPlace, wal_identity};
use crate::superblock::{self, SUPERBLOCK_NAME, Superblock};
use crate::wal::scan::{Scan, WalFiles, scan};

pub use changes::{DumpedChange, DumpedControl, DumpedSettings};
pub use dump::{Dumped, dump, dump_pieces};
pub use piece::{DumpedPiece, DumpedReplica};
pub use repair::{Lost, RepairReport, Repaired, repair, repair_on, repaired_ms};
pub(crate) use segments::{Depth, Examiner};
pub use verify::{Damage, VerifyReport, verify, verify_on};

/// Why a data directory could not be inspected.
#[derive(Debug, thiserror::Error)]
#[non_exhaustive]
pub enum InspectError {
    /// The directory could not be locked, usually because an engine has it open.
    #[error(transparent)]
    Lock(#[from] LockError),
    /// An I/O operation failed.
    #[error("{path}: {source}")]
    Io {
        /// The file or directory.
        path: PathBuf,
        /// The operating system's error.
        source: io::Error,
    },
    /// There is no superblock.
    #[error("{path}: {reason}")]
    NoDataDirectory {
        /// The file.
        path: PathBuf,
        /// What is wrong.
        reason: String,
    },
    /// The superblock is corrupt, and no other file identifies the directory.
    #[error("{path}: {reason}; the directory can't be read without it: restore it from a backup")]
    Superblock {
        /// The file.
        path: PathBuf,
        /// What is wrong.
        reason: String,
    },
    /// A manifest is corrupt, and no other file lists the partitions.
    #[error("{0}; the partitions can't be identified without it: restore it from a backup")]
    Manifest(ManifestError),
    /// A repair could not be applied.
    #[error("{0}")]
    Repair(String),
}

/// The progress of a long inspection.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Progress {
    /// The file being read.
    pub path: PathBuf,
    /// Bytes inspected so far.
    pub bytes_done: u64,
    /// Total bytes to inspect.
    pub bytes_total: u64,
}

/// How long to wait for the lock. The last writes of a killed process may still be in flight.
const LOCK_TIMEOUT: Duration = Duration::from_secs(2);

/// What a directory is opened for.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Access {
    Look,
    Change,
}

/// Locks the directory, and opens a blocking backend on it.
fn open(data_dir: &Path, access: Access) -> Result<(DirLock, Reactor), InspectError> {
    let io = |source| InspectError::Io { path: data_dir.to_owned(), source };
    let found = SUPERBLOCK_NAME;
    let exists = match data_dir.join(found).try_exists() {
        Err(error) if error.kind() == io::ErrorKind::PermissionDenied => return Err(io(error)),
        exists => exists.unwrap_or(false),
    };
    if !exists {
        return Err(InspectError::NoDataDirectory {
            path: data_dir.join(found),
            reason: "the file is missing, so this is not a data directory".into(),
        });
    }
    let lock = match access {
        Access::Look => DirLock::acquire_shared(data_dir, LOCK_TIMEOUT)?,
        Access::Change => DirLock::acquire(data_dir, LOCK_TIMEOUT)?,
    };
    let backend = BlockingBackend::without_threads(data_dir).map_err(io)?;
    Ok((lock, Reactor::new(backend).erased()))
}

async fn read_superblock(reactor: &Reactor) -> Result<Superblock, InspectError> {
    let path = PathBuf::from(SUPERBLOCK_NAME);
    match superblock::read(reactor).await {
        Ok(Some(found)) => Ok(found),
        Ok(None) => {
            let reason = "the file is missing, so this is not a data directory".into();
            Err(InspectError::NoDataDirectory { path, reason })
        }
        Err(error) if error.kind() == io::ErrorKind::InvalidData => {
            Err(InspectError::Superblock { path, reason: error.to_string() })
        }
        Err(source) => Err(InspectError::Io { path, source }),
    }
}

/// Scans a shard's WAL without changing it. Also returns the WAL files that are in the manifest but missing.
pub(crate) async fn read_wal(
    reactor: &Reactor,
    place: &ShardPlace,
    manifest: &Manifest,
    strays: &[FileNumber],
) -> io::Result<(Scan, Vec<FileNumber>)> {
    let names = reactor.list(&place.dir).await?;
    let there: BTreeSet<_> = names.iter().filter_map(|entry| file_number(&entry.name)).collect();
    let (files, gone): (Vec<_>, Vec<_>) = manifest.wal_files.iter().partition(|file| there.contains(file));
    let identity = wal_identity(place, manifest);
    let outside = manifest.durable_group();
    let files = WalFiles { dir: &place.dir, listed: &files, manifest, strays, mode: OpenMode::Read };
    let scan = scan(reactor, files, &identity, outside, &mut |_, _, _| {}).await?;
    Ok((scan, gone))
}
