//! Records as C sees them.

use std::ffi::c_void;

use thalweg::{Batch, Bytes, Header, Record};

use crate::pointers::{required, slice};
use crate::status::Failure;

/// Bytes. A null `data` means none, which differs from empty.
#[repr(C)]
#[derive(Clone, Copy)]
pub struct ThalwegBytes {
    pub data: *const c_void,
    pub len: usize,
}

/// A header of a record.
#[repr(C)]
pub struct ThalwegHeader {
    pub name: ThalwegBytes,
    pub value: ThalwegBytes,
}

/// A record. For an append, start with all zeros and set what you need.
#[repr(C)]
pub struct ThalwegRecord {
    pub key: ThalwegBytes,
    pub value: ThalwegBytes,
    pub headers: *const ThalwegHeader,
    pub header_count: usize,
    /// Milliseconds since the Unix epoch. An append takes 0 for the present time.
    pub timestamp_ms: i64,
    /// Set by a read, and ignored by an append.
    pub offset: u64,
}

impl ThalwegBytes {
    pub(crate) fn of(bytes: Option<&[u8]>) -> ThalwegBytes {
        let data = bytes.map_or(std::ptr::null(), |bytes| bytes.as_ptr().cast());
        ThalwegBytes { data, len: bytes.map_or(0, <[u8]>::len) }
    }

    /// # Safety
    /// `data` is null, or points to `len` bytes.
    unsafe fn copy(self) -> Result<Option<Bytes>, Failure> {
        // SAFETY: as the caller promises.
        Ok(unsafe { slice(self.data.cast::<u8>(), self.len) }?.map(Bytes::copy_from_slice))
    }
}

impl ThalwegRecord {
    /// Points into `record`, and into `headers`, which it fills.
    pub(crate) fn of(offset: u64, record: &Record, headers: &mut Vec<ThalwegHeader>) -> ThalwegRecord {
        headers.clear();
        headers.extend(record.headers.iter().map(|header| ThalwegHeader {
            name: ThalwegBytes::of(Some(&header.name)),
            value: ThalwegBytes::of(header.value.as_deref()),
        }));
        ThalwegRecord {
            key: ThalwegBytes::of(record.key.as_deref()),
            value: ThalwegBytes::of(record.value.as_deref()),
            headers: headers.as_ptr(),
            header_count: headers.len(),
            timestamp_ms: record.timestamp_ms.unwrap_or(0),
            offset,
        }
    }

    /// # Safety
    /// Each of its pointers is null, or points to as much as its length says.
    unsafe fn copy(&self) -> Result<Record, Failure> {
        let (mut headers, timestamp_ms) = (Vec::new(), Some(self.timestamp_ms).filter(|ms| *ms != 0));
        // SAFETY: as the caller promises.
        unsafe {
            for ThalwegHeader { name, value } in slice(self.headers, self.header_count)?.unwrap_or_default() {
                headers
                    .push(Header { name: required(name.copy()?, "a header's name")?, value: value.copy()? });
            }
            Ok(Record { key: self.key.copy()?, value: self.value.copy()?, headers, timestamp_ms })
        }
    }
}

/// # Safety
/// `records` is null, or points to `count` records whose pointers are valid.
pub(crate) unsafe fn copy_batch(records: *const ThalwegRecord, count: usize) -> Result<Batch, Failure> {
    // SAFETY: as the caller promises.
    unsafe {
        match required(slice(records, count)?, "records")? {
            [one] => Ok(Batch::One(one.copy()?)),
            many => Ok(Batch::Many(many.iter().map(|record| record.copy()).collect::<Result<_, _>>()?)),
        }
    }
}
