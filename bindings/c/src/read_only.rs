//! A log that is open for reading. It holds no lock and no file, so a writer can start or stop at any time.

use std::collections::BTreeSet;
use std::path::{Path, PathBuf};
use std::sync::atomic::{AtomicBool, Ordering};

use thalweg::{AppendError, AttachError, Engine, OpenError, PartitionInfo, SharedReader, superblock};
use thalweg_io::{BlockingBackend, CommitStrategy, Reactor};

use crate::log::{THALWEG_READ_ONLY, THALWEG_SMALL};
use crate::operations;
use crate::status::Failure;

#[non_exhaustive]
pub struct ReadOnlyLog {
    /// Absolute, because the host may change its working directory.
    directory: PathBuf,
    pub(crate) shards: usize,
    /// The partitions at opening. A listing reads the WAL, which is too slow for each lookup of a name.
    names: BTreeSet<String>,
    is_closed: AtomicBool,
}

impl ReadOnlyLog {
    pub(crate) fn open(path: &Path) -> Result<ReadOnlyLog, Failure> {
        let io = |source| OpenError::Io { path: path.to_owned(), source };
        let directory = std::path::absolute(path).map_err(io)?;
        let names = SharedReader::partitions(path)?.into_iter().map(|info| info.name).collect();
        let reactor = Reactor::new(BlockingBackend::open(path, CommitStrategy::Dsync).map_err(io)?);
        let superblock = reactor.block_on(superblock::read(&reactor)).map_err(io)?;
        let shards = superblock.ok_or_else(|| AttachError::Replaced(path.to_owned()))?.shards.into();
        Ok(ReadOnlyLog { directory, shards, names, is_closed: AtomicBool::new(false) })
    }

    pub(crate) fn close(&self) {
        self.is_closed.store(true, Ordering::Relaxed);
    }

    pub(crate) fn check_open(&self) -> Result<(), Failure> {
        if self.is_closed.load(Ordering::Relaxed) { Err(AppendError::Closed.into()) } else { Ok(()) }
    }

    /// Fails once the log is closed.
    pub(crate) fn directory(&self) -> Result<&Path, Failure> {
        self.check_open().map(|()| &*self.directory)
    }

    /// For what only an engine can answer. It locks a writer out until it is dropped.
    pub fn open_engine(&self) -> Result<Engine, Failure> {
        operations::open(self.directory()?, THALWEG_SMALL | THALWEG_READ_ONLY, "")
    }

    pub(crate) fn partitions(&self) -> Result<Vec<PartitionInfo>, Failure> {
        Ok(SharedReader::partitions(self.directory()?)?)
    }

    pub(crate) fn describe(&self, name: &str) -> Result<PartitionInfo, Failure> {
        let found = self.partitions()?.into_iter().find(|info| info.name == name);
        found.ok_or_else(|| AttachError::NoSuchPartition(name.to_owned()).into())
    }

    pub(crate) fn check_exists(&self, name: &str) -> Result<(), Failure> {
        if self.names.contains(name) { self.check_open() } else { self.describe(name).map(drop) }
    }
}
