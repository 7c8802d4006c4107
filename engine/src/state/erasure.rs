//! How far a shard is with [`Log::erase`](crate::Log::erase).

use std::collections::VecDeque;
use std::sync::Arc;

use rustc_hash::FxHashMap;

use crate::ids::{Offset, PartitionId};
use crate::mailbox::erase::EraseCall;

/// How far an erasure compacts a partition.
#[derive(Clone, Copy)]
pub(crate) struct Target {
    pub end: Offset,
    pub drops_tombstones: bool,
    /// Whether the store is compacted up to `end`.
    pub is_stored: bool,
    /// The tombstones that remain before this offset cannot be dropped.
    pub tried_to: Offset,
}

#[derive(Default)]
pub(crate) struct Erasure {
    /// The calls that have not started.
    pub calls: VecDeque<Arc<EraseCall>>,
    /// While a call runs, no segment is recycled, because its bytes would stay in the WAL.
    pub is_running: bool,
    pub targets: FxHashMap<PartitionId, Target>,
}
