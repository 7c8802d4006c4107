//! Which writes go on while the disk fills up.

use crate::record::Record;

/// How much of a disk a write may use. See [`Log::reserve_space`](crate::Log::reserve_space).
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
#[non_exhaustive]
pub enum Priority {
    /// Beside the reserve for rewriting, it leaves room for three WAL files per shard, so that the log can go
    /// on sealing. On a small disk it leaves a third of what its shard stores in segments.
    Bulk,
    /// It leaves half of the last WAL file.
    Normal,
    /// It leaves an eighth of that file, and may continue in a file that is taken from the reserve.
    Essential,
    /// It leaves only the end of that file, for trims and deletions.
    Critical,
}

/// The priority of a write, from its partition's name and its records.
pub(crate) type Classify = fn(&str, &[Record]) -> Priority;
