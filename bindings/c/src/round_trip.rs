//! Lets the benchmarks, which have no `unsafe`, append as a C program does.

use std::ffi::CStr;

use thalweg::Partition;

use crate::append::thalweg_append;
use crate::handles::PartitionHandle;
use crate::last_error::thalweg_error_message;
use crate::log::ThalwegPartition;
use crate::record::{ThalwegBytes, ThalwegRecord};
use crate::status::Status;

/// Appends one value with `thalweg_append`.
///
/// # Errors
/// The call's message.
pub fn append(partition: &Partition, value: &[u8]) -> Result<(), String> {
    let (key, value) = (ThalwegBytes::of(None), ThalwegBytes::of(Some(value)));
    let partition = ThalwegPartition(PartitionHandle::Writer(partition.clone()));
    let headers = std::ptr::null();
    let record = ThalwegRecord { key, value, headers, header_count: 0, timestamp_ms: 0, offset: 0 };
    // SAFETY: the record and its value outlive the call, and the message is a C string until the next one.
    unsafe {
        match thalweg_append(Some(&partition), &raw const record, 1, None) {
            Status::Ok => Ok(()),
            _ => Err(CStr::from_ptr(thalweg_error_message()).to_string_lossy().into_owned()),
        }
    }
}
