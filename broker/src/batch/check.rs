//! What a producer sent, looked at before anything is promised.

use bytes::Bytes;
use kafka_protocol::ResponseError;

use crate::batch::compression::Compression;
use crate::batch::header::{BatchError, BatchHeader, HEADER_BYTES, checksum};
use crate::batch::records::{RECORD_BYTES_MIN, RECORDS_BYTES_MAX};

/// What a topic accepts.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct BatchLimits {
    /// `max.message.bytes`: largest batch, as it was sent, with its header.
    pub batch_bytes_max: u32,
    /// `message.timestamp.before.max.ms`: how old records may be. `i64::MAX` if they may be of any age, and
    /// with log append time.
    pub before_ms_max: i64,
    /// `message.timestamp.after.max.ms`: how far records may be ahead of the broker's clock. As above.
    pub after_ms_max: i64,
}

/// Why a batch is not appended.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum Rejected {
    /// The bytes are no batch, or not as they were sent.
    #[error(transparent)]
    Malformed(#[from] BatchError),
    /// There are none, where each partition of a request has one batch.
    #[error("the request has no record batch for this partition")]
    Missing,
    /// It ends before its end.
    #[error("the record batch is truncated: its header declares {stated} B, but {found} B were received")]
    Cut {
        /// In the header.
        stated: usize,
        /// What came.
        found: usize,
    },
    /// More than one, which is for consumers only.
    #[error("{0} B of trailing data after the record batch: send one batch per partition in a request")]
    Several(usize),
    /// Larger than the topic allows.
    #[error(
        "a record batch of {size} B is over the limit of {limit} B: send less, or raise max.message.bytes"
    )]
    TooLarge {
        /// Bytes of it.
        size: usize,
        /// The topic's limit.
        limit: u32,
    },
    /// Offsets and records don't agree.
    #[error("the record count {count} does not match the batch's last offset delta {last_offset_delta}")]
    Offsets {
        /// Records it states.
        count: i32,
        /// Offset of the last.
        last_offset_delta: i32,
    },
    /// More records than can be in it.
    #[error("the batch declares {count} records, but its {bytes} B can hold at most {max}")]
    Crowded {
        /// Records it states.
        count: i32,
        /// Bytes that are there, or that they may have when decompressed.
        bytes: usize,
        /// Records that fit.
        max: usize,
    },
    /// Only a broker ends transactions.
    #[error("a producer may not send control batches")]
    Control,
    /// An idempotent producer says who it is, and counts.
    #[error("producer id {id}, epoch {epoch} and sequence {sequence} must not be negative")]
    Producer {
        /// Its id.
        id: i64,
        /// Its epoch.
        epoch: i16,
        /// Its number of the first record.
        sequence: i32,
    },
    /// Only a broker sets it.
    #[error("a producer may not set the timestamp type LogAppendTime; use CreateTime")]
    AppendTime,
    /// The records are too old, or of the future.
    #[error("timestamp {timestamp_ms} is outside the range that the topic accepts, {from_ms} to {to_ms}")]
    Timestamp {
        /// The first outside, ms since the Unix epoch.
        timestamp_ms: i64,
        /// The oldest accepted.
        from_ms: i64,
        /// The latest accepted.
        to_ms: i64,
    },
}

impl Rejected {
    /// How Kafka's clients hear of it.
    #[must_use]
    pub fn code(&self) -> ResponseError {
        match self {
            Rejected::Malformed(BatchError::Magic(_)) => ResponseError::InvalidRecord,
            Rejected::Malformed(BatchError::Compression(_)) => ResponseError::UnsupportedCompressionType,
            Rejected::Malformed(_) | Rejected::Cut { .. } => ResponseError::CorruptMessage,
            Rejected::TooLarge { .. } => ResponseError::MessageTooLarge,
            Rejected::AppendTime | Rejected::Timestamp { .. } => ResponseError::InvalidTimestamp,
            Rejected::Missing
            | Rejected::Several(_)
            | Rejected::Offsets { .. }
            | Rejected::Crowded { .. }
            | Rejected::Control
            | Rejected::Producer { .. } => ResponseError::InvalidRecord,
        }
    }
}

/// Checks what a produce request has for one partition, without a look at the records.
///
/// # Errors
/// [`Rejected`]: nothing of it may be appended.
pub fn check_produced(bytes: &Bytes, limits: &BatchLimits, now_ms: i64) -> Result<BatchHeader, Rejected> {
    let header = check_header(bytes, limits)?;
    limits.check_timestamp(header.base_timestamp_ms, now_ms)?;
    limits.check_timestamp(header.max_timestamp_ms, now_ms)?;
    Ok(header)
}

/// Checks the size, the checksum and the header, except for its timestamps.
pub(super) fn check_header(bytes: &Bytes, limits: &BatchLimits) -> Result<BatchHeader, Rejected> {
    if bytes.is_empty() {
        return Err(Rejected::Missing);
    }
    let header = BatchHeader::read(bytes)?;
    // Size first: whoever sends too much shall hear that, and hear it before it costs a checksum.
    if header.len > limits.batch_bytes_max as usize {
        return Err(Rejected::TooLarge { size: header.len, limit: limits.batch_bytes_max });
    }
    if header.len > bytes.len() {
        return Err(Rejected::Cut { stated: header.len, found: bytes.len() });
    }
    if header.len < bytes.len() {
        return Err(Rejected::Several(bytes.len() - header.len));
    }
    let found = checksum(bytes);
    if found != header.crc {
        return Err(BatchError::Checksum { found, stated: header.crc }.into());
    }
    let bytes = match header.compression()? {
        Compression::None => header.len - HEADER_BYTES,
        _ => RECORDS_BYTES_MAX,
    };
    check_meaning(&header)?;
    // Offsets are taken for as many as it states.
    let (count, max) = (header.count, bytes / RECORD_BYTES_MIN);
    if count.unsigned_abs() as usize > max {
        return Err(Rejected::Crowded { count, bytes, max });
    }
    if header.has_append_time() {
        return Err(Rejected::AppendTime);
    }
    Ok(header)
}

fn check_meaning(header: &BatchHeader) -> Result<(), Rejected> {
    let BatchHeader { count, last_offset_delta, .. } = *header;
    if count < 1 || last_offset_delta != count - 1 {
        return Err(Rejected::Offsets { count, last_offset_delta });
    }
    if header.is_control() {
        return Err(Rejected::Control);
    }
    let counted = header.producer_epoch >= 0 && header.base_sequence >= 0;
    // A transaction is an idempotent producer's; whoever is one counts its records.
    if (header.is_transactional() || header.is_idempotent()) && !(header.is_idempotent() && counted) {
        return Err(Rejected::Producer {
            id: header.producer_id,
            epoch: header.producer_epoch,
            sequence: header.base_sequence,
        });
    }
    Ok(())
}

impl BatchLimits {
    /// Checks one timestamp against the topic's bounds.
    pub(super) fn check_timestamp(&self, timestamp_ms: i64, now_ms: i64) -> Result<(), Rejected> {
        let from_ms = now_ms.saturating_sub(self.before_ms_max);
        let to_ms = now_ms.saturating_add(self.after_ms_max);
        // -1 is a record without a timestamp.
        if timestamp_ms == -1 || self.before_ms_max == i64::MAX && timestamp_ms < 0 {
            return Ok(());
        }
        match (from_ms..=to_ms).contains(&timestamp_ms) {
            true => Ok(()),
            false => Err(Rejected::Timestamp { timestamp_ms, from_ms, to_ms }),
        }
    }
}
