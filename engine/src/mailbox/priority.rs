//! Write priorities, which decide which writes continue as the disk fills up.

use crate::record::Record;

/// How much of a disk a write may use. A broker keeps the last free space for its most important writes.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
#[non_exhaustive]
pub enum Priority {
    /// Leaves the reserve for rewriting, plus three WAL files per shard so that sealing can continue. On a
    /// small disk it leaves a third of what its shard stores in segments.
    Bulk,
    /// Leaves half of the last WAL file.
    Normal,
    /// Leaves an eighth of the last WAL file, and may continue in a file taken from the reserve.
    Essential,
    /// Leaves only the end of the last WAL file, for trims and deletions.
    Critical,
}

/// The priority of a write, from its partition's name and its records.
pub(crate) type Classify = fn(&str, &[Record]) -> Priority;
