//! Records as C sees them.

use std::ffi::c_void;

use thalweg::appender::BorrowedRecord;
use thalweg::{Batch, Bytes, Header, Record};

use crate::columns::{self, Row};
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

/// Names and values, as a [`BorrowedRecord`] takes them.
pub(crate) type BorrowedHeaders<'a> = Vec<(&'a [u8], Option<&'a [u8]>)>;

impl ThalwegBytes {
    pub(crate) fn of(bytes: Option<&[u8]>) -> ThalwegBytes {
        let data = bytes.map_or(std::ptr::null(), |bytes| bytes.as_ptr().cast());
        ThalwegBytes { data, len: bytes.map_or(0, <[u8]>::len) }
    }

    /// # Safety
    /// `data` is null, or points to `len` bytes that stay valid while the result is used.
    #[inline]
    unsafe fn borrow<'a>(self) -> Result<Option<&'a [u8]>, Failure> {
        // SAFETY: as the caller promises.
        unsafe { slice(self.data.cast(), self.len) }
    }

    /// # Safety
    /// `data` is null, or points to `len` bytes.
    unsafe fn copy(self) -> Result<Option<Bytes>, Failure> {
        // SAFETY: as the caller promises.
        Ok(unsafe { self.borrow() }?.map(Bytes::copy_from_slice))
    }
}

impl ThalwegRecord {
    /// Points to the bytes of `row`, and into `headers`, which it fills.
    pub(crate) fn of<'a>(
        row: Row<'a, impl IntoIterator<Item = columns::Header<'a>>>,
        headers: &mut Vec<ThalwegHeader>,
    ) -> ThalwegRecord {
        let (offset, timestamp_ms, key, value, given) = row;
        headers.clear();
        headers.extend(given.into_iter().map(|(name, value)| ThalwegHeader {
            name: ThalwegBytes::of(Some(name)),
            value: ThalwegBytes::of(value),
        }));
        ThalwegRecord {
            key: ThalwegBytes::of(key),
            value: ThalwegBytes::of(value),
            headers: headers.as_ptr(),
            header_count: headers.len(),
            timestamp_ms,
            offset: offset.cast_unsigned(),
        }
    }

    #[inline]
    fn given_timestamp_ms(&self) -> Option<i64> {
        Some(self.timestamp_ms).filter(|ms| *ms != 0)
    }

    /// Copies no bytes. It fills `headers`, and so allocates only if that lacks the capacity.
    ///
    /// # Safety
    /// Each of its pointers is null, or points to as much as its length says while the result is used.
    #[inline(always)]
    pub(crate) unsafe fn borrow<'a>(
        &self,
        headers: &'a mut BorrowedHeaders<'static>,
    ) -> Result<BorrowedRecord<'a>, Failure> {
        headers.clear();
        // SAFETY: as the caller promises.
        unsafe {
            for ThalwegHeader { name, value } in slice(self.headers, self.header_count)?.unwrap_or_default() {
                headers.push((required(name.borrow()?, "a header's name")?, value.borrow()?));
            }
            let mut record = BorrowedRecord::default().with_headers(headers);
            (record.key, record.value) = (self.key.borrow()?, self.value.borrow()?);
            record.timestamp_ms = self.given_timestamp_ms();
            Ok(record)
        }
    }

    /// # Safety
    /// Each of its pointers is null, or points to as much as its length says.
    unsafe fn copy(&self) -> Result<Record, Failure> {
        let (mut headers, timestamp_ms) = (Vec::new(), self.given_timestamp_ms());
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
