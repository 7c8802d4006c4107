//! Where replicas and leaders go: for new topics, at a failover and at a rebalance.

use std::collections::BTreeSet;

use thalweg_cluster::controller::{Controller, Request, plan_internal_moves, plan_moves};
use thalweg_cluster::image::{Assignment, NodeId, PartitionKey, Registration};

const GROUPS: u128 = 2;
const FIRST: u128 = PartitionKey::INTERNAL_TOPICS;

struct Cluster(Controller);

impl Cluster {
    /// Adds a node for each letter, which is its rack. A dash stands for none.
    fn new(racks: &str) -> Cluster {
        let mut cluster = Cluster(Controller::default());
        racks.chars().for_each(|rack| cluster.add_node(rack));
        cluster
    }

    fn add_node(&mut self, rack: char) {
        let node = self.0.image().nodes.len() as NodeId;
        let registration = Registration::new(1, 1, (rack != '-').then(|| rack.to_string()));
        self.0.decide(Request::Register { node, registration, replaces: None }).unwrap();
        if node == 0 {
            self.create_on(GROUPS, vec![vec![0]; 16]);
        }
        self.complete(plan_internal_moves(self.0.image()));
        assert_eq!(plan_internal_moves(self.0.image()), []);
    }

    fn create(&mut self, topic: u128, partitions: usize) {
        self.create_on(topic, vec![Vec::new(); partitions]);
    }

    fn create_on(&mut self, topic: u128, replicas: Vec<Vec<NodeId>>) {
        let request = Request::AddPartitions { topic, first: 0, replicas, replication_factor: 3, min_isr: 2 };
        self.0.decide(request).unwrap();
    }

    /// Starts moves, lets the new replicas catch up, and elects the preferred leaders.
    fn complete(&mut self, moves: Vec<Request>) {
        moves.into_iter().for_each(|request| drop(self.0.decide(request).unwrap()));
        for (key, it) in self.0.image().partitions.clone() {
            let isr = it.replicas.iter().map(|node| (*node, 1)).collect();
            self.0.decide(Request::AlterIsr { key, version: it.version, isr }).unwrap();
            let version = self.0.image().partitions[&key].version;
            self.0.decide(Request::CompleteReassignment { key, version }).unwrap();
            let _ = self.0.decide(Request::ElectPreferred(key));
        }
    }

    fn rebalance(&mut self) {
        let plan = |it: &Cluster| plan_moves(it.0.image(), |key| (key.topic >= FIRST).then_some(3)).unwrap();
        self.complete(plan(self).into_iter().map(|(key, target)| Request::Reassign(key, target)).collect());
        assert_eq!(plan(self), []);
    }

    /// The partitions of one topic, or else all but the internal ones.
    fn partitions(&self, topic: Option<u128>) -> impl Iterator<Item = &Assignment> {
        let all = self.0.image().partitions.iter();
        all.filter(move |(key, _)| topic.map_or(key.topic >= FIRST, |it| it == key.topic)).map(|(_, it)| it)
    }

    fn leaders(&self, topic: Option<u128>) -> Vec<usize> {
        let count = |id: &NodeId| self.partitions(topic).filter(|it| it.leader == Some(*id)).count();
        self.0.image().nodes.keys().map(count).collect()
    }

    fn replicas(&self, topic: Option<u128>) -> Vec<usize> {
        let count = |id: &NodeId| self.partitions(topic).filter(|it| it.replicas.contains(id)).count();
        self.0.image().nodes.keys().map(count).collect()
    }

    fn spans_three_racks(&self, topic: u128) -> bool {
        let rack = |id: &NodeId| &self.0.image().nodes[id].registration.rack;
        self.partitions(Some(topic)).all(|it| BTreeSet::from_iter(it.replicas.iter().map(rack)).len() == 3)
    }

    /// Whichever node fails, each survivor takes over some of its partitions, and none more than a third.
    #[track_caller]
    fn assert_failovers_spread(&self) {
        let before = self.leaders(None);
        for (dead, led) in before.iter().enumerate() {
            let mut cluster = Cluster(self.0.clone());
            cluster.0.decide(Request::Fence(dead as NodeId)).unwrap();
            let after = cluster.leaders(None);
            let mut gains = (0..after.len()).filter(|id| *id != dead).map(|id| after[id] - before[id]);
            assert!(gains.all(|gain| (1..=led.div_ceil(3)).contains(&gain)), "{before:?} became {after:?}");
        }
    }
}

#[track_caller]
fn assert_within(counts: &[usize], difference: usize) {
    assert!(counts.iter().max().unwrap() - counts.iter().min().unwrap() <= difference, "{counts:?}");
}

#[test]
fn topics_of_any_size_are_even_by_themselves_and_together() {
    for racks in ["---", "----", "-----", "------", "aabbcc", "abcabc"] {
        for size in [1, 2, 3, 6, 20] {
            let mut cluster = Cluster::new(racks);
            for topic in FIRST..FIRST + 18 {
                cluster.create(topic, size);
                assert_within(&cluster.leaders(Some(topic)), 1);
                assert_within(&cluster.replicas(Some(topic)), 2);
                assert!(racks.contains('-') || cluster.spans_three_racks(topic));
            }
            assert_within(&cluster.leaders(None), 1);
            assert_within(&cluster.replicas(None), 4);
        }
    }
}

#[test]
fn deleted_and_moved_partitions_count_as_they_do_for_a_new_controller() {
    let mut cluster = Cluster::new("-----");
    (0..4).for_each(|number| cluster.create(FIRST + number, 2));
    cluster.0.decide(Request::DeleteTopic(FIRST)).unwrap();
    cluster.0.decide(Request::Reassign(PartitionKey::new(FIRST + 1, 0), vec![4, 0])).unwrap();
    let mut successor = Cluster(Controller::new(cluster.0.image().clone()));
    [&mut cluster, &mut successor].into_iter().for_each(|it| it.create(FIRST + 9, 7));
    assert_eq!(cluster.0.image(), successor.0.image());
}

#[test]
fn the_partitions_of_a_dead_node_go_to_all_survivors() {
    for (topics, size) in [(1, 120), (20, 6), (120, 1)] {
        let mut cluster = Cluster::new("------");
        (0..topics).for_each(|number| cluster.create(FIRST + number, size));
        cluster.assert_failovers_spread();
    }
}

#[test]
fn a_rebalance_mixes_nodes_that_share_no_partition() {
    let replicas = |at: NodeId| Vec::from_iter((0..3).map(|rank| at % 2 * 3 + (at / 2 + rank) % 3));
    for size in [1, 120] {
        let mut cluster = Cluster::new("------");
        for (topic, some) in (FIRST..).zip(Vec::from_iter((0..120).map(replicas)).chunks(size)) {
            cluster.create_on(topic, some.to_vec());
        }
        cluster.rebalance();
        assert_eq!((cluster.leaders(None), cluster.replicas(None)), (vec![20; 6], vec![60; 6]));
        cluster.assert_failovers_spread();
    }
}

#[test]
fn an_added_node_gets_a_share_of_each_topic() {
    let mut cluster = Cluster::new("---");
    (FIRST..FIRST + 4).for_each(|topic| cluster.create(topic, 20));
    cluster.add_node('-');
    cluster.rebalance();
    for topic in (FIRST..FIRST + 4).map(Some) {
        assert_eq!((cluster.leaders(topic), cluster.replicas(topic)), (vec![5; 4], vec![15; 4]));
    }
}

#[test]
fn a_rebalance_spreads_partitions_over_racks_also_when_it_drops_replicas() {
    let mut cluster = Cluster::new("aaabc");
    cluster.create_on(FIRST, vec![vec![0, 1, 2], vec![3, 4, 0, 1, 2], vec![1]]);
    cluster.rebalance();
    assert!(cluster.spans_three_racks(FIRST));
}

#[test]
fn internal_partitions_follow_the_racks_and_stay_during_a_restart() {
    let mut cluster = Cluster::new("aabbcc");
    assert!(cluster.spans_three_racks(GROUPS));
    assert_eq!(cluster.replicas(Some(GROUPS)), [8; 6]);
    assert_within(&cluster.leaders(Some(GROUPS)), 1);
    for request in (0..6).flat_map(|node| [Request::Fence(node), Request::Unfence(node)]) {
        cluster.0.decide(request).unwrap();
        assert_eq!(plan_internal_moves(cluster.0.image()), []);
    }
}
