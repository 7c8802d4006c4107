//! Records one by one, from the writer's process or from another.

use std::collections::VecDeque;
use std::pin::pin;
use std::task::{Context, Poll, ready};
use std::time::Duration;

use thalweg::{BatchView, Offset, Partition, Reader, Record, SharedReader};

use crate::status::{Failure, Status};

/// How long a reader in another process sleeps between two polls.
const SHARED_PAUSE: Duration = Duration::from_micros(200);

enum Source {
    Own(Partition, Box<Reader>),
    Shared { reader: Box<SharedReader>, follows: bool },
}

/// It never skips trimmed records.
pub struct RecordStream {
    source: Source,
    records: VecDeque<(Offset, Record)>,
    /// Every later call repeats it, so that an error is never followed by the end or by a gap.
    failure: Option<Failure>,
}

impl RecordStream {
    fn new(source: Source) -> RecordStream {
        RecordStream { source, records: VecDeque::new(), failure: None }
    }

    /// If it `follows`, it waits for more at the partition's end.
    pub fn own(partition: &Partition, reader: Reader, follows: bool) -> RecordStream {
        let reader = if follows { reader } else { reader.to_end() };
        RecordStream::new(Source::Own(partition.clone(), Box::new(reader.strict())))
    }

    pub fn shared(reader: SharedReader, follows: bool) -> RecordStream {
        let reader = if follows { reader } else { reader.to_end() };
        RecordStream::new(Source::Shared { reader: Box::new(reader.strict()), follows })
    }

    /// Whether the writer is another process, which wakes nobody.
    pub fn is_shared(&self) -> bool {
        matches!(self.source, Source::Shared { .. })
    }

    /// The longest sleep between two polls.
    pub fn pause(&self) -> Duration {
        if self.is_shared() { SHARED_PAUSE } else { Duration::MAX }
    }

    /// None at the end.
    pub fn poll(&mut self, context: &mut Context<'_>) -> Poll<Result<Option<(Offset, Record)>, Failure>> {
        loop {
            self.failure.clone().map_or(Ok(()), Err)?;
            if let Some(record) = self.records.pop_front() {
                return Poll::Ready(Ok(Some(record)));
            }
            let Some(batch) = ready!(self.poll_batch(context)) else { return Poll::Ready(Ok(None)) };
            self.failure = batch.and_then(|batch| self.unpack(&batch)).err();
        }
    }

    fn poll_batch(&mut self, context: &mut Context<'_>) -> Poll<Option<Result<BatchView, Failure>>> {
        match &mut self.source {
            Source::Own(partition, reader) => {
                pin!(reader.next_batch()).poll(context).map_err(|error| partition.named(error).into())
            }
            Source::Shared { reader, follows } => match reader.try_next() {
                Ok(None) if *follows => Poll::Pending,
                next => Poll::Ready(next.map_err(Failure::from).transpose()),
            },
        }
    }

    fn unpack(&mut self, batch: &BatchView) -> Result<(), Failure> {
        for record in batch.records() {
            let record = record.map_err(|error| Failure::new(Status::Storage, error))?;
            self.records.push_back((record.offset, record.to_owned()));
        }
        Ok(())
    }
}
