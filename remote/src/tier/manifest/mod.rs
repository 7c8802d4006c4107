//! The remote manifest, which says which offsets of which partition are in which object.
//!
//! It is stored as a sequence of numbered versions (`edit`), each created by a conditional write (`log`).
//! Applying them in order gives the current state (`catalog`). A version that holds the complete state is a
//! snapshot.

pub mod catalog;
pub mod edit;
pub(crate) mod lease;
pub(crate) mod local_copy;
pub(crate) mod log;
pub(crate) mod shared;
pub(crate) mod versions;
