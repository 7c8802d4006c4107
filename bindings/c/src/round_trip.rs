//! Lets the benchmarks, which have no `unsafe`, call the API as a C program does. Errors are the calls'
//! messages.

use std::ffi::{CStr, CString};
use std::hint::black_box;
use std::mem::MaybeUninit;
use std::os::unix::ffi::OsStrExt;
use std::path::Path;
use std::ptr::{null, null_mut};

use thalweg::Partition;

use crate::append::{ThalwegBatch, thalweg_append, thalweg_append_atomic, thalweg_append_if};
use crate::appender::{
    ThalwegAppender, thalweg_appender_append, thalweg_appender_durable_end, thalweg_appender_flush,
    thalweg_appender_open,
};
use crate::backup::{thalweg_backup, thalweg_restore};
use crate::last_error::thalweg_error_message;
use crate::log::{
    ThalwegLog, ThalwegPartition, thalweg_close, thalweg_create, thalweg_open, thalweg_open_with,
    thalweg_partition_open,
};
use crate::lookup::{thalweg_get, thalweg_last, thalweg_record_free};
use crate::manage::thalweg_trim;
use crate::open::THALWEG_READ_ONLY;
use crate::queue::{thalweg_queue_fd, thalweg_queue_new, thalweg_queue_next, thalweg_submit};
use crate::reader::{
    THALWEG_EARLIEST, ThalwegReader, thalweg_next, thalweg_offset_at, thalweg_read, thalweg_read_backward,
    thalweg_reader_open, thalweg_reader_open_named, thalweg_reader_store, thalweg_reader_sync,
    thalweg_reader_until,
};
use crate::record::{ThalwegBytes, ThalwegRecord};
use crate::status::Status;

/// A record's offset and value.
pub type Found<'a> = (u64, Option<&'a [u8]>);

#[cold]
fn last_error() -> String {
    // SAFETY: the message is a C string until this thread's next call.
    unsafe { CStr::from_ptr(thalweg_error_message()) }.to_string_lossy().into_owned()
}

#[inline]
fn check(status: Status) -> Result<(), String> {
    if status == Status::Ok { Ok(()) } else { Err(last_error()) }
}

/// What `call` has written to its last argument.
fn output<T>(call: impl FnOnce(Option<&mut MaybeUninit<T>>) -> Status) -> Result<T, String> {
    let mut out = MaybeUninit::uninit();
    check(call(Some(&mut out)))?;
    // SAFETY: a call that succeeds writes its output.
    Ok(unsafe { out.assume_init() })
}

/// The handle that `call` has created.
fn handle<T>(call: impl FnOnce(Option<&mut MaybeUninit<*mut T>>) -> Status) -> Result<Box<T>, String> {
    // SAFETY: a handle is a box that the caller owns.
    output(call).map(|handle| unsafe { Box::from_raw(handle) })
}

fn c_string(text: impl AsRef<Path>) -> Result<CString, String> {
    CString::new(text.as_ref().as_os_str().as_bytes()).map_err(|error| error.to_string())
}

fn record(value: &[u8]) -> ThalwegRecord {
    let (key, value) = (ThalwegBytes::of(None), ThalwegBytes::of(Some(value)));
    ThalwegRecord { key, value, headers: null(), header_count: 0, timestamp_ms: 0, offset: 0 }
}

/// # Safety
/// The record's value is valid during `'a`.
#[inline]
unsafe fn found<'a>(record: &ThalwegRecord) -> Found<'a> {
    let ThalwegBytes { data, len } = record.value;
    // SAFETY: as the caller promises.
    (record.offset, (!data.is_null()).then(|| unsafe { std::slice::from_raw_parts(data.cast(), len) }))
}

/// A log and the partitions that were opened. Calls use the first partition unless they say otherwise.
pub struct CLog {
    partitions: Vec<ThalwegPartition>,
    log: Box<ThalwegLog>,
}

impl CLog {
    pub fn open(dir: &Path, settings: &str) -> Result<CLog, String> {
        let (dir, settings) = (c_string(dir)?, c_string(settings)?);
        // SAFETY: the strings outlive the call.
        let log = handle(|out| unsafe { thalweg_open_with(dir.as_ptr(), 0, settings.as_ptr(), out) })?;
        Ok(CLog { partitions: Vec::new(), log })
    }

    /// Opens one partition of a log that is only read.
    pub fn view(dir: &Path, name: &str) -> Result<CLog, String> {
        let (dir, name) = (c_string(dir)?, c_string(name)?);
        // SAFETY: the strings outlive the calls.
        unsafe {
            let log = handle(|out| thalweg_open(dir.as_ptr(), THALWEG_READ_ONLY, out))?;
            let partition = handle(|out| thalweg_partition_open(Some(&log), name.as_ptr(), out))?;
            Ok(CLog { partitions: vec![*partition], log })
        }
    }

    pub fn create(&mut self, name: &str) -> Result<(), String> {
        let name = c_string(name)?;
        // SAFETY: the string outlives the call.
        self.partitions.push(*handle(|out| unsafe { thalweg_create(Some(&self.log), name.as_ptr(), out) })?);
        Ok(())
    }

    pub fn partition_count(&self) -> usize {
        self.partitions.len()
    }

    /// Appends one batch, if it gets the offset `expected`.
    pub fn append<'a>(
        &self,
        expected: Option<u64>,
        values: impl Iterator<Item = &'a [u8]>,
    ) -> Result<(), String> {
        let (partition, records) = (self.partitions.first(), Vec::from_iter(values.map(record)));
        // SAFETY: the records and their values outlive the call.
        check(unsafe {
            match expected {
                Some(offset) => thalweg_append_if(partition, offset, records.as_ptr(), records.len()),
                None => thalweg_append(partition, records.as_ptr(), records.len(), None),
            }
        })
    }

    /// Appends one value to each partition.
    pub fn append_atomic<'a>(&self, values: impl Iterator<Item = &'a [u8]>) -> Result<(), String> {
        let records = Vec::from_iter(values.map(record));
        let batch = |(partition, records): (&ThalwegPartition, &ThalwegRecord)| ThalwegBatch {
            partition,
            records,
            count: 1,
            expected_offset: null(),
        };
        let batches = Vec::from_iter(self.partitions.iter().zip(&records).map(batch));
        // SAFETY: the batches and what they point to outlive the call.
        check(unsafe { thalweg_append_atomic(Some(&self.log), batches.as_ptr(), batches.len(), null_mut()) })
    }

    /// Submits an append for each value to a queue, and polls its descriptor until all have completed.
    pub fn submit_and_wait<'a>(&self, values: impl Iterator<Item = &'a [u8]>) -> Result<(), String> {
        let (mut queue, mut in_flight) = (handle(|out| thalweg_queue_new(out))?, 0);
        for record in values.map(record) {
            // SAFETY: the record and its value outlive the call.
            check(unsafe {
                thalweg_submit(Some(&mut queue), self.partitions.first(), &raw const record, 1, 0)
            })?;
            in_flight += 1;
        }
        let mut descriptor =
            libc::pollfd { fd: thalweg_queue_fd(Some(&queue)), events: libc::POLLIN, revents: 0 };
        while in_flight > 0 {
            let mut completion = MaybeUninit::uninit();
            let status = thalweg_queue_next(Some(&mut queue), Some(&mut completion));
            if status == Status::Again {
                // SAFETY: it points to one descriptor.
                unsafe { libc::poll(&raw mut descriptor, 1, -1) };
                continue;
            }
            check(status)?;
            // SAFETY: a call that succeeds writes its output.
            check(unsafe { completion.assume_init() }.status)?;
            in_flight -= 1;
        }
        Ok(())
    }

    /// Appends the values through a new appender, and flushes it.
    pub fn stream<'a>(&self, mut values: impl Iterator<Item = &'a [u8]>) -> Result<(), String> {
        let mut appender = CAppender(*handle(|out| thalweg_appender_open(self.partitions.first(), 0, out))?);
        values.try_for_each(|value| appender.append(value))?;
        check(thalweg_appender_flush(Some(&appender.0), None))
    }

    /// Reads a partition to its end, from an offset or else from its start.
    pub fn read(&self, partition: usize, from: Option<u64>) -> Result<CReader, String> {
        let from = from.map_or(THALWEG_EARLIEST, u64::cast_signed);
        handle(|out| thalweg_read(self.partitions.get(partition), from, out)).map(CReader)
    }

    pub fn read_backward(&self, before: u64) -> Result<CReader, String> {
        handle(|out| thalweg_read_backward(self.partitions.first(), before.cast_signed(), out)).map(CReader)
    }

    pub fn last(&self, count: usize) -> Result<CReader, String> {
        handle(|out| thalweg_last(self.partitions.first(), count, out)).map(CReader)
    }

    /// Shows the record to `visit`, and frees it. A missing record is an error.
    pub fn get<T>(&self, offset: u64, visit: impl FnOnce(Found<'_>) -> T) -> Result<T, String> {
        let mut record = MaybeUninit::uninit();
        match thalweg_get(self.partitions.first(), offset, Some(&mut record)) {
            Status::End => return Err(format!("there is no record at offset {offset}")),
            status => check(status)?,
        }
        // SAFETY: the call has written a pointer to a record, which is valid until it is freed.
        unsafe {
            let record = record.assume_init();
            let result = visit(found(&*record));
            thalweg_record_free(record);
            Ok(result)
        }
    }

    pub fn offset_at(&self, timestamp_ms: i64) -> Result<u64, String> {
        output(|out| thalweg_offset_at(self.partitions.first(), timestamp_ms, out))
    }

    pub fn trim(&self, before: u64) -> Result<(), String> {
        check(thalweg_trim(self.partitions.first(), before))
    }

    pub fn backup(&self, to: &Path) -> Result<(), String> {
        // SAFETY: the string outlives the call.
        check(unsafe { thalweg_backup(Some(&self.log), c_string(to)?.as_ptr(), None, null_mut()) })
    }

    pub fn restore(from: &Path, to: &Path) -> Result<(), String> {
        // SAFETY: the strings outlive the call.
        check(unsafe { thalweg_restore(c_string(from)?.as_ptr(), c_string(to)?.as_ptr(), None, null_mut()) })
    }

    pub fn close(self) -> Result<(), String> {
        check(thalweg_close(Some(self.log)))
    }
}

pub struct CReader(Box<ThalwegReader>);

impl CReader {
    /// Follows another process's partition.
    pub fn follow(dir: &Path, name: &str, from: u64) -> Result<CReader, String> {
        let (dir, name) = (c_string(dir)?, c_string(name)?);
        // SAFETY: the strings outlive the call.
        handle(|out| unsafe { thalweg_reader_open(dir.as_ptr(), name.as_ptr(), from.cast_signed(), out) })
            .map(CReader)
    }

    /// The same from its start, with a position in the directory `positions`.
    pub fn named(dir: &Path, name: &str, positions: &Path) -> Result<CReader, String> {
        let strings = [c_string(dir)?, c_string(name)?, c_string(positions)?];
        let [dir, name, positions] = strings.each_ref().map(|it| it.as_ptr());
        // SAFETY: the strings outlive the call.
        handle(|out| unsafe { thalweg_reader_open_named(dir, name, positions, name, THALWEG_EARLIEST, out) })
            .map(CReader)
    }

    /// Waits for the next record. None at the end.
    #[inline]
    pub fn next_record(&mut self) -> Result<Option<Found<'_>>, String> {
        let mut record = MaybeUninit::uninit();
        match thalweg_next(Some(&mut self.0), -1, Some(&mut record)) {
            Status::End => return Ok(None),
            status => check(status)?,
        }
        // SAFETY: the call has written the record, whose value is valid until the reader's next call.
        Ok(Some(unsafe { found(record.assume_init_ref()) }))
    }

    pub fn until(mut self, offset: u64) -> Result<CReader, String> {
        check(thalweg_reader_until(Some(&mut self.0), offset.cast_signed())).map(|()| self)
    }

    pub fn store(&mut self, offset: u64) -> Result<(), String> {
        check(thalweg_reader_store(Some(&mut self.0), offset))
    }

    pub fn sync(&mut self) -> Result<(), String> {
        check(thalweg_reader_sync(Some(&mut self.0)))
    }
}

pub struct CAppender(ThalwegAppender);

impl CAppender {
    /// A `buffer_bytes` of 0 is the default.
    pub fn open(partition: &Partition, buffer_bytes: usize) -> Result<CAppender, String> {
        ThalwegAppender::open(partition, buffer_bytes).map(CAppender).map_err(|failure| failure.message)
    }

    /// Calls `thalweg_appender_append` through a pointer, as a program calls a shared library.
    #[inline]
    pub fn append(&mut self, value: &[u8]) -> Result<(), String> {
        // SAFETY: the pointer has the function's own signature.
        let append = black_box(thalweg_appender_append as unsafe extern "C" fn(_, _, _, _) -> _);
        // SAFETY: the value outlives the call.
        check(unsafe { append(Some(&mut self.0), value.as_ptr().cast(), value.len(), None) })
    }

    pub fn durable_end(&self) -> u64 {
        thalweg_appender_durable_end(Some(&self.0))
    }
}
