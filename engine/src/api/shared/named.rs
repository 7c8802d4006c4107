//! A reader in another process that stores its position under a name, and resumes there.

use std::path::Path;
use std::task::{Context, Poll};

use super::attachment::Attachment;
use super::checkpoint::{Checkpoint, Discontinuity, Witness};
use super::error::{AttachError, PositionError};
use super::position::{Position, PositionFile};
use super::reader::{Shared, SharedReader};
use crate::api::lookup::PartitionError;
use crate::api::reader::scan::Scan;
use crate::api::reader::tombstones::Tombstones;
use crate::api::reader::{Reader, Records, Source, storing_position};
use crate::ids::Offset;
use crate::mailbox::fetch::{FetchError, ReadFrom};
use crate::record::BatchView;

/// A [`SharedReader`] that resumes where it last called [`store`](Reader::store). Its position is a small
/// file in a directory of the reader's choice, so it writes nothing in the log, and does not hold back
/// retention.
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
pub type NamedReader = Reader<Named>;

/// The [`Source`] of a [`NamedReader`].
pub struct Named {
    shared: Shared,
    file: PositionFile,
    /// What was last stored.
    position: Position,
    /// The position's point in the log's history holds for the records before this offset.
    covered: Offset,
    /// The last record that was read.
    last: Option<Witness>,
}

impl Reader<Named> {
    /// Opens `partition` of the log in `data_dir`, at the position that the directory `positions` has for
    /// `name`. A new name starts at `from`. The directory is created if necessary. A name belongs to one
    /// partition. After a recovery from an object store, a position holds if the store has the last record
    /// that was read.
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
        let mut file = PositionFile::open(positions.as_ref(), name)?;
        let Some(mut stored) = file.stored()? else {
            return NamedReader::start(data_dir.as_ref(), partition, file, from);
        };
        let attachment = Attachment::open(data_dir.as_ref(), partition, false)?;
        let (directory, found) = (attachment.view.identity(), &attachment.found);
        if (stored.directory, stored.checkpoint.partition) != (directory, found.info.id)
            && let Some(checkpoint) =
                stored.checkpoint.carried_over(&found.partition, found.info.local_start, Witness::checksum)?
        {
            stored = Position { directory, checkpoint };
            file.replace(stored)?;
        }
        let tombstones = check(&attachment, &file, &mut stored)?;
        let reader = SharedReader::at(attachment, ReadFrom::Offset(stored.checkpoint.next()))?;
        Ok(NamedReader::new_named(reader, file, stored, tombstones))
    }

    /// As `open`, but it durably replaces any stored position with `from`.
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
        let reader = SharedReader::open(data_dir, partition, from)?;
        let (id, offset, tombstones) = (reader.info().id, reader.position(), reader.scan.tombstones);
        let (point, _) = reader.source.history_point(offset)?;
        let point =
            reader.view().exact_point(&reader.source.attachment.found.partition, offset)?.unwrap_or(point);
        let checkpoint = Checkpoint {
            partition: id,
            offset: Some(offset),
            witness: None,
            point,
            since: tombstones.since(),
        };
        let mut position = Position { directory: reader.view().identity(), checkpoint };
        check(&reader.source.attachment, &file, &mut position)?;
        file.replace(position)?;
        Ok(NamedReader::new_named(reader, file, position, tombstones))
    }

    fn new_named(
        reader: SharedReader,
        file: PositionFile,
        position: Position,
        tombstones: Tombstones,
    ) -> Self {
        let (covered, last) = (position.checkpoint.next(), position.checkpoint.witness);
        let named = Named { shared: reader.source, file, position, covered, last };
        storing_position(Reader::of(reader.scan, named), tombstones)
    }

    /// Records that everything before `offset` is processed. It is cheap enough to follow each batch.
    ///
    /// The position survives `kill -9` at once. It survives a power cut after the next [`sync`](Self::sync),
    /// which the reader makes itself every 100 ms while it is read from, and when it is dropped.
    ///
    /// # Errors
    /// [`PositionError::Unread`] for an offset that the reader has not reached; `Io`; `Attach`; `Forked`.
    pub fn store(&mut self, offset: Offset) -> Result<(), PositionError> {
        let (reached, named) = (self.scan.position(), &mut self.source);
        if offset > reached {
            return Err(PositionError::Unread { offset, reached });
        }
        let (stored, since) = (named.position.checkpoint, self.scan.tombstones.since());
        let witness = [named.last, stored.witness].into_iter().flatten().find(|it| it.offset < offset);
        let (mut checkpoint, mut covered) =
            (Checkpoint { offset: Some(offset), witness, since, ..stored }, named.covered);
        if offset > covered {
            named.file.check_process()?;
            let point;
            (point, covered) = named.shared.history_point(reached)?;
            checkpoint.point = std::cmp::max_by_key(stored.point, point, |it| it.group);
        }
        named.write(checkpoint, covered)?;
        named.sync_if_due()
    }

    /// Waits until the stored position survives a power cut.
    ///
    /// # Errors
    /// [`PositionError::Io`]; `Forked`.
    pub fn sync(&mut self) -> Result<(), PositionError> {
        self.source.sync()
    }

    /// The offset at which the next reader of this name would start.
    #[must_use]
    pub fn stored(&self) -> Offset {
        self.source.position.checkpoint.next()
    }
}

impl Records<Named> {
    /// As [`Reader::store`].
    ///
    /// # Errors
    /// [`PositionError`].
    pub fn store(&mut self, offset: Offset) -> Result<(), PositionError> {
        self.reader.store(offset)
    }
}

impl Named {
    fn write(&mut self, checkpoint: Checkpoint, covered: Offset) -> Result<(), PositionError> {
        assert!(checkpoint.next() <= covered, "a stored point holds for all records before the position");
        self.file.write(Position { checkpoint, ..self.position })?;
        self.position.checkpoint = checkpoint;
        self.covered = covered;
        Ok(())
    }

    /// A store takes the point of all that the view has, because that is cheap. This narrows it to the stored
    /// records, so that the loss of later ones does not refuse the position.
    fn narrow_point(&mut self) -> Result<(), PositionError> {
        let (stored, attachment) = (self.position.checkpoint, &self.shared.attachment);
        if !self.file.is_dirty() || stored.next() == self.covered {
            return Ok(());
        }
        self.file.check_process()?;
        // The wider point still holds if the view fails.
        match attachment.view.exact_point(&attachment.found.partition, stored.next()) {
            Ok(Some(point)) if point.group < stored.point.group => {
                self.write(Checkpoint { point, ..stored }, stored.next())
            }
            _ => Ok(()),
        }
    }

    fn sync(&mut self) -> Result<(), PositionError> {
        self.narrow_point()?;
        self.file.sync()
    }

    fn sync_if_due(&mut self) -> Result<(), PositionError> {
        if self.file.is_sync_due() { self.sync() } else { self.file.check_process() }
    }

    /// Notes the last record of a read's batch, or gives its error the name that an opening would.
    fn note(
        &mut self,
        next: Result<Option<BatchView>, AttachError>,
    ) -> Result<Option<BatchView>, PositionError> {
        match next {
            Ok(Some(batch)) => {
                let last = batch.records().map_while(Result::ok).last();
                self.last = last.as_ref().map(Witness::of).or(self.last);
                Ok(Some(batch))
            }
            Err(AttachError::Fetch(PartitionError {
                source: FetchError::MissedTombstones { offset, end, .. },
                ..
            })) => Err(PositionError::MissedTombstones { path: self.file.path.clone(), offset, end }),
            next => Ok(next?),
        }
    }
}

impl Source for Named {
    type Error = PositionError;

    fn durable_end(&mut self, scan: &Scan) -> Result<Offset, PositionError> {
        Ok(scan.position())
    }

    fn try_batch(&mut self, scan: &mut Scan) -> Result<Option<BatchView>, PositionError> {
        self.sync_if_due()?;
        let next = self.shared.try_batch(scan);
        self.note(next)
    }

    fn poll_batch(
        &mut self,
        scan: &mut Scan,
        context: &mut Context<'_>,
    ) -> Poll<Result<Option<BatchView>, PositionError>> {
        self.sync_if_due()?;
        let next = self.shared.poll_batch(scan, context);
        // A later call has to sync the position.
        if next.is_pending() && self.file.is_dirty() {
            self.shared.wake_soon(context.waker());
        }
        next.map(|next| self.note(next))
    }

    fn skip_pause(&mut self) {
        self.shared.skip_pause();
    }

    fn can_spin(&self, scan: &Scan) -> bool {
        self.shared.can_spin(scan)
    }

    fn seek(&mut self, scan: &mut Scan, from: ReadFrom) -> Result<(), PositionError> {
        self.file.check_process()?;
        Ok(self.shared.seek(scan, from)?)
    }

    fn explain(&self, error: FetchError) -> PositionError {
        self.shared.explain(error).into()
    }
}

impl Drop for Named {
    fn drop(&mut self) {
        // The view's own thread may drop its last reader, and cannot ask itself. The file reports a failure.
        if !self.shared.attachment.view.running.is_current_thread() {
            let _ = self.narrow_point();
        }
    }
}

impl std::fmt::Debug for Named {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        write!(f, "Named({:?}, stored {})", self.file.path, self.position.checkpoint.next())
    }
}

/// Fails unless the log continues from `position`.
fn check(
    attachment: &Attachment,
    file: &PositionFile,
    position: &mut Position,
) -> Result<Tombstones, PositionError> {
    let (path, offset) = (file.path.clone(), position.checkpoint.next());
    if position.directory != attachment.view.identity() {
        let reason = "another log, or to one that was replaced";
        return Err(PositionError::Mismatch { path, offset, reason });
    }
    let checked = position.checkpoint.check(&attachment.view, &attachment.found, Witness::checksum)?;
    checked.map_err(|discontinuity| match discontinuity {
        Discontinuity::OtherPartition => {
            let reason = "another partition, or to one that was deleted and created again";
            PositionError::Mismatch { path, offset, reason }
        }
        Discontinuity::RolledBack => {
            let reason = "records that the log has since lost in a restore, rollback or repair";
            PositionError::Mismatch { path, offset, reason }
        }
        Discontinuity::Trimmed(log_start) => PositionError::Overtaken { path, offset, log_start },
        Discontinuity::MissedTombstones(end) => PositionError::MissedTombstones { path, offset, end },
    })
}
