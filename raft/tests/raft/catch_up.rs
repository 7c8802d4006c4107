//! The entries that a raft-rs leader keeps for a follower that is behind.

use std::collections::VecDeque;

use thalweg_raft::kv::{MemoryMachine, Transaction};
use thalweg_raft::raft_rs::{Envelope, Node, NodeConfig, bootstrap};
use thalweg_raft::{GroupLog, Storage};

/// Node 1 leads. The test decides when the snapshots for node 3 arrive.
struct Group {
    nodes: [Node<MemoryMachine>; 3],
    config: NodeConfig,
    is_third_reachable: bool,
    in_transit: VecDeque<Envelope>,
}

/// A snapshot every 100 entries.
fn small(config: &mut NodeConfig) {
    (config.snapshot_entries, config.entries_kept, config.snapshot_timeout_ticks) = (100, 10, 60);
}

impl Group {
    /// A group whose third node has just returned, and has been sent a snapshot.
    fn new(configure: impl Fn(&mut NodeConfig)) -> Group {
        let configs = [1, 2, 3].map(|id| {
            let mut config = NodeConfig::new(id);
            configure(&mut config);
            config
        });
        let config = configs[0].clone();
        let nodes = configs.map(|config| {
            let mut storage = Storage::open(GroupLog::in_memory(), MemoryMachine::default()).unwrap();
            bootstrap(&mut storage, &[1, 2, 3]).unwrap();
            Node::new(config, storage).unwrap()
        });
        let mut group = Group { nodes, config, is_third_reachable: false, in_transit: VecDeque::new() };
        group.idle(20);
        group.load(11);
        group.is_third_reachable = true;
        group.idle(1);
        assert_eq!(group.in_transit.len(), 1);
        group
    }

    fn idle(&mut self, ticks: u64) {
        for _ in 0..ticks {
            self.nodes[0].tick();
            while self.exchange() {}
        }
    }

    /// Returns whether any node has sent a message.
    fn exchange(&mut self) -> bool {
        let mut sent = Vec::new();
        for node in &mut self.nodes {
            node.ready(&mut |envelope: Envelope| sent.push(envelope)).unwrap();
        }
        let has_sent = !sent.is_empty();
        for envelope in sent {
            match envelope.to() {
                3 if !self.is_third_reachable => {}
                3 if envelope.snapshot().is_some() => self.in_transit.push_back(envelope),
                to => self.nodes[to as usize - 1].step(envelope).unwrap(),
            }
        }
        has_sent
    }

    /// In each tick, commits a tenth of the entries between two snapshots.
    fn load(&mut self, ticks: u64) {
        let command = Transaction::new().put("key", "v".repeat(1000)).encode();
        for _ in 0..ticks {
            for _ in 0..self.config.snapshot_entries / 10 {
                self.nodes[0].propose(command.clone()).unwrap();
            }
            self.idle(1);
        }
    }

    fn deliver_snapshot(&mut self) {
        self.nodes[2].step(self.in_transit.pop_front().unwrap()).unwrap();
    }

    fn lag(&self) -> u64 {
        self.nodes[0].status().applied - self.nodes[2].status().applied
    }

    /// The entries that the leader keeps although its snapshot has them.
    fn kept(&self) -> u64 {
        let log = self.nodes[0].storage().log();
        log.snapshot().unwrap().applied().index + 1 - log.first_index()
    }
}

#[test]
fn with_default_settings_one_slow_snapshot_is_enough() {
    let mut group = Group::new(|_| ());
    group.load(11);
    group.deliver_snapshot();
    group.load(1);
    assert_eq!((group.lag(), group.in_transit.len(), group.kept()), (0, 0, 1000));
}

#[test]
fn a_follower_may_be_silent_while_it_receives_a_snapshot() {
    let mut group = Group::new(small);
    group.is_third_reachable = false;
    group.load(50);
    group.is_third_reachable = true;
    group.deliver_snapshot();
    group.load(1);
    assert_eq!((group.lag(), group.in_transit.len(), group.kept()), (0, 0, 10));
}

#[test]
fn a_snapshot_that_arrives_after_its_timeout_is_enough() {
    let mut group = Group::new(small);
    group.load(70);
    assert_eq!(group.in_transit.len(), 2);
    group.deliver_snapshot();
    group.load(60);
    assert_eq!((group.lag(), group.in_transit.len(), group.kept()), (0, 1, 10));
}

#[test]
fn a_dead_follower_keeps_no_entries_after_its_timeout() {
    let mut group = Group::new(small);
    group.is_third_reachable = false;
    group.load(30);
    assert!(group.kept() >= 300, "{}", group.kept());
    group.idle(31);
    assert_eq!(group.kept(), 10);

    // Once it has caught up, an election timeout is enough.
    group.is_third_reachable = true;
    group.in_transit.clear();
    group.idle(2);
    group.deliver_snapshot();
    group.idle(3);
    assert_eq!(group.lag(), 0);
    group.is_third_reachable = false;
    group.load(21);
    assert_eq!(group.kept(), 10);
}

#[test]
fn the_kept_entries_are_bounded_and_the_follower_then_gets_another_snapshot() {
    let mut group = Group::new(|config| {
        small(config);
        config.catch_up_bytes_max = 400_000;
    });
    let kept = (0..50).map(|_| {
        group.load(1);
        group.kept()
    });
    let most = kept.max().unwrap();
    assert!((300..400).contains(&most) && group.kept() == 10, "{most}, then {}", group.kept());
    for _ in 0..2 {
        group.deliver_snapshot();
        group.load(20);
    }
    assert_eq!((group.lag(), group.in_transit.len()), (0, 0));
}

#[test]
fn a_restart_frees_the_kept_entries_before_any_other_write() {
    let mut group = Group::new(small);
    group.load(30);
    assert!(group.kept() >= 300, "{}", group.kept());
    let storage = Storage::open(group.nodes[0].storage().log().clone(), MemoryMachine::default()).unwrap();
    group.nodes[0] = Node::new(group.config.clone(), storage).unwrap();
    assert_eq!(group.kept(), 10);
}
