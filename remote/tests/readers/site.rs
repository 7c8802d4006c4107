//! A log with one partition, and each kind of reader of it behind one interface.

use std::path::{Path, PathBuf};
use std::sync::atomic::{AtomicU32, Ordering};
use std::time::Duration;

use thalweg::detail::{EraseOptions, Source};
use thalweg::prefix::{Event, PrefixReader};
use thalweg::{
    BatchView, Config, Engine, LogView, NamedReader, Offset, Partition, PartitionConfig, ReadFrom, Reader,
    Record, SharedReader,
};
use thalweg_remote::Archive;
use thalweg_remote::subscriptions::{Cursors, Subscription};

pub(super) const TIMEOUT: Duration = Duration::from_secs(60);

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Kind {
    Own,
    /// In the writer's process, of records that have left the disk.
    Tiered,
    View,
    Shared,
    /// In another process, of records that have left the disk.
    SharedTiered,
    SharedTail,
    Named,
    Prefix,
    Subscription,
    Archive,
}

impl Kind {
    pub(super) fn stores_position(self) -> bool {
        matches!(self, Kind::Named | Kind::Prefix | Kind::Subscription)
    }

    fn needs_store(self) -> bool {
        matches!(self, Kind::Tiered | Kind::SharedTiered | Kind::Archive)
    }
}

/// An error is its message, because each kind has its own type.
pub(super) type Next = Result<Option<BatchView>, String>;

pub(super) trait AnyReader {
    fn next_timeout(&mut self, timeout: Duration) -> Next;
    fn seek(&mut self, from: ReadFrom) -> Result<(), String>;
    fn until(self: Box<Self>, end: ReadFrom) -> Box<dyn AnyReader>;

    // A reader of many partitions lacks the others.

    fn try_next(&mut self) -> Next {
        unreachable!("it reads many partitions")
    }

    fn position(&self) -> Offset {
        unreachable!("it reads many partitions")
    }

    fn skip_trimmed(self: Box<Self>) -> Box<dyn AnyReader> {
        unreachable!("it reads many partitions")
    }

    fn record_offsets(self: Box<Self>) -> Result<Vec<u64>, String> {
        unreachable!("it reads many partitions")
    }
}

impl<S: Source + 'static> AnyReader for Reader<S> {
    fn next_timeout(&mut self, timeout: Duration) -> Next {
        Reader::next_timeout(self, timeout).map_err(|error| error.to_string())
    }

    fn seek(&mut self, from: ReadFrom) -> Result<(), String> {
        Reader::seek(self, from).map_err(|error| error.to_string())
    }

    fn until(self: Box<Self>, end: ReadFrom) -> Box<dyn AnyReader> {
        Box::new(Reader::until(*self, end))
    }

    fn try_next(&mut self) -> Next {
        Reader::try_next(self).map_err(|error| error.to_string())
    }

    fn position(&self) -> Offset {
        Reader::position(self)
    }

    fn skip_trimmed(self: Box<Self>) -> Box<dyn AnyReader> {
        Box::new(Reader::skip_trimmed(*self))
    }

    fn record_offsets(self: Box<Self>) -> Result<Vec<u64>, String> {
        self.records().map(|record| record.map(|it| it.0.0).map_err(|error| error.to_string())).collect()
    }
}

impl AnyReader for PrefixReader {
    fn next_timeout(&mut self, timeout: Duration) -> Next {
        match PrefixReader::next_timeout(self, timeout).map_err(|error| error.to_string())? {
            Some(Event::Batch { batch, .. }) => Ok(Some(batch)),
            Some(Event::Deleted { .. }) => Err("the partition does not exist".to_owned()),
            None => Ok(None),
        }
    }

    fn seek(&mut self, from: ReadFrom) -> Result<(), String> {
        PrefixReader::seek(self, "p", from).map_err(|error| error.to_string())
    }

    fn until(self: Box<Self>, end: ReadFrom) -> Box<dyn AnyReader> {
        assert_eq!(end, ReadFrom::Latest);
        Box::new(self.to_end())
    }
}

pub(super) struct Site {
    pub kind: Kind,
    pub p: Partition,
    view: Option<LogView>,
    archive: std::cell::OnceCell<Archive>,
    names: AtomicU32,
    pub engine: Engine,
    folder: tempfile::TempDir,
}

fn open_engine(kind: Kind, data: &Path, store: &Path) -> Engine {
    match kind.needs_store() {
        true => thalweg_remote::open(Config::small(data), store.to_str().unwrap()).unwrap(),
        false => Engine::open(Config::small(data)).unwrap(),
    }
}

impl Site {
    pub(super) fn new(kind: Kind, compact: bool) -> Site {
        let folder = tempfile::tempdir().unwrap();
        let (data, store) = (folder.path().join("data"), folder.path().join("store"));
        let engine = open_engine(kind, &data, &store);
        let config = PartitionConfig::default().with_tiered(kind.needs_store()).with_compact(compact);
        let p = engine.create("p", config).unwrap();
        if kind == Kind::SharedTail {
            engine.share_tail(0).unwrap();
        }
        let view = matches!(kind, Kind::View | Kind::SharedTiered)
            .then(|| thalweg_remote::open_view(&data).unwrap());
        Site { kind, p, view, archive: Default::default(), names: AtomicU32::new(0), engine, folder }
    }

    /// Closes the log, and opens it again.
    pub(super) fn restarted(self) -> Site {
        let (data, store) = (self.path("data"), self.path("store"));
        self.engine.close().unwrap();
        let engine = open_engine(self.kind, &data, &store);
        Site { p: engine.partition("p").unwrap(), engine, ..self }
    }

    pub(super) fn path(&self, name: &str) -> PathBuf {
        self.folder.path().join(name)
    }

    /// Appends each record as a batch, and puts them where this kind of reader gets them.
    pub(super) fn append(&self, records: impl IntoIterator<Item = Record>) {
        let tickets = Vec::from_iter(records.into_iter().map(|record| self.p.append(record)));
        tickets.into_iter().for_each(|ticket| _ = ticket.wait().unwrap());
        self.publish();
    }

    pub(super) fn publish(&self) {
        if self.kind.needs_store() {
            thalweg_remote::upload(&self.engine).unwrap();
            self.p.trim_local(self.p.info().wait().unwrap().flushed).wait().unwrap();
        }
        self.refresh();
    }

    /// A view may lag by 100 ms, and an archive by a second.
    fn refresh(&self) {
        self.archive.get().into_iter().for_each(|archive| archive.refresh().unwrap());
        if !matches!(self.kind, Kind::Own | Kind::Tiered | Kind::Subscription | Kind::Archive) {
            LogView::open(self.path("data")).unwrap();
        }
    }

    pub(super) fn trim(&self, start: u64) {
        self.p.trim(Offset(start)).wait().unwrap();
        if matches!(self.kind, Kind::Archive) {
            thalweg_remote::upload(&self.engine).unwrap();
        }
        self.refresh();
    }

    pub(super) fn compact(&self, keep_tombstones: bool) {
        self.engine.erase(EraseOptions { compact: true, keep_tombstones }).unwrap();
        self.refresh();
    }

    pub(super) fn subscription(&self, name: &str) -> Subscription {
        Cursors::in_log(&self.engine).unwrap().subscription(name, &self.p)
    }

    pub(super) fn open(&self, from: ReadFrom) -> Box<dyn AnyReader> {
        let (data, positions) = (self.path("data"), self.path("positions"));
        let name = self.names.fetch_add(1, Ordering::Relaxed).to_string();
        match self.kind {
            Kind::Own | Kind::Tiered => Box::new(self.p.read(from)),
            Kind::View => Box::new(self.view.as_ref().unwrap().partition("p").unwrap().read(from)),
            Kind::Shared | Kind::SharedTiered | Kind::SharedTail => {
                Box::new(SharedReader::open(data, "p", from).unwrap())
            }
            Kind::Named => Box::new(NamedReader::open(data, "p", positions, &name, from).unwrap()),
            Kind::Prefix => Box::new(PrefixReader::open_named(data, "p", positions, &name, from).unwrap()),
            Kind::Subscription => {
                let mut reader = self.subscription(&name).reader().wait().unwrap();
                reader.seek(from).unwrap();
                Box::new(reader)
            }
            Kind::Archive => {
                let open = || Archive::open(self.path("store").to_str().unwrap()).unwrap();
                Box::new(self.archive.get_or_init(open).partition("p").unwrap().read(from))
            }
        }
    }
}
