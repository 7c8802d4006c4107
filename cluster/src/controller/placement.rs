//! Chooses the nodes for new partitions.

use std::collections::BTreeMap;

use crate::image::{Image, NodeId};

/// What a node has been given.
struct Load<'a> {
    node: NodeId,
    is_fenced: bool,
    rack: Option<&'a str>,
    replicas: usize,
    /// Partitions of which it is the preferred leader.
    leads: usize,
}

/// Spreads each partition over as many racks as possible, and within that evens out leaders and replicas.
pub(super) struct Placement<'a>(Vec<Load<'a>>);

impl<'a> Placement<'a> {
    pub(super) fn new(image: &'a Image) -> Placement<'a> {
        let mut loads = BTreeMap::new();
        for (id, node) in image.nodes.iter().filter(|(_, node)| !node.is_draining) {
            let (is_fenced, rack) = (node.is_fenced, node.registration.rack.as_deref());
            loads.insert(*id, Load { node: *id, is_fenced, rack, replicas: 0, leads: 0 });
        }
        for (rank, node) in image.partitions.values().flat_map(|each| each.replicas.iter().enumerate()) {
            if let Some(load) = loads.get_mut(node) {
                (load.replicas, load.leads) = (load.replicas + 1, load.leads + usize::from(rank == 0));
            }
        }
        Placement(loads.into_values().collect())
    }

    pub(super) fn nodes(&self) -> usize {
        self.0.len()
    }

    pub(super) fn live_nodes(&self) -> usize {
        self.0.iter().filter(|load| !load.is_fenced).count()
    }

    /// The replicas of the next partition, the preferred leader first.
    pub(super) fn next(&mut self, replication_factor: usize) -> Vec<NodeId> {
        assert!((1..=self.nodes()).contains(&replication_factor));
        for rank in 0..replication_factor {
            let (chosen, rest) = self.0.split_at_mut(rank);
            let cost = |load: &Load<'_>| {
                let in_rack = chosen.iter().filter(|other| other.rack.is_some() && other.rack == load.rack);
                let leads = if rank == 0 { load.leads } else { 0 };
                (load.is_fenced, in_rack.count(), leads, load.replicas, load.node)
            };
            let best = (0..rest.len()).min_by_key(|index| cost(&rest[*index])).unwrap_or(0);
            rest.swap(0, best);
            (rest[0].replicas, rest[0].leads) =
                (rest[0].replicas + 1, rest[0].leads + usize::from(rank == 0));
        }
        self.0[..replication_factor].iter().map(|load| load.node).collect()
    }
}
