//! The controller on its own.

use std::collections::BTreeSet;

use thalweg_cluster::controller::{Controller, Refusal, Request};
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
    let (leader, _, isr) = after(c, alter(c, &[(0, 1), (1, 1), (2, 1), (3, 1)]));
    assert_eq!((leader, isr), (Some(3), vec![1, 2, 3]));
    assert_eq!(c.image().partitions[&key()].replicas, [3, 1, 2]);
}

#[test]
fn a_topic_needs_enough_live_nodes_and_a_new_id() {
    let c = &mut cluster(3, 4);
    let create = |topic| Request::CreateTopic { topic, partitions: 1, replication_factor: 3, min_isr: 2 };
    assert_eq!(c.decide(create(1)), Err(Refusal::TopicExists(1)));
    c.decide(Request::Fence(2)).unwrap();
    assert_eq!(c.decide(create(2)), Err(Refusal::ReplicationFactor { wanted: 3, alive: 2 }));
    c.decide(Request::DeleteTopic(1)).unwrap();
    assert!(c.image().partitions.is_empty());
}
