//! Which transactions of a partition were aborted.
//!
//! A replica's committed table has an `index` of them, which is part of its snapshots. It knows what it
//! lacks, so a missing, old or full index costs reads but never shows an aborted record. A `scan` of the log
//! then builds the missing part.

mod index;
mod scan;
#[cfg(test)]
mod tests;

pub(super) use index::AbortIndex;
pub(crate) use scan::{AbortScans, Excerpt, Lookup};
