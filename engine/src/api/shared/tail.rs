//! Where a reader goes on after a snapshot.

use super::ring_tail::RingTail;
use super::wal_tail::WalTail;

/// A tail cannot give the next batch: it has fallen behind, or the partition or the writer has changed.
pub(super) struct NeedsFiles;

pub(super) enum Tail {
    Ring(Box<RingTail>),
    Wal(Box<WalTail>),
}
