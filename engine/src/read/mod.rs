//! The read path: [`locate`] → [`fetch`] → [`cut`](crate::record::cut) → [`wait`].
//!
//! A reader asks its shard for the batches from an offset on. The shard responds at once from the tail
//! cache, through a background task from the WAL or a segment, or, at the end of the log, when the
//! partition grows.
//!
//! A fetch returns only complete, checksummed batches of its own partition. Cached batches are views without
//! a copy until views pin half of the cache. After that they are copies, so a slow reader never stalls an
//! append.
//!
//! A *strict* fetch is for a caller that reserves memory first. If the first batch exceeds its limit, the
//! shard reports that batch's size from an index instead of reading it.

pub(crate) mod describe;
mod disk;
mod extents;
pub(crate) mod fetch;
mod lend;
pub(crate) mod locate;
mod remote;
mod retry;
mod sharing;
pub(crate) mod wait;
