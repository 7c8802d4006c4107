//! A key-value state machine: on a B-tree on disk (`RedbMachine`), or in memory ([`MemoryMachine`]).
//!
//! Its commands are encoded [`Transaction`]s, and its responses encoded [`Outcome`]s. Both machines write the
//! same snapshots.

#[cfg(feature = "redb")]
mod btree;
mod command;
mod memory;
mod pairs;

use std::ops::Bound;

#[cfg(feature = "redb")]
pub use btree::RedbMachine;
use bytes::Bytes;
pub use command::{Outcome, Transaction};
pub use memory::MemoryMachine;

use crate::Result;

/// Keys from one bound to another, in the order of their bytes.
pub type KeyRange<'a> = (Bound<&'a [u8]>, Bound<&'a [u8]>);

/// Reads the local state. For a linearizable read, confirm with the consensus library first that it is
/// current.
pub trait Query {
    /// The value of a key.
    ///
    /// # Errors
    /// [`Error::Application`](crate::Error::Application).
    fn get(&self, key: &[u8]) -> Result<Option<Bytes>>;

    /// The first `limit` keys in `range` with their values, all from one moment.
    ///
    /// # Errors
    /// [`Error::Application`](crate::Error::Application).
    fn range(&self, range: KeyRange<'_>, limit: usize) -> Result<Vec<(Bytes, Bytes)>>;
}
