//! Keeps the partitions of groups and transactions replicated and spread as the cluster changes.

use std::collections::BTreeSet;

use crate::controller::{Request, plan_moves};
use crate::image::{Image, NodeId};

/// Their replication factor, if there are that many nodes.
const REPLICAS: usize = 3;

/// The reassignments that the broker's own partitions need. While a node is down, they move only to gain
/// replicas or racks, or to leave a draining node, so that a restart moves nothing.
#[must_use]
pub fn plan_internal_moves(image: &Image) -> Vec<Request> {
    let partitions = image.partitions.iter().take_while(|(key, _)| key.is_internal());
    let partitions = partitions.map(|(key, it)| (*key, it.clone())).collect();
    let mut internal = Image { nodes: image.nodes.clone(), partitions };
    internal.nodes.retain(|_, node| !node.is_draining);
    let staying = BTreeSet::from_iter(internal.nodes.keys().copied());
    let wanted = staying.len().clamp(1, REPLICAS);
    let present = |key| image.partitions[&key].final_replicas();
    let must_move = |key| !present(key).iter().all(|id| staying.contains(id));
    let moves = plan_moves(&internal, |_| Some(wanted)).or_else(|_| {
        // Too few nodes are alive. Those take over from a node that is being removed; the rest can wait.
        internal.nodes.retain(|_, node| !node.is_fenced);
        plan_moves(&internal, |key| must_move(key).then_some(internal.nodes.len().clamp(1, wanted)))
    });
    let are_all_up = staying.iter().all(|id| image.is_alive(*id));
    let crowding =
        |replicas: &[NodeId]| replicas.iter().map(|id| image.in_rack(*id, replicas)).sum::<usize>();
    let due = moves.into_iter().flatten().filter(|(key, target)| {
        are_all_up
            || must_move(*key)
            || target.len() != present(*key).len()
            || crowding(target) < crowding(present(*key))
    });
    due.map(|(key, target)| Request::Reassign(key, target)).collect()
}
