//! Chooses the nodes for new partitions, and the successors of a failed leader.

use std::collections::BTreeMap;

use crate::controller::load::Load;
use crate::image::{Image, NodeId, PartitionKey};

/// Fills the empty lists among the replicas of a topic's new partitions from `nodes`. In order of priority,
/// it spreads each partition over racks, evens out the topic and then `total`, and varies the followers of
/// each leader.
pub(super) fn place(
    image: &Image,
    nodes: &[NodeId],
    (mut topic, mut total): (Load, Load),
    partitions: &mut [Vec<NodeId>],
    replication_factor: usize,
) {
    let (mut empty, given): (Vec<_>, Vec<_>) = partitions.iter_mut().partition(|it| it.is_empty());
    for replicas in given {
        topic.count(replicas, 1);
        total.count(replicas, 1);
    }
    let present: isize = nodes.iter().map(|node| topic.replicas(*node)).sum();
    let share = (present + (empty.len() * replication_factor).cast_signed()) / nodes.len().cast_signed();
    // Rank by rank: whole partitions in turn would split six nodes into two sets that share nothing.
    for _ in 0..replication_factor {
        for replicas in &mut empty {
            let cost = |node: NodeId| match replicas.first() {
                None => (0, topic.leads(node), total.leads(node), total.replicas(node)),
                Some(leader) => {
                    // Every node gets its share anyway, so the total decides only about the remainder.
                    let all = if topic.replicas(node) < share { 0 } else { total.replicas(node) };
                    (image.in_rack(node, replicas), topic.replicas(node), all, total.shared(*leader, node))
                }
            };
            let free = nodes.iter().copied().filter(|node| !replicas.contains(node));
            let best = free.min_by_key(|node| (!image.is_alive(*node), cost(*node)));
            let best = best.expect("there are as many nodes as replicas");
            replicas.push(best);
            topic.count_replica(replicas[0], best, 1);
            total.count_replica(replicas[0], best, 1);
        }
    }
}

/// The leaderships that each node has taken over in one failover.
#[derive(Default)]
pub(super) struct Successors {
    by_topic: BTreeMap<(u128, NodeId), usize>,
    /// By whether the partitions are internal.
    totals: BTreeMap<(bool, NodeId), usize>,
}

impl Successors {
    /// The first candidate among those that have taken the fewest. For a single partition that must be the
    /// first of all, because every release replays the metadata log's elections from the Raft log.
    pub(super) fn choose(
        &mut self,
        key: PartitionKey,
        candidates: impl Iterator<Item = NodeId>,
    ) -> Option<NodeId> {
        let node = candidates.min_by_key(|node| {
            (self.by_topic.get(&(key.topic, *node)), self.totals.get(&(key.is_internal(), *node)))
        })?;
        *self.by_topic.entry((key.topic, node)).or_default() += 1;
        *self.totals.entry((key.is_internal(), node)).or_default() += 1;
        Some(node)
    }
}
