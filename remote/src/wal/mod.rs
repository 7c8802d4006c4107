//! The object WAL: it commits the records of many replicas to an object store, one object per flush.
//!
//! Records are first appended to a replica in the engine. The writer copies what is new into the next object
//! of its *stream*, and raises the high watermarks once that object and all before it are stored. Tiered
//! storage later uploads the same records as segments; the WAL objects are then *merged*, and are deleted.
//!
//! A process *claims* a partition before it writes it. It then *fences* the streams of earlier claims, by
//! creating the object that their writers would create next, and replays them. Both sides write before they
//! list, so of two claimants at least one sees the other. No clock is involved.
//!
//! | File | Job |
//! |---|---|
//! | `format` | Names and bytes of the objects. |
//! | `partition`, `buffer` | Appends, backpressure, and when a flush is due. |
//! | `writer`, `hedge` | Uploads objects, and commits them in order. |
//! | `unmerged` | Tracks what tiered storage has taken over, and frees it. |
//! | `claims`, `fence`, `takeover`, `replay` | Takes a partition over from earlier writers. |
//! | `lost_segments` | Compares a replica with merged records that can no longer be read. |
//! | `cleanup` | Deletes what nobody needs any more. |

mod buffer;
mod claims;
mod cleanup;
mod error;
mod fence;
mod format;
mod handle;
mod hedge;
mod lost_segments;
mod partition;
mod planted;
mod replay;
#[cfg(test)]
mod simulation;
mod strategy;
mod takeover;
mod unmerged;
mod writer;

pub use error::WalError;
pub(crate) use fence::StreamEnd;
pub(crate) use format::CLAIMS;
pub(crate) use handle::{Ownership, Wal};
pub use handle::{WalLimits, WalStats};
pub use partition::WalPartition;
pub use strategy::{Batching, BatchingWithRing, BufferStrategy, WriteThrough};
pub(crate) use strategy::{RING_BYTES_DEFAULT, ring_bytes_within};
