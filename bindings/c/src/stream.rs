//! The records of a partition, from the writer's process or from another.

use std::pin::pin;
use std::sync::Arc;
use std::task::{Context, Poll, ready};

use futures_util::task::AtomicWaker;
use thalweg::detail::Backward;
use thalweg::{BatchView, NamedReader, Offset, Partition, ReadFrom, Reader, Record, SharedReader};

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
    /// A batch that may have more records.
    begun: Option<Piece>,
    /// The log that ends the stream, with the waker that its close calls.
    log: Option<(Arc<ReadOnlyLog>, Arc<AtomicWaker>)>,
    /// Every later call repeats it, so that an error is never followed by the end or by a gap.
    failure: Option<Failure>,
}

impl RecordStream {
    fn new(source: Source, follows: bool) -> RecordStream {
        RecordStream { source, follows, was_polled: false, begun: None, log: None, failure: None }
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
            Source::Backward(partition, reader) => Source::Backward(partition, Box::new(reader.until(end))),
            Source::Closed => return Err(closed()),
            other => {
                self.source = other;
                let message = "the end of a named reader, or of a reader of the last records, cannot be set";
                return Err(Failure::new(Status::Invalid, message));
            }
        };
        self.follows &= end != ReadFrom::Latest;
        Ok(())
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
                Ok(count) => self.begun = (count == count_max).then(|| Piece::Batch(batch, taken + count)),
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
                pin!(reader.next_batch()).poll(context).map_err(|error| partition.named(error).into())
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

/// Copies up to `count_max` records after the first `skipped`, and returns how many.
fn copy_records(
    batch: &BatchView,
    skipped: usize,
    count_max: usize,
    columns: &mut Columns,
) -> Result<usize, Failure> {
    let (mut seen, end) = (0, skipped.saturating_add(count_max));
    // Without adapters, so that each record is decoded straight into the columns.
    for record in batch.records() {
        if seen == end {
            break;
        }
        let it = record.map_err(|error| Failure::new(Status::Storage, error))?;
        seen += 1;
        if seen > skipped {
            columns.end_offset = it.end_offset().0;
            columns.push((it.offset.0.cast_signed(), it.timestamp_ms, it.key(), it.value(), it.headers()));
        }
    }
    Ok(seen - skipped)
}
