//! Readers, in the writer's process or in another.

use std::collections::VecDeque;
use std::ffi::{c_char, c_int};
use std::mem::MaybeUninit;
use std::pin::pin;
use std::sync::Arc;
use std::task::{Context, Poll, Wake, Waker};
use std::thread::Thread;
use std::time::{Duration, Instant};

use thalweg::{BatchView, Offset, Partition, ReadFrom, Reader, Record, SharedReader};

use crate::log::ThalwegPartition;
use crate::pointers::{self, create, free, required};
use crate::record::{ThalwegHeader, ThalwegRecord};
use crate::status::{Failure, Status, guard};

/// In place of an offset: the partition's first record.
pub const THALWEG_EARLIEST: i64 = -1;
/// In place of an offset: the partition's end.
pub const THALWEG_LATEST: i64 = -2;

/// How long a reader in another process sleeps between two polls.
const SHARED_PAUSE: Duration = Duration::from_micros(200);

enum Source {
    Own(Partition, Box<Reader>),
    Shared(Box<SharedReader>),
}

/// Reads durable records in offset order. One thread at a time may use it.
pub struct ThalwegReader {
    source: Source,
    records: VecDeque<(Offset, Record)>,
    /// What the last record that C got points into.
    lent: (Record, Vec<ThalwegHeader>),
    /// Every later call repeats it, so that an error is never followed by the end or by a gap.
    failure: Option<Failure>,
}

struct Unpark(Thread);

impl Wake for Unpark {
    fn wake(self: Arc<Self>) {
        self.0.unpark();
    }
}

impl ThalwegReader {
    fn new(source: Source) -> ThalwegReader {
        ThalwegReader { source, records: VecDeque::new(), lent: Default::default(), failure: None }
    }

    fn of(
        partition: Option<&ThalwegPartition>,
        from: i64,
        end: fn(Reader) -> Reader,
    ) -> Result<Self, Failure> {
        let partition = required(partition, "partition")?.0.clone();
        let reader = end(partition.read(start(from)?).strict());
        Ok(ThalwegReader::new(Source::Own(partition, Box::new(reader))))
    }

    /// Takes the records of the next batch. It returns `Again` or `End` if there is none.
    fn refill(&mut self, deadline: Option<Instant>) -> Result<Status, Failure> {
        let Poll::Ready(batch) = self.next_batch(deadline)? else { return Ok(Status::Again) };
        let Some(batch) = batch else { return Ok(Status::End) };
        for record in batch.records() {
            let record = record.map_err(|error| Failure::new(Status::Storage, error))?;
            self.records.push_back((record.offset, record.to_owned()));
        }
        Ok(Status::Ok)
    }

    /// Pending if there is no batch by `deadline`, and none at the end.
    fn next_batch(&mut self, deadline: Option<Instant>) -> Result<Poll<Option<BatchView>>, Failure> {
        loop {
            let pause = match &mut self.source {
                Source::Own(partition, reader) => {
                    let waker = Waker::from(Arc::new(Unpark(std::thread::current())));
                    if let Poll::Ready(next) =
                        pin!(reader.next_batch()).poll(&mut Context::from_waker(&waker))
                    {
                        return Ok(Poll::Ready(next.transpose().map_err(|error| partition.named(error))?));
                    }
                    Duration::MAX
                }
                Source::Shared(reader) => match reader.try_next()? {
                    None => SHARED_PAUSE,
                    batch => return Ok(Poll::Ready(batch)),
                },
            };
            let left = deadline.map_or(Duration::MAX, |at| at.saturating_duration_since(Instant::now()));
            if left.is_zero() {
                return Ok(Poll::Pending);
            }
            std::thread::park_timeout(left.min(pause));
        }
    }
}

fn start(from: i64) -> Result<ReadFrom, Failure> {
    match from {
        THALWEG_EARLIEST => Ok(ReadFrom::Earliest),
        THALWEG_LATEST => Ok(ReadFrom::Latest),
        0.. => Ok(ReadFrom::Offset(Offset(from.unsigned_abs()))),
        _ => Err(Failure::new(Status::Invalid, format!("{from} is not an offset"))),
    }
}

/// Creates a reader that starts at the offset `from`, and ends at the partition's end.
#[unsafe(no_mangle)]
pub extern "C" fn thalweg_read(
    partition: Option<&ThalwegPartition>,
    from: i64,
    reader: Option<&mut MaybeUninit<*mut ThalwegReader>>,
) -> Status {
    create(reader, || ThalwegReader::of(partition, from, Reader::to_end))
}

/// Creates a reader that starts at the offset `from`, and waits for more at the partition's end.
#[unsafe(no_mangle)]
pub extern "C" fn thalweg_tail(
    partition: Option<&ThalwegPartition>,
    from: i64,
    reader: Option<&mut MaybeUninit<*mut ThalwegReader>>,
) -> Status {
    create(reader, || ThalwegReader::of(partition, from, |reader| reader))
}

/// As `thalweg_tail`, for a log that another process has opened with `THALWEG_SHARE_TAIL`.
///
/// # Safety
/// `directory` and `name` are C strings.
#[unsafe(no_mangle)]
pub unsafe extern "C" fn thalweg_attach(
    directory: *const c_char,
    name: *const c_char,
    from: i64,
    reader: Option<&mut MaybeUninit<*mut ThalwegReader>>,
) -> Status {
    create(reader, || {
        // SAFETY: as the caller promises.
        let (directory, name) = unsafe { (pointers::path(directory, "directory")?, pointers::name(name)?) };
        let reader = SharedReader::attach(directory, name, start(from)?)?.strict();
        Ok(ThalwegReader::new(Source::Shared(Box::new(reader))))
    })
}

/// Gets the next record, whose pointers are valid until the reader's next call. It returns
/// `THALWEG_STATUS_AGAIN` after `timeout_ms`, unless that is negative, and `THALWEG_STATUS_END` at the end.
#[unsafe(no_mangle)]
pub extern "C" fn thalweg_next(
    reader: Option<&mut ThalwegReader>,
    timeout_ms: c_int,
    record: Option<&mut MaybeUninit<ThalwegRecord>>,
) -> Status {
    guard(|| {
        let (reader, out) = (required(reader, "reader")?, required(record, "record")?);
        let deadline = u64::try_from(timeout_ms).ok().map(|ms| Instant::now() + Duration::from_millis(ms));
        reader.failure.clone().map_or(Ok(()), Err)?;
        loop {
            if let Some((offset, record)) = reader.records.pop_front() {
                reader.lent.0 = record;
                out.write(ThalwegRecord::of(offset.0, &reader.lent.0, &mut reader.lent.1));
                return Ok(Status::Ok);
            }
            match reader.refill(deadline) {
                Ok(Status::Ok) => {}
                Ok(status) => return Ok(status),
                Err(failure) => return Err(reader.failure.insert(failure).clone()),
            }
        }
    })
}

/// Frees the reader. Null is ignored.
#[unsafe(no_mangle)]
pub extern "C" fn thalweg_reader_free(reader: Option<Box<ThalwegReader>>) {
    free(reader);
}
