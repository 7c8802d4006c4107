//! One reader for all partitions whose names begin with a prefix.

use std::ffi::{CString, c_char, c_int};
use std::mem::MaybeUninit;
use std::path::Path;
use std::task::Poll;

use thalweg::prefix::{Event, PrefixReader};
use thalweg::{BatchView, ReadFrom};

use crate::pointers::{self, create, free, required};
use crate::reader::place;
use crate::record::{ThalwegHeader, ThalwegRecord};
use crate::status::{Failure, Status, guard, to_c_string};
use crate::wait::Waiter;

/// A flag of `thalweg_prefix_open`: end where the partitions end now, instead of waiting.
pub const THALWEG_PREFIX_TO_END: u32 = 1;
/// A flag of `thalweg_prefix_open`: durably replace any stored position with `from`.
pub const THALWEG_PREFIX_RESET: u32 = 2;

/// Reads many partitions, each in order, with no order between them. One thread at a time may use it.
pub struct ThalwegPrefixReader {
    reader: PrefixReader,
    waiter: Waiter,
    /// The last event that C got points into these four.
    partition: Option<CString>,
    batch: Option<BatchView>,
    records: Vec<ThalwegRecord>,
    headers: Vec<Vec<ThalwegHeader>>,
}

/// The next records of a partition, or its deletion.
#[repr(C)]
pub struct ThalwegPrefixEvent {
    /// The partition's name.
    pub partition: *const c_char,
    pub records: *const ThalwegRecord,
    /// 0 if the partition was deleted. Later records with its name belong to a new one.
    pub count: usize,
}

/// `position` is the directory of the positions, and the reader's name.
pub fn open_prefix_reader(
    directory: &Path,
    prefix: &str,
    position: (Option<&Path>, Option<&str>),
    from: ReadFrom,
    flags: u32,
) -> Result<PrefixReader, Failure> {
    let reader = match (position, flags & !THALWEG_PREFIX_TO_END) {
        ((None, None), 0) => PrefixReader::open(directory, prefix, from),
        ((Some(dir), Some(name)), 0) => PrefixReader::open_named(directory, prefix, dir, name, from),
        ((Some(dir), Some(name)), THALWEG_PREFIX_RESET) => {
            PrefixReader::reset(directory, prefix, dir, name, from)
        }
        (_, 0 | THALWEG_PREFIX_RESET) => {
            return Err(Failure::new(Status::Invalid, "a stored position needs both `positions` and `name`"));
        }
        _ => return Err(Failure::new(Status::Invalid, format!("{flags:#x} has an unknown flag"))),
    }?;
    Ok(if flags & THALWEG_PREFIX_TO_END == 0 { reader } else { reader.to_end() })
}

/// Creates a reader of all partitions whose names begin with `prefix`, from any process. Those that exist
/// start at `from`, and later ones at offset 0. `positions` and `name` are both null, or as for
/// `thalweg_reader_open_named`: the reader then resumes where it last called `thalweg_prefix_store`.
///
/// # Safety
/// `directory` and `prefix` are C strings. `positions` and `name` are C strings or null.
#[unsafe(no_mangle)]
pub unsafe extern "C" fn thalweg_prefix_open(
    directory: *const c_char,
    prefix: *const c_char,
    positions: *const c_char,
    name: *const c_char,
    from: i64,
    flags: u32,
    reader: Option<&mut MaybeUninit<*mut ThalwegPrefixReader>>,
) -> Status {
    create(reader, || {
        // SAFETY: as the caller promises.
        let (directory, prefix, positions, name) = unsafe {
            let positions = (!positions.is_null()).then(|| pointers::path(positions, "positions"));
            let name = (!name.is_null()).then(|| pointers::text(name, "name"));
            (pointers::path(directory, "directory")?, pointers::text(prefix, "prefix")?, positions, name)
        };
        let position = (positions.transpose()?, name.transpose()?);
        Ok(ThalwegPrefixReader {
            reader: open_prefix_reader(directory, prefix, position, place(from)?, flags)?,
            waiter: Waiter::default(),
            partition: None,
            batch: None,
            records: Vec::new(),
            headers: Vec::new(),
        })
    })
}

/// As `thalweg_next`, for the next event. Its pointers are valid until the next call of this function.
///
/// After an error, the event's `partition` is the one that has failed, or null. The others go on, and the
/// error comes again until its cause has passed or `thalweg_prefix_seek` has moved that partition. It is
/// `THALWEG_STATUS_OUT_OF_RANGE` for missed records or tombstones, and `THALWEG_STATUS_CONFLICT` for a
/// rollback.
#[unsafe(no_mangle)]
pub extern "C" fn thalweg_prefix_next(
    reader: Option<&mut ThalwegPrefixReader>,
    timeout_ms: c_int,
    event: Option<&mut MaybeUninit<ThalwegPrefixEvent>>,
) -> Status {
    guard(|| {
        let none = ThalwegPrefixEvent { partition: std::ptr::null(), records: std::ptr::null(), count: 0 };
        let out = required(event, "event")?.write(none);
        let ThalwegPrefixReader { reader, waiter, partition, batch, records, headers } =
            required(reader, "reader")?;
        let next = match waiter.wait(timeout_ms, |context| reader.poll_next(context).map(Ok)) {
            Poll::Pending => return Ok(Status::Again),
            Poll::Ready(next) => next?,
        };
        let Some(next) = next else { return Ok(Status::End) };
        *partition = match &next {
            Ok(Event::Batch { partition, .. } | Event::Deleted { partition }) => Some(to_c_string(partition)),
            Err(error) => error.partition().map(|name| to_c_string(name)),
        };
        out.partition = partition.as_ref().map_or(std::ptr::null(), |name| name.as_ptr());
        if let Event::Batch { batch: next, .. } = next? {
            records.clear();
            headers.clear();
            for it in batch.insert(next).records().flatten() {
                let row = (it.offset.0.cast_signed(), it.timestamp_ms, it.key(), it.value(), it.headers());
                let mut own = Vec::new();
                records.push(ThalwegRecord::of(row, &mut own));
                headers.push(own);
            }
            (out.records, out.count) = (records.as_ptr(), records.len());
        }
        Ok(Status::Ok)
    })
}

/// Moves the reader in one partition. The next `thalweg_prefix_store` stores that.
///
/// # Safety
/// `partition` is a C string.
#[unsafe(no_mangle)]
pub unsafe extern "C" fn thalweg_prefix_seek(
    reader: Option<&mut ThalwegPrefixReader>,
    partition: *const c_char,
    from: i64,
) -> Status {
    guard(|| {
        // SAFETY: as the caller promises.
        required(reader, "reader")?.reader.seek(unsafe { pointers::name(partition) }?, place(from)?)?;
        Ok(Status::Ok)
    })
}

/// As `thalweg_reader_store`, for all the events that the reader has returned.
#[unsafe(no_mangle)]
pub extern "C" fn thalweg_prefix_store(reader: Option<&mut ThalwegPrefixReader>) -> Status {
    guard(|| Ok(required(reader, "reader")?.reader.store().map(|()| Status::Ok)?))
}

/// Waits until the stored position survives a power cut, and no longer names deleted partitions.
#[unsafe(no_mangle)]
pub extern "C" fn thalweg_prefix_sync(reader: Option<&mut ThalwegPrefixReader>) -> Status {
    guard(|| Ok(required(reader, "reader")?.reader.sync().map(|()| Status::Ok)?))
}

/// As `thalweg_reader_fd`, for `thalweg_prefix_next`.
#[unsafe(no_mangle)]
pub extern "C" fn thalweg_prefix_fd(
    reader: Option<&mut ThalwegPrefixReader>,
    fd: Option<&mut MaybeUninit<c_int>>,
) -> Status {
    guard(|| {
        let (reader, fd) = (required(reader, "reader")?, required(fd, "fd")?);
        fd.write(reader.waiter.fd()?);
        Ok(Status::Ok)
    })
}

/// Frees the reader. Null is ignored.
#[unsafe(no_mangle)]
pub extern "C" fn thalweg_prefix_free(reader: Option<Box<ThalwegPrefixReader>>) {
    free(reader);
}
