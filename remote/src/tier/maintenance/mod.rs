//! Work between uploads that keeps the remote data small and intact. `pass` runs the periodic jobs in order.

pub(crate) mod clustering;
pub(crate) mod from_disk;
pub(crate) mod gc;
pub(crate) mod key_compaction;
pub(crate) mod merge;
pub(crate) mod multipart;
pub(crate) mod object_compaction;
pub(crate) mod offline_gc;
pub(crate) mod pass;
pub(crate) mod policy;
pub(crate) mod purge;
pub(crate) mod retention;
mod rewrite;
pub(crate) mod scrub;
pub(crate) mod single_object;
mod sources;
