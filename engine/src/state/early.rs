//! The partitions that have a reader at `ReadLevel::Accepted`.
//!
//! Their appends join the open group at once, so each takes a batch header of its own. A reader shows itself
//! by its fetches, or in another process through the shared tail. Once it has gone, a sweep ends that cost.

use rustc_hash::FxHashMap;

use crate::ids::PartitionId;
use crate::mailbox::fetch::{FetchRequest, ReadLevel};
use crate::mailbox::request::Arrival;
use crate::state::State;

/// The time between two sweeps, ms. It is 1 ms for each partition if that is more.
const SWEEP_MS: u64 = 10;
/// A reader counts for this many sweeps after its last fetch.
const SWEEPS_KEPT: u8 = 10;

#[derive(Default)]
pub(crate) struct EarlyReaders {
    /// The sweeps that each partition has left.
    partitions: FxHashMap<PartitionId, u8>,
    swept_ms: i64,
    /// Whether any of the partitions may have an appender.
    pub have_appenders: bool,
}

impl EarlyReaders {
    pub(crate) fn is_empty(&self) -> bool {
        self.partitions.is_empty()
    }

    pub(crate) fn contains(&self, partition: PartitionId) -> bool {
        self.partitions.contains_key(&partition)
    }

    /// Whether a reader waits for the records of `arrival`.
    pub(super) fn want(&self, arrival: &Arrival) -> bool {
        !self.is_empty()
            && matches!(arrival, Arrival::Append(request) if self.contains(request.parts[0].partition))
    }
}

impl State {
    pub(crate) fn note_early_reader(&mut self, request: &FetchRequest) {
        if request.level == ReadLevel::Accepted
            && let Some(partition) = self.partitions.get_mut(request.partition)
        {
            partition.has_early_readers = true;
            self.early.have_appenders |= partition.has_appender;
            self.early.partitions.insert(request.partition, SWEEPS_KEPT);
        }
    }

    /// Finds the readers of the shared tail, and forgets those that have gone. Call it while no group is
    /// open.
    pub(crate) fn sweep_early_readers(&mut self, now_ms: i64) {
        let State { early, shared, waiting, partitions, .. } = self;
        let is_due = now_ms.abs_diff(early.swept_ms) >= SWEEP_MS.max(early.partitions.len() as u64);
        if !is_due || (early.is_empty() && shared.is_none()) {
            return;
        }
        early.partitions.retain(|id, sweeps| {
            let is_early = |fetch: &FetchRequest| fetch.level == ReadLevel::Accepted && fetch.is_wanted();
            let is_awaited = waiting.get(id).is_some_and(|fetches| fetches.iter().any(is_early));
            *sweeps = if is_awaited { SWEEPS_KEPT } else { sweeps.saturating_sub(1) };
            let partition = partitions.get_mut(*id);
            partition.map(|partition| partition.has_early_readers &= *sweeps > 0).is_some() && *sweeps > 0
        });
        for id in shared.iter().flat_map(|ring| ring.announced()) {
            early.partitions.entry(PartitionId(id)).or_default();
        }
        let has_appender = |id: &PartitionId| partitions.get(*id).is_some_and(|it| it.has_appender);
        (early.have_appenders, early.swept_ms) = (early.partitions.keys().any(has_appender), now_ms);
    }
}
