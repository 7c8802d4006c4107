//! A producer's record batch, Kafka's format of magic 2. It is stored as it came: these files read it,
//! check it, and change no more of it than they must.

mod builder;
mod check;
mod compact;
mod compression;
mod format;
mod header;
mod marker;
mod records;
mod validate;

pub(crate) use builder::BatchBuilder;
pub(crate) use marker::{filler, marker, transaction_part};
pub(crate) use records::{find_by_time, same_contents};
pub(crate) use validate::{Invalid, Policy, RecordError, Validated, validate};

pub use check::{BatchLimits, Rejected, check_produced};
pub use compact::{retain, visit};
pub use compression::{Compression, DecompressError};
pub use format::KafkaRecords;
pub(crate) use format::TOPICS_PREFIX;
pub use format::is_kafka_batch;
pub use header::{BatchError, BatchHeader, HEADER_BYTES, stamp};
pub(crate) use header::{checksum, set_producer};
pub use marker::is_abort_marker;
pub(crate) use records::records_bytes_max;
pub use records::{
    RECORDS_BYTES_MAX, RecordRef, Records, RecordsError, RecordsIter, all_have_keys, first_at_or_after,
};
pub use validate::validate_produced;

#[cfg(test)]
pub(crate) mod tests;
