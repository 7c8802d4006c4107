//! Reads the partitions that have new records in turn, and stores one position for all of them.

use std::collections::{BTreeMap, VecDeque};
use std::future::poll_fn;
use std::path::Path;
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll, Waker, ready};
use std::time::Duration;

use rustc_hash::FxHashMap;
use thalweg_io::fork::ProcessLocal;
use thalweg_io::{Nanos, monotonic};

use super::cursor::{Cursor, Summaries, carry_over, is_deletion, partition_of};
use super::error::PrefixError;
use super::journal::{Journal, Positions, Updates};
use crate::api::fetching::{FetchKind, FetchOptions, Fetching, clean_end_of};
use crate::api::log::Log;
use crate::api::partition::Partition;
use crate::api::shared::attachment::new_watch_key;
use crate::api::shared::changes::ChangeFeed;
use crate::api::shared::checkpoint::Checkpoint;
use crate::api::shared::pace::POLL_US_MAX;
use crate::api::shared::{AttachError, LogView, PositionError};
use crate::ids::PartitionId;
use crate::mailbox::append::AppendError;
use crate::mailbox::fetch::{FetchError, ReadFrom};
use crate::mailbox::slot::{block_on, poll_for};
use crate::manifest::History;
use crate::record::BatchView;

/// The most partitions that are read at once. Each gets one fetch, of up to 1 MiB, in its turn.
const FETCHES_MAX: usize = 16;

/// What a [`PrefixReader`] returns.
#[derive(Clone, Debug)]
pub enum Event {
    /// The next records of a partition.
    Batch {
        /// The partition's name.
        partition: Arc<str>,
        /// One or more records, all of which decode.
        batch: BatchView,
    },
    /// A partition was deleted, with any records that the reader had not returned. Later batches with this
    /// name belong to a new partition. The reader may not have returned any batch of the old one.
    Deleted {
        /// The partition's name.
        partition: Arc<str>,
    },
}

/// Reads all partitions whose names begin with a prefix, also those that are created later. It works in any
/// process, through the process's [`LogView`] of the log.
///
/// Each partition's records come in order, but **there is no order between partitions**, and the parts of an
/// atomic append come separately. The partitions that have new records take turns of up to 1 MiB.
///
/// With a name, the reader resumes where it last called [`store`](Self::store), as a
/// [`NamedReader`](crate::NamedReader) does. It then reports the deletion of each partition that it has
/// returned a batch of, even if that batch was not stored.
///
/// It never skips records silently. If it cannot go on in one partition, it returns a [`PrefixError`] that
/// names it, and [`seek`](Self::seek) moves only that one. A forked child has to open its own reader.
///
/// ```
/// # let dir = tempfile::tempdir().unwrap();
/// # let (data, positions) = (dir.path().join("data"), dir.path().join("positions"));
/// # let engine = thalweg::Engine::open(thalweg::Config::small(&data))?;
/// # engine.create("account/7", Default::default())?.append("opened").wait()?;
/// use thalweg::ReadFrom;
/// use thalweg::prefix::{Event, PrefixReader};
///
/// let reader = PrefixReader::open_named(data, "account/", positions, "balances", ReadFrom::Earliest)?;
/// let mut reader = reader.to_end();
/// while let Some(event) = reader.next() {
///     match event? {
///         Event::Batch { partition, batch } => println!("{partition} has reached {}", batch.end_offset()),
///         Event::Deleted { partition } => println!("{partition} is gone"),
///     }
///     reader.store()?;
/// }
/// # Ok::<(), Box<dyn std::error::Error>>(())
/// ```
pub struct PrefixReader {
    feed: Arc<ChangeFeed>,
    /// The view's shards.
    log: ProcessLocal<Log>,
    cursors: FxHashMap<PartitionId, Cursor>,
    ids: FxHashMap<Arc<str>, PartitionId>,
    /// Partitions that wait for the deletion of another with their name, which the view may show later.
    successors: Summaries,
    /// The partitions that wait for their turn.
    queue: VecDeque<PartitionId>,
    fetches: ProcessLocal<Vec<(Partition, Fetching)>>,
    /// What to return next. A batch comes with the entry that stores the place after it.
    ready: VecDeque<Result<(Event, Option<Checkpoint>), PrefixError>>,
    journal: Option<Journal>,
    /// What was returned since the last store.
    unstored: Updates,
    to_end: bool,
    has_failed: bool,
    /// When the view follows the writer again, even if the reader has records to read.
    follow_at: Nanos,
    /// Its key at the view's watcher, which wakes it for the next sync.
    key: u64,
    view: LogView,
}

impl PrefixReader {
    /// Opens the log in `data_dir`. Each partition that exists starts at `from`, and each later one at
    /// offset 0. An empty `prefix` chooses all partitions.
    ///
    /// # Errors
    /// [`PrefixError::Attach`], also if one of the log's shards cannot be read.
    pub fn open(data_dir: impl AsRef<Path>, prefix: &str, from: ReadFrom) -> Result<Self, PrefixError> {
        let (mut reader, _) = PrefixReader::subscribe(data_dir.as_ref(), prefix)?;
        reader.start(from).map(|_| reader)
    }

    /// As [`open`](Self::open), at the position that the directory `positions` has for `name`. A new name
    /// starts at `from`. A name belongs to one prefix, and has one reader at a time.
    ///
    /// # Errors
    /// [`PrefixError`]. After `Mismatch` or a corrupt position, go on with [`reset`](Self::reset).
    pub fn open_named(
        data_dir: impl AsRef<Path>,
        prefix: &str,
        positions: impl AsRef<Path>,
        name: &str,
        from: ReadFrom,
    ) -> Result<Self, PrefixError> {
        let (journal, found) = Journal::open(positions.as_ref(), name)?;
        let path = journal.path.clone();
        let resumes = found.map_err(|it| PositionError::Corrupt { path, reason: it.to_string() })?;
        PrefixReader::with_journal(data_dir.as_ref(), prefix, journal, (!resumes).then_some(from))
    }

    /// As [`open_named`](Self::open_named), but it durably replaces any stored position with `from`.
    ///
    /// # Errors
    /// [`PrefixError`].
    pub fn reset(
        data_dir: impl AsRef<Path>,
        prefix: &str,
        positions: impl AsRef<Path>,
        name: &str,
        from: ReadFrom,
    ) -> Result<Self, PrefixError> {
        let (journal, _) = Journal::open(positions.as_ref(), name)?;
        PrefixReader::with_journal(data_dir.as_ref(), prefix, journal, Some(from))
    }

    fn with_journal(
        data_dir: &Path,
        prefix: &str,
        mut journal: Journal,
        from: Option<ReadFrom>,
    ) -> Result<Self, PrefixError> {
        let (mut reader, histories) = PrefixReader::subscribe(data_dir, prefix)?;
        let (directory, stored) = (reader.view.identity(), &mut journal.positions);
        let mismatch = |reason| Err(PrefixError::Mismatch { path: journal.path.clone(), reason });
        match from {
            Some(from) => {
                journal.positions =
                    Positions { directory, prefix: prefix.into(), entries: reader.start(from)? };
            }
            None if stored.prefix != prefix => return mismatch(format!("the prefix {:?}", stored.prefix)),
            None => {
                let (partitions, is_other) = (reader.feed.take().partitions, stored.directory != directory);
                if !carry_over(&reader.log, &mut stored.entries, &partitions, is_other)? && is_other {
                    return mismatch("another log".to_owned());
                }
                stored.directory = directory;
                reader.resume(stored, partitions, &histories);
            }
        }
        journal.write_snapshot()?;
        reader.journal = Some(journal);
        Ok(reader)
    }

    /// A reader whose feed lists all its partitions, and the history of each shard.
    fn subscribe(data_dir: &Path, prefix: &str) -> Result<(Self, Vec<History>), PrefixError> {
        let (view, feed) = (LogView::open(data_dir)?, ChangeFeed::new(prefix));
        let own = feed.clone();
        let (log, histories) = view.ask(move |server| server.subscribe(&own))?;
        let reader = PrefixReader {
            feed,
            log: ProcessLocal::new(log),
            cursors: FxHashMap::default(),
            ids: FxHashMap::default(),
            successors: BTreeMap::new(),
            queue: VecDeque::new(),
            fetches: ProcessLocal::new(Vec::new()),
            ready: VecDeque::new(),
            journal: None,
            unstored: Updates::new(),
            to_end: false,
            has_failed: false,
            follow_at: Nanos(0),
            key: new_watch_key(),
            view,
        };
        Ok((reader, histories))
    }

    fn start(&mut self, from: ReadFrom) -> Result<BTreeMap<Arc<str>, Checkpoint>, PrefixError> {
        self.apply(self.feed.take().partitions);
        let mut entries = BTreeMap::new();
        for (id, cursor) in &mut self.cursors {
            let partition = partition_of(&self.log, *id, &cursor.summary);
            match cursor.seek(&partition, from) {
                // The feed reports the deletion.
                Err(error) if is_deletion(&error) => {}
                entry => _ = entries.insert(partition.name, entry?),
            }
        }
        Ok(entries)
    }

    fn resume(&mut self, stored: &Positions, mut partitions: Summaries, histories: &[History]) {
        for (name, entry) in &stored.entries {
            // After a rollback, another partition may have the id.
            let found = partitions.get_mut(&entry.partition).and_then(|it| it.take_if(|it| it.name == *name));
            let Some(summary) = found else {
                self.ready.push_back(Ok((Event::Deleted { partition: name.clone() }, None)));
                continue;
            };
            partitions.remove(&entry.partition);
            let history = &histories[entry.partition.0 as usize % histories.len()];
            self.add(entry.partition, Cursor::resume(summary, entry, history));
        }
        self.apply(partitions);
    }

    /// Ends where the partitions ended when the reader was opened, instead of waiting. It has then returned
    /// all parts of an atomic append or none, unless it went on in a compacted partition to miss no key.
    #[must_use]
    pub fn to_end(mut self) -> Self {
        self.to_end = true;
        self
    }

    /// Moves the reader in one partition. The next [`store`](Self::store) stores that. It does nothing if
    /// the reader has yet to report the partition's deletion.
    ///
    /// # Errors
    /// [`PrefixError::Attach`] if the reader has no such partition, or for an offset beyond its end.
    pub fn seek(&mut self, partition: &str, from: ReadFrom) -> Result<(), PrefixError> {
        self.view.refresh()?;
        self.apply(self.feed.take().partitions);
        // The program means the old partition. Moving a successor would skip its records.
        let mut events = self.ready.iter().flatten();
        if events.any(|(event, _)| matches!(event, Event::Deleted { partition: it } if **it == *partition)) {
            self.has_failed = false;
            return Ok(());
        }
        let found = self.ids.get(partition).and_then(|id| Some((*id, self.cursors.get_mut(id)?)));
        let (id, cursor) = found.ok_or_else(|| AttachError::NoSuchPartition(partition.to_owned()))?;
        let source = partition_of(&self.log, id, &cursor.summary);
        let (entry, name) = (cursor.seek(&source, from)?, source.name);
        cursor.is_queued &= self.fetches.extract_if(.., |(it, _)| it.id == id).count() == 0;
        self.enqueue(id);
        self.ready.retain(|item| match item {
            Ok((Event::Batch { partition, .. } | Event::Deleted { partition }, _)) => *partition != name,
            Err(error) => error.partition() != Some(&name),
        });
        if self.journal.is_some() {
            self.unstored.insert(name, Some(entry));
        }
        self.has_failed = false;
        Ok(())
    }

    /// Records that all events that the reader has returned are processed. Its cost grows with the partitions
    /// that they belong to, so it may follow each event.
    ///
    /// The position survives `kill -9` at once. It survives a power cut after the next sync, which the reader
    /// makes itself every 100 ms while it is read from, and when it is dropped.
    ///
    /// # Errors
    /// [`PrefixError::Position`], after which it may be called again; `Unnamed`.
    pub fn store(&mut self) -> Result<(), PrefixError> {
        let journal = self.journal.as_mut().ok_or(PrefixError::Unnamed)?;
        if !self.unstored.is_empty() {
            journal.write(&self.unstored)?;
            self.unstored.clear();
        }
        Ok(journal.sync_if_due()?)
    }

    /// Waits until the stored position survives a power cut, and its file no longer has the names of deleted
    /// partitions. Without this call, a reader that is read from removes those 10 s after the store. Closing
    /// or opening the reader removes them too.
    ///
    /// # Errors
    /// [`PrefixError::Position`]; `Unnamed`.
    pub fn sync(&mut self) -> Result<(), PrefixError> {
        Ok(self.journal.as_mut().ok_or(PrefixError::Unnamed)?.sync()?)
    }

    /// The next event. None after `timeout`, and at the reader's end.
    ///
    /// # Errors
    /// [`PrefixError`].
    pub fn next_timeout(&mut self, timeout: Duration) -> Result<Option<Event>, PrefixError> {
        match poll_for(timeout, |context| self.poll_next(context)) {
            Poll::Ready(next) => next.transpose(),
            Poll::Pending => Ok(None),
        }
    }

    /// The next event, for an event loop: if there is none yet, the context's waker is called when there may
    /// be one. None at the reader's end. With a name, it may wait for the disk.
    pub fn poll_next(&mut self, context: &mut Context<'_>) -> Poll<Option<Result<Event, PrefixError>>> {
        ready!(self.poll_ready(context));
        self.take_ready()
    }

    /// The first half of [`poll_next`](Self::poll_next), for a program that waits in one place and processes
    /// in another. It returns no event, so a [`store`](Self::store) after it covers none.
    pub fn poll_ready(&mut self, context: &mut Context<'_>) -> Poll<()> {
        if !matches!(self.ready.front(), Some(Err(_)))
            && let Err(error) = self.fill(context)
        {
            self.ready.push_front(Err(error));
        }
        if !self.ready.is_empty() || self.is_at_end() {
            return Poll::Ready(());
        }
        if let Some(due_at) = self.journal.as_ref().and_then(Journal::due_at) {
            let left = Duration::from_nanos(due_at.since(monotonic()));
            self.view.running.watcher.watch(self.key, None, left, context.waker());
        }
        Poll::Pending
    }

    /// The second half: the next event, if the reader has read it already.
    pub fn take_ready(&mut self) -> Poll<Option<Result<Event, PrefixError>>> {
        let Some(next) = self.ready.pop_front() else {
            return if self.is_at_end() { Poll::Ready(None) } else { Poll::Pending };
        };
        let (event, entry) = next?;
        let Some(journal) = &mut self.journal else { return Poll::Ready(Some(Ok(event))) };
        // The program may keep these records and die before it stores. It must still learn of a deletion or
        // a trim.
        if let (Event::Batch { partition, batch }, Some(entry)) = (&event, entry)
            && let Err(error) =
                journal.write_first(partition, Checkpoint { offset: Some(batch.shown().start), ..entry })
        {
            self.ready.push_front(Ok((event, Some(entry))));
            return Poll::Ready(Some(Err(error.into())));
        }
        let (Event::Batch { partition, .. } | Event::Deleted { partition }) = &event;
        self.unstored.insert(partition.clone(), entry);
        Poll::Ready(Some(Ok(event)))
    }

    fn is_at_end(&self) -> bool {
        self.to_end && self.queue.is_empty() && self.fetches.is_empty()
    }

    /// Reads until there is something to return, or until all that is left will call the waker.
    fn fill(&mut self, context: &mut Context<'_>) -> Result<(), PrefixError> {
        if self.view.running.is_inherited() {
            return Err(FetchError::Ended(AppendError::Forked).into());
        }
        self.journal.as_mut().map_or(Ok(()), Journal::sync_if_due)?;
        let mut has_started = true;
        while has_started && self.ready.is_empty() {
            let mut results = Vec::new();
            self.fetches.retain_mut(|(partition, fetching)| {
                let polled = Pin::new(&mut *fetching).poll(context);
                polled.map(|it| results.push((partition.clone(), it, clean_end_of(fetching)))).is_pending()
            });
            // After the fetches, so that no summary is older than what was fetched.
            let has_results = !results.is_empty();
            self.take_changes(context.waker(), has_results);
            for (source, fetched, clean_end) in results {
                let Some(cursor) = self.cursors.get_mut(&source.id) else { continue };
                let view = self.journal.is_some().then_some(&self.view);
                let accepted = cursor.accept(&source, view, fetched, clean_end, |batch, entry| {
                    let partition = source.name.clone();
                    self.ready.push_back(Ok((Event::Batch { partition, batch }, Some(entry))));
                });
                self.ready.extend(accepted.err().map(Err));
                cursor.is_queued = false;
                self.enqueue(source.id);
            }
            has_started = self.start_fetches() || has_results;
        }
        Ok(())
    }

    /// While the reader has records to read, it seldom lets the view follow the writer. The view would run
    /// ahead and evict them from its cache, so that they were read from the disk twice.
    fn take_changes(&mut self, waker: &Waker, has_results: bool) {
        // A fetch from the store may take long, and must not hold up the other partitions.
        let is_on_disk = |cursor: &Cursor| cursor.next >= cursor.summary.local_start;
        let mut fetching = self.fetches.iter().filter_map(|(partition, _)| self.cursors.get(&partition.id));
        let is_busy = has_results || fetching.any(is_on_disk);
        if !self.to_end && (!is_busy || monotonic() >= self.follow_at) {
            self.follow_at = monotonic().plus_us(POLL_US_MAX);
            if self.feed.wait(waker) {
                self.view.running.wake();
            }
        }
        let changes = self.feed.take();
        self.apply(changes.partitions);
        self.ready.extend(changes.error.filter(|_| !self.to_end).map(|error| Err(error.into())));
    }

    fn apply(&mut self, mut changed: Summaries) {
        for (id, summary) in std::mem::take(&mut self.successors) {
            changed.entry(id).or_insert(summary);
        }
        for (id, _) in changed.iter().filter(|(_, summary)| summary.is_none()) {
            let Some(Cursor { summary, .. }) = self.cursors.remove(id) else { continue };
            self.ids.remove(&summary.name);
            self.ready.push_back(Ok((Event::Deleted { partition: summary.name }, None)));
        }
        for (id, mut summary) in changed.into_iter().filter_map(|(id, it)| Some((id, it?))) {
            if let Some(cursor) = self.cursors.get_mut(&id) {
                // Compaction may have removed values whose successors are past the reader's end.
                if self.to_end && !(summary.is_compacted && cursor.is_due()) {
                    summary.end = cursor.summary.end;
                }
                cursor.summary = summary;
                self.enqueue(id);
            } else if self.ids.contains_key(&summary.name) {
                self.successors.insert(id, Some(summary));
            } else if !self.to_end {
                self.add(id, Cursor::new(summary));
            }
        }
    }

    fn add(&mut self, id: PartitionId, cursor: Cursor) {
        self.ids.insert(cursor.summary.name.clone(), id);
        self.cursors.insert(id, cursor);
        self.enqueue(id);
    }

    fn enqueue(&mut self, id: PartitionId) {
        if let Some(cursor) = self.cursors.get_mut(&id).filter(|it| it.is_due() && !it.is_queued) {
            cursor.is_queued = true;
            self.queue.push_back(id);
        }
    }

    /// Gives the next partitions their turns. Returns whether it has started a fetch.
    fn start_fetches(&mut self) -> bool {
        let before = self.fetches.len();
        while self.fetches.len() < FETCHES_MAX
            && let Some(id) = self.queue.pop_front()
        {
            let Some(cursor) = self.cursors.get_mut(&id) else { continue };
            cursor.is_queued = cursor.is_due();
            if !cursor.is_queued {
                continue;
            }
            let partition = partition_of(&self.log, id, &cursor.summary);
            if let Err(error) = cursor.verify(&self.view, &partition) {
                self.ready.push_back(Err(error));
                self.queue.push_back(id);
                break;
            }
            let (link, options) = (partition.link.clone(), FetchOptions::default());
            self.fetches
                .push((partition, Fetching::new(id, link, cursor.next, options, FetchKind::Continuing)));
        }
        self.fetches.len() > before
    }
}

/// Waits for each event. It ends after an error, until the next [`seek`](PrefixReader::seek).
impl Iterator for PrefixReader {
    type Item = Result<Event, PrefixError>;

    fn next(&mut self) -> Option<Self::Item> {
        if self.has_failed {
            return None;
        }
        let next = block_on(poll_fn(|context| self.poll_next(context)));
        self.has_failed = matches!(next, Some(Err(_)));
        next
    }
}

impl std::fmt::Debug for PrefixReader {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        write!(f, "PrefixReader({:?}, {} partitions)", self.view, self.cursors.len())
    }
}
