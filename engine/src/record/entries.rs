//! Records that their caller has encoded, in an appender's buffer, a request or a guest's message. This
//! form is never stored.
//!
//! ```text
//! entry := head:u32          the length of the fields times 2, plus 1 if a timestamp follows
//!          [timestamp:i64]
//!          fields            the key, the value and the headers, as in a batch's body
//! ```
//!
//! The shard puts the length and the two deltas in front of the fields, because it decides where batches
//! begin.

use smallvec::SmallVec;
use thalweg_io::spsc::{Consumer, Slice};

use crate::record::body::{BATCH_OVERHEAD, RECORD_OVERHEAD, read_fields};
use crate::record::borrowed::{BorrowedRecord, Encode};
use crate::record::given::Record;
use crate::wire::{Writer, optional_len, uvarint_len};

const HEAD_BYTES: usize = size_of::<u32>();
/// As much as a request has room for in place of a `Record`.
const INLINE_BYTES: usize = 64;
/// Up to this mean size, copying a batch's records costs less than freeing each of them on another thread.
const COPIED_BYTES_MAX: usize = 256;

#[inline]
fn lead_len(has_timestamp: bool) -> usize {
    HEAD_BYTES + usize::from(has_timestamp) * size_of::<i64>()
}

#[inline]
fn write_lead(out: &mut Writer<'_>, fields_len: usize, timestamp_ms: Option<i64>) {
    out.put(&((fields_len as u32) << 1 | u32::from(timestamp_ms.is_some())).to_le_bytes());
    if let Some(timestamp_ms) = timestamp_ms {
        out.put(&timestamp_ms.to_le_bytes());
    }
}

/// The sizes of a record that is about to be written to a buffer.
#[derive(Clone, Copy, Debug)]
pub(crate) struct EntrySize {
    fields_len: usize,
    timestamp_ms: Option<i64>,
}

impl EntrySize {
    #[inline]
    pub(crate) fn of(record: &BorrowedRecord<'_>) -> EntrySize {
        EntrySize { fields_len: record.fields_len(), timestamp_ms: record.timestamp_ms }
    }

    /// For `record` with a value of `value_len` bytes in place of its own.
    pub(crate) fn with_value(record: &BorrowedRecord<'_>, value_len: usize) -> EntrySize {
        let value_len = value_len.min(u32::MAX as usize);
        let others = optional_len(record.key) + uvarint_len(value_len as u64 + 1) + record.headers_len();
        EntrySize { fields_len: others + value_len, timestamp_ms: record.timestamp_ms }
    }

    /// The bytes in the buffer.
    #[inline]
    pub(crate) fn entry_len(self) -> usize {
        lead_len(self.timestamp_ms.is_some()) + self.fields_len
    }

    /// As [`Batch::encoded_len_max`](crate::Batch::encoded_len_max) for this record alone.
    #[inline]
    pub(crate) fn batch_len_max(self) -> usize {
        BATCH_OVERHEAD + RECORD_OVERHEAD + self.fields_len
    }

    #[inline]
    pub(crate) fn write(self, out: &mut [u8], record: &BorrowedRecord<'_>) {
        let mut out = Writer::new(out);
        write_lead(&mut out, self.fields_len, self.timestamp_ms);
        record.write_fields(&mut out);
    }

    /// Writes all but the value, which the caller serialises in place.
    pub(crate) fn begin(self, out: &mut [u8], record: &BorrowedRecord<'_>, value_len: usize) -> OpenEntry {
        let lead = lead_len(self.timestamp_ms.is_some());
        Writer::new(&mut out[lead..]).optional(record.key);
        let entry = OpenEntry { size: self, prefix_at: lead + optional_len(record.key), value_len };
        record.write_headers(&mut Writer::new(&mut out[entry.value().end..]));
        entry
    }
}

/// An entry that lacks its value and its lengths.
#[derive(Clone, Copy, Debug)]
pub(crate) struct OpenEntry {
    size: EntrySize,
    /// Where the value's length goes.
    prefix_at: usize,
    pub value_len: usize,
}

impl OpenEntry {
    /// The place of the value in the entry.
    pub(crate) fn value(&self) -> std::ops::Range<usize> {
        let start = self.prefix_at + uvarint_len(self.value_len as u64 + 1);
        start..start + self.value_len
    }

    /// Completes the entry with the first `value_len` bytes of its value. Returns the entry's length.
    pub(crate) fn finish(self, out: &mut [u8], value_len: usize) -> usize {
        let (claimed, used) = (self.value(), OpenEntry { value_len, ..self }.value());
        if used.start < claimed.start {
            out.copy_within(claimed.start..claimed.start + value_len, used.start);
        }
        if used.end < claimed.end {
            out.copy_within(claimed.end..self.size.entry_len(), used.end);
        }
        Writer::new(&mut out[self.prefix_at..]).uvarint(value_len as u64 + 1);
        let size = EntrySize { fields_len: self.size.fields_len - (claimed.end - used.end), ..self.size };
        write_lead(&mut Writer::new(out), size.fields_len, size.timestamp_ms);
        size.entry_len()
    }
}

/// One record in a buffer.
pub(crate) struct Entry<'a> {
    timestamp_ms: Option<i64>,
    fields: &'a [u8],
}

impl<'a> Entry<'a> {
    /// Takes the entry at the front of `bytes`, if there is a whole one.
    #[inline]
    fn split_off(bytes: &mut &'a [u8]) -> Option<Entry<'a>> {
        let (head, mut rest) = bytes.split_first_chunk().map(|(it, rest)| (u32::from_le_bytes(*it), rest))?;
        let mut timestamp_ms = None;
        if head & 1 == 1 {
            let (timestamp, after) = rest.split_first_chunk()?;
            (timestamp_ms, rest) = (Some(i64::from_le_bytes(*timestamp)), after);
        }
        let fields;
        (fields, *bytes) = rest.split_at_checked((head >> 1) as usize)?;
        Some(Entry { timestamp_ms, fields })
    }
}

impl Encode for Entry<'_> {
    fn timestamp_ms(&self) -> Option<i64> {
        self.timestamp_ms
    }

    fn fields_len(&self) -> usize {
        self.fields.len()
    }

    fn write_fields(&self, out: &mut Writer<'_>) {
        out.put(self.fields);
    }
}

#[derive(Debug)]
enum Storage {
    /// Dropping it returns its space to the appender.
    Buffer(Slice),
    Own(SmallVec<u8, INLINE_BYTES>),
}

/// The records of one batch.
#[derive(Debug)]
pub(crate) struct Entries {
    bytes: Storage,
    pub count: u32,
    pub are_all_keyed: bool,
    /// The timestamp of the records without one, if it was fixed before their commit.
    pub default_ms: Option<i64>,
}

impl Entries {
    /// Takes the next entries that fit into a batch of `batch_bytes_max`, and at least one. Returns them with
    /// the most bytes that they can take in a commit group.
    pub(crate) fn take(buffer: &mut Consumer, batch_bytes_max: usize) -> Option<(Entries, u64)> {
        let mut rest = buffer.peek();
        // Each entry tells where the next begins, so the loop would wait for one cache miss after another.
        std::hint::black_box(rest.iter().take(batch_bytes_max).step_by(64).fold(0, |all, byte| all ^ byte));
        let (available, mut len, mut count) = (rest.len(), 0, 0);
        let (mut bytes_max, mut are_all_keyed) = (BATCH_OVERHEAD, true);
        while let Some(Entry { fields, .. }) = Entry::split_off(&mut rest) {
            let grown = bytes_max + RECORD_OVERHEAD + fields.len();
            if grown > batch_bytes_max && count > 0 {
                break;
            }
            (bytes_max, len, count) = (grown, available - rest.len(), count + 1);
            are_all_keyed &= fields[0] != 0;
        }
        let bytes = (count > 0).then(|| Storage::Buffer(buffer.take(len)))?;
        Some((Entries { bytes, count, are_all_keyed, default_ms: None }, bytes_max as u64))
    }

    /// Encodes records if they are small, so that the thread which has allocated them also frees them.
    /// `bytes_max` is their [`Batch::encoded_len_max`](crate::Batch::encoded_len_max).
    pub(crate) fn of_small(records: &[Record], bytes_max: u64) -> Option<Entries> {
        let count = records.len();
        let lead_max = lead_len(count > 1 || records.first()?.timestamp_ms.is_some());
        let len_max = bytes_max as usize - BATCH_OVERHEAD - count * (RECORD_OVERHEAD - lead_max);
        if len_max > if count == 1 { INLINE_BYTES } else { count * COPIED_BYTES_MAX } {
            return None;
        }
        let mut bytes = match len_max <= INLINE_BYTES {
            true => SmallVec::inline([0; INLINE_BYTES]),
            false => SmallVec::from_vec(vec![0; len_max]),
        };
        let (out, mut len, mut are_all_keyed) = (&mut bytes[..], 0, true);
        for record in records.iter().map(BorrowedRecord::from) {
            let size = EntrySize::of(&record);
            size.write(&mut out[len..], &record);
            (len, are_all_keyed) = (len + size.entry_len(), are_all_keyed && record.key.is_some());
        }
        bytes.truncate(len);
        Some(Entries { bytes: Storage::Own(bytes), count: count as u32, are_all_keyed, default_ms: None })
    }

    /// Appends the entry of `record` to `out`.
    pub(crate) fn encode(record: &Record, out: &mut Vec<u8>) {
        let (record, start) = (BorrowedRecord::from(record), out.len());
        let size = EntrySize::of(&record);
        out.resize(start + size.entry_len(), 0);
        size.write(&mut out[start..], &record);
    }

    /// Checks the entries that another process has encoded. Returns them with the most bytes that they can
    /// take in a commit group, or `None` if they are malformed.
    pub(crate) fn check(bytes: Vec<u8>) -> Option<(Entries, u64)> {
        let (mut rest, mut count, mut bytes_max, mut are_all_keyed) = (&bytes[..], 0, BATCH_OVERHEAD, true);
        while !rest.is_empty() {
            let Entry { fields, .. } = Entry::split_off(&mut rest)?;
            are_all_keyed &= read_fields(fields).ok()?.0.is_some();
            (count, bytes_max) = (count + 1, bytes_max + RECORD_OVERHEAD + fields.len());
        }
        let bytes = Storage::Own(SmallVec::from_vec(bytes));
        Some((Entries { bytes, count, are_all_keyed, default_ms: None }, bytes_max as u64))
    }

    /// Whether they are in an appender's buffer.
    pub(crate) fn is_in_buffer(&self) -> bool {
        matches!(self.bytes, Storage::Buffer(_))
    }

    pub(crate) fn bytes(&self) -> &[u8] {
        match &self.bytes {
            Storage::Buffer(slice) => &slice[..],
            Storage::Own(bytes) => bytes,
        }
    }

    pub(crate) fn iter(&self) -> impl Iterator<Item = Entry<'_>> {
        let mut rest = self.bytes();
        std::iter::from_fn(move || Entry::split_off(&mut rest))
    }
}
