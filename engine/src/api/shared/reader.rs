//! A reader that catches up from a snapshot of the files, and then follows the ring.

use std::collections::VecDeque;
use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

use thalweg_io::fork::ProcessLocal;
use thalweg_io::shared::RingReader;
use thalweg_io::{BlockingBackend, CommitStrategy, Nanos, Reactor, monotonic};

use super::snapshot::Snapshot;
use super::tail::{NeedsFiles, Tail};
use super::{AttachError, ring_name};
use crate::api::fetching::{FetchOptions, Fetched};
use crate::api::partition::Partition;
use crate::config::Config;
use crate::ids::{GroupNumber, Offset, PartitionId, ShardId};
use crate::mailbox::fetch::{FetchError, ReadFrom, ReadLevel};
use crate::mailbox::query::PartitionInfo;
use crate::record::BatchView;
use crate::recovery::live::Footers;
use crate::recovery::open::{OpenError, existing_superblock};
use crate::recovery::recover::ShardPlace;

/// An error that this many snapshots in a row give is corruption, and not a race with the writer.
const ATTEMPTS_MAX: u32 = 30;
/// How often an idle reader asks whether the writer is alive, µs.
const LIVENESS_US: u64 = 100_000;
/// How long a reader waits for a writer that has only just begun to share.
const START_US: u64 = 5_000_000;
/// A blocking reader polls with pauses that double up to this.
const PAUSE_MAX: Duration = Duration::from_millis(1);

/// One shard of the writer's log.
struct Attachment {
    config: Arc<Config>,
    place: ShardPlace,
    ring: RingReader,
    footers: Footers,
}

/// The partition in a snapshot.
struct Files {
    partition: Partition,
    info: PartitionInfo,
    /// Where the ring goes on after the snapshot.
    position: u64,
    /// How many files the writer had recycled before the snapshot.
    generation: u64,
    snapshot: ProcessLocal<Snapshot>,
}

impl Attachment {
    fn stopped(&self) -> AttachError {
        AttachError::WriterStopped(self.config.data_dir.clone())
    }

    /// Takes a snapshot. A partition with another id than `id` is a new one of the same name.
    fn files(&mut self, name: &str, id: Option<PartitionId>) -> Result<Files, AttachError> {
        let (timeout, generation) = (monotonic().plus_us(START_US), self.ring.generation());
        let progress = loop {
            let is_alive = !self.ring.is_closed() && self.ring.has_writer();
            match self.ring.progress() {
                Some(progress) if is_alive => break progress,
                None if is_alive && monotonic() < timeout => std::thread::sleep(PAUSE_MAX),
                _ => return Err(self.stopped()),
            }
        };
        let durable = GroupNumber(progress.sequence);
        let snapshot = Snapshot::take(&self.config, &self.place, durable, &mut self.footers)?;
        let missing = || AttachError::NoSuchPartition(name.to_owned());
        let partition = snapshot.log.partition(name).ok().filter(|it| id.is_none_or(|id| id == it.id()));
        let partition = partition.ok_or_else(missing)?;
        if partition.as_replica().is_some() {
            return Err(AttachError::Replica(name.to_owned()));
        }
        let info = partition.describe().wait().ok_or_else(missing)?;
        Ok(Files { partition, info, position: progress.committed, generation, snapshot })
    }
}

/// Repeats `attempt` while its errors may come from files that the writer has changed.
fn retry<T>(mut attempt: impl FnMut() -> Result<T, AttachError>) -> Result<T, AttachError> {
    let mut attempts = 1;
    loop {
        let result = attempt();
        let may_be_race = match &result {
            Err(AttachError::Open(OpenError::Shard { .. })) => true,
            Err(AttachError::Fetch(error)) => matches!(error.source, FetchError::Storage { .. }),
            _ => false,
        };
        if !may_be_race || attempts == ATTEMPTS_MAX {
            return result;
        }
        attempts += 1;
    }
}

/// Reads a partition of a log that another process writes, and that has called
/// [`share_tail`](crate::Log::share_tail). It gives checked batches in offset order, as a
/// [`Reader`](crate::Reader) does.
///
/// At the end of the partition it reads shared memory, without a system call per record. When it starts, or
/// falls behind by more than that memory holds, it reads the files. It takes no lock and writes nothing, so
/// the writer never waits for it. It does not read tiered storage.
///
/// Each fallback to the files reads the shard's WAL once, so a reader may never catch up with a small ring. A
/// reader that is suspended while it reads the files keeps their disk space in use.
pub struct SharedReader {
    attachment: Attachment,
    info: PartitionInfo,
    next: Offset,
    level: ReadLevel,
    to_end: bool,
    is_strict: bool,
    skipped: u64,
    files: Option<Files>,
    fetched: VecDeque<BatchView>,
    tail: Option<Tail>,
    check_writer_at: Nanos,
    has_failed: bool,
}

impl SharedReader {
    /// Attaches to the partition `name` of the log in `data_dir`, at `from`. A timestamp that the log has not
    /// reached means its end. This reads the writer's manifest and WAL once, shard by shard.
    ///
    /// # Errors
    /// [`AttachError`].
    pub fn attach(data_dir: impl AsRef<Path>, name: &str, from: ReadFrom) -> Result<Self, AttachError> {
        let root = data_dir.as_ref();
        let io = |source| OpenError::Io { path: root.to_owned(), source };
        let reactor = Reactor::new(BlockingBackend::open(root, CommitStrategy::Dsync).map_err(io)?);
        let superblock = reactor.block_on(existing_superblock(&reactor, &Config::new(root)))?;
        let config = Arc::new(Config::small(std::path::absolute(root).map_err(io)?));
        for shard in (0..superblock.shards).map(ShardId) {
            let ring = RingReader::open(root, &ring_name(shard)).map_err(io)?;
            let ring = ring.ok_or_else(|| AttachError::NotShared(root.to_owned()))?;
            let (config, place) = (config.clone(), ShardPlace::new(shard, superblock));
            let mut attachment = Attachment { config, place, ring, footers: Footers::new() };
            let files = match retry(|| attachment.files(name, None)) {
                Err(AttachError::NoSuchPartition(_)) => continue,
                files => files?,
            };
            let mut reader = SharedReader {
                attachment,
                info: files.info.clone(),
                next: Offset(0),
                level: ReadLevel::Flushed,
                to_end: false,
                is_strict: false,
                skipped: 0,
                files: Some(files),
                fetched: VecDeque::new(),
                tail: None,
                check_writer_at: Nanos(0),
                has_failed: false,
            };
            return reader.seek_in_files(from).map(|()| reader);
        }
        Err(AttachError::NoSuchPartition(name.to_owned()))
    }

    /// Shows what `level` shows. By default, only durable records.
    #[must_use]
    pub fn with_level(mut self, level: ReadLevel) -> SharedReader {
        self.level = level;
        self
    }

    /// Ends where the partition ended when the reader attached, instead of waiting.
    #[must_use]
    pub fn to_end(mut self) -> SharedReader {
        self.to_end = true;
        self
    }

    /// Fails with [`FetchError::BelowLogStart`] if records were trimmed before it could read them.
    #[must_use]
    pub fn strict(mut self) -> SharedReader {
        self.is_strict = true;
        self
    }

    /// The partition as it was when the reader attached.
    #[must_use]
    pub fn info(&self) -> &PartitionInfo {
        &self.info
    }

    /// The offset after the last batch that the reader has returned.
    #[must_use]
    pub fn position(&self) -> Offset {
        self.next
    }

    /// Offsets that had left the disk before the reader came to them.
    #[must_use]
    pub fn skipped(&self) -> u64 {
        self.skipped
    }

    /// Moves the reader.
    ///
    /// # Errors
    /// [`AttachError`], also for an offset beyond the end.
    pub fn seek(&mut self, from: ReadFrom) -> Result<(), AttachError> {
        // The log has grown since the last snapshot.
        self.files.take_if(|_| !self.to_end);
        self.seek_in_files(from)
    }

    fn seek_in_files(&mut self, from: ReadFrom) -> Result<(), AttachError> {
        self.next = self.with_files(|files, _| {
            let PartitionInfo { id: partition, log_start, flushed: end, .. } = files.info;
            match from {
                ReadFrom::Earliest => Ok(log_start),
                ReadFrom::Latest => Ok(end),
                ReadFrom::Offset(wanted) if wanted > end => {
                    Err(FetchError::BeyondEnd { partition, wanted, end })
                }
                ReadFrom::Offset(wanted) => Ok(wanted),
                ReadFrom::Timestamp(_) => {
                    let first = files.partition.read(from).to_end().records().next().transpose()?;
                    Ok(first.map_or(end, |(offset, _)| offset))
                }
            }
        })?;
        (self.fetched, self.tail, self.has_failed) = (VecDeque::new(), None, false);
        Ok(())
    }

    /// Runs `read` on the current snapshot, and on new ones while it fails.
    fn with_files<T>(
        &mut self,
        read: impl Fn(&Files, &RingReader) -> Result<T, FetchError>,
    ) -> Result<T, AttachError> {
        retry(|| {
            let files = match self.files.take().filter(|files| !files.snapshot.is_inherited()) {
                Some(files) => files,
                None => self.attachment.files(&self.info.name, Some(self.info.id))?,
            };
            let found = read(&files, &self.attachment.ring).map_err(|error| files.partition.named(error))?;
            self.files = Some(files);
            Ok(found)
        })
    }

    /// Reads on in the files, or changes to the ring at their end.
    fn catch_up(&mut self) -> Result<(), AttachError> {
        let (next, is_strict) = (self.next, self.is_strict);
        let (fetched, is_stale) = self.with_files(|files, ring| {
            let from = if is_strict { next } else { next.max(files.info.log_start) };
            let fetched = match from < files.info.flushed {
                true => files.partition.fetch(from, FetchOptions::default()).wait()?,
                false => Fetched { next: from, ..Fetched::default() },
            };
            // A gap is compaction's, unless a segment's file has been recycled and holds other records now.
            let follows = |at, batch: &BatchView| (batch.base_offset() <= at).then(|| batch.end_offset());
            let has_gap = fetched.batches.iter().try_fold(from, follows) != Some(fetched.next);
            // A later writer does not count its recycled files in this ring.
            let may_be_recycled = || ring.generation() != files.generation || !ring.has_writer();
            Ok((Fetched { log_start: from, ..fetched }, has_gap && may_be_recycled()))
        })?;
        if is_stale {
            self.files = None;
            return Ok(());
        }
        self.skipped += fetched.log_start.0 - next.0;
        self.next = if fetched.batches.is_empty() { fetched.next } else { fetched.log_start };
        self.fetched = fetched.batches.into();
        if self.fetched.is_empty() && !self.to_end {
            self.tail = self.files.take().map(|files| Tail::new(self.info.id, files.position));
        }
        Ok(())
    }

    fn is_at_end(&self) -> bool {
        self.to_end && self.next >= self.info.flushed
    }

    /// The next batch, or none if there is none yet. It waits only for files, while the reader is behind.
    ///
    /// # Errors
    /// [`AttachError`]; [`AttachError::WriterStopped`] at the end of a log whose writer has stopped.
    pub fn try_next(&mut self) -> Result<Option<BatchView>, AttachError> {
        let mut has_writer = true;
        let batch = loop {
            if self.is_at_end() {
                return Ok(None);
            }
            if let Some(batch) = self.fetched.pop_front() {
                break batch;
            }
            let Some(tail) = &mut self.tail else {
                self.catch_up()?;
                continue;
            };
            match tail.poll(&self.attachment.ring, self.next, self.level) {
                Ok(Some(batch)) => break batch,
                Err(NeedsFiles) => self.tail = None,
                Ok(None) if !has_writer => return Err(self.attachment.stopped()),
                Ok(None) if self.has_writer() => return Ok(None),
                // Once more, for what the writer committed last.
                Ok(None) => has_writer = false,
            }
        };
        let start = std::mem::replace(&mut self.next, batch.end_offset());
        Ok(Some(batch.starting_at(start)))
    }

    fn has_writer(&mut self) -> bool {
        let (ring, now) = (&self.attachment.ring, monotonic());
        if now < self.check_writer_at {
            return !ring.is_closed();
        }
        let has_writer = ring.has_writer();
        if has_writer {
            self.check_writer_at = now.plus_us(LIVENESS_US);
        }
        has_writer
    }

    /// Busy-waits for the next batch, and uses a whole core for it. None at the end, and after an error.
    pub fn spin_next(&mut self) -> Option<Result<BatchView, AttachError>> {
        self.wait(std::hint::spin_loop)
    }

    fn wait(&mut self, mut pause: impl FnMut()) -> Option<Result<BatchView, AttachError>> {
        while !self.has_failed && !self.is_at_end() {
            if let Some(result) = self.try_next().transpose() {
                self.has_failed = result.is_err();
                return Some(result);
            }
            pause();
        }
        None
    }
}

/// The writer wakes no reader, so an idle one sleeps for up to 1 ms at a time.
impl Iterator for SharedReader {
    type Item = Result<BatchView, AttachError>;

    fn next(&mut self) -> Option<Self::Item> {
        let mut pause = PAUSE_MAX / 32;
        self.wait(|| {
            std::thread::sleep(pause);
            pause = PAUSE_MAX.min(2 * pause);
        })
    }
}

impl std::fmt::Debug for SharedReader {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        write!(f, "SharedReader({:?}, at {})", self.info.name, self.next)
    }
}
