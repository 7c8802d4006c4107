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

#[cfg(test)]
pub(crate) use check::Rejected;
pub use check::{BatchLimits, check_produced};
#[cfg(test)]
pub(crate) use compact::{retain, visit};
pub use compression::Compression;
#[cfg(test)]
pub(crate) use compression::DecompressError;
pub use format::KafkaRecords;
pub(crate) use format::TOPICS_PREFIX;
pub use format::is_kafka_batch;
pub use header::BatchHeader;
#[cfg(test)]
pub(crate) use header::stamp;
pub(crate) use header::{BatchError, HEADER_BYTES};
pub(crate) use header::{checksum, set_producer};
pub use marker::is_abort_marker;
#[cfg(test)]
pub(crate) use records::RecordsError;
pub(crate) use records::records_bytes_max;
pub use records::{RECORDS_BYTES_MAX, RecordRef, Records};
pub use validate::validate_produced;

#[cfg(test)]
pub(crate) mod tests;
