//! The batch: the unit that is checksummed, stored and returned to readers. It has the same bytes in the WAL,
//! in a segment and in a reader's buffer.

use thalweg_io::priority::stretches;

use crate::ids::{LeaderEpoch, Offset, PartitionId};
use crate::record::spread::Spread;
use crate::wire::{Fields, Malformed, Writer, check_crc};

/// Bytes of a batch's header.
pub const BATCH_HEADER_BYTES: usize = 64;

/// The most bytes of batches in a compressed unit, and so the most that unpacking one allocates.
pub const UNPACKED_BYTES_MAX: u32 = 64 << 20;

/// How a unit is compressed.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Codec {
    /// One LZ4 block. It is the faster codec, for commits.
    Lz4 = 1,
    /// One zstd frame. It is the stronger codec, for data at rest.
    Zstd = 2,
}

/// The fields that only the header of a compressed unit has.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[repr(Rust, packed)] // keeps `BatchHeader` within a cache line
pub struct Packing {
    /// The codec.
    pub codec: Codec,
    /// The sum of its batches' lengths, which is more than its own.
    pub unpacked_len: u32,
    /// The time of its oldest batch, as a run stores it, ms.
    pub oldest_batch_ms: i64,
}

/// What a batch's body holds.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum BatchKind {
    /// Records in the format of `docs/internals/format.md`, "Record".
    Records,
    /// Bytes of the caller's own format, stored and returned as they are.
    Opaque,
    /// A change to the shard's partition table (`wal::control`). Never shown to readers.
    Control,
    /// Whole batches, compressed. Never shown to readers, which get those batches instead.
    Unit(Packing),
}

impl BatchKind {
    fn code(self) -> u8 {
        match self {
            BatchKind::Records => 0,
            BatchKind::Opaque => 1,
            BatchKind::Control => 2,
            BatchKind::Unit(_) => 3,
        }
    }

    /// Reads the kind, and the bytes after it that only a unit uses.
    fn read(fields: &mut Fields<'_>) -> Result<BatchKind, Malformed> {
        let kind = match fields.u8("batch kind")? {
            0 => BatchKind::Records,
            1 => BatchKind::Opaque,
            2 => BatchKind::Control,
            3 => return Packing::read(fields).map(BatchKind::Unit),
            code => return Err(Malformed::Impossible { field: "batch kind", value: u64::from(code) }),
        };
        let reserved = fields.take(13, "batch reserved")?;
        if reserved.iter().any(|byte| *byte != 0) {
            return Err(Malformed::Impossible { field: "batch reserved", value: u64::from(reserved[0]) });
        }
        Ok(kind)
    }
}

impl Packing {
    fn read(fields: &mut Fields<'_>) -> Result<Packing, Malformed> {
        let codec = match fields.u8("unit codec")? {
            1 => Codec::Lz4,
            2 => Codec::Zstd,
            code => return Err(Malformed::Impossible { field: "unit codec", value: u64::from(code) }),
        };
        let unpacked_len = fields.u32("unit unpacked_len")?;
        Ok(Packing { codec, unpacked_len, oldest_batch_ms: fields.i64("unit oldest_batch")? })
    }
}

/// A batch's header.
///
/// | bytes  | field            | meaning (little-endian)                                     |
/// |--------|------------------|-------------------------------------------------------------|
/// | 0..4   | `crc32c`         | over bytes `4..len`                                         |
/// | 4..8   | `len`            | bytes of header and body, padding not counted               |
/// | 8..12  | `partition`      | partition id                                                |
/// | 12..16 | `leader_epoch`   | epoch of the appending leader                               |
/// | 16..24 | `base_offset`    | offset of the first record ever in the batch                |
/// | 24..28 | `offset_span`    | offsets the batch covers: the next batch starts that far on |
/// | 28..32 | `record_count`   | records in the body; less than the span after compaction    |
/// | 32..40 | `base_timestamp` | ms; records count from it; or an opaque batch's arrival     |
/// | 40..48 | `max_timestamp`  | the largest timestamp in the batch                          |
/// | 48     | `kind`           | 0 records, 1 opaque, 2 control, 3 compressed unit           |
/// | 49..62 | reserved         | zero, or the `Packing` of a unit                            |
/// | 62..64 | `spread`         | back to the oldest timestamp; zero before version 4         |
///
/// Source: `docs/internals/format.md`, "Batch"; golden bytes in `tests/golden`.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct BatchHeader {
    /// The CRC-32C of all bytes of the batch after this field.
    pub crc: u32,
    /// Bytes of header and body.
    pub len: u32,
    /// The partition.
    pub partition: PartitionId,
    /// Epoch of the appending leader.
    pub leader_epoch: LeaderEpoch,
    /// Offset of the first record.
    pub base_offset: Offset,
    /// Offsets covered.
    pub offset_span: u32,
    /// Records in the body.
    pub record_count: u32,
    /// The base of the records' timestamp deltas, ms.
    pub base_timestamp_ms: i64,
    /// The largest timestamp, ms.
    pub max_timestamp_ms: i64,
    /// How much older than that a record may be.
    pub spread: Spread,
    /// What the body holds.
    pub kind: BatchKind,
}

/// The records that a rewrite keeps of a batch.
#[derive(Clone, Copy)]
pub(crate) struct Remaining {
    pub count: u32,
    oldest_ms: i64,
    newest_ms: i64,
}

impl Remaining {
    pub(crate) const NONE: Remaining = Remaining { count: 0, oldest_ms: i64::MAX, newest_ms: i64::MIN };

    pub(crate) fn add(&mut self, timestamp_ms: i64) {
        self.count += 1;
        self.oldest_ms = self.oldest_ms.min(timestamp_ms);
        self.newest_ms = self.newest_ms.max(timestamp_ms);
    }
}

impl BatchHeader {
    /// The offset after the last one covered.
    #[must_use]
    pub fn end_offset(&self) -> Offset {
        self.base_offset.plus(u64::from(self.offset_span))
    }

    /// Bytes to the next batch in a group or segment: `len` rounded up to 8.
    #[must_use]
    pub fn stride(&self) -> usize {
        (self.len as usize).next_multiple_of(8)
    }

    /// Whether it is a compressed unit.
    pub(crate) fn is_unit(&self) -> bool {
        matches!(self.kind, BatchKind::Unit(_))
    }

    /// The bytes of the batches that a reader gets for it: `len`, unless it is a compressed unit.
    pub(crate) fn unpacked_len(&self) -> u32 {
        if let BatchKind::Unit(packing) = self.kind { packing.unpacked_len } else { self.len }
    }

    /// Writes the header over the first 64 bytes of `batch`, whose body already follows it, and sets its
    /// checksum. `self.crc` is ignored. Returns the checksum.
    ///
    /// # Panics
    /// If `batch` is not `self.len` bytes long.
    pub fn seal(&self, batch: &mut [u8]) -> u32 {
        assert!(batch.len() == self.len as usize && batch.len() >= BATCH_HEADER_BYTES);
        self.write(&mut batch[..BATCH_HEADER_BYTES]);
        let crc = crc32c::crc32c(&batch[4..]);
        batch[..4].copy_from_slice(&crc.to_le_bytes());
        crc
    }

    /// Writes the fields as they are.
    pub(super) fn write(&self, out: &mut [u8]) {
        let mut out = Writer::new(out);
        out.put(&self.crc.to_le_bytes());
        out.put(&self.len.to_le_bytes());
        out.put(&self.partition.0.to_le_bytes());
        out.put(&self.leader_epoch.0.to_le_bytes());
        out.put(&self.base_offset.0.to_le_bytes());
        out.put(&self.offset_span.to_le_bytes());
        out.put(&self.record_count.to_le_bytes());
        out.put(&self.base_timestamp_ms.to_le_bytes());
        out.put(&self.max_timestamp_ms.to_le_bytes());
        out.put(&[self.kind.code()]);
        if let BatchKind::Unit(Packing { codec, unpacked_len, oldest_batch_ms }) = self.kind {
            out.put(&[codec as u8]);
            out.put(&unpacked_len.to_le_bytes());
            out.put(&oldest_batch_ms.to_le_bytes());
        } else {
            out.put(&[0; 13]);
        }
        out.put(&self.spread.0.to_le_bytes());
    }

    /// As [`seal`](Self::seal), for a `batch` that has only the `kept` records of this one. Returns its
    /// header. A batch without records is a gap, which has no time.
    pub(crate) fn reseal(self, kept: Remaining, batch: &mut [u8]) -> BatchHeader {
        let mut header = BatchHeader { len: batch.len() as u32, record_count: kept.count, ..self };
        if kept.count == 0 {
            header.base_timestamp_ms = -1;
            header.max_timestamp_ms = -1;
            header.spread = Spread::UNKNOWN;
        } else {
            header.max_timestamp_ms = kept.newest_ms;
            if self.spread.is_known() {
                header.spread = Spread::between(kept.oldest_ms, kept.newest_ms);
            }
        }
        BatchHeader { crc: header.seal(batch), ..header }
    }

    /// Reads the header at the front of `bytes`, without checking the body.
    ///
    /// # Errors
    /// [`Malformed`] if the header is invalid, or the batch extends past the end of `bytes`.
    pub fn read(bytes: &[u8]) -> Result<BatchHeader, Malformed> {
        let mut fields = Fields::new(bytes);
        let header = BatchHeader {
            crc: fields.u32("batch crc32c")?,
            len: fields.u32("batch len")?,
            partition: PartitionId(fields.u32("batch partition")?),
            leader_epoch: LeaderEpoch(fields.u32("batch leader_epoch")?),
            base_offset: Offset(fields.u64("batch base_offset")?),
            offset_span: fields.u32("batch offset_span")?,
            record_count: fields.u32("batch record_count")?,
            base_timestamp_ms: fields.i64("batch base_timestamp")?,
            max_timestamp_ms: fields.i64("batch max_timestamp")?,
            kind: BatchKind::read(&mut fields)?,
            spread: Spread(fields.u16("batch spread")?),
        };
        if (header.len as usize) < BATCH_HEADER_BYTES || header.record_count > header.offset_span.max(1) {
            return Err(Malformed::Impossible { field: "batch len", value: u64::from(header.len) });
        }
        let unpacked_len = header.unpacked_len();
        if header.is_unit() && (unpacked_len <= header.len || unpacked_len > UNPACKED_BYTES_MAX) {
            return Err(Malformed::Impossible { field: "unit unpacked_len", value: unpacked_len.into() });
        }
        if header.len as usize > bytes.len() {
            return Err(Malformed::Short { field: "batch body", at: bytes.len() });
        }
        if header.base_offset.0.checked_add(u64::from(header.offset_span)).is_none() {
            return Err(Malformed::Impossible { field: "batch base_offset", value: header.base_offset.0 });
        }
        Ok(header)
    }
}

/// Reads the batch at the front of `bytes` and verifies its checksum.
///
/// # Errors
/// [`Malformed`] if the batch is incomplete or corrupt.
pub fn check_batch(bytes: &[u8]) -> Result<BatchHeader, Malformed> {
    let header = BatchHeader::read(bytes)?;
    let crc = stretches(&bytes[4..header.len as usize]).fold(0, crc32c::crc32c_append);
    check_crc("batch", header.crc, crc)?;
    Ok(header)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn sample() -> (BatchHeader, Vec<u8>) {
        let mut bytes = vec![0u8; BATCH_HEADER_BYTES];
        bytes.extend_from_slice(b"body");
        let mut header = BatchHeader {
            crc: 0,
            len: bytes.len() as u32,
            partition: PartitionId(7),
            leader_epoch: LeaderEpoch(3),
            base_offset: Offset(100),
            offset_span: 4,
            record_count: 2,
            base_timestamp_ms: -5,
            max_timestamp_ms: 9,
            spread: Spread(15),
            kind: BatchKind::Opaque,
        };
        header.crc = header.seal(&mut bytes);
        (header, bytes)
    }

    #[test]
    fn a_header_comes_back_as_written() {
        let (header, bytes) = sample();
        assert_eq!(check_batch(&bytes), Ok(header));
    }

    #[test]
    fn every_flipped_bit_is_noticed() {
        let (_, bytes) = sample();
        for bit in 0..bytes.len() * 8 {
            let mut damaged = bytes.clone();
            damaged[bit / 8] ^= 1 << (bit % 8);
            assert!(check_batch(&damaged).is_err(), "bit {bit}");
        }
    }

    #[test]
    fn every_truncation_is_noticed() {
        let (_, bytes) = sample();
        for len in 0..bytes.len() {
            assert!(check_batch(&bytes[..len]).is_err(), "length {len}");
        }
    }
}
