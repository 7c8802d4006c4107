//! The one writer of a partition, and the handle through which other threads wait for its records.

use std::ffi::{c_int, c_void};
use std::mem::MaybeUninit;
use std::pin::pin;
use std::task::Poll;
use std::time::Duration;

use thalweg::appender::{Appender, BorrowedRecord, Durability};
use thalweg::internal::block_on;
use thalweg::internal::poll_for;
use thalweg::{AppendError, Offset, Partition};

use crate::last_error;
use crate::log::ThalwegPartition;
use crate::pointers::{Out, create, free, required, slice};
use crate::record::{BorrowedHeaders, ThalwegRecord};
use crate::status::{Failure, Status, guard};

/// The most headers in a record that is appended without an allocation.
const HEADERS_RESERVED: usize = 1024;

/// The one writer of a partition. One thread at a time may use it.
pub struct ThalwegAppender {
    appender: Appender,
    /// Gives errors the partition's name.
    partition: Partition,
    /// They point into the caller's memory, and so are valid only during a call.
    headers: BorrowedHeaders<'static>,
}

/// Tells how far an appender's records are durable. Threads may share it, and it may outlive the appender.
pub struct ThalwegDurability {
    durability: Durability,
    partition: Partition,
}

impl ThalwegAppender {
    pub(crate) fn open(partition: &Partition, buffer_bytes: usize) -> Result<ThalwegAppender, Failure> {
        let opening = partition.start_appender(Some(buffer_bytes).filter(|bytes| *bytes != 0));
        let appender = block_on(opening).map_err(|error| partition.named(error))?;
        let headers = BorrowedHeaders::with_capacity(HEADERS_RESERVED);
        Ok(ThalwegAppender { appender, partition: partition.clone(), headers })
    }
}

/// What a call does when the buffer is full.
#[derive(Clone, Copy)]
enum WhenFull {
    Wait,
    Fail,
}

/// Stores a call's offset, or reports its error.
#[inline(always)]
fn finish(result: Result<Offset, AppendError>, partition: &Partition, out: Out<'_, u64>) -> Status {
    match result {
        Ok(offset) => {
            if let Some(out) = out {
                out.write(offset.0);
            }
            Status::Ok
        }
        Err(error) => report(error, partition, out),
    }
}

#[cold]
fn report(error: AppendError, partition: &Partition, out: Out<'_, u64>) -> Status {
    if let AppendError::BufferFull(_) = error {
        last_error::set_static(c"the appender's buffer is full");
        return Status::Full;
    }
    let failure = Failure::from(partition.named(error));
    if let (Some(out), Some(missing_from)) = (out, failure.missing_from) {
        out.write(missing_from);
    }
    failure.report()
}

#[inline(always)]
fn append(
    appender: &mut Appender,
    record: BorrowedRecord<'_>,
    when_full: WhenFull,
) -> Result<Offset, AppendError> {
    match when_full {
        WhenFull::Wait => appender.append(record),
        WhenFull::Fail => appender.try_append(record),
    }
}

/// # Safety
/// As for [`thalweg_appender_append`].
#[inline(always)]
unsafe fn append_value(
    appender: Option<&mut ThalwegAppender>,
    value: *const c_void,
    len: usize,
    when_full: WhenFull,
    offset: Out<'_, u64>,
) -> Status {
    guard(move || {
        let ThalwegAppender { appender, partition, .. } = required(appender, "appender")?;
        let mut record = BorrowedRecord::default();
        // SAFETY: as the caller promises.
        record.value = unsafe { slice(value.cast::<u8>(), len) }?;
        Ok(finish(append(appender, record, when_full), partition, offset))
    })
}

/// # Safety
/// As for [`thalweg_appender_append_record`].
#[inline(always)]
unsafe fn append_record(
    appender: Option<&mut ThalwegAppender>,
    record: Option<&ThalwegRecord>,
    when_full: WhenFull,
    offset: Out<'_, u64>,
) -> Status {
    guard(move || {
        let ThalwegAppender { appender, partition, headers } = required(appender, "appender")?;
        // SAFETY: as the caller promises.
        let record = unsafe { required(record, "record")?.borrow(headers) }?;
        Ok(finish(append(appender, record, when_full), partition, offset))
    })
}

/// # Safety
/// As for [`thalweg_appender_claim`].
#[inline(always)]
unsafe fn claim(
    appender: Option<&mut ThalwegAppender>,
    record: Option<&ThalwegRecord>,
    len: usize,
    when_full: WhenFull,
    value: Out<'_, *mut c_void>,
) -> Status {
    guard(move || {
        let value = required(value, "value")?.write(std::ptr::null_mut());
        let ThalwegAppender { appender, partition, headers } = required(appender, "appender")?;
        let record = match record {
            // SAFETY: as the caller promises.
            Some(record) => unsafe { record.borrow(headers) }?,
            None => BorrowedRecord::default(),
        };
        let claimed = match when_full {
            WhenFull::Wait => appender.claim(record, len),
            WhenFull::Fail => appender.try_claim(record, len),
        };
        match claimed {
            Ok(bytes) => *value = bytes.as_mut_ptr().cast(),
            Err(error) => return Ok(report(error, partition, None)),
        }
        Ok(Status::Ok)
    })
}

/// Opens the partition's only writer, and waits for earlier appends. Until it is closed or freed, other
/// appends and appenders get `THALWEG_STATUS_LOCKED`.
///
/// `buffer_bytes` is from 4 KiB to 1 GiB, or 0 for 4 MiB, and less in a small log or under a memory limit. It
/// is rounded up to a power of two and resident from the start. A record may take half of it.
#[unsafe(no_mangle)]
pub extern "C" fn thalweg_appender_open(
    partition: Option<&ThalwegPartition>,
    buffer_bytes: usize,
    appender: Option<&mut MaybeUninit<*mut ThalwegAppender>>,
) -> Status {
    create(appender, || ThalwegAppender::open(required(partition, "partition")?.0.writer()?, buffer_bytes))
}

/// Copies a value into the buffer, and waits only if that is full. `offset` gets the record's offset, and may
/// be null. A crash may lose the record until the durable end has passed it. Its timestamp is its commit's.
///
/// It does not allocate or lock, and only the first record after idleness makes a system call. After
/// `THALWEG_STATUS_INVALID`, the record has taken no offset, and the appender goes on.
///
/// # Safety
/// `value` points to `len` bytes.
#[unsafe(no_mangle)]
pub unsafe extern "C" fn thalweg_appender_append(
    appender: Option<&mut ThalwegAppender>,
    value: *const c_void,
    len: usize,
    offset: Option<&mut MaybeUninit<u64>>,
) -> Status {
    // SAFETY: as the caller promises.
    unsafe { append_value(appender, value, len, WhenFull::Wait, offset) }
}

/// As `thalweg_appender_append`, but it returns `THALWEG_STATUS_FULL` instead of waiting.
///
/// # Safety
/// As for `thalweg_appender_append`.
#[unsafe(no_mangle)]
pub unsafe extern "C" fn thalweg_appender_try_append(
    appender: Option<&mut ThalwegAppender>,
    value: *const c_void,
    len: usize,
    offset: Option<&mut MaybeUninit<u64>>,
) -> Status {
    // SAFETY: as the caller promises.
    unsafe { append_value(appender, value, len, WhenFull::Fail, offset) }
}

/// As `thalweg_appender_append`, with a key, headers or a timestamp. It may allocate for over 1,024 headers.
///
/// # Safety
/// The record's pointers are valid during the call.
#[unsafe(no_mangle)]
pub unsafe extern "C" fn thalweg_appender_append_record(
    appender: Option<&mut ThalwegAppender>,
    record: Option<&ThalwegRecord>,
    offset: Option<&mut MaybeUninit<u64>>,
) -> Status {
    // SAFETY: as the caller promises.
    unsafe { append_record(appender, record, WhenFull::Wait, offset) }
}

/// As `thalweg_appender_append_record`, but it returns `THALWEG_STATUS_FULL` instead of waiting.
///
/// # Safety
/// As for `thalweg_appender_append_record`.
#[unsafe(no_mangle)]
pub unsafe extern "C" fn thalweg_appender_try_append_record(
    appender: Option<&mut ThalwegAppender>,
    record: Option<&ThalwegRecord>,
    offset: Option<&mut MaybeUninit<u64>>,
) -> Status {
    // SAFETY: as the caller promises.
    unsafe { append_record(appender, record, WhenFull::Fail, offset) }
}

/// Gets `len` bytes of the buffer, into which you serialise a value before `thalweg_appender_publish`. They
/// are neither zeroed nor aligned. The key, the headers and the timestamp are those of `record`, which may be
/// null. Another append or claim cancels this one, unless it fails for a null pointer. It waits if the buffer
/// is full.
///
/// # Safety
/// The record's pointers are valid during the call. Do not use the bytes after the claim has ended.
#[unsafe(no_mangle)]
pub unsafe extern "C" fn thalweg_appender_claim(
    appender: Option<&mut ThalwegAppender>,
    record: Option<&ThalwegRecord>,
    len: usize,
    value: Option<&mut MaybeUninit<*mut c_void>>,
) -> Status {
    // SAFETY: as the caller promises.
    unsafe { claim(appender, record, len, WhenFull::Wait, value) }
}

/// As `thalweg_appender_claim`, but it returns `THALWEG_STATUS_FULL` instead of waiting.
///
/// # Safety
/// As for `thalweg_appender_claim`.
#[unsafe(no_mangle)]
pub unsafe extern "C" fn thalweg_appender_try_claim(
    appender: Option<&mut ThalwegAppender>,
    record: Option<&ThalwegRecord>,
    len: usize,
    value: Option<&mut MaybeUninit<*mut c_void>>,
) -> Status {
    // SAFETY: as the caller promises.
    unsafe { claim(appender, record, len, WhenFull::Fail, value) }
}

/// Ends the claim, and appends its record with the first `len` of the claimed bytes as the value. `offset`
/// gets the record's offset, and may be null.
#[unsafe(no_mangle)]
pub extern "C" fn thalweg_appender_publish(
    appender: Option<&mut ThalwegAppender>,
    len: usize,
    offset: Option<&mut MaybeUninit<u64>>,
) -> Status {
    guard(move || {
        let ThalwegAppender { appender, partition, .. } = required(appender, "appender")?;
        Ok(finish(appender.publish(len), partition, offset))
    })
}

/// The offset that the next record gets; 0 for null.
#[unsafe(no_mangle)]
pub extern "C" fn thalweg_appender_end(appender: Option<&ThalwegAppender>) -> u64 {
    appender.map_or(0, |it| it.appender.end().0)
}

/// The offset after the last durable record; 0 for null. It costs one atomic load.
#[unsafe(no_mangle)]
pub extern "C" fn thalweg_appender_durable_end(appender: Option<&ThalwegAppender>) -> u64 {
    appender.map_or(0, |it| it.appender.durable_end().0)
}

/// Waits until all appended records are durable. `end` gets the offset after them, and may be null.
#[unsafe(no_mangle)]
pub extern "C" fn thalweg_appender_flush(
    appender: Option<&ThalwegAppender>,
    end: Option<&mut MaybeUninit<u64>>,
) -> Status {
    guard(|| {
        let ThalwegAppender { appender, partition, .. } = required(appender, "appender")?;
        Ok(finish(appender.flush(), partition, end))
    })
}

/// As `thalweg_appender_flush`, and frees the appender whatever the result. Null is ignored.
#[unsafe(no_mangle)]
pub extern "C" fn thalweg_appender_close(
    appender: Option<Box<ThalwegAppender>>,
    end: Option<&mut MaybeUninit<u64>>,
) -> Status {
    guard(|| Ok(appender.map_or(Status::Ok, |it| finish(it.appender.close(), &it.partition, end))))
}

/// Frees the appender without waiting. Its records are still stored. If one is refused, or was and no call
/// has returned that, the partition reports `THALWEG_STATUS_LOST`. Null is ignored.
#[unsafe(no_mangle)]
pub extern "C" fn thalweg_appender_free(appender: Option<Box<ThalwegAppender>>) {
    free(appender);
}

/// Creates a handle through which any thread waits for the appender's records.
#[unsafe(no_mangle)]
pub extern "C" fn thalweg_appender_durability(
    appender: Option<&ThalwegAppender>,
    durability: Option<&mut MaybeUninit<*mut ThalwegDurability>>,
) -> Status {
    create(durability, || {
        let ThalwegAppender { appender, partition, .. } = required(appender, "appender")?;
        Ok(ThalwegDurability { durability: appender.durability(), partition: partition.clone() })
    })
}

/// As `thalweg_appender_durable_end`, from any thread.
#[unsafe(no_mangle)]
pub extern "C" fn thalweg_durability_end(durability: Option<&ThalwegDurability>) -> u64 {
    durability.map_or(0, |it| it.durability.end().0)
}

/// Waits until the record at `offset` is durable, even if it has yet to be appended. `end` gets the offset
/// after the last durable record, and may be null. It returns `THALWEG_STATUS_AGAIN` after `timeout_ms`,
/// unless that is negative, and `THALWEG_STATUS_CLOSED` if the appender was closed before that offset.
#[unsafe(no_mangle)]
pub extern "C" fn thalweg_durability_wait(
    durability: Option<&ThalwegDurability>,
    offset: u64,
    timeout_ms: c_int,
    end: Option<&mut MaybeUninit<u64>>,
) -> Status {
    guard(|| {
        let ThalwegDurability { durability, partition } = required(durability, "durability")?;
        let Ok(timeout) = u64::try_from(timeout_ms).map(Duration::from_millis) else {
            return Ok(finish(durability.wait(Offset(offset)), partition, end));
        };
        let mut reached = pin!(durability.reached(Offset(offset)));
        Ok(match poll_for(timeout, |context| reached.as_mut().poll(context)) {
            Poll::Ready(result) => finish(result, partition, end),
            Poll::Pending => Status::Again,
        })
    })
}

/// Frees the handle. Null is ignored.
#[unsafe(no_mangle)]
pub extern "C" fn thalweg_durability_free(durability: Option<Box<ThalwegDurability>>) {
    free(durability);
}
