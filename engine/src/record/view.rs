//! Zero-copy views of batches and records, which reads return.

use bytes::Bytes;
use thalweg_io::{AlignedBuf, View};

use crate::ids::Offset;
use crate::record::batch::{BATCH_HEADER_BYTES, BatchHeader, BatchKind, check_batch};
use crate::record::body::{RecordRef, RecordRefs};
use crate::wire::Malformed;

/// A checked batch, in the tail cache or in a buffer read from disk. Cloning copies no bytes.
///
/// A view into the tail cache keeps its chunk from being reused: hold it while you read it, and copy what you
/// want to keep.
#[derive(Clone, Debug)]
pub struct BatchView {
    header: BatchHeader,
    bytes: View,
    /// `records` skips the records below this offset.
    start: Offset,
}

impl BatchView {
    /// Wraps bytes whose checksum has already been verified.
    pub(crate) fn checked(header: BatchHeader, bytes: View) -> BatchView {
        debug_assert_eq!(bytes.len(), header.len as usize);
        BatchView { header, bytes, start: Offset(0) }
    }

    /// Wraps a batch in the tail cache, which was checked when written. `None` if its header is corrupt.
    pub(crate) fn of_cached(bytes: View) -> Option<BatchView> {
        Some(BatchView::checked(BatchHeader::read(&bytes).ok()?, bytes))
    }

    /// Copies and verifies a batch (header and body) that was stored outside the log.
    ///
    /// # Errors
    /// [`Malformed`] if `bytes` is not exactly one intact batch.
    pub fn read(bytes: &[u8]) -> Result<BatchView, Malformed> {
        let header = check_batch(bytes)?;
        if bytes.len() != header.len as usize {
            return Err(Malformed::Impossible { field: "bytes after the batch", value: bytes.len() as u64 });
        }
        Ok(BatchView::checked(header, View::of(AlignedBuf::padded(bytes), bytes.len())))
    }

    /// Shows only the records from `start` on.
    pub(crate) fn starting_at(mut self, start: Offset) -> BatchView {
        self.start = start;
        self
    }

    /// As [`starting_at`](Self::starting_at). If the log and not the program has chosen `start`, an opaque
    /// batch that a trim has cut is still shown, because a part of it is kept.
    pub(crate) fn for_reader(self, start: Offset, is_placed_by_log: bool) -> BatchView {
        let is_whole = is_placed_by_log && self.is_opaque();
        self.starting_at(if is_whole { Offset(0) } else { start })
    }

    /// The batch's header.
    #[must_use]
    pub fn header(&self) -> &BatchHeader {
        &self.header
    }

    /// Offset of the first record stored. A reader that starts in the middle of a batch gets the whole
    /// batch; its [`records`](Self::records) begin where the reader does.
    #[must_use]
    pub fn base_offset(&self) -> Offset {
        self.header.base_offset
    }

    /// The offset after the batch.
    #[must_use]
    pub fn end_offset(&self) -> Offset {
        self.header.end_offset()
    }

    /// Header and body as stored.
    #[must_use]
    pub fn bytes(&self) -> &[u8] {
        &self.bytes
    }

    /// The body: records, or the caller's own bytes.
    #[must_use]
    pub fn body(&self) -> &[u8] {
        &self.bytes[BATCH_HEADER_BYTES..]
    }

    /// The body as an owned value. Nothing is copied, so it keeps the same memory in use as the view.
    #[must_use]
    pub fn body_bytes(&self) -> Bytes {
        let len = self.bytes.len();
        Bytes::from_owner(Body(self.bytes.slice(BATCH_HEADER_BYTES..len)))
    }

    /// The memory that this view keeps allocated: its whole buffer, or its own part of the tail cache.
    pub(crate) fn allocation(&self) -> &[u8] {
        match &self.bytes {
            View::Cache(_) => &self.bytes,
            View::Buffer { buf, .. } => buf,
            View::Copy { bytes, .. } => bytes,
        }
    }

    /// Whether the body is the caller's own bytes.
    pub(crate) fn is_opaque(&self) -> bool {
        self.header.kind == BatchKind::Opaque
    }

    /// Whether this batch is an empty placeholder for offsets that another replica had compacted away.
    pub(crate) fn is_gap(&self) -> bool {
        self.header.kind == BatchKind::Records && self.header.record_count == 0
    }

    /// Whether the bytes are a part of the tail cache.
    #[must_use]
    pub fn is_cached(&self) -> bool {
        matches!(self.bytes, View::Cache(_))
    }

    /// The records, borrowed, from where the reader started. An opaque batch is one record at its first
    /// offset, whose value is the whole body. A reader that starts at a later offset has passed it.
    pub fn records(&self) -> impl Iterator<Item = Result<RecordView<'_>, Malformed>> {
        let opaque = (self.header.kind == BatchKind::Opaque).then(|| {
            Ok(RecordView {
                offset: self.header.base_offset,
                timestamp_ms: self.header.max_timestamp_ms,
                span: self.header.offset_span,
                record: None,
                body: self.body(),
            })
        });
        let (count, span) = match self.header.kind {
            BatchKind::Records => (self.header.record_count, self.header.offset_span),
            BatchKind::Opaque | BatchKind::Control => (0, 0),
        };
        let body = if count > 0 { self.body() } else { &[] };
        let records = RecordRefs::new(body, count, span).map(|record| {
            let record = record?;
            Ok(RecordView {
                offset: self.header.base_offset.plus(u64::from(record.offset_delta)),
                timestamp_ms: self.header.base_timestamp_ms.wrapping_add(record.timestamp_delta_ms),
                body: record.value.unwrap_or_default(),
                span: 1,
                record: Some(record),
            })
        });
        let shown = |record: &Result<RecordView<'_>, _>| {
            record.as_ref().map_or(true, |record| record.offset >= self.start)
        };
        opaque.into_iter().chain(records).filter(shown)
    }
}

/// A batch's body as the owner of its [`Bytes`].
struct Body(View);

impl AsRef<[u8]> for Body {
    fn as_ref(&self) -> &[u8] {
        &self.0
    }
}

/// A record in a batch, borrowed.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct RecordView<'a> {
    /// The record's offset in its partition.
    pub offset: Offset,
    /// Milliseconds since the Unix epoch.
    pub timestamp_ms: i64,
    /// The number of offsets that it takes.
    span: u32,
    record: Option<RecordRef<'a>>,
    body: &'a [u8],
}

impl<'a> RecordView<'a> {
    /// The offset after the record. An opaque batch may take more than one.
    #[must_use]
    pub fn end_offset(&self) -> Offset {
        self.offset.plus(self.span.into())
    }

    /// The key, if it has one.
    #[must_use]
    pub fn key(&self) -> Option<&'a [u8]> {
        self.record.as_ref().and_then(|record| record.key)
    }

    /// The value; none for a tombstone.
    #[must_use]
    pub fn value(&self) -> Option<&'a [u8]> {
        match &self.record {
            Some(record) => record.value,
            None => Some(self.body),
        }
    }

    /// Bytes of the record in its batch's body.
    pub(crate) fn encoded_len(&self) -> usize {
        self.record.as_ref().map_or(self.body.len(), |record| record.bytes.len())
    }

    /// The headers, in order.
    pub fn headers(&self) -> impl Iterator<Item = (&'a [u8], Option<&'a [u8]>)> + use<'a> {
        self.record.as_ref().map(RecordRef::headers).into_iter().flatten()
    }

    /// A copy that can be kept, or appended elsewhere.
    #[must_use]
    pub fn to_owned(&self) -> crate::record::Record {
        crate::record::Record {
            key: self.key().map(Bytes::copy_from_slice),
            value: self.value().map(Bytes::copy_from_slice),
            headers: self
                .headers()
                .map(|(name, value)| crate::record::Header {
                    name: Bytes::copy_from_slice(name),
                    value: value.map(Bytes::copy_from_slice),
                })
                .collect(),
            timestamp_ms: Some(self.timestamp_ms),
        }
    }
}
