//! The records inside a batch, as they lie there.

use std::borrow::Cow;
use std::io;
use std::ops::RangeInclusive;

use kafka_protocol::ResponseError;
use thalweg::internal::memory::Memory;

use crate::batch::compression::{Compression, DecompressError};
use crate::batch::header::{BatchError, BatchHeader, HEADER_BYTES};

/// Most bytes that the records of one compressed batch may have when decompressed: a value of 64 MiB with its
/// key and headers. It bounds the memory and time that one batch can cost.
pub const RECORDS_BYTES_MAX: usize = 65 << 20;

/// [`RECORDS_BYTES_MAX`] for new batches, in a process with this memory limit.
pub(crate) fn records_bytes_max(limit: Memory) -> usize {
    limit.share(16, 8 << 20, RECORDS_BYTES_MAX as u64) as usize
}

/// As [`records_bytes_max`], but no less than the batches that a topic takes uncompressed.
pub(super) fn topic_records_bytes_max(limit: Memory, batch_bytes_max: u32) -> usize {
    records_bytes_max(limit).max(RECORDS_BYTES_MAX.min(batch_bytes_max as usize))
}

/// A record has seven fields, none of them below a byte.
pub(super) const RECORD_BYTES_MIN: usize = 7;

/// Why the records of a batch can't be read.
#[derive(Debug, thiserror::Error)]
pub enum RecordsError {
    /// It is no batch.
    #[error(transparent)]
    Batch(#[from] BatchError),
    /// They can't be decompressed.
    #[error(transparent)]
    Decompress(#[from] DecompressError),
    /// One is cut, or states what can't be.
    #[error("record {index} of the batch, at byte {at} of {len}, is malformed")]
    Malformed {
        /// Its place among the records, from 0.
        index: i32,
        /// Its first byte, behind the header and decompressed.
        at: usize,
        /// Bytes of all records.
        len: usize,
    },
    /// What is left of them can't be compressed.
    #[error("cannot compress the records as {codec:?}: {source}")]
    Compress {
        /// What they were compressed with.
        codec: Compression,
        /// What it says.
        source: io::Error,
    },
    /// Something follows the last.
    #[error("{0} B of trailing data after the last record of the batch")]
    Rest(usize),
}

impl RecordsError {
    /// How a producer hears of it. Its bytes came as it sent them, so that to send them again won't help.
    #[must_use]
    pub fn code(&self) -> ResponseError {
        ResponseError::InvalidRecord
    }
}

/// The records of one batch, decompressed.
#[derive(Debug)]
pub struct Records<'a> {
    header: BatchHeader,
    body: Cow<'a, [u8]>,
}

impl<'a> Records<'a> {
    /// Opens a batch. Its checksum is not looked at.
    ///
    /// # Errors
    /// [`RecordsError::Batch`] or [`RecordsError::Decompress`].
    pub fn open(bytes: &'a [u8]) -> Result<Records<'a>, RecordsError> {
        Records::open_within(bytes, RECORDS_BYTES_MAX.max(bytes.len()))
    }

    /// As [`open`](Self::open), with another limit on the decompressed records.
    ///
    /// # Errors
    /// As there.
    pub(crate) fn open_within(bytes: &'a [u8], bytes_max: usize) -> Result<Records<'a>, RecordsError> {
        let header = BatchHeader::read(bytes)?;
        let codec = header.compression()?;
        let body = codec.decompress(&bytes[HEADER_BYTES..], bytes_max)?;
        Ok(Records { header, body })
    }

    /// The batch's header.
    #[must_use]
    pub fn header(&self) -> &BatchHeader {
        &self.header
    }

    /// The records in their order. Ends with the first that is malformed.
    #[must_use]
    pub fn iter(&self) -> RecordsIter<'_> {
        let offset_deltas = 0..=self.header.last_offset_delta;
        RecordsIter { header: &self.header, body: &self.body, rest: &self.body, index: 0, offset_deltas }
    }

    /// As [`iter`](Self::iter), but accepts any offset delta: Kafka renumbers what producers get wrong.
    pub(super) fn iter_produced(&self) -> RecordsIter<'_> {
        RecordsIter { offset_deltas: i32::MIN..=i32::MAX, ..self.iter() }
    }

    /// The decompressed records.
    pub(super) fn body(&self) -> &[u8] {
        &self.body
    }
}

/// A record as it lies in its batch.
///
/// | field              | encoding                                         |
/// |--------------------|--------------------------------------------------|
/// | length             | varint; bytes that follow                        |
/// | attributes         | 1 B, not used                                    |
/// | timestamp delta    | varlong, ms from the batch's base                |
/// | offset delta       | varint                                           |
/// | key                | varint, -1 for none; bytes                       |
/// | value              | as the key                                       |
/// | headers            | varint; for each a name, and a value as the key  |
///
/// All varints are zigzag. Source: KIP-82, KIP-98.
#[derive(Clone, Copy, Debug)]
pub struct RecordRef<'a> {
    /// Its offset, from the batch's base.
    pub offset_delta: i32,
    /// Its timestamp, ms since the Unix epoch; with log append time the batch's.
    pub timestamp_ms: i64,
    /// Its key, if it has one.
    pub key: Option<&'a [u8]>,
    /// Its value. None is a tombstone: it deletes its key from a compacted topic.
    pub value: Option<&'a [u8]>,
    /// All of it, with the length.
    pub(super) encoded: &'a [u8],
    header_count: u32,
    headers: &'a [u8],
}

impl<'a> RecordRef<'a> {
    /// Names and values of its headers, in order. A name may be there more than once.
    pub fn headers(&self) -> impl Iterator<Item = (&'a [u8], Option<&'a [u8]>)> + use<'a> {
        let mut rest = self.headers;
        // They were read once, when the record was.
        (0..self.header_count).map_while(move |_| take_header(&mut rest))
    }

    /// Appends the record to `out` with another offset delta.
    pub(super) fn write_renumbered(&self, offset_delta: i32, out: &mut Vec<u8>) {
        // These fields were read once, when the record was.
        let mut rest = self.encoded;
        take_varint(&mut rest);
        let fields = rest;
        rest = &rest[1..];
        take_varlong(&mut rest, 64);
        let mut before = fields[..fields.len() - rest.len()].to_vec();
        take_varint(&mut rest);
        put_varint(&mut before, offset_delta);
        put_varint(out, (before.len() + rest.len()) as i32);
        out.extend_from_slice(&before);
        out.extend_from_slice(rest);
    }
}

/// Goes through the records of a batch.
#[derive(Clone, Debug)]
pub struct RecordsIter<'a> {
    header: &'a BatchHeader,
    body: &'a [u8],
    rest: &'a [u8],
    index: i32,
    offset_deltas: RangeInclusive<i32>,
}

impl<'a> Iterator for RecordsIter<'a> {
    type Item = Result<RecordRef<'a>, RecordsError>;

    fn next(&mut self) -> Option<Self::Item> {
        if self.index >= self.header.count {
            let rest = std::mem::take(&mut self.rest).len();
            return (rest > 0).then_some(Err(RecordsError::Rest(rest)));
        }
        let (index, at, len) = (self.index, self.body.len() - self.rest.len(), self.body.len());
        let record = take_record(&mut self.rest, self.header);
        let Some(record) = record.filter(|record| self.offset_deltas.contains(&record.offset_delta)) else {
            (self.index, self.rest) = (self.header.count, &[]);
            return Some(Err(RecordsError::Malformed { index, at, len }));
        };
        self.index += 1;
        Some(Ok(record))
    }
}

fn take_record<'a>(rest: &mut &'a [u8], batch: &BatchHeader) -> Option<RecordRef<'a>> {
    let start = *rest;
    let len = usize::try_from(take_varint(rest)?).ok()?;
    let mut record = rest.split_off(..len)?;
    let encoded = &start[..start.len() - rest.len()];
    record.split_off_first()?;
    let timestamp_delta_ms = take_varlong(&mut record, 64)?;
    let offset_delta = take_varint(&mut record)?;
    let key = take_bytes(&mut record)?;
    let value = take_bytes(&mut record)?;
    let header_count = u32::try_from(take_varint(&mut record)?).ok()?;
    let headers = record;
    for _ in 0..header_count {
        take_header(&mut record)?;
    }
    let timestamp_ms = if batch.has_append_time() {
        batch.max_timestamp_ms
    } else {
        batch.base_timestamp_ms.checked_add(timestamp_delta_ms)?
    };
    record.is_empty().then_some(RecordRef {
        offset_delta,
        timestamp_ms,
        key,
        value,
        encoded,
        header_count,
        headers,
    })
}

fn take_header<'a>(rest: &mut &'a [u8]) -> Option<(&'a [u8], Option<&'a [u8]>)> {
    Some((take_bytes(rest)??, take_bytes(rest)?))
}

/// Bytes behind their length; inside none if that is -1.
fn take_bytes<'a>(rest: &mut &'a [u8]) -> Option<Option<&'a [u8]>> {
    match take_varint(rest)? {
        -1 => Some(None),
        len => rest.split_off(..usize::try_from(len).ok()?).map(Some),
    }
}

/// A zigzag number of up to 5 bytes: the Java client reads no more.
fn take_varint(rest: &mut &[u8]) -> Option<i32> {
    i32::try_from(take_varlong(rest, 32)?).ok()
}

pub(super) fn put_varint(out: &mut Vec<u8>, value: i32) {
    put_varlong(out, value.into());
}

pub(super) fn put_varlong(out: &mut Vec<u8>, value: i64) {
    let mut left = (value << 1 ^ value >> 63).cast_unsigned();
    while left >= 0x80 {
        out.push(left as u8 | 0x80);
        left >>= 7;
    }
    out.push(left as u8);
}

/// A zigzag number in as many bytes as `bits` need at most, 7 bits in each, lowest first.
fn take_varlong(rest: &mut &[u8], bits: u32) -> Option<i64> {
    let mut value = 0u64;
    for shift in (0..bits).step_by(7) {
        let byte = *rest.split_off_first()?;
        value |= u64::from(byte & 0x7f) << shift;
        if byte & 0x80 == 0 {
            return Some((value >> 1).cast_signed() ^ -(value & 1).cast_signed());
        }
    }
    None
}

/// Whether two batches have the same keys, values and headers. A retry may have new timestamps.
pub(crate) fn same_contents(one: &[u8], other: &[u8]) -> bool {
    let (Ok(one), Ok(other)) = (Records::open(one), Records::open(other)) else { return false };
    let ones = one.iter().flatten().map(|it| (it.key, it.value, it.headers));
    ones.eq(other.iter().flatten().map(|it| (it.key, it.value, it.headers)))
}

/// The offset delta and time of the first record from `offset_delta_min` on that has this time or a later
/// one. Records without a timestamp count as `arrival_ms`. The header's largest timestamp is not trusted:
/// some producers leave it unset.
pub(crate) fn find_by_time(
    bytes: &[u8],
    wanted_ms: i64,
    offset_delta_min: i64,
    arrival_ms: i64,
) -> Result<Option<(i32, i64)>, RecordsError> {
    for record in Records::open(bytes)?.iter() {
        let record = record?;
        let timestamp_ms = if record.timestamp_ms < 0 { arrival_ms } else { record.timestamp_ms };
        if timestamp_ms >= wanted_ms && i64::from(record.offset_delta) >= offset_delta_min {
            return Ok(Some((record.offset_delta, timestamp_ms)));
        }
    }
    Ok(None)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_topic_raises_what_a_batch_may_decompress_to_under_a_memory_limit() {
        let most = |batch_bytes_max| topic_records_bytes_max(Memory(256 << 20), batch_bytes_max);
        assert_eq!([1 << 20, 40 << 20, u32::MAX].map(most), [16 << 20, 40 << 20, RECORDS_BYTES_MAX]);
    }
}
