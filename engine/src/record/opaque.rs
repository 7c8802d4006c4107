//! Batches in the caller's own format, and the interface through which the engine inspects them.

use std::fmt;
use std::sync::Arc;

use crate::ids::{Offset, PartitionId};
use crate::record::StateSnapshot;

/// An opaque batch as its format sees it.
#[derive(Clone, Copy, Debug)]
pub struct OpaqueBatch<'a> {
    /// The partition.
    pub partition: PartitionId,
    /// Offset of the first record.
    pub base_offset: Offset,
    /// The bytes as they were appended.
    pub body: &'a [u8],
}

/// The fields of a record in an opaque batch that compaction needs.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct OpaqueRecord<'a> {
    /// The offset, relative to the batch's base offset.
    pub offset_delta: u32,
    /// Milliseconds since the Unix epoch. If negative, the batch's timestamp is used.
    pub timestamp_ms: i64,
    /// The key. A record without a key is always kept, and supersedes no earlier record.
    pub key: Option<&'a [u8]>,
    /// Whether the record deletes its key.
    pub tombstone: bool,
}

/// An opaque batch's role in a transaction. A producer has one transaction at a time, which a marker ends.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub enum OpaqueTransaction {
    /// Records that count only if the producer's next marker commits them.
    Records {
        /// The id of the transaction's producer.
        producer: i64,
    },
    /// A marker that commits.
    Commit {
        /// The id of the transaction's producer.
        producer: i64,
    },
    /// A marker that aborts.
    Abort {
        /// The id of the transaction's producer.
        producer: i64,
    },
}

/// A format of opaque batches, which lets the engine compact them by key: see [`Config::opaque`].
///
/// The methods run on the shard's thread between commits, so the time spent on one batch may delay a commit.
/// A batch that the format can't read is kept unchanged, and counted as a background error.
///
/// [`Config::opaque`]: crate::Config::opaque
pub trait OpaqueRecords: Send + Sync {
    /// Calls `each` for every record of a batch, in offset order.
    ///
    /// # Errors
    /// A message that explains why the batch can't be read. It is logged.
    fn visit(&self, batch: &OpaqueBatch<'_>, each: &mut dyn FnMut(OpaqueRecord<'_>)) -> Result<(), String>;

    /// Returns the batch's body with only the records whose offset delta `keep` accepts. Each keeps its
    /// offset and timestamp. Returns `None` if nothing is left to store.
    ///
    /// # Errors
    /// A message that explains why the batch can't be rewritten. It is logged.
    fn retain(&self, batch: &OpaqueBatch<'_>, keep: &dyn Fn(u32) -> bool) -> Result<Option<Vec<u8>>, String>;

    /// The batch's role in a transaction, if it is part of one.
    ///
    /// Compaction stops at the oldest transaction without a marker, and removes aborted records. It removes a
    /// marker as it does a tombstone, once the records of its transaction are gone.
    fn transaction(&self, _batch: &OpaqueBatch<'_>) -> Option<OpaqueTransaction> {
        None
    }

    /// Whether `max_timestamp_ms`, with which `body` is appended, is the time of this host's clock rather
    /// than a producer's. Such a timestamp never holds retention back, even if that clock is wrong.
    fn is_stamped(&self, _body: &[u8], _max_timestamp_ms: i64) -> bool {
        false
    }
}

/// A format of opaque batches, as a part of the configuration.
#[derive(Clone)]
pub struct OpaqueFormat {
    records: Arc<dyn OpaqueRecords>,
    pub(crate) derived_prefix: Option<&'static str>,
    pub(crate) first_open_in: Option<fn(&StateSnapshot) -> Option<Offset>>,
}

impl OpaqueFormat {
    /// A format whose batches are read by `records`.
    pub fn new(records: impl OpaqueRecords + 'static) -> OpaqueFormat {
        OpaqueFormat { records: Arc::new(records), derived_prefix: None, first_open_in: None }
    }

    /// Announces a [`DerivedState`](crate::internal::DerivedState) for each partition whose name starts with
    /// `prefix`. Retention and compaction skip such a partition until it has one. Its records age by
    /// [`AgeRule::Topic`](crate::record::AgeRule::Topic).
    #[must_use]
    pub fn with_derived_state(self, prefix: &'static str) -> OpaqueFormat {
        OpaqueFormat { derived_prefix: Some(prefix), ..self }
    }

    /// Tells tiered storage how to find [the oldest open
    /// transaction](crate::internal::DerivedState::first_open) in a snapshot. The log that applies retention
    /// there may have no replica of the partition.
    #[must_use]
    pub fn with_open_transactions(self, first_open_in: fn(&StateSnapshot) -> Option<Offset>) -> OpaqueFormat {
        OpaqueFormat { first_open_in: Some(first_open_in), ..self }
    }

    pub(crate) fn records(&self) -> &dyn OpaqueRecords {
        &*self.records
    }
}

impl fmt::Debug for OpaqueFormat {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("OpaqueFormat")
    }
}

/// Compares `records` by identity: two formats can be equal only if they are clones of the same value.
impl PartialEq for OpaqueFormat {
    fn eq(&self, other: &OpaqueFormat) -> bool {
        Arc::ptr_eq(&self.records, &other.records) && self.derived_prefix == other.derived_prefix
    }
}

impl Eq for OpaqueFormat {}
