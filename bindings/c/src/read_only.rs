//! A log that is open for reading. It holds no lock, so a writer can start or stop.

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Mutex, MutexGuard, PoisonError};

use thalweg::{
    AppendError, AttachError, Engine, LogView, OpenError, PartitionId, PartitionInfo, ReadFrom, ShardStats,
    SharedReader,
};
use thalweg_io::fork::ProcessLocal;

use crate::log::{THALWEG_READ_ONLY, THALWEG_SMALL};
use crate::operations;
use crate::status::{Failure, Status};

#[non_exhaustive]
pub struct ReadOnlyLog {
    /// Absolute, because the host may change its working directory.
    directory: PathBuf,
    pub(crate) shards: usize,
    state: ProcessLocal<Mutex<State>>,
    is_closed: AtomicBool,
}

struct State {
    /// Keeps what has been read, for all of the log's readers. None once the log is closed.
    view: Option<LogView>,
    /// From the last listing, so that a lookup of a name reads nothing.
    ids: BTreeMap<String, PartitionId>,
}

fn ids_of(partitions: &[PartitionInfo]) -> BTreeMap<String, PartitionId> {
    partitions.iter().map(|info| (info.name.clone(), info.id)).collect()
}

fn missing(name: &str) -> Failure {
    AttachError::NoSuchPartition(name.to_owned()).into()
}

impl ReadOnlyLog {
    pub(crate) fn open(path: &Path) -> Result<ReadOnlyLog, Failure> {
        let io = |source| OpenError::Io { path: path.to_owned(), source };
        let directory = std::path::absolute(path).map_err(io)?;
        let view = LogView::open(path)?;
        let (ids, shards) = (ids_of(&view.readable_partitions()?.0), view.shards());
        let state = ProcessLocal::new(Mutex::new(State { view: Some(view), ids }));
        Ok(ReadOnlyLog { directory, shards, state, is_closed: AtomicBool::new(false) })
    }

    fn state(&self) -> Result<MutexGuard<'_, State>, Failure> {
        self.check_open()?;
        Ok(self.state.lock().unwrap_or_else(PoisonError::into_inner))
    }

    pub(crate) fn close(&self) -> Result<(), Failure> {
        let mut state = self.state()?;
        self.is_closed.store(true, Ordering::Relaxed);
        state.view = None;
        Ok(())
    }

    pub(crate) fn check_open(&self) -> Result<(), Failure> {
        if self.state.is_inherited() {
            return Err(AppendError::Forked.into());
        }
        if self.is_closed.load(Ordering::Relaxed) { Err(AppendError::Closed.into()) } else { Ok(()) }
    }

    /// Fails once the log is closed.
    fn directory(&self) -> Result<&Path, Failure> {
        self.check_open().map(|()| &*self.directory)
    }

    /// Asks the view, or a new one if the directory holds another log by now.
    fn ask<T>(&self, ask: impl Fn(&LogView) -> Result<T, AttachError>) -> Result<T, Failure> {
        let view = self.state()?.view.clone().ok_or(AppendError::Closed)?;
        match ask(&view) {
            Err(AttachError::Replaced(_)) => {
                let view = LogView::open(&self.directory)?;
                self.state()?.view = Some(view.clone());
                Ok(ask(&view)?)
            }
            answer => Ok(answer?),
        }
    }

    /// For what only an engine can answer. It locks a writer out until it is dropped.
    pub fn open_engine(&self) -> Result<Engine, Failure> {
        operations::open(self.directory()?, THALWEG_SMALL | THALWEG_READ_ONLY, "")
    }

    pub(crate) fn partitions(&self) -> Result<Vec<PartitionInfo>, Failure> {
        let partitions = self.ask(LogView::partitions)?;
        self.state()?.ids = ids_of(&partitions);
        Ok(partitions)
    }

    pub(crate) fn stats(&self, shard: usize) -> Result<ShardStats, Failure> {
        let missing = || format!("there is no shard {shard}; the log has {}", self.shards);
        self.ask(|view| view.stats(shard))?.ok_or_else(|| Failure::new(Status::Invalid, missing()))
    }

    pub(crate) fn id_of(&self, name: &str) -> Result<PartitionId, Failure> {
        if let Some(id) = self.state()?.ids.get(name) {
            return Ok(*id);
        }
        let (partitions, failure) = self.ask(LogView::readable_partitions)?;
        let mut state = self.state()?;
        state.ids = ids_of(&partitions);
        // It may be on a shard that cannot be read.
        state.ids.get(name).copied().ok_or_else(|| failure.map_or_else(|| missing(name), Failure::from))
    }

    pub(crate) fn describe(&self, name: &str, id: PartitionId) -> Result<PartitionInfo, Failure> {
        Some(self.ask(|view| view.describe(name))?).filter(|info| info.id == id).ok_or_else(|| missing(name))
    }

    /// A partition with another id than `id` is a new one of the same name, whose offsets mean other records.
    pub(crate) fn reader(
        &self,
        name: &str,
        id: PartitionId,
        from: ReadFrom,
    ) -> Result<SharedReader, Failure> {
        let reader = SharedReader::open(self.directory()?, name, from)?;
        self.state()?.ids.insert(name.to_owned(), reader.info().id);
        if reader.info().id == id { Ok(reader) } else { Err(missing(name)) }
    }
}
