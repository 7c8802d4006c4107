//! One record by its offset, and a partition's last records.

use std::mem::MaybeUninit;

use thalweg::internal::block_on;
use thalweg::{Offset, Record};

use crate::columns::row_of;
use crate::log::ThalwegPartition;
use crate::pointers::{create, free, required};
use crate::reader::ThalwegReader;
use crate::record::{ThalwegHeader, ThalwegRecord};
use crate::status::{Status, guard};
use crate::stream::RecordStream;

/// C gets a pointer to the first field, which points into the others.
#[repr(C)]
struct Found {
    shown: ThalwegRecord,
    _headers: Vec<ThalwegHeader>,
    _record: Record,
}

impl Found {
    fn new(offset: u64, record: Record) -> Found {
        let mut headers = Vec::new();
        let shown = ThalwegRecord::of(row_of(Offset(offset), &record), &mut headers);
        Found { shown, _headers: headers, _record: record }
    }
}

/// Gets the durable record at `offset`, which you free with `thalweg_record_free`. If it was trimmed,
/// compacted away or not written yet, the call stores null and returns `THALWEG_STATUS_END`.
#[unsafe(no_mangle)]
pub extern "C" fn thalweg_get(
    partition: Option<&ThalwegPartition>,
    offset: u64,
    record: Option<&mut MaybeUninit<*mut ThalwegRecord>>,
) -> Status {
    guard(|| {
        let out = required(record, "record")?.write(std::ptr::null_mut());
        let found = block_on(required(partition, "partition")?.0.get(Offset(offset)))?;
        let Some(record) = found else { return Ok(Status::End) };
        *out = Box::into_raw(Box::new(Found::new(offset, record))).cast();
        Ok(Status::Ok)
    })
}

/// Frees a record from `thalweg_get`. Null is ignored.
///
/// # Safety
/// `record` is null, or came from `thalweg_get`.
#[unsafe(no_mangle)]
pub unsafe extern "C" fn thalweg_record_free(record: *mut ThalwegRecord) {
    // SAFETY: it points to the start of the box that `thalweg_get` has made.
    free((!record.is_null()).then(|| unsafe { Box::from_raw(record.cast::<Found>()) }));
}

/// Creates a reader of the last `count` durable records, oldest first; fewer if the partition has no more. It
/// reads them all into memory before it returns.
#[unsafe(no_mangle)]
pub extern "C" fn thalweg_last(
    partition: Option<&ThalwegPartition>,
    count: usize,
    reader: Option<&mut MaybeUninit<*mut ThalwegReader>>,
) -> Status {
    create(reader, || {
        let records = block_on(required(partition, "partition")?.0.last(count))?;
        Ok(ThalwegReader::new(RecordStream::of_records(records)))
    })
}
