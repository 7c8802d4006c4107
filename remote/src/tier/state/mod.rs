//! Snapshots of the partitions' [derived state](thalweg::internal::DerivedState) in the store.
//!
//! A snapshot is written only after the manifest has all records that it reflects. It therefore stays true
//! whichever node wrote it, and needs no fencing. Records leave the store only after a snapshot covers them.

mod archive;
mod bundle;

pub(crate) use archive::Archive;
pub(crate) use bundle::{Bundle, Entry};
