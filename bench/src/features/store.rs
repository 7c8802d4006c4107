//! The calls that Rust, C and SQLite have in common.

use std::ops::Range;
use std::path::Path;

use serde::Serialize;

use super::case::{Case, Expected};
use crate::Result;

/// A kind of append. SQLite makes one transaction of the records of each call.
#[derive(Clone, Copy, PartialEq, Eq, Serialize)]
pub(super) enum Append {
    One,
    /// With the expected offset.
    Conditional,
    /// One record to each of two partitions.
    Atomic,
    Batch,
    /// An append for each record, all started before the first wait.
    InFlight,
    /// An append for each record that waits only for its offset, and then a flush.
    Accepted,
    /// As `InFlight`, with a deadline.
    Deadline,
    /// `append_many`, with a record for each partition.
    Many,
    Appender,
}

impl Append {
    /// The records of one call, and those of a trial.
    pub(super) fn counts(self, case: &Case<'_>) -> (u64, u64) {
        match self {
            Append::One | Append::Conditional => (1, case.records.div_ceil(250)),
            Append::Atomic => (2, 2 * case.records.div_ceil(500)),
            Append::InFlight | Append::Accepted | Append::Deadline | Append::Many => {
                (case.fitting(1000), case.records / 10)
            }
            Append::Batch => (case.fitting(1000), case.records),
            Append::Appender => (case.records, case.records),
        }
    }
}

/// A kind of read.
#[derive(Clone, Copy, PartialEq, Eq, Serialize)]
pub(super) enum Read {
    Get,
    Last,
    /// The first record of a new reader that starts at an offset.
    FirstByOffset,
    FirstByTime,
    /// A reader that ends at an offset.
    Bounded,
    /// The same, newest first.
    Backward,
    /// A reader that ends at the partition's end.
    Scan,
    /// The same with records that are borrowed from their batches.
    Batches,
}

impl Read {
    /// The records that one lookup returns.
    pub(super) fn count(self, case: &Case<'_>) -> u64 {
        match self {
            Read::Get | Read::FirstByOffset | Read::FirstByTime => 1,
            Read::Last => 10,
            Read::Bounded | Read::Backward => case.records.min(100),
            Read::Scan | Read::Batches => case.records,
        }
    }
}

/// An open log or database.
pub(super) trait Store {
    /// SQLite keeps all records in one table.
    fn partitions(&self) -> u64;

    /// Appends the records with these numbers, and waits until they are durable.
    fn append(&mut self, kind: Append, case: &Case<'_>, records: Range<u64>) -> Result<()>;

    /// Reads the expected offsets, and shows each record to `expected`.
    fn read(&self, kind: Read, expected: &mut Expected) -> Result<()>;

    fn trim(&self, before: u64) -> Result<()>;

    fn backup(&self, to: &Path) -> Result<()>;

    fn close(self: Box<Self>) -> Result<()>;
}

/// Opens what is at a path, or creates it, with the partitions of the case.
pub(super) type Open = fn(&Case<'_>, &Path) -> Result<Box<dyn Store>>;

/// An interface that this process calls.
#[derive(Clone, Copy)]
pub(super) struct Api {
    /// Writes the input if necessary, and returns its path.
    pub input: fn(&Case<'_>) -> Result<std::path::PathBuf>,
    pub open: Open,
    /// Opens without the writer's lock.
    pub view: Open,
    /// From a backup to a new path.
    pub restore: fn(&Path, &Path) -> Result<()>,
    /// Whether the command for its files is `sqlite3`.
    pub is_sqlite: bool,
}
