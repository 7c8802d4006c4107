//! Batches in a format of the caller's own: what the engine has to ask about them.

use std::fmt;
use std::sync::Arc;

use thalweg_io::Clock;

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

/// What compaction has to know of a record in an opaque batch.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct OpaqueRecord<'a> {
    /// Its offset, counted from that of the batch.
    pub offset_delta: u32,
    /// Milliseconds since the Unix epoch. If it is negative, the timestamp of the batch counts.
    pub timestamp_ms: i64,
    /// The key. A record without one is kept, and hides none before it.
    pub key: Option<&'a [u8]>,
    /// Whether it deletes its key.
    pub tombstone: bool,
}

/// What an opaque batch is in a transaction. A producer has one transaction at a time, which a marker ends.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub enum OpaqueTransaction {
    /// Records that count only if the producer's next marker commits them.
    Records {
        /// Whose transaction it is.
        producer: i64,
    },
    /// A marker that commits.
    Commit {
        /// Whose transaction it is.
        producer: i64,
    },
    /// A marker that aborts.
    Abort {
        /// Whose transaction it is.
        producer: i64,
    },
}

/// A format of opaque batches, which lets the engine compact them by key: see [`Config::opaque`].
///
/// It is called on the shard's thread, between commits: the time that it takes for one batch is time
/// that a commit may wait. A batch that it can't read is kept as it is, and counted as a background error.
///
/// [`Config::opaque`]: crate::Config::opaque
pub trait OpaqueRecords: Send + Sync {
    /// Shows every record of a batch, in offset order.
    ///
    /// # Errors
    /// Why the batch can't be read, for the log.
    fn visit(&self, batch: &OpaqueBatch<'_>, each: &mut dyn FnMut(OpaqueRecord<'_>)) -> Result<(), String>;

    /// The body of a batch with only the records whose offset delta `keep` wants, each with the offset
    /// and the timestamp that it had. None if nothing is left to be stored.
    ///
    /// # Errors
    /// Why the batch can't be rewritten, for the log.
    fn retain(&self, batch: &OpaqueBatch<'_>, keep: &dyn Fn(u32) -> bool) -> Result<Option<Vec<u8>>, String>;

    /// What the batch is in a transaction, if it is in one.
    ///
    /// Compaction stops at the oldest transaction without a marker, and removes aborted records. It removes a
    /// marker as it does a tombstone, once the records of its transaction are gone.
    fn transaction(&self, _batch: &OpaqueBatch<'_>) -> Option<OpaqueTransaction> {
        None
    }
}

/// A format of opaque batches, as a part of the configuration.
#[derive(Clone)]
pub struct OpaqueFormat {
    records: Arc<dyn OpaqueRecords>,
    pub(crate) derived_prefix: Option<&'static str>,
    pub(crate) clock: Clock,
    pub(crate) counts_arrival: bool,
    pub(crate) first_open_in: Option<fn(&StateSnapshot) -> Option<Offset>>,
}

impl OpaqueFormat {
    /// Batches that `records` can read.
    pub fn new(records: impl OpaqueRecords + 'static) -> OpaqueFormat {
        OpaqueFormat {
            records: Arc::new(records),
            derived_prefix: None,
            clock: Clock::default(),
            counts_arrival: false,
            first_open_in: None,
        }
    }

    /// Announces a [`DerivedState`](crate::DerivedState) for each partition whose name starts with `prefix`.
    /// Retention and compaction skip such a partition until it has one.
    #[must_use]
    pub fn with_derived_state(self, prefix: &'static str) -> OpaqueFormat {
        OpaqueFormat { derived_prefix: Some(prefix), ..self }
    }

    /// Has the log and its tiered storage date their files and expire records by `clock`.
    #[must_use]
    pub fn with_clock(self, clock: Clock) -> OpaqueFormat {
        OpaqueFormat { clock, ..self }
    }

    /// Has the partitions with a derived state follow [`AgeRule::Arrival`](crate::record::AgeRule::Arrival).
    #[doc(hidden)]
    #[must_use]
    pub fn with_age_from_arrival(self) -> OpaqueFormat {
        OpaqueFormat { counts_arrival: true, ..self }
    }

    /// Tells tiered storage how to find [the oldest open transaction](crate::DerivedState::first_open) in a
    /// snapshot. The log that applies retention there may have no replica of the partition.
    #[doc(hidden)]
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

/// The same format is the one that was made once.
impl PartialEq for OpaqueFormat {
    fn eq(&self, other: &OpaqueFormat) -> bool {
        Arc::ptr_eq(&self.records, &other.records) && self.derived_prefix == other.derived_prefix
    }
}

impl Eq for OpaqueFormat {}
