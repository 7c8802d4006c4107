//! Readers, in the writer's process or in another.

use std::ffi::{c_char, c_int, c_void};
use std::mem::MaybeUninit;
use std::path::Path;
use std::task::{Poll, ready};

use thalweg::{NamedReader, Offset, ReadFrom, SharedReader};

use crate::columns::Columns;
use crate::log::ThalwegPartition;
use crate::pointers::{self, create, free, required};
use crate::record::{ThalwegHeader, ThalwegRecord};
use crate::status::{Failure, Status, guard, to_c_string};
use crate::stream::RecordStream;
use crate::wait::Waiter;

/// In place of an offset: the partition's first record.
pub const THALWEG_EARLIEST: i64 = -1;
/// In place of an offset: the partition's end.
pub const THALWEG_LATEST: i64 = -2;

/// The program may want only one record. So a reader copies one at first, and then this many times more.
const GROWTH: usize = 16;

/// Reads durable records in offset order, or newest first. One thread at a time may use it.
pub struct ThalwegReader {
    stream: RecordStream,
    /// The last record that C got points into these two.
    columns: Columns,
    headers: Vec<ThalwegHeader>,
    /// The records of `columns` that C has got.
    taken: usize,
    /// The most records to copy next.
    portion: usize,
    waiter: Waiter,
}

impl ThalwegReader {
    pub(crate) fn new(stream: RecordStream) -> ThalwegReader {
        ThalwegReader {
            stream,
            columns: Columns::default(),
            headers: Vec::new(),
            taken: 0,
            portion: 1,
            waiter: Waiter::default(),
        }
    }

    fn of(partition: Option<&ThalwegPartition>, from: i64, follows: bool) -> Result<Self, Failure> {
        required(partition, "partition")?.0.read(place(from)?, follows).map(ThalwegReader::new)
    }

    fn seek(&mut self, from: ReadFrom) -> Result<Status, Failure> {
        self.stream.seek(from)?;
        self.taken = self.columns.len();
        self.portion = 1;
        Ok(Status::Ok)
    }

    /// Ready with true when there is a record to take, and with false at the end.
    fn wait(&mut self, timeout_ms: c_int) -> Poll<Result<bool, Failure>> {
        self.waiter.wait(timeout_ms, |context| {
            while self.taken == self.columns.len() {
                self.columns.clear();
                self.taken = 0;
                if !ready!(self.stream.poll_into(context, &mut self.columns, self.portion))? {
                    return Poll::Ready(Ok(false));
                }
                self.portion = self.portion.saturating_mul(GROWTH);
            }
            Poll::Ready(Ok(true))
        })
    }
}

pub(crate) fn place(from: i64) -> Result<ReadFrom, Failure> {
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

/// Creates a reader that returns the records below the offset `before`, newest first. With `THALWEG_LATEST`,
/// that is all of them. It ends with the oldest record that is kept.
#[unsafe(no_mangle)]
pub extern "C" fn thalweg_read_backward(
    partition: Option<&ThalwegPartition>,
    before: i64,
    reader: Option<&mut MaybeUninit<*mut ThalwegReader>>,
) -> Status {
    create(reader, || {
        required(partition, "partition")?.0.read_backward(place(before)?).map(ThalwegReader::new)
    })
}

/// Makes a reader end before `offset`, or a backward reader end with it. Call it before the first
/// `thalweg_next`. A reader that follows the log waits for that offset, or with `THALWEG_LATEST` ends at the
/// partition's end. The readers of `thalweg_last` refuse it.
#[unsafe(no_mangle)]
pub extern "C" fn thalweg_reader_until(reader: Option<&mut ThalwegReader>, offset: i64) -> Status {
    guard(|| required(reader, "reader")?.stream.end_at(place(offset)?).map(|()| Status::Ok))
}

/// As `thalweg_reader_until`, for a time. The reader then returns exactly the records that are earlier, and
/// never waits for more. If `thalweg_reader_seek_time` has set its start, it returns that range of times. A
/// backward reader returns exactly the records of this time or later. Named readers refuse it.
#[unsafe(no_mangle)]
pub extern "C" fn thalweg_reader_until_time(reader: Option<&mut ThalwegReader>, timestamp_ms: i64) -> Status {
    let end = ReadFrom::Timestamp(timestamp_ms);
    guard(|| required(reader, "reader")?.stream.end_at(end).map(|()| Status::Ok))
}

/// Makes a forward reader get records before they are durable, so that it waits for no commit. A crash may
/// lose what it has read. Call it before the first `thalweg_next`. Named readers refuse it.
///
/// A reader outside the log's processes needs a writer with `THALWEG_SHARE_TAIL`. That wakes it only after a
/// commit, so call `thalweg_try_next` in a loop to be earlier.
#[unsafe(no_mangle)]
pub extern "C" fn thalweg_reader_accepted(reader: Option<&mut ThalwegReader>) -> Status {
    guard(|| required(reader, "reader")?.stream.read_early().map(|()| Status::Ok))
}

/// Gets an offset before which all records that the reader has returned are durable. It waits for no commit.
#[unsafe(no_mangle)]
pub extern "C" fn thalweg_reader_durable_end(
    reader: Option<&mut ThalwegReader>,
    offset: Option<&mut MaybeUninit<u64>>,
) -> Status {
    guard(|| {
        let (reader, offset) = (required(reader, "reader")?, required(offset, "offset")?);
        offset.write(reader.stream.durable_end()?.0);
        Ok(Status::Ok)
    })
}

/// Moves a forward reader to the offset `from`, and keeps its end. It goes on after an error.
#[unsafe(no_mangle)]
pub extern "C" fn thalweg_reader_seek(reader: Option<&mut ThalwegReader>, from: i64) -> Status {
    guard(|| required(reader, "reader")?.seek(place(from)?))
}

/// As `thalweg_reader_seek`, to the first record with this timestamp or a later one.
#[unsafe(no_mangle)]
pub extern "C" fn thalweg_reader_seek_time(reader: Option<&mut ThalwegReader>, timestamp_ms: i64) -> Status {
    guard(|| required(reader, "reader")?.seek(ReadFrom::Timestamp(timestamp_ms)))
}

/// As `thalweg_tail`, from any process and without opening the log. It takes no lock, and goes on whether a
/// writer runs, stops or restarts.
///
/// # Safety
/// `directory` and `name` are C strings.
#[unsafe(no_mangle)]
pub unsafe extern "C" fn thalweg_reader_open(
    directory: *const c_char,
    name: *const c_char,
    from: i64,
    reader: Option<&mut MaybeUninit<*mut ThalwegReader>>,
) -> Status {
    create(reader, || {
        // SAFETY: as the caller promises.
        let (directory, name) = unsafe { (pointers::path(directory, "directory")?, pointers::name(name)?) };
        Ok(ThalwegReader::new(RecordStream::shared(SharedReader::open(directory, name, place(from)?)?, true)))
    })
}

/// As `thalweg_reader_open`, for one run of a writer that has `THALWEG_SHARE_TAIL`. When that writer has
/// stopped, the reader returns `THALWEG_STATUS_CLOSED` after the last record.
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
        let reader = SharedReader::attach(directory, name, place(from)?)?;
        Ok(ThalwegReader::new(RecordStream::shared(reader, true)))
    })
}

/// Checks the arguments that identify a named reader.
///
/// # Safety
/// Each is null, or a C string that outlives `'a`.
unsafe fn texts<'a>(
    directory: *const c_char,
    partition: *const c_char,
    positions: *const c_char,
    name: *const c_char,
) -> Result<(&'a Path, &'a str, &'a Path, &'a str), Failure> {
    // SAFETY: as the caller promises.
    unsafe {
        let (directory, partition) = (pointers::path(directory, "directory")?, pointers::name(partition)?);
        Ok((directory, partition, pointers::path(positions, "positions")?, pointers::text(name, "name")?))
    }
}

/// As `thalweg_reader_open`, at the position that the directory `positions` has for `name`. A new name starts
/// at `from`. One reader at a time has a name; another gets `THALWEG_STATUS_LOCKED`.
///
/// It returns `THALWEG_STATUS_CONFLICT` if the log or the partition was replaced, or has lost records before
/// the position, and `THALWEG_STATUS_OUT_OF_RANGE` if records or tombstones after it are gone. See
/// `thalweg_reader_reset`.
///
/// # Safety
/// `directory`, `partition`, `positions` and `name` are C strings.
#[unsafe(no_mangle)]
pub unsafe extern "C" fn thalweg_reader_open_named(
    directory: *const c_char,
    partition: *const c_char,
    positions: *const c_char,
    name: *const c_char,
    from: i64,
    reader: Option<&mut MaybeUninit<*mut ThalwegReader>>,
) -> Status {
    create(reader, || {
        // SAFETY: as the caller promises.
        let (directory, partition, positions, name) =
            unsafe { texts(directory, partition, positions, name) }?;
        let reader = NamedReader::open(directory, partition, positions, name, place(from)?)?;
        Ok(ThalwegReader::new(RecordStream::named(reader, true)))
    })
}

/// As `thalweg_reader_open_named`, but it durably replaces any stored position with `from`.
///
/// # Safety
/// `directory`, `partition`, `positions` and `name` are C strings.
#[unsafe(no_mangle)]
pub unsafe extern "C" fn thalweg_reader_reset(
    directory: *const c_char,
    partition: *const c_char,
    positions: *const c_char,
    name: *const c_char,
    from: i64,
    reader: Option<&mut MaybeUninit<*mut ThalwegReader>>,
) -> Status {
    create(reader, || {
        // SAFETY: as the caller promises.
        let (directory, partition, positions, name) =
            unsafe { texts(directory, partition, positions, name) }?;
        let reader = NamedReader::reset(directory, partition, positions, name, place(from)?)?;
        Ok(ThalwegReader::new(RecordStream::named(reader, true)))
    })
}

/// Records that a named reader has processed everything before `offset`. It is cheap enough to follow each
/// record. The position survives `kill -9` at once, and a power cut after the next sync. The reader syncs
/// every 100 ms while it is read from, and when it is freed.
#[unsafe(no_mangle)]
pub extern "C" fn thalweg_reader_store(reader: Option<&mut ThalwegReader>, offset: u64) -> Status {
    guard(|| {
        required(reader, "reader")?.stream.named_reader()?.store(Offset(offset))?;
        Ok(Status::Ok)
    })
}

/// Waits until a named reader's stored position survives a power cut.
#[unsafe(no_mangle)]
pub extern "C" fn thalweg_reader_sync(reader: Option<&mut ThalwegReader>) -> Status {
    guard(|| {
        required(reader, "reader")?.stream.named_reader()?.sync()?;
        Ok(Status::Ok)
    })
}

/// Gets a named reader's stored position.
#[unsafe(no_mangle)]
pub extern "C" fn thalweg_reader_stored(
    reader: Option<&mut ThalwegReader>,
    offset: Option<&mut MaybeUninit<u64>>,
) -> Status {
    guard(|| {
        let (reader, offset) = (required(reader, "reader")?, required(offset, "offset")?);
        offset.write(reader.stream.named_reader()?.stored().0);
        Ok(Status::Ok)
    })
}

/// Receives a named position: the reader has processed everything before `offset`, and `lag` offsets follow.
/// `partition` is null if the position does not hold for this log. The names are valid until it returns.
pub type ThalwegPositionCallback = Option<
    extern "C" fn(
        context: *mut c_void,
        reader: *const c_char,
        partition: *const c_char,
        offset: u64,
        lag: u64,
    ),
>;

/// Calls `callback` with each position in the directory `positions`, from any process, and while the readers
/// run. Each survives a power cut by now, so the records before it can be trimmed.
///
/// # Safety
/// `directory` and `positions` are C strings.
#[unsafe(no_mangle)]
pub unsafe extern "C" fn thalweg_positions(
    directory: *const c_char,
    positions: *const c_char,
    callback: ThalwegPositionCallback,
    context: *mut c_void,
) -> Status {
    guard(|| {
        // SAFETY: as the caller promises.
        let (directory, positions) =
            unsafe { (pointers::path(directory, "directory")?, pointers::path(positions, "positions")?) };
        let callback = required(callback, "callback")?;
        for found in crate::operations::positions(directory, positions)? {
            let (reader, partition) =
                (to_c_string(&found.reader), found.partition.as_deref().map(to_c_string));
            let partition = partition.as_ref().map_or(std::ptr::null(), |name| name.as_ptr());
            callback(context, reader.as_ptr(), partition, found.offset.0, found.lag);
        }
        Ok(Status::Ok)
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
        let Poll::Ready(next) = reader.wait(timeout_ms) else { return Ok(Status::Again) };
        if !next? {
            return Ok(Status::End);
        }
        out.write(ThalwegRecord::of(reader.columns.row(reader.taken), &mut reader.headers));
        reader.taken += 1;
        Ok(Status::Ok)
    })
}

/// As `thalweg_next`, but it returns `THALWEG_STATUS_AGAIN` exactly when the partition has no further record
/// yet. It waits for the disk and the store, but not for an append.
#[unsafe(no_mangle)]
pub extern "C" fn thalweg_try_next(
    mut reader: Option<&mut ThalwegReader>,
    record: Option<&mut MaybeUninit<ThalwegRecord>>,
) -> Status {
    let status = guard(|| {
        let reader = required(reader.as_deref_mut(), "reader")?;
        let has_next = reader.taken < reader.columns.len() || reader.stream.has_next();
        Ok(if has_next { Status::Ok } else { Status::Again })
    });
    match status {
        Status::Ok => thalweg_next(reader, -1, record),
        // This also arms the reader's descriptor.
        Status::Again => thalweg_next(reader, 0, record),
        failed => failed,
    }
}

/// Gets a descriptor that becomes readable when there may be records. Only poll it: then call `thalweg_next`
/// until that returns `THALWEG_STATUS_AGAIN`.
#[unsafe(no_mangle)]
pub extern "C" fn thalweg_reader_fd(
    reader: Option<&mut ThalwegReader>,
    fd: Option<&mut MaybeUninit<c_int>>,
) -> Status {
    guard(|| {
        let (reader, fd) = (required(reader, "reader")?, required(fd, "fd")?);
        fd.write(reader.waiter.fd()?);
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
        offset.write(partition.0.offset_at(timestamp_ms)?.0);
        Ok(Status::Ok)
    })
}

/// Frees the reader. Null is ignored.
#[unsafe(no_mangle)]
pub extern "C" fn thalweg_reader_free(reader: Option<Box<ThalwegReader>>) {
    free(reader);
}
