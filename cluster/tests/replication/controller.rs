//! The controller on its own.

use std::collections::BTreeSet;

use thalweg_cluster::controller::{Controller, PlanError, Refusal, Request, plan_moves};
use thalweg_cluster::image::{NodeId, PartitionKey, Registration};

fn key() -> PartitionKey {
    PartitionKey::new(1, 0)
}

fn register(node: NodeId, directory: u128, incarnation: u64, replaces: Option<u64>) -> Request {
    let rack = Some(format!("rack {}", node % 3));
    Request::Register { node, registration: Registration::new(directory, incarnation, rack), replaces }
}

/// Nodes in three racks, each in incarnation 1 on directory 1, and one topic.
fn cluster(nodes: NodeId, partitions: u32) -> Controller {
    let mut controller = Controller::default();
    (0..nodes).for_each(|node| drop(controller.decide(register(node, 1, 1, None)).unwrap()));
    controller
        .decide(Request::CreateTopic { topic: 1, partitions, replication_factor: 3, min_isr: 2 })
        .unwrap();
    controller
}

/// The first partition's leader, epoch and ISR after a request.
#[track_caller]
fn after(controller: &mut Controller, request: Request) -> (Option<NodeId>, u32, Vec<NodeId>) {
    controller.decide(request).unwrap();
    let assignment = &controller.image().partitions[&key()];
    (assignment.leader, assignment.epoch.0, assignment.isr.clone())
}

fn alter(controller: &Controller, isr: &[(NodeId, u64)]) -> Request {
    Request::AlterIsr {
        key: key(),
        version: controller.image().partitions[&key()].version,
        isr: isr.to_vec(),
    }
}

/// What a replica that stays sends once it has read its whole log.
fn verified(controller: &Controller, key: PartitionKey) -> Request {
    Request::CompleteReassignment { key, version: controller.image().partitions[&key].version }
}

#[test]
fn replicas_span_the_racks_and_load_is_even() {
    let controller = cluster(6, 60);
    let all: Vec<_> = controller.image().partitions.values().map(|each| &each.replicas).collect();
    assert!(all.iter().all(|replicas| BTreeSet::from_iter(replicas.iter().map(|node| node % 3)).len() == 3));
    for node in 0..6 {
        assert_eq!(all.iter().filter(|replicas| replicas[0] == node).count(), 10);
        assert!((29..=31).contains(&all.iter().filter(|replicas| replicas.contains(&node)).count()));
    }
}

#[test]
fn a_dead_member_stays_electable_at_the_minimum_and_only_a_command_elects_another() {
    let c = &mut cluster(3, 1);
    assert_eq!(after(c, Request::Fence(0)), (Some(1), 2, vec![1, 2]));
    assert_eq!(after(c, Request::Fence(1)), (Some(2), 3, vec![1, 2]));
    assert_eq!(after(c, Request::Fence(2)), (None, 4, vec![1, 2]));
    assert_eq!(after(c, Request::Unfence(0)), (None, 4, vec![1, 2]));
    assert_eq!(after(&mut c.clone(), Request::Unfence(1)), (Some(1), 5, vec![1, 2]));
    assert_eq!(after(c, Request::ElectUnclean(key())), (Some(0), 5, vec![0]));
    assert_eq!(c.decide(Request::ElectUnclean(key())), Err(Refusal::ElectionNotNeeded(key())));
}

#[test]
fn a_restart_takes_a_new_epoch_and_a_new_directory_leaves_the_isr() {
    let c = &mut cluster(3, 1);
    assert_eq!(after(c, register(0, 1, 2, Some(1))), (Some(0), 2, vec![0, 1, 2]));
    assert_eq!(c.decide(register(0, 1, 2, Some(1))), Err(Refusal::Outdated));
    let (leader, _, isr) = after(c, register(0, 9, 3, Some(2)));
    assert_eq!((leader, isr), (Some(1), vec![1, 2]));
    assert_eq!(c.decide(Request::ElectPreferred(key())), Err(Refusal::NoCandidate(key())));

    // What the leader knew of the earlier disk does not count, and a declined proposal can't succeed later.
    let stale = alter(c, &[(0, 2), (1, 1), (2, 1)]);
    assert_eq!(after(c, stale.clone()).2, [1, 2]);
    assert_eq!(c.decide(stale), Err(Refusal::Outdated));
    assert_eq!(after(c, alter(c, &[(0, 3), (1, 1), (2, 1)])).2, [0, 1, 2]);
    assert_eq!(after(c, Request::ElectPreferred(key())).0, Some(0));
}

#[test]
fn a_reassignment_removes_the_old_replicas_once_the_new_ones_are_in_sync() {
    let c = &mut cluster(4, 1);
    assert_eq!(c.decide(Request::Reassign(key(), vec![1, 1])), Err(Refusal::InvalidReplicas(vec![1, 1])));
    assert_eq!(c.decide(Request::Reassign(key(), vec![1, 7])), Err(Refusal::UnknownNode(7)));
    assert_eq!(after(c, Request::Reassign(key(), vec![3, 1, 2])), (Some(0), 1, vec![0, 1, 2]));
    assert_eq!(after(c, alter(c, &[(0, 1), (1, 1), (2, 1), (3, 1)])).2, [0, 1, 2, 3]);
    let (leader, _, isr) = after(c, verified(c, key()));
    assert_eq!((leader, isr), (Some(3), vec![1, 2, 3]));
    assert_eq!(c.image().partitions[&key()].replicas, [3, 1, 2]);
}

#[test]
fn a_reassignment_starts_an_epoch_only_if_it_removes_a_replica() {
    let c = &mut cluster(3, 1);
    assert_eq!(after(c, Request::Reassign(key(), vec![2, 1, 0])), (Some(0), 1, vec![0, 1, 2]));
    after(c, Request::Reassign(key(), vec![1, 0]));
    assert_eq!(after(c, verified(c, key())), (Some(0), 2, vec![0, 1]));
}

#[test]
fn a_topic_needs_enough_live_nodes_and_a_new_id() {
    let c = &mut cluster(3, 4);
    let create = |topic| Request::CreateTopic { topic, partitions: 1, replication_factor: 3, min_isr: 2 };
    assert_eq!(c.decide(create(1)), Err(Refusal::TopicExists(1)));
    c.decide(Request::Fence(2)).unwrap();
    c.decide(create(2)).unwrap();
    let placed = &c.image().partitions[&PartitionKey::new(2, 0)];
    assert_eq!((placed.replicas.len(), placed.isr.contains(&2)), (3, false));
    c.decide(Request::Fence(1)).unwrap();
    assert_eq!(c.decide(create(3)), Err(Refusal::ReplicationFactor { wanted: 3, alive: 1 }));
    c.decide(Request::DeleteTopic(1)).unwrap();
    c.decide(Request::DeleteTopic(2)).unwrap();
    assert!(c.image().partitions.is_empty());
}

#[test]
fn adding_replicas_does_not_raise_the_minimum_and_can_be_cancelled() {
    let c = &mut cluster(3, 1);
    after(c, Request::Reassign(key(), vec![0]));
    after(c, verified(c, key()));
    after(c, Request::Reassign(key(), vec![0, 1, 2]));
    assert_eq!(c.image().partitions[&key()].isr_len_min(), 1);
    after(c, Request::CancelReassignment(key()));
    assert_eq!(c.image().partitions[&key()].replicas, [0]);
    assert_eq!(c.decide(Request::CancelReassignment(key())), Err(Refusal::NoReassignment(key())));
}

#[test]
fn a_corrupt_replica_leaves_the_isr_unless_it_is_the_last() {
    let c = &mut cluster(3, 1);
    assert_eq!(after(c, Request::Discard(key(), 0)).0, Some(1));
    assert_eq!(after(c, Request::Discard(key(), 1)).2, [2]);
    assert_eq!(c.decide(Request::Discard(key(), 2)), Err(Refusal::NoCandidate(key())));
}

/// Plans moves, and completes them as if the new replicas had caught up. Returns their number.
fn rebalance(controller: &mut Controller) -> usize {
    let moves = plan_moves(controller.image(), |_| Some(3)).unwrap();
    for (key, target) in moves.clone() {
        controller.decide(Request::Reassign(key, target)).unwrap();
        let assignment = &controller.image().partitions[&key];
        let isr = assignment.replicas.iter().map(|node| (*node, 1)).collect();
        controller.decide(Request::AlterIsr { key, version: assignment.version, isr }).unwrap();
        controller.decide(verified(controller, key)).unwrap();
    }
    moves.len()
}

#[test]
fn a_plan_fills_new_nodes_within_their_racks_and_empties_a_draining_one() {
    let c = &mut cluster(3, 60);
    assert_eq!(rebalance(c), 0);
    (3..6).for_each(|node| drop(c.decide(register(node, 1, 1, None)).unwrap()));
    assert!(rebalance(c) > 0);
    let all: Vec<_> = c.image().partitions.values().map(|each| each.replicas.clone()).collect();
    assert!(all.iter().all(|replicas| BTreeSet::from_iter(replicas.iter().map(|node| node % 3)).len() == 3));
    for node in 0..6 {
        assert_eq!(all.iter().filter(|replicas| replicas.contains(&node)).count(), 30);
        assert!((9..=11).contains(&all.iter().filter(|replicas| replicas[0] == node).count()));
    }
    assert_eq!(rebalance(c), 0);
    assert_eq!(c.decide(Request::RemoveNode(0)), Err(Refusal::NodeInUse(0)));
    c.decide(Request::SetDraining(0, true)).unwrap();
    rebalance(c);
    c.decide(Request::RemoveNode(0)).unwrap();
    (1..4).for_each(|node| drop(c.decide(Request::SetDraining(node, true)).unwrap()));
    assert!(matches!(plan_moves(c.image(), |_| Some(3)), Err(PlanError { wanted: 3, nodes: 2, .. })));
}

#[test]
fn a_successor_completes_a_reassignment_but_an_unclean_candidate_does_not() {
    let c = &mut cluster(3, 1);
    c.decide(Request::SetMinIsr(1, 1)).unwrap();
    for request in [Request::Fence(0), Request::Reassign(key(), vec![0]), Request::Unfence(0)] {
        c.decide(request).unwrap();
    }
    let (unclean, version) = (&mut c.clone(), c.image().partitions[&key()].version);
    c.decide(Request::HandOver { key: key(), version, node: 0, incarnation: 1, is_unclean: false }).unwrap();
    after(c, verified(c, key()));
    assert_eq!(c.image().partitions[&key()].replicas, [0]);

    for request in [Request::Fence(1), Request::Fence(2), Request::ElectUnclean(key()), Request::Unfence(2)] {
        unclean.decide(request).unwrap();
    }
    assert_eq!(unclean.image().partitions[&key()].replicas, [0, 1, 2]);
}
