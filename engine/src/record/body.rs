//! Records inside a batch's body.
//!
//! ```text
//! record  := len:uvarint            bytes after this field
//!            offset_delta:uvarint   from the batch's base offset, growing
//!            timestamp_delta:zigzag from the batch's base timestamp, ms
//!            key:optional value:optional
//!            headers:uvarint (name:prefixed value:optional)*
//! prefixed := len:uvarint bytes
//! optional := 0 | (len + 1):uvarint bytes
//! ```

use crate::record::batch::BATCH_HEADER_BYTES;
use crate::record::borrowed::{BorrowedRecord, Encode};
use crate::record::given::Record;
use crate::wire::{Fields, Malformed, Writer, push_uvarint, uvarint_len, zigzag};

/// A record inside a batch, borrowed from its bytes.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct RecordRef<'a> {
    /// The offset, relative to the batch's base offset.
    pub offset_delta: u32,
    /// The timestamp, relative to the batch's base timestamp, ms.
    pub timestamp_delta_ms: i64,
    /// The key, if it has one.
    pub key: Option<&'a [u8]>,
    /// The value. `None` marks the key as deleted.
    pub value: Option<&'a [u8]>,
    /// The encoded headers, which have been checked.
    pub(super) headers: &'a [u8],
    /// The record's bytes in the body, its length included.
    pub bytes: &'a [u8],
}

impl<'a> RecordRef<'a> {
    /// The headers, in the order given. A name may occur more than once.
    pub fn headers(&self) -> impl Iterator<Item = (&'a [u8], Option<&'a [u8]>)> + use<'a> {
        decode_headers(self.headers)
    }

    /// Appends the record to a body whose base offset is later by `shift`. None if it lies before that.
    pub(super) fn push_shifted(&self, body: &mut Vec<u8>, shift: u32) -> Option<()> {
        let offset_delta = u64::from(self.offset_delta.checked_sub(shift)?);
        let mut fields = Fields::new(self.bytes);
        fields.uvarint("record len").and(fields.uvarint("record offset_delta")).expect("it was decoded");
        let rest = &self.bytes[fields.position()..];
        push_uvarint(body, (uvarint_len(offset_delta) + rest.len()) as u64);
        push_uvarint(body, offset_delta);
        body.extend_from_slice(rest);
        Some(())
    }
}

/// Reads what [`RecordRef`] has in `headers`.
#[inline]
pub(super) fn decode_headers(encoded: &[u8]) -> impl Iterator<Item = (&[u8], Option<&[u8]>)> {
    let mut fields = Fields::new(encoded);
    std::iter::from_fn(move || {
        if fields.remaining() == 0 {
            return None;
        }
        Some((fields.prefixed("header name").ok()?, fields.optional("header value").ok()?))
    })
}

/// The records of a body, in offset order.
#[derive(Clone, Debug)]
pub struct RecordRefs<'a> {
    body: &'a [u8],
    left: u32,
    span: u32,
    next_delta: u64,
}

impl<'a> RecordRefs<'a> {
    /// Reads `count` records that cover `span` offsets from `body`.
    #[must_use]
    pub fn new(body: &'a [u8], count: u32, span: u32) -> RecordRefs<'a> {
        RecordRefs { body, left: count, span, next_delta: 0 }
    }

    /// Skips the leading records for whose offset delta and timestamp delta `is_skipped` holds. It steps over
    /// them by their length, and stops at a malformed one, which the iterator then reports.
    pub(crate) fn skip_leading(&mut self, is_skipped: impl Fn(u64, i64) -> bool) {
        while self.left > 0
            && let Ok((len, offset_delta, timestamp_delta_ms)) = self.peek()
            && (self.next_delta..self.span.into()).contains(&offset_delta)
            && is_skipped(offset_delta, timestamp_delta_ms)
        {
            (self.body, self.left, self.next_delta) = (&self.body[len..], self.left - 1, offset_delta + 1);
        }
    }

    /// The next record's encoded length, offset delta and timestamp delta.
    fn peek(&self) -> Result<(usize, u64, i64), Malformed> {
        let mut outer = Fields::new(self.body);
        let mut fields = Fields::new(outer.prefixed("record")?);
        let offset_delta = fields.uvarint("record offset_delta")?;
        Ok((outer.position(), offset_delta, fields.ivarint("record timestamp_delta")?))
    }

    #[inline(always)]
    fn read(&mut self) -> Result<RecordRef<'a>, Malformed> {
        let mut outer = Fields::new(self.body);
        let inside = outer.prefixed("record")?;
        let bytes = &self.body[..outer.position()];
        let mut fields = Fields::new(inside);
        let offset_delta = fields.uvarint("record offset_delta")?;
        if offset_delta < self.next_delta || offset_delta >= u64::from(self.span) {
            return Err(Malformed::Impossible { field: "record offset_delta", value: offset_delta });
        }
        let timestamp_delta_ms = fields.ivarint("record timestamp_delta")?;
        let (key, value, headers) = read_fields(&inside[fields.position()..])?;
        self.next_delta = offset_delta + 1;
        self.body = &self.body[bytes.len()..];
        Ok(RecordRef { offset_delta: offset_delta as u32, timestamp_delta_ms, key, value, headers, bytes })
    }
}

/// A record's key, its value and its encoded headers.
type RecordFields<'a> = (Option<&'a [u8]>, Option<&'a [u8]>, &'a [u8]);

/// Reads and checks the rest of a record, from its key on.
#[inline(always)]
pub(super) fn read_fields(bytes: &[u8]) -> Result<RecordFields<'_>, Malformed> {
    let mut fields = Fields::new(bytes);
    let key = fields.optional("record key")?;
    let value = fields.optional("record value")?;
    let header_count = fields.uvarint("record header count")?;
    let headers = &bytes[fields.position()..];
    for _ in 0..header_count {
        fields.prefixed("header name")?;
        fields.optional("header value")?;
    }
    if fields.remaining() > 0 {
        return Err(Malformed::Impossible { field: "record len", value: bytes.len() as u64 });
    }
    Ok((key, value, headers))
}

impl<'a> Iterator for RecordRefs<'a> {
    type Item = Result<RecordRef<'a>, Malformed>;

    #[inline(always)]
    fn next(&mut self) -> Option<Self::Item> {
        if self.left == 0 {
            if !self.body.is_empty() {
                let value = self.body.len() as u64;
                self.body = &[];
                return Some(Err(Malformed::Impossible { field: "bytes after the last record", value }));
            }
            return None;
        }
        self.left -= 1;
        Some(self.read().inspect_err(|_| (self.left, self.body) = (0, &[])))
    }
}

/// The length (5), the offset delta (5) and the timestamp delta (10) of a record at their longest.
pub(super) const RECORD_OVERHEAD: usize = 20;
/// A batch's header, and its padding to the next multiple of 8.
pub(super) const BATCH_OVERHEAD: usize = BATCH_HEADER_BYTES + 8;

/// The most bytes `record` can take in a body, whatever its offset and timestamp.
#[must_use]
pub fn encoded_len_max(record: &Record) -> usize {
    RECORD_OVERHEAD + BorrowedRecord::from(record).fields_len()
}

/// Writes `record` at the front of `out`, and returns its encoded length. `out` must hold [`encoded_len_max`]
/// bytes.
pub fn write_record(out: &mut [u8], record: &Record, offset_delta: u32, timestamp_delta_ms: i64) -> usize {
    write_encoded(out, &BorrowedRecord::from(record), offset_delta, timestamp_delta_ms)
}

/// As [`write_record`], for a record in any form.
#[inline]
pub(crate) fn write_encoded(
    out: &mut [u8],
    record: &impl Encode,
    offset_delta: u32,
    timestamp_delta_ms: i64,
) -> usize {
    let timestamp = zigzag(timestamp_delta_ms);
    let len = uvarint_len(u64::from(offset_delta)) + uvarint_len(timestamp) + record.fields_len();
    let mut out = Writer::new(out);
    out.uvarint(len as u64);
    out.uvarint(u64::from(offset_delta));
    out.uvarint(timestamp);
    record.write_fields(&mut out);
    out.position()
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::record::Header;
    use proptest::prelude::*;

    fn records() -> impl Strategy<Value = Vec<(Record, i64)>> {
        let bytes = || proptest::option::of(proptest::collection::vec(any::<u8>(), 0..40));
        let header = (proptest::collection::vec(any::<u8>(), 0..9), bytes());
        let record = (bytes(), bytes(), proptest::collection::vec(header, 0..4), any::<i64>());
        proptest::collection::vec(record, 1..20).prop_map(|records| {
            let make = |(key, value, headers, ts): (Option<Vec<u8>>, Option<Vec<u8>>, Vec<_>, i64)| {
                let headers = headers
                    .into_iter()
                    .map(|(name, value): (Vec<u8>, Option<Vec<u8>>)| Header {
                        name: name.into(),
                        value: value.map(Into::into),
                    })
                    .collect();
                let record = Record {
                    key: key.map(Into::into),
                    value: value.map(Into::into),
                    headers,
                    timestamp_ms: None,
                };
                (record, ts)
            };
            records.into_iter().map(make).collect()
        })
    }

    proptest! {
        #[test]
        fn records_come_back_as_written(records in records()) {
            let mut body = Vec::new();
            for (delta, (record, ts)) in records.iter().enumerate() {
                let mut out = vec![0; encoded_len_max(record)];
                let len = write_record(&mut out, record, delta as u32, *ts);
                body.extend_from_slice(&out[..len]);
            }
            let count = records.len() as u32;
            let back: Vec<_> = RecordRefs::new(&body, count, count).collect::<Result<_, _>>().unwrap();
            prop_assert_eq!(back.len(), records.len());
            for (got, (want, ts)) in back.iter().zip(&records) {
                prop_assert_eq!(got.key, want.key.as_deref());
                prop_assert_eq!(got.value, want.value.as_deref());
                prop_assert_eq!(got.timestamp_delta_ms, *ts);
                let headers: Vec<_> = got.headers().collect();
                let want: Vec<_> =
                    want.headers.iter().map(|h| (&h.name[..], h.value.as_deref())).collect();
                prop_assert_eq!(headers, want);
            }
        }

        #[test]
        fn any_bytes_are_read_without_panic(body in proptest::collection::vec(any::<u8>(), 0..200)) {
            let mut records = RecordRefs::new(&body, 50, 50);
            let _ = records.clone().count();
            records.skip_leading(|_, _| true);
            let _ = records.count();
        }
    }
}
