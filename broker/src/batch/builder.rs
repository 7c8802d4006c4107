//! Builds an uncompressed batch that has no producer, and may have gaps in its offsets like a compacted one.

use bytes::{BufMut, Bytes};

use crate::batch::header::{HEADER_BYTES, seal, set_contents};
use crate::batch::records::{put_varint, put_varlong};

pub(crate) struct BatchBuilder {
    /// Room for the header, then the records.
    bytes: Vec<u8>,
    count: i32,
    /// The first timestamp and the largest.
    times_ms: Option<(i64, i64)>,
}

impl BatchBuilder {
    pub(crate) fn new() -> BatchBuilder {
        BatchBuilder { bytes: vec![0; HEADER_BYTES], count: 0, times_ms: None }
    }

    /// Records must come in the order of their offsets.
    pub(crate) fn push(&mut self, offset_delta: i32, timestamp_ms: i64, key: &[u8], value: Option<&[u8]>) {
        let (first_ms, max_ms) = self.times_ms.get_or_insert((timestamp_ms, timestamp_ms));
        *max_ms = timestamp_ms.max(*max_ms);
        let mut record = vec![0]; // attributes
        put_varlong(&mut record, timestamp_ms.wrapping_sub(*first_ms));
        put_varint(&mut record, offset_delta);
        for field in [Some(key), value] {
            put_varint(&mut record, field.map_or(-1, |field| field.len() as i32));
            record.put_slice(field.unwrap_or_default());
        }
        record.put_u8(0); // headers
        put_varint(&mut self.bytes, record.len() as i32);
        self.bytes.put_slice(&record);
        self.count += 1;
    }

    pub(crate) fn finish(mut self, last_offset_delta: i32) -> Bytes {
        let (first_ms, max_ms) = self.times_ms.unwrap_or((-1, -1));
        let mut header = &mut self.bytes[16..HEADER_BYTES]; // after base offset, length and leader epoch
        header.put_u8(2); // magic
        header.put_u32(0); // checksum
        header.put_i16(0); // attributes
        header.put_i32(last_offset_delta);
        header.put_i64(first_ms);
        header.put_i64(max_ms);
        header.put_bytes(0xff, 8 + 2 + 4); // producer id, epoch and sequence
        set_contents(&mut self.bytes, self.count, max_ms);
        seal(&mut self.bytes);
        self.bytes.into()
    }
}
