//! The journey of a read: [`locate`] → [`fetch`] → [`cut`](crate::record::cut) → [`wait`].
//!
//! A reader asks its shard for the batches from an offset on. The shard responds at once from the tail
//! cache, through a background task from the WAL or a segment, or, at the end of the log, when the
//! partition grows.

mod disk;
mod extents;
pub(crate) mod fetch;
pub(crate) mod locate;
mod remote;
pub(crate) mod wait;
