//! Plans the reassignments that even out a cluster, empty its draining nodes and change replication factors.

use std::collections::BTreeMap;

use crate::image::{Image, NodeId, PartitionKey};

/// A partition needs more nodes than there are.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("a partition needs {wanted} replicas, but only {nodes} nodes can have them")]
#[non_exhaustive]
pub struct PlanError {
    /// The partition.
    pub key: PartitionKey,
    /// Its replication factor.
    pub wanted: usize,
    /// The nodes that have one of its replicas and stay, or are alive and could get one.
    pub nodes: usize,
}

struct Plan<'a> {
    image: &'a Image,
    /// The number of replicas of each live node that is not draining.
    loads: BTreeMap<NodeId, usize>,
}

/// The partitions that should move, each with its new replicas. `factor` gives the replication factor that a
/// partition should have, or none to leave it alone. Replicas stay on a fenced node unless it is draining.
///
/// # Errors
/// [`PlanError`].
pub fn plan_moves(
    image: &Image,
    factor: impl Fn(PartitionKey) -> Option<usize>,
) -> Result<Vec<(PartitionKey, Vec<NodeId>)>, PlanError> {
    let usable = image.nodes.iter().filter(|(_, node)| !node.is_fenced && !node.is_draining);
    let mut plan = Plan { image, loads: usable.map(|(id, _)| (*id, 0)).collect() };
    let mut targets = Vec::new();
    for (key, assignment) in &image.partitions {
        let Some(wanted) = factor(*key) else { continue };
        assignment.final_replicas().iter().for_each(|node| plan.count(*node, 1));
        targets.push((*key, wanted, assignment.final_replicas().to_vec()));
    }
    for (key, wanted, replicas) in &mut targets {
        plan.resize(replicas, *wanted).map_err(|nodes| PlanError { key: *key, wanted: *wanted, nodes })?;
    }
    while targets.iter_mut().map(|(.., replicas)| usize::from(plan.improve(replicas))).sum::<usize>() > 0 {}
    plan.even_out_leaders(&mut Vec::from_iter(targets.iter_mut().map(|(.., replicas)| replicas)));
    let moves = targets.into_iter().map(|(key, _, replicas)| (key, replicas));
    Ok(moves.filter(|(key, replicas)| image.partitions[key].final_replicas() != replicas).collect())
}

impl Plan<'_> {
    fn count(&mut self, node: NodeId, change: isize) {
        self.loads.entry(node).and_modify(|load| *load = load.saturating_add_signed(change));
    }

    /// How many of `replicas`, other than `except`, are in the rack of `node`.
    fn in_rack(&self, node: NodeId, replicas: &[NodeId], except: NodeId) -> usize {
        let rack = |id: &NodeId| self.image.nodes.get(id).and_then(|node| node.registration.rack.as_ref());
        replicas
            .iter()
            .filter(|other| **other != except && rack(other).is_some() && rack(other) == rack(&node))
            .count()
    }

    /// The best node to take the place of `except`, with its neighbours in the rack and its load.
    fn candidate(&self, replicas: &[NodeId], except: NodeId) -> Option<(usize, usize, NodeId)> {
        let free = self.loads.iter().filter(|(node, _)| !replicas.contains(node));
        free.map(|(node, load)| (self.in_rack(*node, replicas, except), *load, *node)).min()
    }

    /// Drops draining nodes, and adds or drops others. An error is the number of replicas that are possible.
    fn resize(&mut self, replicas: &mut Vec<NodeId>, wanted: usize) -> Result<(), usize> {
        replicas.retain(|id| self.image.nodes.get(id).is_some_and(|node| !node.is_draining));
        while let Some(&node) = replicas.iter().max_by_key(|node| self.loads.get(node).unwrap_or(&usize::MAX))
            && replicas.len() > wanted
        {
            replicas.retain(|other| *other != node);
            self.count(node, -1);
        }
        while replicas.len() < wanted {
            let (.., node) = self.candidate(replicas, -1).ok_or(replicas.len())?;
            replicas.push(node);
            self.count(node, 1);
        }
        Ok(())
    }

    /// Moves one replica, if that spreads the partition over more racks or evens out the load.
    fn improve(&mut self, replicas: &mut [NodeId]) -> bool {
        let moves = replicas.iter().enumerate().filter_map(|(index, node)| {
            let present = (self.in_rack(*node, replicas, *node), *self.loads.get(node)?);
            let (in_rack, load, better) = self.candidate(replicas, *node)?;
            ((in_rack, load + 1) < present).then_some((present, index, better))
        });
        let Some((_, index, better)) = moves.max() else { return false };
        self.count(std::mem::replace(&mut replicas[index], better), -1);
        self.count(better, 1);
        true
    }

    /// Changes which replica comes first, which copies no data.
    fn even_out_leaders(&self, all: &mut [&mut Vec<NodeId>]) {
        let mut leads: BTreeMap<_, usize> = self.loads.keys().map(|node| (*node, 0)).collect();
        all.iter().for_each(|replicas| _ = leads.entry(replicas[0]).and_modify(|count| *count += 1));
        let mut improve = |replicas: &mut Vec<NodeId>| {
            let counts = replicas.iter().enumerate().filter_map(|(at, node)| Some((*leads.get(node)?, at)));
            let (_, best) = counts.min().filter(|(least, _)| Some(&(least + 1)) < leads.get(&replicas[0]))?;
            leads.entry(replicas[0]).and_modify(|count| *count -= 1);
            leads.entry(replicas[best]).and_modify(|count| *count += 1);
            replicas.swap(0, best);
            Some(())
        };
        while all.iter_mut().filter_map(|replicas| improve(replicas)).count() > 0 {}
    }
}
