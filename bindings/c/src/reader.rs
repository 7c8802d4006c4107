//! Readers, in the writer's process or in another.

use std::ffi::{c_char, c_int};
use std::mem::MaybeUninit;
use std::sync::Arc;
use std::task::{Context, Poll, Waker};
use std::time::Duration;

use thalweg::{Offset, ReadFrom, Record, SharedReader, block_on};

use crate::log::ThalwegPartition;
use crate::operations;
use crate::pointers::{self, create, free, required};
use crate::record::{ThalwegHeader, ThalwegRecord};
use crate::status::{Failure, Status, guard};
use crate::stream::RecordStream;
use crate::wait::{Signal, poll_for};

/// In place of an offset: the partition's first record.
pub const THALWEG_EARLIEST: i64 = -1;
/// In place of an offset: the partition's end.
pub const THALWEG_LATEST: i64 = -2;

/// Reads durable records in offset order. One thread at a time may use it.
pub struct ThalwegReader {
    stream: RecordStream,
    /// What the last record that C got points into.
    lent: (Record, Vec<ThalwegHeader>),
    signal: Option<Arc<Signal>>,
}

impl ThalwegReader {
    fn new(stream: RecordStream) -> ThalwegReader {
        ThalwegReader { stream, lent: Default::default(), signal: None }
    }

    fn of(partition: Option<&ThalwegPartition>, from: i64, follows: bool) -> Result<Self, Failure> {
        let partition = &required(partition, "partition")?.0;
        Ok(ThalwegReader::new(RecordStream::own(partition, partition.read(start(from)?), follows)))
    }

    fn wait(&mut self, timeout: Duration) -> Poll<Result<Option<(Offset, Record)>, Failure>> {
        // Most records are there already, and need no waker or clock.
        let mut next = self.stream.poll(&mut Context::from_waker(Waker::noop()));
        if next.is_pending() && !timeout.is_zero() {
            next = poll_for(timeout, self.stream.pause(), |context| self.stream.poll(context));
        }
        let Some(signal) = self.signal.as_ref().filter(|_| next.is_pending()) else { return next };
        signal.reset()?;
        self.stream.poll(&mut Context::from_waker(&Waker::from(signal.clone())))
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
    create(reader, || ThalwegReader::of(partition, from, false))
}

/// Creates a reader that starts at the offset `from`, and waits for more at the partition's end.
#[unsafe(no_mangle)]
pub extern "C" fn thalweg_tail(
    partition: Option<&ThalwegPartition>,
    from: i64,
    reader: Option<&mut MaybeUninit<*mut ThalwegReader>>,
) -> Status {
    create(reader, || ThalwegReader::of(partition, from, true))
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
        let reader = SharedReader::attach(directory, name, start(from)?)?;
        Ok(ThalwegReader::new(RecordStream::shared(reader, true)))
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
        let timeout = u64::try_from(timeout_ms).map_or(Duration::MAX, Duration::from_millis);
        let Poll::Ready(next) = reader.wait(timeout) else { return Ok(Status::Again) };
        let Some((offset, record)) = next? else { return Ok(Status::End) };
        reader.lent.0 = record;
        out.write(ThalwegRecord::of(offset.0, &reader.lent.0, &mut reader.lent.1));
        Ok(Status::Ok)
    })
}

/// Gets a descriptor that becomes readable when there may be records. Only poll it: then call `thalweg_next`
/// until that returns `THALWEG_STATUS_AGAIN`. A reader from `thalweg_attach` has none.
#[unsafe(no_mangle)]
pub extern "C" fn thalweg_reader_fd(
    reader: Option<&mut ThalwegReader>,
    fd: Option<&mut MaybeUninit<c_int>>,
) -> Status {
    guard(|| {
        let (reader, fd) = (required(reader, "reader")?, required(fd, "fd")?);
        if reader.stream.is_shared() {
            return Err(Failure::new(Status::Invalid, "an attached reader has no descriptor: use a timer"));
        }
        // Readable at first, because the reader has not asked to be woken yet.
        let new = || Signal::new().inspect(|signal| signal.notify());
        let signal = reader.signal.take().map_or_else(new, Ok)?;
        fd.write(reader.signal.insert(signal).fd());
        Ok(Status::Ok)
    })
}

/// Gets the offset of the first record with this timestamp or a later one, or else the partition's end.
#[unsafe(no_mangle)]
pub extern "C" fn thalweg_offset_at(
    partition: Option<&ThalwegPartition>,
    timestamp_ms: i64,
    offset: Option<&mut MaybeUninit<u64>>,
) -> Status {
    guard(|| {
        let (partition, offset) = (required(partition, "partition")?, required(offset, "offset")?);
        offset.write(block_on(operations::offset_at(&partition.0, timestamp_ms))?.0);
        Ok(Status::Ok)
    })
}

/// Frees the reader. Null is ignored.
#[unsafe(no_mangle)]
pub extern "C" fn thalweg_reader_free(reader: Option<Box<ThalwegReader>>) {
    free(reader);
}
