//! Looking at a data directory that no engine has open: [`verify`] reads everything and changes
//! nothing, [`dump`] shows what is in the files, [`repair`] saves what can be saved and says what
//! can't.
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
use thalweg_io::{BlockingBackend, CommitStrategy, DirLock, OpenMode, Reactor};

use crate::files::names::file_number;
use crate::ids::FileNumber;
use crate::manifest::{Manifest, ManifestError};
use crate::recovery::recover::ShardPlace;
use crate::superblock::{self, SUPERBLOCK_NAME, Superblock};
use crate::wal::life::WalIdentity;
use crate::wal::scan::{Scan, scan};

pub use changes::{DumpedChange, DumpedControl, DumpedSettings};
pub use dump::{Dumped, DumpedCommit, dump, dump_file, dump_pieces};
pub use piece::{DumpedPiece, DumpedReplica};
pub use repair::{Lost, RepairReport, Repaired, repair, repair_on};
pub(crate) use segments::{Depth, Examiner};
pub use verify::{Damage, VerifyReport, verify, verify_on};

/// Why a directory could not be looked at.
#[derive(Debug, thiserror::Error)]
#[non_exhaustive]
pub enum InspectError {
    /// An engine has it open.
    #[error(transparent)]
    Lock(#[from] LockError),
    /// The host refused.
    #[error("{path}: {source}")]
    Io {
        /// The file or directory.
        path: PathBuf,
        /// What the host said.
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
    /// The superblock is corrupt: nothing else says what the directory is.
    #[error("{path}: {reason}; the directory can't be read without it: restore it from a backup")]
    Superblock {
        /// The file.
        path: PathBuf,
        /// What is wrong.
        reason: String,
    },
    /// A manifest is corrupt: nothing else names the partitions.
    #[error("{0}; the partitions can't be identified without it: restore it from a backup")]
    Manifest(ManifestError),
    /// Something in the way of a repair.
    #[error("{0}")]
    Repair(String),
}

/// The progress of a long inspection.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Progress {
    /// What is being read.
    pub path: PathBuf,
    /// Bytes looked at so far.
    pub bytes_done: u64,
    /// Total bytes to inspect.
    pub bytes_total: u64,
}

/// The last writes of a process that was killed may still be on their way.
const LOCK_PATIENCE: Duration = Duration::from_secs(2);

/// What a directory is opened for.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Access {
    Look,
    Change,
}

/// A locked directory, with a blocking backend on it.
fn open(data_dir: &Path, access: Access) -> Result<(DirLock, Reactor), InspectError> {
    let io = |source| InspectError::Io { path: data_dir.to_owned(), source };
    let found = SUPERBLOCK_NAME;
    if !data_dir.join(found).exists() {
        return Err(InspectError::NoDataDirectory {
            path: data_dir.join(found),
            reason: "the file is missing, so this is not a data directory".into(),
        });
    }
    let lock = match access {
        Access::Look => DirLock::acquire_shared(data_dir, LOCK_PATIENCE)?,
        Access::Change => DirLock::acquire(data_dir, LOCK_PATIENCE)?,
    };
    let backend = BlockingBackend::open(data_dir, CommitStrategy::Dsync).map_err(io)?;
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

/// Which WAL the manifest is about.
fn wal_identity(place: &ShardPlace, manifest: &Manifest) -> WalIdentity {
    WalIdentity {
        shard: place.shard,
        directory: place.superblock.directory,
        file_bytes: place.superblock.wal_file_bytes,
        floor: manifest.floor,
        floor_group: manifest.floor_group,
    }
}

/// A shard's WAL as it lies, and files of its ring that are not there: the others are read.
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
    let files = files.into_iter();
    let scan = scan(reactor, &place.dir, files, strays, &identity, outside, OpenMode::Read).await?;
    Ok((scan, gone))
}
