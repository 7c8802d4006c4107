//! A record that borrows its fields, and the one encoder of those fields.

use crate::record::given::{Header, Record};
use crate::wire::{Writer, optional_len, uvarint_len};

/// A header's name and value.
type BorrowedHeader<'a> = (&'a [u8], Option<&'a [u8]>);

/// A record for an [`Appender`](crate::appender::Appender). Unlike a [`Record`], it allocates nothing.
///
/// ```
/// use thalweg::appender::BorrowedRecord;
/// let headers = [(&b"venue"[..], Some(&b"XPAR"[..]))];
/// let record = BorrowedRecord::new(b"101.25").with_key(b"ACME").with_headers(&headers);
/// assert_eq!(record.key, Some(&b"ACME"[..]));
/// ```
#[derive(Clone, Copy, Debug, Default)]
pub struct BorrowedRecord<'a> {
    /// The key, for compaction and for the reader's use.
    pub key: Option<&'a [u8]>,
    /// The value. In a compacted partition, a record with a key and no value deletes that key.
    pub value: Option<&'a [u8]>,
    /// Milliseconds since the Unix epoch. If `None`, the time of the record's commit is used.
    pub timestamp_ms: Option<i64>,
    /// At most one of these has headers.
    headers: (&'a [BorrowedHeader<'a>], &'a [Header]),
}

impl<'a> BorrowedRecord<'a> {
    /// A record with a value.
    #[inline]
    pub fn new(value: &'a (impl AsRef<[u8]> + ?Sized)) -> Self {
        BorrowedRecord { value: Some(value.as_ref()), ..BorrowedRecord::default() }
    }

    /// The same record with a key.
    #[inline]
    #[must_use]
    pub fn with_key(self, key: &'a (impl AsRef<[u8]> + ?Sized)) -> Self {
        BorrowedRecord { key: Some(key.as_ref()), ..self }
    }

    /// The same record with these headers, each a name and an optional value.
    #[inline]
    #[must_use]
    pub fn with_headers(self, headers: &'a [(&'a [u8], Option<&'a [u8]>)]) -> Self {
        BorrowedRecord { headers: (headers, &[]), ..self }
    }

    /// The same record with a timestamp, ms since the Unix epoch.
    #[inline]
    #[must_use]
    pub fn at_ms(self, timestamp_ms: i64) -> Self {
        BorrowedRecord { timestamp_ms: Some(timestamp_ms), ..self }
    }

    fn headers(&self) -> impl Iterator<Item = BorrowedHeader<'a>> {
        let owned = self.headers.1.iter().map(|header| (&header.name[..], header.value.as_deref()));
        self.headers.0.iter().copied().chain(owned)
    }

    #[inline]
    fn header_count(&self) -> u64 {
        (self.headers.0.len() + self.headers.1.len()) as u64
    }

    #[inline]
    pub(super) fn headers_len(&self) -> usize {
        let each = |(name, value): BorrowedHeader<'_>| {
            uvarint_len(name.len() as u64) + name.len() + optional_len(value)
        };
        match self.header_count() {
            0 => 1,
            count => uvarint_len(count) + self.headers().map(each).sum::<usize>(),
        }
    }

    #[inline]
    pub(super) fn write_headers(&self, out: &mut Writer<'_>) {
        out.uvarint(self.header_count());
        if self.header_count() > 0 {
            self.headers().for_each(|(name, value)| {
                out.uvarint(name.len() as u64);
                out.put(name);
                out.optional(value);
            });
        }
    }
}

/// A record's timestamp, and its stored fields from the key on. Its batch decides what precedes them.
pub(crate) trait Encode {
    fn timestamp_ms(&self) -> Option<i64>;
    fn fields_len(&self) -> usize;
    fn write_fields(&self, out: &mut Writer<'_>);
}

impl Encode for BorrowedRecord<'_> {
    #[inline]
    fn timestamp_ms(&self) -> Option<i64> {
        self.timestamp_ms
    }

    #[inline]
    fn fields_len(&self) -> usize {
        optional_len(self.key) + optional_len(self.value) + self.headers_len()
    }

    #[inline]
    fn write_fields(&self, out: &mut Writer<'_>) {
        out.optional(self.key);
        out.optional(self.value);
        self.write_headers(out);
    }
}

impl<'a> From<&'a Record> for BorrowedRecord<'a> {
    #[inline]
    fn from(record: &'a Record) -> Self {
        BorrowedRecord {
            key: record.key.as_deref(),
            value: record.value.as_deref(),
            timestamp_ms: record.timestamp_ms,
            headers: (&[], &record.headers),
        }
    }
}

impl<'a, T: AsRef<[u8]> + ?Sized> From<&'a T> for BorrowedRecord<'a> {
    #[inline]
    fn from(value: &'a T) -> Self {
        BorrowedRecord::new(value)
    }
}
