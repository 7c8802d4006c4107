//! The read path: fetches for offsets that are only in the object store, and verified reads of objects.

pub(crate) mod check;
pub(crate) mod limit;
pub(crate) mod ranges;
pub(crate) mod reader;
