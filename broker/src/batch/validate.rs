//! Validates every record of a produced batch, as Kafka's `LogValidator` does, and corrects the batch where
//! Kafka would: its largest timestamp, its offset deltas and its compression.

use bytes::Bytes;
use kafka_protocol::ResponseError;
use thalweg::internal::memory::Memory;

use crate::batch::check::{BatchLimits, Rejected, check_header};
use crate::batch::compression::{Compression, DecompressError};
use crate::batch::header::{
    BatchHeader, HEADER_BYTES, seal, set_compression, set_contents, set_max_timestamp, stamp,
};
use crate::batch::records::{Records, RecordsError, topic_records_bytes_max};

/// Most records of one batch that a response names.
const RECORD_ERRORS_MAX: usize = 1000;

/// Compressing a byte counts as much as decompressing this many.
const COMPRESSION_COST: usize = 16;

/// What a topic requires of a batch.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Policy {
    pub limits: BatchLimits,
    pub requires_keys: bool,
    /// `message.timestamp.type=LogAppendTime`.
    pub append_time: bool,
    /// The codec to store batches in, and its level. None keeps the producer's.
    pub compression: Option<(Compression, Option<i32>)>,
}

/// A batch that is ready to be stored.
#[derive(Debug)]
pub(crate) struct Validated {
    /// Its header, except that `max_timestamp_ms` is what searches go by: no earlier than the arrival if a
    /// record has no timestamp.
    pub header: BatchHeader,
    pub bytes: Bytes,
}

/// Why a batch is rejected.
#[derive(Debug)]
pub(crate) struct Invalid {
    pub code: ResponseError,
    pub message: String,
    /// The records at fault (KIP-467). Clients retry the others.
    pub records: Vec<RecordError>,
}

/// What is wrong with one record.
#[derive(Clone, Debug)]
pub(crate) struct RecordError {
    /// Its position in the batch.
    pub index: i32,
    pub message: String,
}

impl From<Rejected> for Invalid {
    fn from(rejected: Rejected) -> Invalid {
        Invalid { code: rejected.code(), message: rejected.to_string(), records: Vec::new() }
    }
}

impl From<RecordsError> for Invalid {
    fn from(error: RecordsError) -> Invalid {
        let (mut code, mut records) = (error.code(), Vec::new());
        match error {
            RecordsError::Decompress(DecompressError::TooLarge { .. }) => {
                code = ResponseError::MessageTooLarge
            }
            RecordsError::Malformed { index, .. } => {
                records.push(RecordError { index, message: error.to_string() });
            }
            _ => {}
        }
        Invalid { code, message: error.to_string(), records }
    }
}

/// Validates a batch. `budget` is the work that the caller can afford, in decompressed bytes, and is reduced
/// by the work done. Returns none if it does not suffice, which `usize::MAX` always does.
pub(crate) fn validate(
    bytes: &Bytes,
    policy: &Policy,
    now_ms: i64,
    budget: &mut usize,
) -> Result<Option<Validated>, Invalid> {
    let header = check_header(bytes, &policy.limits)?;
    let source = header.compression().map_err(Rejected::from)?;
    let most = || topic_records_bytes_max(Memory::limit(), policy.limits.batch_bytes_max);
    let bytes_max = if source == Compression::None { usize::MAX } else { most().min(*budget) };
    let records = match Records::open_within(bytes, bytes_max) {
        Ok(records) => records,
        Err(RecordsError::Decompress(DecompressError::TooLarge { limit })) if limit < most() => {
            return Ok(None);
        }
        Err(error) => {
            // How much was decompressed before the error is not known.
            *budget = 0;
            return Err(error.into());
        }
    };
    if source != Compression::None {
        *budget -= records.body().len();
    }
    let summary = check_records(&records, policy, now_ms)?;

    let (target, level) = policy.compression.unwrap_or((source, None));
    let mut stored = if target != source || !summary.in_order || !source.is_portable(&bytes[HEADER_BYTES..]) {
        let Some(left) = budget.checked_sub(records.body().len() * COMPRESSION_COST) else { return Ok(None) };
        *budget = left;
        let rebuilt = rebuild(&bytes[..HEADER_BYTES], &records, &summary, target, level)?;
        let limit = policy.limits.batch_bytes_max;
        if rebuilt.len() > limit as usize {
            return Err(Rejected::TooLarge { size: rebuilt.len(), limit }.into());
        }
        rebuilt
    } else {
        bytes.clone()
    };
    if policy.append_time {
        stored = stamp(stored, now_ms);
    } else if header.max_timestamp_ms != summary.max_timestamp_ms {
        stored = set_max_timestamp(stored, summary.max_timestamp_ms);
    }
    let mut header = BatchHeader::read(&stored).map_err(Rejected::from)?;
    if summary.has_untimed {
        header.max_timestamp_ms = header.max_timestamp_ms.max(now_ms);
    }
    Ok(Some(Validated { header, bytes: stored }))
}

/// Validates a batch as Produce does for a topic without limits, and returns it as it would be stored.
/// `store_as` is the topic's `compression.type`; none keeps the producer's codec.
///
/// # Errors
/// The code that the producer would get.
pub fn validate_produced(
    bytes: &Bytes,
    store_as: Option<Compression>,
    now_ms: i64,
) -> Result<Bytes, ResponseError> {
    let limits = BatchLimits { batch_bytes_max: u32::MAX, before_ms_max: i64::MAX, after_ms_max: i64::MAX };
    let compression = store_as.map(|codec| (codec, None));
    let policy = Policy { limits, requires_keys: false, append_time: false, compression };
    let validated = validate(bytes, &policy, now_ms, &mut { usize::MAX }).map_err(|invalid| invalid.code)?;
    validated.map(|validated| validated.bytes).ok_or(ResponseError::MessageTooLarge)
}

/// What the records of a valid batch say about it.
struct Summary {
    /// -1 if no record has a timestamp.
    max_timestamp_ms: i64,
    /// Whether a record has a negative timestamp, which stands for none.
    has_untimed: bool,
    /// Whether the offset deltas count up from 0.
    in_order: bool,
}

fn check_records(records: &Records<'_>, policy: &Policy, now_ms: i64) -> Result<Summary, Invalid> {
    let mut summary = Summary { max_timestamp_ms: -1, has_untimed: false, in_order: true };
    let (mut code, mut errors, mut invalid) = (ResponseError::InvalidRecord, Vec::new(), 0);
    for (index, record) in (0..).zip(records.iter_produced()) {
        let record = record?;
        summary.max_timestamp_ms = summary.max_timestamp_ms.max(record.timestamp_ms);
        summary.has_untimed |= record.timestamp_ms < 0;
        summary.in_order &= record.offset_delta == index;
        let problem: &dyn std::fmt::Display = if policy.requires_keys && record.key.is_none() {
            &"the record has no key, and the topic is compacted"
        } else if let Err(rejected) = policy.limits.check_timestamp(record.timestamp_ms, now_ms) {
            code = rejected.code();
            &{ rejected }
        } else {
            continue;
        };
        invalid += 1;
        if errors.len() < RECORD_ERRORS_MAX {
            errors.push(RecordError { index, message: problem.to_string() });
        }
    }
    let Some(RecordError { index, message }) = errors.first() else { return Ok(summary) };
    let count = records.header().count;
    let message = format!("{invalid} of {count} records are invalid; record {index}: {message}");
    Err(Invalid { code, message, records: errors })
}

/// Encodes a batch again, with offset deltas from 0 and in the codec `target`.
fn rebuild(
    header: &[u8],
    records: &Records<'_>,
    summary: &Summary,
    target: Compression,
    level: Option<i32>,
) -> Result<Bytes, RecordsError> {
    let mut body = Vec::with_capacity(records.body().len());
    if summary.in_order {
        body.extend_from_slice(records.body());
    } else {
        for (index, record) in (0..).zip(records.iter_produced()) {
            record?.write_renumbered(index, &mut body);
        }
    }
    let compressed = target.compress_at(body, level);
    let body = compressed.map_err(|source| RecordsError::Compress { codec: target, source })?;
    let mut batch = [header, &body].concat();
    set_compression(&mut batch, target);
    set_contents(&mut batch, records.header().count, summary.max_timestamp_ms);
    seal(&mut batch);
    Ok(batch.into())
}
