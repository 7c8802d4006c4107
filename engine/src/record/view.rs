//! Zero-copy views of batches and records, which reads return.

use std::ops::Range;

use bytes::Bytes;
use thalweg_io::{AlignedBuf, View};

use crate::ids::Offset;
use crate::record::batch::{BATCH_HEADER_BYTES, BatchHeader, BatchKind, Codec, check_batch};
use crate::record::body::{RecordRefs, decode_headers};
use crate::wire::Malformed;

/// A checked batch, in the tail cache or in a buffer read from disk. Cloning copies no bytes.
///
/// A view into the tail cache keeps its chunk from being reused: hold it while you read it, and copy what you
/// want to keep.
///
/// ```
/// # use thalweg::*;
/// # let engine = Engine::open_in_memory(Config::small("unused"))?;
/// # let orders = engine.create("orders", Default::default())?;
/// orders.append_blocking([Record::new("buy 5"), Record::new("sell 2")])?;
/// let batch = orders.read(ReadFrom::Earliest).next().unwrap()?;
/// assert_eq!((batch.base_offset(), batch.records().count()), (Offset(0), 2));
/// # Ok::<(), Box<dyn std::error::Error>>(())
/// ```
#[derive(Clone, Debug)]
pub struct BatchView {
    header: BatchHeader,
    bytes: View,
    /// `records` skips the records below this offset.
    start: Offset,
    /// `records` ends before this offset.
    end: Offset,
    /// `records` skips the records whose timestamps lie outside these bounds, which are inclusive.
    times: (i64, i64),
    /// The codec of the unit that it was stored in.
    codec: Option<Codec>,
}

impl BatchView {
    /// Wraps bytes whose checksum has already been verified.
    pub(crate) fn checked(header: BatchHeader, bytes: View) -> BatchView {
        debug_assert_eq!(bytes.len(), header.len as usize);
        debug_assert!(!header.is_unit(), "readers get the batches of a unit");
        let times = (i64::MIN, i64::MAX);
        BatchView { header, bytes, start: Offset(0), end: Offset(u64::MAX), times, codec: None }
    }

    pub(super) fn unpacked_from(self, codec: Codec) -> BatchView {
        BatchView { codec: Some(codec), ..self }
    }

    /// Wraps a plain batch in the tail cache, which was checked when written. `None` if it is not one.
    pub(crate) fn of_cached(bytes: View) -> Option<BatchView> {
        Some(BatchView::checked(BatchHeader::read(&bytes).ok().filter(|it| !it.is_unit())?, bytes))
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
        if header.is_unit() {
            return Err(Malformed::Impossible { field: "batch kind", value: bytes[48].into() });
        }
        Ok(BatchView::checked(header, View::of(AlignedBuf::padded(bytes), bytes.len())))
    }

    /// Shows only the records from `start` on.
    pub(crate) fn starting_at(mut self, start: Offset) -> BatchView {
        self.start = start;
        self
    }

    /// Shows only the records before `end`.
    pub(crate) fn ending_before(mut self, end: Offset) -> BatchView {
        self.end = end;
        self
    }

    /// Shows only the records of these times. None if that leaves no record.
    pub(crate) fn within(mut self, times: Range<i64>) -> Option<BatchView> {
        self.times = (times.start, times.end.checked_sub(1)?);
        (self.header.max_timestamp_ms >= times.start && self.records().next().is_some()).then_some(self)
    }

    #[inline(always)]
    fn shows_time(&self, timestamp_ms: i64) -> bool {
        (self.times.0..=self.times.1).contains(&timestamp_ms)
    }

    /// The offsets whose records are shown.
    pub(crate) fn shown(&self) -> Range<Offset> {
        self.start.max(self.base_offset())..self.end.min(self.end_offset())
    }

    /// Offset of the first record, at or after `start`, with this timestamp or a later one.
    pub(crate) fn first_at(&self, wanted_ms: i64, start: Offset) -> Option<Offset> {
        let BatchHeader { base_offset, base_timestamp_ms, max_timestamp_ms, .. } = self.header;
        if self.is_opaque() {
            // It appears as one record, and `start` may lie inside it. Without a timestamp, only the caller
            // can tell what times it holds.
            let reaches = max_timestamp_ms >= wanted_ms || max_timestamp_ms < 0;
            return (reaches && self.end_offset() > start).then(|| base_offset.max(start));
        }
        if max_timestamp_ms < wanted_ms {
            return None;
        }
        let mut records = self.record_refs();
        records.skip_leading(|offset_delta, timestamp_delta_ms| {
            base_offset.plus(offset_delta) < start
                || base_timestamp_ms.wrapping_add(timestamp_delta_ms) < wanted_ms
        });
        Some(base_offset.plus(records.next()?.ok()?.offset_delta.into()))
    }

    fn record_refs(&self) -> RecordRefs<'_> {
        let BatchHeader { kind, record_count, offset_span, .. } = self.header;
        match kind == BatchKind::Records && record_count > 0 {
            true => RecordRefs::new(self.body(), record_count, offset_span),
            false => RecordRefs::new(&[], 0, 0),
        }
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

    /// Header and body, as stored without compression.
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

    /// The records, borrowed, from where the reader starts to where it ends, and within its range of times.
    /// An opaque batch is one record at its first offset, whose value is the whole body. A reader that starts
    /// at a later offset has passed it.
    pub fn records(&self) -> impl Iterator<Item = Result<RecordView<'_>, Malformed>> {
        let mut refs = self.record_refs();
        if self.start > self.base_offset() {
            refs.skip_leading(|offset_delta, _| self.base_offset().plus(offset_delta) < self.start);
        }
        let has_opaque = self.is_opaque()
            && (self.start..self.end).contains(&self.base_offset())
            && self.shows_time(self.header.max_timestamp_ms);
        RecordViews { batch: self, refs, has_opaque }
    }
}

/// The records that a batch shows. It is inlined into the caller's loop, because passing each record through
/// memory takes longer than decoding it.
struct RecordViews<'a> {
    batch: &'a BatchView,
    refs: RecordRefs<'a>,
    /// Whether the one record of an opaque batch is still to come.
    has_opaque: bool,
}

impl<'a> Iterator for RecordViews<'a> {
    type Item = Result<RecordView<'a>, Malformed>;

    #[inline(always)]
    fn next(&mut self) -> Option<Self::Item> {
        let header = &self.batch.header;
        if std::mem::take(&mut self.has_opaque) {
            let body = self.batch.body();
            return Some(Ok(RecordView {
                offset: header.base_offset,
                timestamp_ms: header.max_timestamp_ms,
                span: header.offset_span,
                key: None,
                value: Some(body),
                headers: &[],
                encoded_len: body.len(),
            }));
        }
        loop {
            let record = match self.refs.next()? {
                Ok(record) => record,
                Err(error) => return Some(Err(error)),
            };
            let offset = header.base_offset.plus(u64::from(record.offset_delta));
            if offset >= self.batch.end {
                self.refs = RecordRefs::new(&[], 0, 0);
                return None;
            }
            let timestamp_ms = header.base_timestamp_ms.wrapping_add(record.timestamp_delta_ms);
            if self.batch.shows_time(timestamp_ms) {
                return Some(Ok(RecordView {
                    offset,
                    timestamp_ms,
                    span: 1,
                    key: record.key,
                    value: record.value,
                    headers: record.headers,
                    encoded_len: record.bytes.len(),
                }));
            }
        }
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
///
/// ```
/// # use thalweg::*;
/// # let engine = Engine::open_in_memory(Config::small("unused"))?;
/// # let orders = engine.create("orders", Default::default())?;
/// orders.append_blocking("buy 5")?;
/// let batch = orders.read(ReadFrom::Earliest).next().unwrap()?;
/// for record in batch.records() {
///     assert_eq!(record?.value(), Some(&b"buy 5"[..]));
/// }
/// # Ok::<(), Box<dyn std::error::Error>>(())
/// ```
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct RecordView<'a> {
    /// The record's offset in its partition.
    pub offset: Offset,
    /// Milliseconds since the Unix epoch.
    pub timestamp_ms: i64,
    /// The number of offsets that it takes.
    span: u32,
    key: Option<&'a [u8]>,
    value: Option<&'a [u8]>,
    headers: &'a [u8],
    encoded_len: usize,
}

impl<'a> RecordView<'a> {
    /// The offset after the record. An opaque batch may take more than one.
    #[must_use]
    pub fn end_offset(&self) -> Offset {
        self.offset.plus(self.span.into())
    }

    /// The key, if it has one.
    #[inline]
    #[must_use]
    pub fn key(&self) -> Option<&'a [u8]> {
        self.key
    }

    /// The value; none for a tombstone.
    #[inline]
    #[must_use]
    pub fn value(&self) -> Option<&'a [u8]> {
        self.value
    }

    /// Bytes of the record in its batch's body.
    pub(crate) fn encoded_len(&self) -> usize {
        self.encoded_len
    }

    /// The headers, in order.
    #[inline]
    pub fn headers(&self) -> impl Iterator<Item = (&'a [u8], Option<&'a [u8]>)> + use<'a> {
        decode_headers(self.headers)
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

/// The codec of the unit that `batch` was stored in, if any.
#[must_use]
pub fn stored_codec(batch: &BatchView) -> Option<Codec> {
    batch.codec
}

/// A copy of `batch` that begins at `start`, and lacks the bytes of the earlier records. None unless `start`
/// lies inside the batch. Also none for an opaque or malformed batch, which cannot be split.
#[must_use]
pub fn cut_before(batch: &BatchView, start: Offset) -> Option<BatchView> {
    let header = batch.header;
    if header.kind != BatchKind::Records || start <= header.base_offset || start >= header.end_offset() {
        return None;
    }
    let shift = (start.0 - header.base_offset.0) as u32;
    let mut bytes = vec![0; BATCH_HEADER_BYTES];
    let mut kept = super::Remaining::NONE;
    for record in batch.record_refs() {
        let record = record.ok()?;
        if record.push_shifted(&mut bytes, shift).is_some() {
            kept.add(header.base_timestamp_ms.wrapping_add(record.timestamp_delta_ms));
        }
    }
    let header = BatchHeader { base_offset: start, offset_span: header.offset_span - shift, ..header };
    let cut = BatchView::checked(header.reseal(kept, &mut bytes), View::copy_of(&bytes));
    Some(BatchView { codec: batch.codec, ..cut })
}
