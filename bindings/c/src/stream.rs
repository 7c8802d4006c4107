//! The records of a partition, from the writer's process or from another.

use std::collections::VecDeque;
use std::pin::pin;
use std::sync::Arc;
use std::task::{Context, Poll, ready};
use std::time::Duration;

use thalweg::{BatchView, NamedReader, Offset, Partition, Reader, Record, RecordView, SharedReader};

use crate::read_only::ReadOnlyLog;
use crate::status::{Failure, Status};

enum Source {
    Own(Partition, Box<Reader>),
    Shared(Box<SharedReader>),
    Named(Box<NamedReader>),
    Closed,
}

fn closed() -> Failure {
    Failure::new(Status::Closed, "the reader is closed")
}

/// It never skips trimmed records.
pub struct RecordStream {
    source: Source,
    follows: bool,
    /// The rest of the batch that [`poll`](Self::poll) has begun.
    records: VecDeque<(Offset, Record)>,
    log: Option<Arc<ReadOnlyLog>>,
    /// Every later call repeats it, so that an error is never followed by the end or by a gap.
    failure: Option<Failure>,
}

impl RecordStream {
    fn new(source: Source, follows: bool) -> RecordStream {
        RecordStream { source, follows, records: VecDeque::new(), log: None, failure: None }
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
        match std::mem::replace(&mut self.source, Source::Closed) {
            Source::Named(mut reader) => Ok(reader.sync()?),
            _ => Ok(()),
        }
    }

    /// Makes the stream fail once `log` is closed.
    pub(crate) fn closing_with(self, log: Arc<ReadOnlyLog>) -> RecordStream {
        RecordStream { log: Some(log), ..self }
    }

    /// Whether it waits for more at the partition's end.
    pub fn follows(&self) -> bool {
        self.follows
    }

    /// Whether the writer is another process, which wakes nobody.
    pub fn is_shared(&self) -> bool {
        matches!(self.source, Source::Shared(_) | Source::Named(_))
    }

    /// The longest sleep before the next poll.
    pub fn pause(&self) -> Duration {
        match &self.source {
            Source::Own(..) | Source::Closed => Duration::MAX,
            Source::Named(reader) => reader.poll_interval(),
            Source::Shared(reader) => reader.poll_interval(),
        }
    }

    /// The next record; none at the end.
    pub fn poll(&mut self, context: &mut Context<'_>) -> Poll<Result<Option<(Offset, Record)>, Failure>> {
        while self.records.is_empty() {
            let mut records = std::mem::take(&mut self.records);
            let polled = self.poll_each(context, |it| records.push_back((it.offset, it.to_owned())));
            self.records = records;
            if !ready!(polled)? {
                break;
            }
        }
        Poll::Ready(Ok(self.records.pop_front()))
    }

    /// Calls `visit` with each record of the next batch, which may have none. Returns false at the end.
    pub fn poll_each(
        &mut self,
        context: &mut Context<'_>,
        mut visit: impl FnMut(&RecordView<'_>),
    ) -> Poll<Result<bool, Failure>> {
        assert!(self.records.is_empty(), "a stream is read by records or by batches");
        self.failure.clone().map_or(Ok(()), Err)?;
        self.log.as_deref().map_or(Ok(()), ReadOnlyLog::check_open)?;
        let Some(batch) = ready!(self.poll_batch(context)) else { return Poll::Ready(Ok(false)) };
        let visited = batch.and_then(|batch| {
            let visited = batch.records().try_for_each(|record| record.map(|record| visit(&record)));
            visited.map_err(|error| Failure::new(Status::Storage, error))
        });
        // The next call returns it, after the caller has used the records before it.
        self.failure = visited.err();
        Poll::Ready(Ok(true))
    }

    fn poll_batch(&mut self, context: &mut Context<'_>) -> Poll<Option<Result<BatchView, Failure>>> {
        let next = match &mut self.source {
            Source::Own(partition, reader) => {
                let polled = pin!(reader.next_batch()).poll(context);
                return polled.map_err(|error| partition.named(error).into());
            }
            Source::Shared(reader) => reader.try_next().map_err(Failure::from),
            Source::Named(reader) => reader.try_next().map_err(Failure::from),
            Source::Closed => Err(closed()),
        };
        match next {
            Ok(None) if self.follows => Poll::Pending,
            next => Poll::Ready(next.transpose()),
        }
    }
}
