//! The blocks of an LZ4 unit. Each is compressed alone, so a lookup in a large batch unpacks only one.
//!
//! ```text
//! block := stored_len:u32 unpacked_len:u32 records:u32 bytes
//! ```
//!
//! A unit of one batch with a record at every offset is cut between records, and each block counts its own.
//! Any other unit has one block, with a count of 0.
//!
//! Source: `docs/internals/format.md`, "Compressed units".

use lz4_flex::block::{CompressTable, compress_into_with_table, decompress_into, get_maximum_output_size};
use thalweg_io::View;

use crate::ids::Offset;
use crate::record::BatchView;
use crate::record::batch::{BATCH_HEADER_BYTES, BatchHeader, BatchKind, Codec, Packing};
use crate::record::unit::PREFIX_BYTES;
use crate::wire::{Fields, Writer};

/// The most unpacked bytes of a block with several records. Shorter blocks would shrink much less.
const BLOCK_BYTES_MAX: usize = 16 << 10;
const BLOCK_HEADER_BYTES: usize = 12;

/// Compresses `input`, which holds these batches, into `unit` after its prefix. Returns the unit's length.
pub(super) fn compress(
    batches: &[BatchHeader],
    input: &[u8],
    unit: &mut Vec<u8>,
    table: &mut CompressTable,
) -> Option<usize> {
    let mut left = match batches {
        [only] if only.kind == BatchKind::Records && only.record_count == only.offset_span => {
            only.record_count
        }
        _ => 0,
    };
    let (mut rest, mut end) = (input, PREFIX_BYTES);
    while !rest.is_empty() {
        let lead = if end == PREFIX_BYTES { BATCH_HEADER_BYTES } else { 0 };
        let (len, records) = next_records(rest, lead, left)?;
        let start = end + BLOCK_HEADER_BYTES;
        unit.resize(unit.len().max(start + get_maximum_output_size(len)), 0);
        let stored = compress_into_with_table(rest.split_off(..len)?, &mut unit[start..], table).ok()?;
        let mut out = Writer::new(&mut unit[end..start]);
        [stored as u32, len as u32, records].iter().for_each(|field| out.put(&field.to_le_bytes()));
        (end, left) = (start + stored, left - records);
    }
    Some(end)
}

/// The length and the record count of the next block. `bytes` has `count` records after its `lead`.
fn next_records(bytes: &[u8], lead: usize, count: u32) -> Option<(usize, u32)> {
    if bytes.len() <= BLOCK_BYTES_MAX || count <= 1 {
        return Some((bytes.len(), count));
    }
    let (mut fields, mut len) = (Fields::new(&bytes[lead..]), 0);
    for records in 0..count {
        fields.prefixed("record").ok()?;
        if lead + fields.position() > BLOCK_BYTES_MAX && records > 0 {
            return Some((len, records));
        }
        len = lead + fields.position();
    }
    None
}

struct Block<'a> {
    unpacked_len: usize,
    records: u32,
    bytes: &'a [u8],
}

impl<'a> Block<'a> {
    fn read(fields: &mut Fields<'a>) -> Option<Block<'a>> {
        let [stored_len, unpacked_len, records] = [(); 3].map(|()| fields.u32("block header").ok());
        let bytes = fields.take(stored_len? as usize, "block").ok()?;
        Some(Block { unpacked_len: unpacked_len? as usize, records: records?, bytes })
    }

    /// None unless the block fills `out` exactly.
    fn decompress(&self, out: &mut [u8]) -> Option<()> {
        (decompress_into(self.bytes, out).ok()? == out.len()).then_some(())
    }
}

/// Decompresses all blocks, and returns the number of bytes written. None if they are invalid, or do not fit.
pub(super) fn decompress(input: &[u8], out: &mut [u8]) -> Option<usize> {
    let (mut fields, mut at) = (Fields::new(input), 0);
    while fields.remaining() > 0 {
        let block = Block::read(&mut fields)?;
        block.decompress(out[at..].get_mut(..block.unpacked_len)?)?;
        at += block.unpacked_len;
    }
    Some(at)
}

/// The block of an intact unit that has the record at `wanted`, as a batch that lacks the other records and
/// its checksum. None if the unit has no such block, and must be unpacked whole.
pub(super) fn unpack_block(unit: &BatchHeader, stored: &[u8], wanted: Offset) -> Option<BatchView> {
    let BatchKind::Unit(Packing { codec: Codec::Lz4, unpacked_len, .. }) = unit.kind else { return None };
    let mut fields = Fields::new(stored.get(PREFIX_BYTES..)?);
    let mut skipped = wanted.0.checked_sub(unit.base_offset.0)?;
    // Only the first block begins with the batch's header.
    let (mut block, mut lead) = (Block::read(&mut fields)?, 0);
    while let Some(later) = skipped.checked_sub(block.records.into()) {
        (block, skipped, lead) = (Block::read(&mut fields)?, later, BATCH_HEADER_BYTES);
    }
    let len = lead + block.unpacked_len;
    (BATCH_HEADER_BYTES..=unpacked_len as usize).contains(&len).then_some(())?;
    let header = BatchHeader {
        crc: 0,
        len: len as u32,
        record_count: block.records,
        kind: BatchKind::Records,
        ..*unit
    };
    let bytes = View::filled(len, |out| block.decompress(&mut out[lead..]).ok_or(())).ok()?;
    Some(BatchView::checked(header, bytes))
}
