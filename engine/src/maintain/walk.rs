//! Looking at every partition without holding commits up: some at a time, between turns.

use crate::ids::PartitionId;
use crate::state::partitions::Partition;
use crate::state::{Core, StateCell};

/// Partitions looked at in one step: some ten microseconds of work.
pub(super) const STEP_PARTITIONS: usize = 64;

/// Visits every partition, by id. One made or deleted meanwhile may be seen or not.
pub(crate) async fn walk_partitions(core: &Core, mut visit: impl FnMut(PartitionId, &Partition)) {
    let mut next = Some(PartitionId(0));
    while let Some(from) = next {
        next = visit_some(&core.state, from, &mut visit);
        core.reactor.yield_now().await;
    }
}

/// Visits one step's partitions. Returns where the next step starts.
fn visit_some(
    state: &StateCell,
    from: PartitionId,
    visit: &mut impl FnMut(PartitionId, &Partition),
) -> Option<PartitionId> {
    let state = state.borrow();
    for (at, (id, partition)) in state.partitions.range(from).enumerate() {
        if at == STEP_PARTITIONS {
            return Some(id);
        }
        visit(id, partition);
    }
    None
}
