//! A reader that catches up from a snapshot of the files, and then follows the ring or the WAL.

use std::collections::VecDeque;
use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

use super::AttachError;
use super::attachment::{Attachment, Files};
use super::directory::{ShardDirectory, retry};
use super::tail::{NeedsFiles, Tail};
use crate::api::fetching::Fetched;
use crate::ids::Offset;
use crate::mailbox::fetch::{FetchError, ReadFrom, ReadLevel};
use crate::mailbox::query::PartitionInfo;
use crate::metrics::ShardStats;
use crate::record::BatchView;

/// A blocking reader polls a ring with pauses that double up to this.
const PAUSE_MAX: Duration = Duration::from_millis(1);
/// The pause for a caller that polls a ring itself.
const RING_INTERVAL: Duration = Duration::from_micros(200);

/// Reads a partition from any process, whether the log's writer runs, has stopped or restarts. It gives
/// checked batches in offset order, as a [`Reader`](crate::Reader) does, and by default only those that
/// recovery keeps. It takes no lock and writes nothing, so a writer never waits for it.
///
/// It starts in a snapshot of the files. After that it follows the shared memory of a writer that has called
/// [`share_tail`](crate::Log::share_tail), without a system call per record, and otherwise polls the WAL. If
/// it falls behind either, it takes a new snapshot, which reads the shard's manifest and WAL.
///
/// It does not read tiered storage. A reader that is suspended in a snapshot keeps the disk space of its open
/// files in use.
pub struct SharedReader {
    attachment: Attachment,
    info: PartitionInfo,
    next: Offset,
    /// The highest offset up to which the partition has been seen to be durable.
    durable_end: Offset,
    level: ReadLevel,
    /// Where a reader [`to_end`](Self::to_end) ends.
    end: Offset,
    to_end: bool,
    is_strict: bool,
    skipped: u64,
    files: Option<Files>,
    fetched: VecDeque<BatchView>,
    tail: Option<Tail>,
    has_failed: bool,
}

impl SharedReader {
    /// Opens the partition `name` of the log in `data_dir`, at `from`. A timestamp that the log has not
    /// reached means its end. The reader is [`strict`](Self::strict), and outlives any number of writers.
    ///
    /// # Errors
    /// [`AttachError`].
    pub fn open(data_dir: impl AsRef<Path>, name: &str, from: ReadFrom) -> Result<Self, AttachError> {
        Self::find(data_dir.as_ref(), name, from, false).map(SharedReader::strict)
    }

    /// As [`open`](Self::open), for one running writer that shares its tail: the reader ends with
    /// [`AttachError::WriterStopped`] after that writer's last record, and any that a later writer had added
    /// when the reader noticed. It is not strict.
    ///
    /// # Errors
    /// [`AttachError`]; [`AttachError::NotShared`] if there is no such writer.
    pub fn attach(data_dir: impl AsRef<Path>, name: &str, from: ReadFrom) -> Result<Self, AttachError> {
        Self::find(data_dir.as_ref(), name, from, true)
    }

    /// The partitions of the log in `data_dir`, sorted by name. It takes a snapshot of each shard in turn,
    /// and no lock. A replica's end includes records that may still be truncated.
    ///
    /// # Errors
    /// [`AttachError`].
    pub fn partitions(data_dir: impl AsRef<Path>) -> Result<Vec<PartitionInfo>, AttachError> {
        let mut found = Vec::new();
        for directory in ShardDirectory::all(data_dir.as_ref())? {
            let mut directory = directory?;
            let (snapshot, _) = directory.snapshot(directory.usable_ring().map(Arc::new))?;
            found.extend(snapshot.log.partitions().iter().filter_map(|it| it.describe().wait()));
        }
        found.sort_by(|a, b| a.name.cmp(&b.name));
        Ok(found)
    }

    /// The sizes of a shard of the log in `data_dir`, from a snapshot of its files; none if there is no such
    /// shard. It takes no lock. Counters and latencies are those of the snapshot, not of a running writer.
    ///
    /// # Errors
    /// [`AttachError`].
    pub fn stats(data_dir: impl AsRef<Path>, shard: usize) -> Result<Option<ShardStats>, AttachError> {
        let Some(mut directory) = ShardDirectory::all(data_dir.as_ref())?.nth(shard).transpose()? else {
            return Ok(None);
        };
        let (snapshot, _) = directory.snapshot(directory.usable_ring().map(Arc::new))?;
        // A snapshot's log has this shard alone.
        Ok(snapshot.log.stats(0).wait())
    }

    fn find(root: &Path, name: &str, from: ReadFrom, is_for_one_writer: bool) -> Result<Self, AttachError> {
        for directory in ShardDirectory::all(root)? {
            let mut attachment = Attachment::new(directory?, is_for_one_writer)?;
            let files = match attachment.files(name, None, Offset(0)) {
                Err(AttachError::NoSuchPartition(_)) => continue,
                files => files?,
            };
            let mut reader = SharedReader {
                attachment,
                info: files.info.clone(),
                next: Offset(0),
                durable_end: files.info.flushed,
                level: ReadLevel::Flushed,
                end: files.info.flushed,
                to_end: false,
                is_strict: false,
                skipped: 0,
                files: Some(files),
                fetched: VecDeque::new(),
                tail: None,
                has_failed: false,
            };
            return reader.seek_in_files(from).map(|()| reader);
        }
        Err(AttachError::NoSuchPartition(name.to_owned()))
    }

    /// Shows what `level` shows. By default, and without a ring, only durable records. If a writer stops
    /// before a returned record is durable, the reader fails for good, and must be opened again.
    #[must_use]
    pub fn with_level(mut self, level: ReadLevel) -> SharedReader {
        self.level = level;
        self
    }

    /// Ends where the partition ended when the reader attached, instead of waiting. If compaction replaces
    /// records meanwhile, the reader goes on to their successors, so that it misses no key.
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

    /// The opposite of [`strict`](Self::strict): counts such records in [`skipped`](Self::skipped).
    #[must_use]
    pub fn skip_trimmed(mut self) -> SharedReader {
        self.is_strict = false;
        self
    }

    /// How long to sleep after [`try_next`](Self::try_next) has returned none.
    #[must_use]
    pub fn poll_interval(&self) -> Duration {
        match &self.tail {
            Some(Tail::Wal(tail)) => tail.until_next_poll(),
            _ => RING_INTERVAL,
        }
    }

    /// The partition as it was when the reader attached, with all that had been acknowledged.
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
        self.next = self.with_files(|files| {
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
        read: impl Fn(&mut Files) -> Result<T, FetchError>,
    ) -> Result<T, AttachError> {
        let may_be_race = |error: &AttachError| match error {
            AttachError::Fetch(error) => matches!(error.source, FetchError::Storage { .. }),
            _ => false,
        };
        retry(may_be_race, || {
            let mut files = match self.files.take().filter(|files| !files.snapshot.is_inherited()) {
                Some(files) => files,
                None => self.attachment.files(&self.info.name, Some(self.info.id), self.durable_end)?,
            };
            self.durable_end = self.durable_end.max(files.info.flushed);
            if files.info.config.compact || self.info.config.compact {
                self.end = self.end.max(files.info.flushed);
            }
            let found = read(&mut files).map_err(|error| files.partition.named(error))?;
            self.files = Some(files);
            Ok(found)
        })
    }

    /// Reads on in the files, or changes to the tail at their end.
    fn catch_up(&mut self) -> Result<(), AttachError> {
        let (next, is_strict) = (self.next, self.is_strict);
        let fetched = self.with_files(|files| {
            let from = if is_strict { next } else { next.max(files.info.log_start) };
            let fetched = match from < files.info.flushed {
                true => files.fetch(from)?,
                false => Fetched { next: from, ..Fetched::default() },
            };
            Ok(Fetched { log_start: from, ..fetched })
        })?;
        self.skipped += fetched.log_start.0 - next.0;
        self.next = if fetched.batches.is_empty() { fetched.next } else { fetched.log_start };
        self.fetched = fetched.batches.into();
        if self.fetched.is_empty() && !self.to_end {
            self.tail = self.files.take().map(|files| files.tail);
        }
        Ok(())
    }

    fn is_at_end(&self) -> bool {
        self.to_end && self.next >= self.end
    }

    /// The next batch, or none if there is none yet. It may wait for the disk, but not for an append.
    ///
    /// # Errors
    /// [`AttachError`].
    pub fn try_next(&mut self) -> Result<Option<BatchView>, AttachError> {
        let batch = loop {
            if self.is_at_end() {
                return Ok(None);
            }
            if let Some(batch) = self.fetched.pop_front() {
                break batch;
            }
            let (attachment, id) = (&mut self.attachment, self.info.id);
            let polled = match &mut self.tail {
                None => {
                    self.catch_up()?;
                    continue;
                }
                Some(Tail::Ring(tail)) => tail.poll(id, self.next, self.level),
                Some(Tail::Wal(_)) if attachment.is_for_one_writer => return Err(attachment.stopped()),
                Some(Tail::Wal(tail)) => tail.poll(&attachment.directory, id, self.next),
            };
            match polled {
                Ok(Some(batch)) => break batch,
                Ok(None) => return Ok(None),
                Err(NeedsFiles) => self.tail = None,
            }
        };
        match &self.tail {
            Some(Tail::Ring(tail)) if self.level == ReadLevel::Accepted => {
                self.attachment.returned_to = tail.position()
            }
            _ => self.durable_end = self.durable_end.max(batch.end_offset()),
        }
        let start = std::mem::replace(&mut self.next, batch.end_offset());
        Ok(Some(batch.starting_at(start)))
    }

    /// Waits for the next batch, and uses a whole core for it while there is a ring. None at the end, and
    /// after an error.
    pub fn spin_next(&mut self) -> Option<Result<BatchView, AttachError>> {
        self.wait(std::hint::spin_loop)
    }

    fn wait(&mut self, mut pause: impl FnMut()) -> Option<Result<BatchView, AttachError>> {
        while !self.has_failed && !self.is_at_end() {
            if let Some(result) = self.try_next().transpose() {
                self.has_failed = result.is_err();
                return Some(result);
            }
            match &self.tail {
                Some(Tail::Wal(tail)) => std::thread::sleep(tail.until_next_poll()),
                _ => pause(),
            }
        }
        None
    }
}

/// The writer wakes no reader, so an idle one sleeps for up to 1 ms at a time, or 100 ms without a ring.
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
