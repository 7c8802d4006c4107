//! The records of a partition, from the writer's process or from another.

use std::pin::pin;
use std::sync::Arc;
use std::task::{Context, Poll, ready};

use futures_util::task::AtomicWaker;
use thalweg::detail::{self, Backward};
use thalweg::internal::skip_pause;
use thalweg::{BatchView, NamedReader, Offset, Partition, ReadFrom, ReadLevel, Reader, Record, SharedReader};

use crate::columns::{Columns, row_of};
use crate::read_only::ReadOnlyLog;
use crate::status::{Failure, Status};

enum Source {
    Own(Partition, Box<Reader>),
    Shared(Box<SharedReader>),
    Named(Box<NamedReader>),
    Backward(Partition, Box<Backward>),
    Records(std::vec::IntoIter<(Offset, Record)>),
    Closed,
}

/// What a source gives at a time.
enum Piece {
    /// A batch, and how many of its records were taken.
    Batch(BatchView, usize),
    /// A record, and where to resume after it.
    Record(Offset, Record, Offset),
}

fn closed() -> Failure {
    Failure::new(Status::Closed, "the reader is closed")
}

/// It never skips trimmed records.
pub struct RecordStream {
    source: Source,
    follows: bool,
    was_polled: bool,
    was_moved: bool,
    /// A batch that may have more records.
    begun: Option<Piece>,
    /// The log that ends the stream, with the waker that its close calls.
    log: Option<(Arc<ReadOnlyLog>, Arc<AtomicWaker>)>,
    /// Every call repeats it until a seek, so that an error is never followed by the end or by a gap.
    failure: Option<Failure>,
}

impl RecordStream {
    fn new(source: Source, follows: bool) -> RecordStream {
        RecordStream {
            source,
            follows,
            was_polled: false,
            was_moved: false,
            begun: None,
            log: None,
            failure: None,
        }
    }

    pub fn own(partition: &Partition, reader: Reader, follows: bool) -> RecordStream {
        let reader = if follows { reader } else { reader.to_end() };
        RecordStream::new(Source::Own(partition.clone(), Box::new(reader)), follows)
    }

    pub fn shared(reader: SharedReader, follows: bool) -> RecordStream {
        let reader = if follows { reader } else { reader.to_end() };
        RecordStream::new(Source::Shared(Box::new(reader)), follows)
    }

    pub fn named(reader: NamedReader, follows: bool) -> RecordStream {
        let reader = if follows { reader } else { reader.to_end() };
        RecordStream::new(Source::Named(Box::new(reader)), follows)
    }

    pub(crate) fn backward(partition: &Partition, before: ReadFrom) -> RecordStream {
        let reader = Box::new(partition.read_backward(before));
        RecordStream::new(Source::Backward(partition.clone(), reader), false)
    }

    pub(crate) fn of_records(records: Vec<(Offset, Record)>) -> RecordStream {
        RecordStream::new(Source::Records(records.into_iter()), false)
    }

    /// Sets where the stream ends, as [`Reader::until`] and [`Backward::until`] do.
    pub fn end_at(&mut self, end: ReadFrom) -> Result<(), Failure> {
        if self.was_polled {
            return Err(Failure::new(Status::Invalid, "a reader's end must be set before its first read"));
        }
        self.source = match std::mem::replace(&mut self.source, Source::Closed) {
            Source::Own(partition, reader) => Source::Own(partition, Box::new(reader.until(end))),
            Source::Shared(reader) => Source::Shared(Box::new(reader.until(end))),
            Source::Named(reader) if !matches!(end, ReadFrom::Timestamp(_)) => {
                Source::Named(Box::new(reader.until(end)))
            }
            Source::Backward(partition, reader) => Source::Backward(partition, Box::new(reader.until(end))),
            Source::Closed => return Err(closed()),
            other => {
                self.source = other;
                let message =
                    "a named reader cannot end at a time, and a reader of the last records takes no end";
                return Err(Failure::new(Status::Invalid, message));
            }
        };
        self.follows &= !matches!(end, ReadFrom::Latest | ReadFrom::Timestamp(_));
        Ok(())
    }

    /// Makes a forward reader get records before they are durable.
    pub(crate) fn read_early(&mut self) -> Result<(), Failure> {
        if self.was_polled || !matches!(self.source, Source::Own(..) | Source::Shared(_)) {
            let message =
                "only a forward reader without a name can read early, and only before its first read";
            return Err(Failure::new(Status::Invalid, message));
        }
        self.source = match std::mem::replace(&mut self.source, Source::Closed) {
            Source::Own(partition, reader) => {
                Source::Own(partition, Box::new(thalweg::internal::with_level(*reader, ReadLevel::Accepted)))
            }
            Source::Shared(reader) => Source::Shared(Box::new(reader.with_level(ReadLevel::Accepted))),
            other => other,
        };
        Ok(())
    }

    /// As [`Reader::durable_end`].
    pub(crate) fn durable_end(&mut self) -> Result<Offset, Failure> {
        match &mut self.source {
            Source::Own(partition, reader) => {
                Ok(reader.durable_end().map_err(|error| partition.named(error))?)
            }
            Source::Shared(reader) => Ok(reader.durable_end()?),
            Source::Named(reader) => Ok(reader.durable_end()?),
            _ => Err(Failure::new(Status::Invalid, "only a reader that reads forward has a durable end")),
        }
    }

    /// As [`Reader::seek`].
    pub fn seek(&mut self, from: ReadFrom) -> Result<(), Failure> {
        self.check_open()?;
        match &mut self.source {
            Source::Own(partition, reader) => reader.seek(from).map_err(|error| partition.named(error))?,
            Source::Shared(reader) => reader.seek(from)?,
            Source::Named(reader) => reader.seek(from)?,
            _ => return Err(Failure::new(Status::Invalid, "only a reader that reads forward can seek")),
        }
        self.was_moved = true;
        self.begun = None;
        self.failure = None;
        Ok(())
    }

    /// Whether there is a record, an error or the end to take, without waiting for an append. It blocks while
    /// it reads the disk or the store.
    pub fn has_next(&mut self) -> bool {
        self.was_polled = true;
        if self.begun.is_some() || self.failure.is_some() || self.check_open().is_err() {
            return true;
        }
        let next = match &mut self.source {
            _ if !self.follows => return true,
            Source::Own(partition, reader) => try_next(reader).map_err(|error| partition.named(error).into()),
            Source::Shared(reader) => try_next(reader).map_err(Failure::from),
            Source::Named(reader) => try_next(reader).map_err(Failure::from),
            _ => unreachable!("only a forward reader follows"),
        };
        match next {
            Ok(Poll::Ready(batch)) => self.begun = batch.map(|batch| Piece::Batch(batch, 0)),
            Ok(Poll::Pending) => return false,
            Err(failure) => self.failure = Some(failure),
        }
        true
    }

    /// Fails if the stream or its log is closed.
    pub fn check_open(&self) -> Result<(), Failure> {
        self.log.as_ref().map_or(Ok(()), |(log, _)| log.check_open())?;
        if matches!(self.source, Source::Closed) { Err(closed()) } else { Ok(()) }
    }

    /// Whether it is still where it was opened.
    pub fn is_untouched(&self) -> bool {
        !self.was_polled && !self.was_moved
    }

    /// The reader that stores the stream's position.
    pub fn named_reader(&mut self) -> Result<&mut NamedReader, Failure> {
        match &mut self.source {
            Source::Named(reader) => Ok(reader.as_mut()),
            Source::Closed => Err(closed()),
            _ => Err(Failure::new(Status::Invalid, "the reader has no name, and so no stored position")),
        }
    }

    /// Syncs a named reader's position, and releases its name whatever the result. Later reads fail.
    pub fn close(&mut self) -> Result<(), Failure> {
        self.begun = None;
        match std::mem::replace(&mut self.source, Source::Closed) {
            Source::Named(mut reader) => Ok(reader.sync()?),
            _ => Ok(()),
        }
    }

    /// Makes the stream fail once `log` is closed.
    pub(crate) fn closing_with(self, log: Arc<ReadOnlyLog>) -> RecordStream {
        let waker = log.waker_for_close();
        RecordStream { log: Some((log, waker)), ..self }
    }

    /// Whether it waits for more at the partition's end.
    pub fn follows(&self) -> bool {
        self.follows
    }

    /// Whether the writer is another process, so that a poll may wait for the disk.
    pub fn is_shared(&self) -> bool {
        matches!(self.source, Source::Shared(_) | Source::Named(_))
    }

    /// Adds up to `count_max` records of one batch to `columns`, and possibly none. Returns false at the end.
    pub fn poll_into(
        &mut self,
        context: &mut Context<'_>,
        columns: &mut Columns,
        count_max: usize,
    ) -> Poll<Result<bool, Failure>> {
        self.was_polled = true;
        self.failure.clone().map_or(Ok(()), Err)?;
        if let Some((log, waker)) = &self.log {
            waker.register(context.waker());
            log.check_open()?;
        }
        // The pause is for a caller that holds records. Any other would take it for a timeout.
        match &mut self.source {
            Source::Shared(reader) if columns.is_empty() => skip_pause(reader),
            Source::Named(reader) if columns.is_empty() => skip_pause(reader),
            _ => {}
        }
        let piece = match self.begun.take() {
            Some(begun) => begun,
            None => match ready!(self.poll_piece(context)) {
                Some(Ok(piece)) => piece,
                Some(Err(failure)) => return Poll::Ready(Err(self.failure.insert(failure).clone())),
                None => return Poll::Ready(Ok(false)),
            },
        };
        match piece {
            Piece::Batch(batch, taken) => match copy_records(&batch, taken, count_max, columns) {
                Ok((count, has_more)) => self.begun = has_more.then(|| Piece::Batch(batch, taken + count)),
                // The next call returns it, after the caller has used the records before it.
                Err(failure) => self.failure = Some(failure),
            },
            Piece::Record(offset, record, resume_at) => {
                columns.push(row_of(offset, &record));
                columns.end_offset = resume_at.0;
            }
        }
        Poll::Ready(Ok(true))
    }

    fn poll_piece(&mut self, context: &mut Context<'_>) -> Poll<Option<Result<Piece, Failure>>> {
        let batch = match &mut self.source {
            Source::Own(partition, reader) => {
                reader.poll_next(context).map_err(|error| partition.named(error).into())
            }
            Source::Shared(reader) => reader.poll_next(context).map_err(Failure::from),
            Source::Named(reader) => reader.poll_next(context).map_err(Failure::from),
            Source::Backward(partition, reader) => {
                return (pin!(reader.next_record()).poll(context))
                    .map_ok(|(offset, record)| Piece::Record(offset, record, offset))
                    .map_err(|error| partition.named(error).into());
            }
            Source::Records(records) => {
                let next = records.next();
                return Poll::Ready(next.map(|(at, record)| Ok(Piece::Record(at, record, at.plus(1)))));
            }
            Source::Closed => Poll::Ready(Some(Err(closed()))),
        };
        batch.map_ok(|batch| Piece::Batch(batch, 0))
    }
}

/// Ready with none at the reader's end.
fn try_next<S: detail::Source>(reader: &mut Reader<S>) -> Result<Poll<Option<BatchView>>, S::Error> {
    while let Some(batch) = reader.try_next()? {
        // Compaction may have left no record after the reader's position.
        if batch.records().next().is_some() {
            return Ok(Poll::Ready(Some(batch)));
        }
    }
    Ok(if reader.is_at_end() { Poll::Ready(None) } else { Poll::Pending })
}

/// Copies up to `count_max` records after the first `skipped`, and returns how many, and whether more follow.
fn copy_records(
    batch: &BatchView,
    skipped: usize,
    count_max: usize,
    columns: &mut Columns,
) -> Result<(usize, bool), Failure> {
    let (mut seen, end) = (0, skipped.saturating_add(count_max));
    // Without adapters, so that each record is decoded straight into the columns.
    for record in batch.records() {
        if seen == end {
            return Ok((count_max, true));
        }
        let it = record.map_err(|error| Failure::new(Status::Storage, error))?;
        seen += 1;
        if seen > skipped {
            columns.end_offset = it.end_offset().0;
            columns.push((it.offset.0.cast_signed(), it.timestamp_ms, it.key(), it.value(), it.headers()));
        }
    }
    Ok((seen - skipped, false))
}
