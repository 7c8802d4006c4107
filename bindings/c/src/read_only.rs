//! A log that is open for reading, from its directory or from its store alone. It holds no lock, so a writer
//! can start or stop.

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex, MutexGuard, Weak};

use futures_util::task::AtomicWaker;
use thalweg::internal::ViewExt;
use thalweg::{
    AppendError, AttachError, Engine, LogView, OpenError, Partition, PartitionId, PartitionInfo, ReadFrom,
    ShardStats, SharedReader,
};
use thalweg_io::fork::ProcessLocal;
use thalweg_io::mutex::lock;
use thalweg_remote::{Archive, open_view, open_view_with};

use crate::open::{Request, THALWEG_READ_ONLY, THALWEG_SMALL};
use crate::status::{Failure, Status};

pub struct ReadOnlyLog {
    /// Absolute, because the host may change its working directory. An archive has none.
    directory: Option<PathBuf>,
    /// The URL that replaces the one that the directory has recorded.
    store: Option<String>,
    pub(crate) shards: usize,
    state: ProcessLocal<Mutex<State>>,
    is_closed: AtomicBool,
}

#[derive(Default)]
struct State {
    /// Keeps what has been read, for all of the log's readers. None once the log is closed.
    view: Option<LogView>,
    /// In place of `view`.
    archive: Option<Archive>,
    /// From the last listing, so that a lookup of a name reads nothing.
    ids: BTreeMap<String, PartitionId>,
    /// The partitions of `view` that lookups have used.
    known: BTreeMap<String, Partition>,
    /// One for each stream, which may be waiting when the log is closed.
    wakers: Vec<Weak<AtomicWaker>>,
}

fn ids_of(partitions: &[PartitionInfo]) -> BTreeMap<String, PartitionId> {
    partitions.iter().map(|info| (info.name.clone(), info.id)).collect()
}

fn missing(name: &str) -> Failure {
    AttachError::NoSuchPartition(name.to_owned()).into()
}

fn view_of(directory: &Path, store: Option<&str>) -> Result<LogView, AttachError> {
    store.map_or_else(|| open_view(directory), |url| open_view_with(directory, url))
}

impl ReadOnlyLog {
    pub(crate) fn open(path: &Path, store: Option<String>) -> Result<ReadOnlyLog, Failure> {
        let io = |source| OpenError::Io { path: path.to_owned(), source };
        let directory = Some(std::path::absolute(path).map_err(io)?);
        let view = view_of(path, store.as_deref())?;
        let (ids, shards) = (ids_of(&view.local_partitions()?.0), view.shards());
        let state = ProcessLocal::new(Mutex::new(State { view: Some(view), ids, ..State::default() }));
        Ok(ReadOnlyLog { directory, store, shards, state, is_closed: AtomicBool::new(false) })
    }

    pub(crate) fn open_archive(url: &str) -> Result<ReadOnlyLog, Failure> {
        let state = State { archive: Some(Archive::open(url)?), ..State::default() };
        let state = ProcessLocal::new(Mutex::new(state));
        Ok(ReadOnlyLog { directory: None, store: None, shards: 0, state, is_closed: AtomicBool::new(false) })
    }

    pub(crate) fn is_archive(&self) -> bool {
        self.directory.is_none()
    }

    /// A clone, so that no request to the store runs under the lock.
    fn archive(&self) -> Result<Archive, Failure> {
        Ok(self.state()?.archive.clone().ok_or(AppendError::Closed)?)
    }

    fn state(&self) -> Result<MutexGuard<'_, State>, Failure> {
        self.check_open()?;
        Ok(lock(&self.state))
    }

    pub(crate) fn close(&self) -> Result<(), Failure> {
        let mut state = self.state()?;
        self.is_closed.store(true, Ordering::Relaxed);
        (state.view, state.archive) = (None, None);
        state.known.clear();
        state.wakers.iter().filter_map(Weak::upgrade).for_each(|waker| waker.wake());
        Ok(())
    }

    /// Register with it before [`check_open`](Self::check_open).
    pub(crate) fn waker_for_close(&self) -> Arc<AtomicWaker> {
        let waker = Arc::default();
        if let Ok(State { wakers, .. }) = self.state().as_deref_mut() {
            if wakers.len() == wakers.capacity() {
                wakers.retain(|waker| waker.strong_count() > 0);
            }
            wakers.push(Arc::downgrade(&waker));
        }
        waker
    }

    pub(crate) fn check_open(&self) -> Result<(), Failure> {
        if self.state.is_inherited() {
            return Err(AppendError::Forked.into());
        }
        if self.is_closed.load(Ordering::Relaxed) { Err(AppendError::Closed.into()) } else { Ok(()) }
    }

    /// Fails once the log is closed.
    fn directory(&self) -> Result<&Path, Failure> {
        self.check_open()?;
        let message = "this call needs the data directory, and an archive has only the store";
        self.directory.as_deref().ok_or_else(|| Failure::new(Status::Invalid, message))
    }

    /// Asks the view, or a new one if the directory holds another log by now.
    fn ask<T>(&self, ask: impl Fn(&LogView) -> Result<T, AttachError>) -> Result<T, Failure> {
        let directory = self.directory()?;
        let view = self.state()?.view.clone().ok_or(AppendError::Closed)?;
        match ask(&view) {
            Err(AttachError::Replaced(_)) => {
                let view = view_of(directory, self.store.as_deref())?;
                let mut state = self.state()?;
                (state.view, state.known) = (Some(view.clone()), BTreeMap::new());
                drop(state);
                Ok(ask(&view)?)
            }
            answer => Ok(answer?),
        }
    }

    /// For what only an engine can answer. It locks a writer out until it is dropped.
    pub fn open_engine(&self) -> Result<Engine, Failure> {
        Request::parse(self.directory()?, THALWEG_SMALL | THALWEG_READ_ONLY, "")?.start_engine()
    }

    /// Updates `ids`. Also returns the error of a shard whose partitions are missing.
    fn list(&self) -> Result<(MutexGuard<'_, State>, Option<AttachError>), Failure> {
        let (partitions, failure) = match self.is_archive() {
            true => (self.archive()?.partitions()?, None),
            false => self.ask(LogView::local_partitions)?,
        };
        let mut state = self.state()?;
        state.ids = ids_of(&partitions);
        Ok((state, failure))
    }

    pub(crate) fn partition_names(&self) -> Result<Vec<String>, Failure> {
        let (state, failure) = self.list()?;
        failure.map_or_else(|| Ok(state.ids.keys().cloned().collect()), |error| Err(error.into()))
    }

    pub(crate) fn stats(&self, shard: usize) -> Result<ShardStats, Failure> {
        let missing = || format!("there is no shard {shard}; the log has {}", self.shards);
        self.ask(|view| view.stats(shard))?.ok_or_else(|| Failure::new(Status::Invalid, missing()))
    }

    pub(crate) fn id_of(&self, name: &str) -> Result<PartitionId, Failure> {
        if let Some(id) = self.state()?.ids.get(name) {
            return Ok(*id);
        }
        let (state, failure) = self.list()?;
        // It may be on a shard that cannot be read.
        state.ids.get(name).copied().ok_or_else(|| failure.map_or_else(|| missing(name), Failure::from))
    }

    pub(crate) fn describe(&self, name: &str, id: PartitionId) -> Result<PartitionInfo, Failure> {
        let info = match self.is_archive() {
            true => self.partition(name, id)?.describe().wait(),
            false => Some(self.ask(|view| view.describe(name))?),
        };
        info.filter(|info| info.id == id).ok_or_else(|| missing(name))
    }

    /// The partition in a refreshed view.
    pub(crate) fn partition(&self, name: &str, id: PartitionId) -> Result<Partition, Failure> {
        let found = match self.is_archive() {
            true => self.archive()?.partition(name).map_err(Failure::from),
            false => self.ask(|view| view.refresh().and_then(|()| view.partition(name))),
        };
        let mut state = self.state()?;
        state.known.remove(name);
        let partition = found?;
        state.ids.insert(name.to_owned(), partition.id());
        state.known.insert(name.to_owned(), partition.clone());
        if partition.id() == id { Ok(partition) } else { Err(missing(name)) }
    }

    /// What [`partition`](Self::partition) has last returned, without asking the view.
    pub(crate) fn known_partition(&self, name: &str, id: PartitionId) -> Result<Option<Partition>, Failure> {
        Ok(self.state()?.known.get(name).filter(|partition| partition.id() == id).cloned())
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
