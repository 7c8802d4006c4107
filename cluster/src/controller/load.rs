//! Counts what each node stores and leads.

use std::collections::BTreeMap;

use crate::image::{Image, NodeId, PartitionKey};

/// The nodes' shares of a set of partitions.
#[derive(Clone, Debug, Default)]
pub(super) struct Load {
    replicas: BTreeMap<NodeId, isize>,
    /// By preferred leader and replica.
    pairs: BTreeMap<(NodeId, NodeId), isize>,
}

impl Load {
    pub(super) fn of_topic(image: &Image, topic: u128) -> Load {
        let mut load = Load::default();
        image.topic(topic).for_each(|(_, it)| load.count(it.final_replicas(), 1));
        load
    }

    /// Adds a partition if `change` is 1, and removes it if it is -1.
    pub(super) fn count(&mut self, replicas: &[NodeId], change: isize) {
        replicas.iter().for_each(|node| self.count_replica(replicas[0], *node, change));
    }

    pub(super) fn count_replica(&mut self, leader: NodeId, node: NodeId, change: isize) {
        *self.replicas.entry(node).or_default() += change;
        *self.pairs.entry((leader, node)).or_default() += change;
    }

    pub(super) fn replicas(&self, node: NodeId) -> isize {
        self.replicas.get(&node).copied().unwrap_or(0)
    }

    /// The partitions of which a node is the preferred leader.
    pub(super) fn leads(&self, node: NodeId) -> isize {
        self.shared(node, node)
    }

    /// How many of the partitions of `leader` have a replica on `node`.
    pub(super) fn shared(&self, leader: NodeId, node: NodeId) -> isize {
        self.pairs.get(&(leader, node)).copied().unwrap_or(0)
    }
}

/// The load of all topics, and apart from it that of the internal partitions, which are much smaller.
#[derive(Clone, Debug, Default)]
pub(super) struct Totals([Load; 2]);

impl Totals {
    pub(super) fn new(image: &Image) -> Totals {
        let mut totals = Totals::default();
        image.partitions.iter().for_each(|(key, it)| totals.count(*key, it.final_replicas(), 1));
        totals
    }

    /// The total that includes this partition.
    pub(super) fn of(&self, key: PartitionKey) -> &Load {
        &self.0[usize::from(key.is_internal())]
    }

    pub(super) fn count(&mut self, key: PartitionKey, replicas: &[NodeId], change: isize) {
        self.0[usize::from(key.is_internal())].count(replicas, change);
    }
}
