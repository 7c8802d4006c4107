//! A reader in another process that stores its position under a name, and resumes there.

use std::io::ErrorKind;
use std::path::Path;
use std::task::{Context, Poll};
use std::time::Duration;

use thalweg_io::small_file;

use super::error::{AttachError, PositionError};
use super::position::{Position, PositionFile, Witness};
use super::reader::SharedReader;
use super::view::ViewExt;
use crate::api::fetching::FetchOptions;
use crate::api::lookup::PartitionError;
use crate::api::partition::Partition;
use crate::backup::{MARKER_NAME, Marker};
use crate::ids::Offset;
use crate::mailbox::fetch::{FetchError, ReadFrom};
use crate::mailbox::slot::block_on;
use crate::manifest::HistoryPoint;
use crate::record::BatchView;

/// A [`SharedReader`] that resumes where it last called [`store`](Self::store). Its position is a small file
/// in a directory of the reader's choice, so it writes nothing in the log, and does not hold back retention.
///
/// One reader at a time has a name, until it is dropped or its process ends. A forked child does not inherit
/// the name.
///
/// ```
/// # let dir = tempfile::tempdir().unwrap();
/// # let (data, positions) = (dir.path().join("data"), dir.path().join("positions"));
/// # let engine = thalweg::Engine::open(thalweg::Config::small(&data))?;
/// # engine.create("orders", Default::default())?.append("first").wait()?;
/// use thalweg::{NamedReader, ReadFrom};
///
/// let mut reader = NamedReader::open(data, "orders", positions, "billing", ReadFrom::Earliest)?.to_end();
/// while let Some(batch) = reader.next() {
///     let batch = batch?; // process its records, and then:
///     reader.store(batch.end_offset())?;
/// }
/// # assert_eq!(reader.stored().0, 1);
/// # Ok::<(), Box<dyn std::error::Error>>(())
/// ```
pub struct NamedReader {
    reader: SharedReader,
    file: PositionFile,
    /// The stored offset, with the evidence for the last record that was read.
    position: Position,
    /// The position's point in the log's history holds for the records before this offset.
    covered: Offset,
    /// While the reader runs, tombstones before this offset may be dropped unread. A reader that begins among
    /// compacted records would otherwise fail whenever compaction drops one whose value is long gone.
    first_scan_end: Offset,
    has_failed: bool,
}

impl NamedReader {
    /// Opens `partition` of the log in `data_dir`, at the position that the directory `positions` has for
    /// `name`. A new name starts at `from`. The directory is created if necessary. A name belongs to one
    /// partition.
    ///
    /// # Errors
    /// [`PositionError`]. After `Mismatch`, `Overtaken`, `MissedTombstones` or `Corrupt`, go on with
    /// [`reset`](Self::reset).
    pub fn open(
        data_dir: impl AsRef<Path>,
        partition: &str,
        positions: impl AsRef<Path>,
        name: &str,
        from: ReadFrom,
    ) -> Result<NamedReader, PositionError> {
        let file = PositionFile::open(positions.as_ref(), name)?;
        match file.stored()? {
            Some(stored) => NamedReader::resume(data_dir.as_ref(), partition, file, stored),
            None => NamedReader::start(data_dir.as_ref(), partition, file, from),
        }
    }

    /// As [`open`](Self::open), but it durably replaces any stored position with `from`.
    ///
    /// # Errors
    /// [`PositionError`].
    pub fn reset(
        data_dir: impl AsRef<Path>,
        partition: &str,
        positions: impl AsRef<Path>,
        name: &str,
        from: ReadFrom,
    ) -> Result<NamedReader, PositionError> {
        NamedReader::start(data_dir.as_ref(), partition, PositionFile::open(positions.as_ref(), name)?, from)
    }

    fn start(
        data_dir: &Path,
        partition: &str,
        mut file: PositionFile,
        from: ReadFrom,
    ) -> Result<NamedReader, PositionError> {
        let mut reader = SharedReader::open(data_dir, partition, from)?;
        let witness = witness_from(&reader, reader.position() - 1)?;
        let present = position_of(&reader, data_dir)?;
        let point = reader.view().history_point(present.partition, present.offset)?;
        let position = Position { witness, point, ..present };
        check_kept(&mut reader, &file, position.offset)?;
        file.replace(position)?;
        let first_scan_end = reader.info().flushed;
        Ok(NamedReader { reader, file, position, covered: Offset(0), first_scan_end, has_failed: false })
    }

    fn resume(
        data_dir: &Path,
        partition: &str,
        file: PositionFile,
        stored: Position,
    ) -> Result<NamedReader, PositionError> {
        let mut reader = SharedReader::open(data_dir, partition, ReadFrom::Latest)?;
        let present = position_of(&reader, data_dir)?;
        let mismatch = if stored.directory != present.directory {
            Some("another log, or to one that was replaced")
        } else if stored.backup_ms != present.backup_ms {
            Some("the log as it was before a restore from a backup")
        } else if stored.partition != present.partition {
            Some("another partition, or to one that was deleted and created again")
        } else if is_rolled_back(&mut reader, &stored)? {
            Some("records that the log has since lost in a restore, rollback or repair")
        } else {
            None
        };
        if let Some(reason) = mismatch {
            return Err(PositionError::Mismatch { path: file.path.clone(), offset: stored.offset, reason });
        }
        check_kept(&mut reader, &file, stored.offset)?;
        check_tombstones(&reader, &file, &stored)?;
        reader.seek(ReadFrom::Offset(stored.offset))?;
        let is_first_scan = stored.offset == Offset(0) || stored.offset < stored.since;
        let first_scan_end = if is_first_scan { reader.info().flushed } else { Offset(0) };
        Ok(NamedReader {
            reader,
            file,
            position: stored,
            covered: Offset(0),
            first_scan_end,
            has_failed: false,
        })
    }

    /// As [`SharedReader::to_end`].
    #[must_use]
    pub fn to_end(mut self) -> NamedReader {
        self.reader = self.reader.to_end();
        self
    }

    /// Records that everything before `offset` is processed. It is cheap enough to follow each batch.
    ///
    /// The position survives `kill -9` at once. It survives a power cut after the next [`sync`](Self::sync),
    /// which the reader makes itself every 100 ms while it is read from, and when it is dropped.
    ///
    /// # Errors
    /// [`PositionError::Unread`] for an offset that the reader has not reached; `Io`; `Attach`; `Forked`.
    pub fn store(&mut self, offset: Offset) -> Result<(), PositionError> {
        let reached = self.reader.position();
        if offset > reached {
            return Err(PositionError::Unread { offset, reached });
        }
        if offset > self.covered {
            self.file.check_process()?;
            let (point, covered) = self.reader.history_point()?;
            self.position.point = std::cmp::max_by_key(self.position.point, point, |it| it.group);
            self.covered = covered;
        }
        self.file.write(Position { offset, ..self.position })?;
        self.position.offset = offset;
        self.file.sync_if_due()
    }

    /// Waits until the stored position survives a power cut.
    ///
    /// # Errors
    /// [`PositionError::Io`]; `Forked`.
    pub fn sync(&mut self) -> Result<(), PositionError> {
        self.file.sync()
    }

    /// The offset at which the next reader of this name would start.
    #[must_use]
    pub fn stored(&self) -> Offset {
        self.position.offset
    }

    /// As [`SharedReader::poll_interval`].
    #[must_use]
    pub fn poll_interval(&self) -> Duration {
        self.reader.poll_interval()
    }

    /// As [`SharedReader::try_next`].
    ///
    /// # Errors
    /// [`PositionError::Attach`] if the read fails, as when retention overtakes it; those of
    /// [`sync`](Self::sync).
    pub fn try_next(&mut self) -> Result<Option<BatchView>, PositionError> {
        self.next_at_hand(true)
    }

    fn next_at_hand(&mut self, waits_for_store: bool) -> Result<Option<BatchView>, PositionError> {
        self.file.sync_if_due()?;
        let (offset, batch) = (self.reader.position(), self.reader.next_at_hand(waits_for_store)?);
        if offset == Offset(0) {
            self.first_scan_end = self.first_scan_end.max(self.reader.tombstones_end());
        }
        let before = Position { offset, since: self.first_scan_end, ..self.position };
        if let Err(error) = check_tombstones(&self.reader, &self.file, &before) {
            // Return to before the batch, so that the next call fails too.
            self.reader.seek(ReadFrom::Offset(before.offset))?;
            return Err(error);
        }
        self.position.since = self.reader.tombstones_end();
        let Some(batch) = batch else { return Ok(None) };
        if let Some(last) = batch.records().map_while(Result::ok).last() {
            self.position.witness = Some(Witness::of(&last));
        }
        Ok(Some(batch))
    }

    /// As [`SharedReader::poll_next`], with the errors of [`try_next`](Self::try_next).
    pub fn poll_next(&mut self, context: &mut Context<'_>) -> Poll<Option<Result<BatchView, PositionError>>> {
        loop {
            let next = self.next_at_hand(false).transpose();
            if next.is_some() || self.reader.is_at_end() {
                return Poll::Ready(next);
            }
            match self.reader.poll_writer(context) {
                Poll::Ready(Ok(())) => {}
                Poll::Ready(Err(error)) => return Poll::Ready(Some(Err(error.into()))),
                Poll::Pending => break,
            }
        }
        // A later call has to sync the position.
        if self.file.is_dirty() {
            self.reader.wake_soon(context.waker());
        }
        Poll::Pending
    }
}

/// Waits for each batch. It ends after an error.
impl Iterator for NamedReader {
    type Item = Result<BatchView, PositionError>;

    fn next(&mut self) -> Option<Self::Item> {
        if self.has_failed {
            return None;
        }
        let next = block_on(std::future::poll_fn(|context| self.poll_next(context)));
        self.has_failed = matches!(next, Some(Err(_)));
        next
    }
}

impl std::fmt::Debug for NamedReader {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        write!(f, "NamedReader({:?}, stored {})", self.file.path, self.stored())
    }
}

/// Where `reader` is, without any evidence.
fn position_of(reader: &SharedReader, data_dir: &Path) -> Result<Position, PositionError> {
    let backup_ms = match small_file::read(data_dir, MARKER_NAME) {
        Ok(bytes) => Marker::decode(&bytes).started_ms,
        Err(error) if error.kind() == ErrorKind::NotFound => 0,
        Err(source) => return Err(PositionError::Io { path: data_dir.join(MARKER_NAME), source }),
    };
    let (partition, directory) = (reader.info().id, reader.view().identity());
    let (offset, point) = (reader.position(), HistoryPoint::default());
    Ok(Position {
        partition,
        directory,
        backup_ms,
        offset,
        witness: None,
        point,
        since: reader.tombstones_end(),
    })
}

fn check_kept(reader: &mut SharedReader, file: &PositionFile, offset: Offset) -> Result<(), PositionError> {
    let log_start = reader.start_for(offset).map_err(|source| {
        AttachError::Fetch(PartitionError { partition: reader.info().name[..].into(), source })
    })?;
    if offset < log_start {
        return Err(PositionError::Overtaken { path: file.path.clone(), offset, log_start });
    }
    Ok(())
}

/// Whether a reader at `offset` has missed one of the tombstones that were dropped before `end`. It knows of
/// the drops before `since`.
pub(super) fn misses_tombstones(offset: Offset, since: Offset, end: Offset) -> bool {
    // A reader at offset 0 has no key that a tombstone could delete.
    offset > Offset(0) && end > offset.max(since)
}

fn check_tombstones(reader: &SharedReader, file: &PositionFile, at: &Position) -> Result<(), PositionError> {
    let (offset, end) = (at.offset, reader.tombstones_end());
    if misses_tombstones(offset, at.since, end) {
        return Err(PositionError::MissedTombstones { path: file.path.clone(), offset, end });
    }
    Ok(())
}

/// Whether the log has lost what an earlier reader has seen, as after a return to a file system's snapshot.
/// The witness is for positions and logs without a history. It moves `reader`.
fn is_rolled_back(reader: &mut SharedReader, stored: &Position) -> Result<bool, AttachError> {
    if reader.view().was_rolled_back(stored.partition, stored.point)? {
        return Ok(true);
    }
    let seen_end = stored.witness.map_or(stored.offset, |seen| stored.offset.max(seen.offset + 1));
    match reader.seek(ReadFrom::Offset(seen_end)) {
        Err(AttachError::Fetch(PartitionError { source: FetchError::BeyondEnd { .. }, .. })) => {
            return Ok(true);
        }
        sought => sought?,
    }
    let Some(seen) = stored.witness else { return Ok(false) };
    Ok(witness_from(reader, seen.offset)?.is_some_and(|found| found.replaces(seen)))
}

/// The record that covers `offset`, or else the next. None if it has left the disk or is corrupt, or if it
/// is an opaque batch that compaction has rewritten.
fn witness_from(reader: &SharedReader, offset: Offset) -> Result<Option<Witness>, AttachError> {
    // A reader that needs only the disk must not depend on the store.
    if offset < reader.info().local_start {
        return Ok(None);
    }
    witness_in(&reader.view().partition(&reader.info().name)?, offset)
}

pub(super) fn witness_in(partition: &Partition, offset: Offset) -> Result<Option<Witness>, AttachError> {
    let options = FetchOptions { bytes_max: 1, ..FetchOptions::default() };
    let batches = match partition.fetch(offset, options).wait() {
        Ok(fetched) => fetched.batches,
        Err(FetchError::BelowLogStart { .. } | FetchError::NotOnDisk { .. }) => return Ok(None),
        // The reader may not need this record, and a reset is its only way past one that is corrupt.
        Err(error) if error.is_corrupt() => return Ok(None),
        Err(error) => return Err(partition.named(error).into()),
    };
    let is_rewritten =
        |batch: &BatchView| batch.is_opaque() && batch.header().record_count < batch.header().offset_span;
    let Some(batch) = batches.first().filter(|batch| !is_rewritten(batch)) else { return Ok(None) };
    let batch = batch.clone().for_reader(offset, true);
    let first = batch.records().next().and_then(Result::ok);
    Ok(first.as_ref().map(Witness::of))
}
