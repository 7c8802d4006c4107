//! Keeps a guest's appends from passing one that its owner has refused.
//!
//! A refusal is a loss only if its ticket was dropped, which only the guest knows. So the shard refuses all
//! that the guest has sent after it too. The guest applies the rule for losses, and sends the rest again on a
//! new chain.

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

use crate::ids::ShardId;

/// For each shard, the number of the first call that it has refused.
pub(crate) struct Chain(Box<[AtomicU64]>);

impl Chain {
    pub(crate) fn new(shards: usize) -> Arc<Chain> {
        Arc::new(Chain((0..shards).map(|_| AtomicU64::new(u64::MAX)).collect()))
    }
}

/// A call's place among those of its guest.
#[derive(Clone)]
pub(crate) struct Place {
    pub chain: Arc<Chain>,
    pub call: u64,
}

impl Place {
    pub(crate) fn refuse(&self, shard: ShardId) {
        self.chain.0[usize::from(shard.0)].fetch_min(self.call, Ordering::AcqRel);
    }

    pub(crate) fn follows_refusal(&self, shard: ShardId) -> bool {
        self.chain.0[usize::from(shard.0)].load(Ordering::Acquire) < self.call
    }
}

/// What keeps an append from being stored after a lost one.
pub(crate) enum Guard {
    /// The [epoch](super::loss::Losses::epoch) of this process's losses when the caller made the append.
    Epoch(u64),
    Guest(Place),
}
