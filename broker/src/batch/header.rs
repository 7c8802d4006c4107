//! The fixed header of a record batch, and the few bytes of it that a broker sets.

use bytes::{BufMut, Bytes, BytesMut};

use crate::batch::compression::Compression;

/// Bytes before the first record.
pub(crate) const HEADER_BYTES: usize = 61;

/// Bytes before those that `batch_length` counts.
const LENGTH_END: usize = 12;
/// The checksum covers all from here on.
const CRC_END: usize = 21;
const CRC: usize = 17;
const ATTRIBUTES: usize = 21;
const MAX_TIMESTAMP: usize = 35;
const PRODUCER_ID: usize = 43;

const LOG_APPEND_TIME: i16 = 1 << 3;
pub(super) const TRANSACTIONAL: i16 = 1 << 4;
pub(super) const CONTROL: i16 = 1 << 5;

/// Why bytes are no record batch.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum BatchError {
    /// There is not even a header.
    #[error("the record batch is truncated: {0} B is less than its {HEADER_BYTES} B header")]
    Short(usize),
    /// A format of before 2017, or one to come.
    #[error("record format version {0} is not supported: use version 2 (Kafka 0.11 or later)")]
    Magic(i8),
    /// The length it states can't be.
    #[error("the record batch declares a length of {0} B, which is less than its header")]
    Length(i32),
    /// Its records are compressed with something that is not known.
    #[error("unknown compression codec {0}")]
    Compression(u8),
    /// The bytes are not those that the producer sent.
    #[error("the record batch is corrupt: its checksum is {found:#010x}, but its header says {stated:#010x}")]
    Checksum {
        /// Of the bytes.
        found: u32,
        /// In the header.
        stated: u32,
    },
}

/// The header of a record batch. All numbers are big-endian.
///
/// | bytes  | field               | meaning                                                           |
/// |--------|---------------------|-------------------------------------------------------------------|
/// | 0..8   | `base_offset`       | offset of the first record; whatever a producer says, ours counts |
/// | 8..12  | `batch_length`      | bytes behind this field                                           |
/// | 12..16 | `leader_epoch`      | epoch of the leader that stored it                                |
/// | 16     | `magic`             | 2                                                                 |
/// | 17..21 | `crc`               | CRC-32C over bytes `21..`                                         |
/// | 21..23 | `attributes`        | bits 0-2 compression, 3 log append time, 4 transaction, 5 control |
/// | 23..27 | `last_offset_delta` | offset of the last record, from the base                          |
/// | 27..35 | `base_timestamp`    | ms since the Unix epoch; records count from it                    |
/// | 35..43 | `max_timestamp`     | ms; with log append time that of all records                      |
/// | 43..51 | `producer_id`       | -1 if the producer is not idempotent                              |
/// | 51..53 | `producer_epoch`    | -1 likewise                                                       |
/// | 53..57 | `base_sequence`     | number of the first record among the producer's; -1 likewise      |
/// | 57..61 | `count`             | records that follow                                               |
///
/// Source: KIP-98, and "Record Batch" in Kafka's documentation.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct BatchHeader {
    /// Offset of the first record.
    pub base_offset: i64,
    /// Bytes of the whole batch, with all of its header.
    pub len: usize,
    /// Epoch of the leader that stored it.
    pub leader_epoch: i32,
    /// CRC-32C over bytes `21..`.
    pub crc: u32,
    /// Flags.
    pub attributes: i16,
    /// Offset of the last record, from the base.
    pub last_offset_delta: i32,
    /// What the records' timestamps count from, ms since the Unix epoch.
    pub base_timestamp_ms: i64,
    /// The largest timestamp inside, ms since the Unix epoch.
    pub max_timestamp_ms: i64,
    /// The idempotent producer, or -1.
    pub producer_id: i64,
    /// Its epoch, or -1.
    pub producer_epoch: i16,
    /// Its number of the first record, or -1.
    pub base_sequence: i32,
    /// Records inside.
    pub count: i32,
}

impl BatchHeader {
    /// Reads the header at the start of `bytes`. What follows it is not looked at.
    ///
    /// # Errors
    /// [`BatchError::Short`], [`BatchError::Magic`] or [`BatchError::Length`].
    pub fn read(bytes: &[u8]) -> Result<BatchHeader, BatchError> {
        // All formats have it at the same place, and the old ones may be shorter than a header of this one.
        if let Some(magic) = bytes.get(16).filter(|magic| **magic != 2) {
            return Err(BatchError::Magic(magic.cast_signed()));
        }
        let Some(header) = bytes.first_chunk::<HEADER_BYTES>() else {
            return Err(BatchError::Short(bytes.len()));
        };
        let length = i32::from_be_bytes(field(header, 8));
        let len = usize::try_from(length).map_or(0, |length| length + LENGTH_END);
        if len < HEADER_BYTES {
            return Err(BatchError::Length(length));
        }
        Ok(BatchHeader {
            base_offset: i64::from_be_bytes(field(header, 0)),
            len,
            leader_epoch: i32::from_be_bytes(field(header, 12)),
            crc: u32::from_be_bytes(field(header, CRC)),
            attributes: i16::from_be_bytes(field(header, ATTRIBUTES)),
            last_offset_delta: i32::from_be_bytes(field(header, 23)),
            base_timestamp_ms: i64::from_be_bytes(field(header, 27)),
            max_timestamp_ms: i64::from_be_bytes(field(header, MAX_TIMESTAMP)),
            producer_id: i64::from_be_bytes(field(header, 43)),
            producer_epoch: i16::from_be_bytes(field(header, 51)),
            base_sequence: i32::from_be_bytes(field(header, 53)),
            count: i32::from_be_bytes(field(header, 57)),
        })
    }

    /// How the records are compressed.
    ///
    /// # Errors
    /// [`BatchError::Compression`].
    pub(crate) fn compression(&self) -> Result<Compression, BatchError> {
        match self.attributes & 7 {
            0 => Ok(Compression::None),
            1 => Ok(Compression::Gzip),
            2 => Ok(Compression::Snappy),
            3 => Ok(Compression::Lz4),
            4 => Ok(Compression::Zstd),
            other => Err(BatchError::Compression(other as u8)),
        }
    }

    /// Whether an idempotent producer sent it.
    #[must_use]
    pub fn is_idempotent(&self) -> bool {
        self.producer_id >= 0
    }

    /// Whether it is part of a transaction.
    #[must_use]
    pub fn is_transactional(&self) -> bool {
        self.attributes & TRANSACTIONAL != 0
    }

    /// Whether it holds the end of a transaction instead of records.
    #[must_use]
    pub fn is_control(&self) -> bool {
        self.attributes & CONTROL != 0
    }

    /// Whether all records have the time of their append, [`max_timestamp_ms`](Self::max_timestamp_ms).
    #[must_use]
    pub fn has_append_time(&self) -> bool {
        self.attributes & LOG_APPEND_TIME != 0
    }

    /// The header with the timestamp type of its topic.
    pub(crate) fn with_append_time(self, append_time: bool) -> BatchHeader {
        let flag = if append_time { LOG_APPEND_TIME } else { 0 };
        BatchHeader { attributes: self.attributes & !LOG_APPEND_TIME | flag, ..self }
    }
}

fn field<const N: usize>(header: &[u8; HEADER_BYTES], at: usize) -> [u8; N] {
    header[at..].first_chunk().copied().expect("fields end within the header")
}

/// The checksum of a batch; `bytes` has a header at least.
pub(crate) fn checksum(bytes: &[u8]) -> u32 {
    crc32c::crc32c(&bytes[CRC_END..])
}

/// Gives the records of a checked batch the time of their append, `message.timestamp.type=LogAppendTime`.
///
/// As in Kafka the time stands once, as the batch's largest: the producer's own times stay in the records,
/// and no client looks at them.
#[must_use]
pub(crate) fn stamp(bytes: Bytes, now_ms: i64) -> Bytes {
    let mut bytes = BytesMut::from(bytes);
    let attributes = i16::from_be_bytes([bytes[ATTRIBUTES], bytes[ATTRIBUTES + 1]]) | LOG_APPEND_TIME;
    bytes[ATTRIBUTES..].as_mut().put_i16(attributes);
    bytes[MAX_TIMESTAMP..].as_mut().put_i64(now_ms);
    seal(&mut bytes);
    bytes.freeze()
}

/// Corrects the largest timestamp of a batch, which some producers leave unset.
pub(super) fn set_max_timestamp(bytes: Bytes, max_timestamp_ms: i64) -> Bytes {
    let mut bytes = BytesMut::from(bytes);
    bytes[MAX_TIMESTAMP..].as_mut().put_i64(max_timestamp_ms);
    seal(&mut bytes);
    bytes.freeze()
}

/// Gives a batch its producer's id and epoch, and the sequence number of its first record.
pub(crate) fn set_producer(bytes: Bytes, producer: (i64, i16), sequence: i32, transactional: bool) -> Bytes {
    let mut bytes = BytesMut::from(bytes);
    bytes[ATTRIBUTES + 1] |= if transactional { TRANSACTIONAL as u8 } else { 0 };
    let mut fields = &mut bytes[PRODUCER_ID..];
    fields.put_i64(producer.0);
    fields.put_i16(producer.1);
    fields.put_i32(sequence);
    seal(&mut bytes);
    bytes.freeze()
}

/// Sets the codec in the attributes of a batch.
pub(super) fn set_compression(batch: &mut [u8], codec: Compression) {
    let bits = match codec {
        Compression::None => 0,
        Compression::Gzip => 1,
        Compression::Snappy => 2,
        Compression::Lz4 => 3,
        Compression::Zstd => 4,
    };
    batch[ATTRIBUTES + 1] = batch[ATTRIBUTES + 1] & !7 | bits;
}

/// Says how long a batch is and what its records are, after some were left out.
pub(super) fn set_contents(batch: &mut [u8], count: i32, max_timestamp_ms: i64) {
    // Far below 4 GiB: the records of a batch are bounded.
    let length = (batch.len() - LENGTH_END) as u32;
    batch[8..LENGTH_END].copy_from_slice(&length.to_be_bytes());
    batch[MAX_TIMESTAMP..MAX_TIMESTAMP + 8].copy_from_slice(&max_timestamp_ms.to_be_bytes());
    batch[57..HEADER_BYTES].copy_from_slice(&count.to_be_bytes());
}

/// Writes the checksum of a batch that was changed.
pub(super) fn seal(bytes: &mut [u8]) {
    let crc = checksum(bytes);
    bytes[CRC..CRC_END].copy_from_slice(&crc.to_be_bytes());
}
