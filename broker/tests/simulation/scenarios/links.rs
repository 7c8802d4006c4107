//! Faults of the network between nodes that let heartbeats pass.

use std::collections::BTreeSet;
use std::time::{Duration, Instant};

use kafka_protocol::messages::InitProducerIdRequest;

use crate::client::Isolation::Committed;
use crate::client::Producer;
use crate::world::LinkFault::{self, *};
use crate::world::{RESUME_WITHIN, SLOW_LOOKUP_MS, Setup, Sim, network, pass, simulate, until};

/// Node 1 starts as the Raft leader and the controller. Each node leads one partition of `t`.
async fn prepare(sim: &Sim) {
    sim.create_topic("t", 3, &[]).await;
    for partition in 0..3 {
        sim.produce("t", partition, &["before".repeat(5000)]).await;
    }
    assert_eq!(sim.status(1).await.unwrap().controller, Some(1));
}

async fn assert_writes_resume(sim: &Sim, limit: Duration) {
    let slowest = sim.slowest_large_write("t").await;
    assert!(slowest.is_some_and(|it| it < limit), "{slowest:?}");
}

fn ready_nodes(sim: &Sim) -> Vec<i32> {
    sim.nodes().filter(|node| sim.readiness(*node).is_ok()).collect()
}

fn is_routed_around(sick: i32, fault: LinkFault, reason: &'static str) {
    simulate(Setup::cluster(3), async move |sim| {
        prepare(&sim).await;
        sim.break_links(sick, fault);
        // The first writes may pass a narrow link before a queue has built up.
        for _ in 0..if matches!(fault, Narrow(_)) { 2 } else { 1 } {
            assert_writes_resume(&sim, RESUME_WITHIN).await;
        }
        let status = sim.status(2).await.unwrap();
        let node = &status.nodes[sick as usize - 1];
        assert!(node.is_demoted && node.leaders == 0, "{status:?}");
        assert!(status.controller != Some(sick) && status.raft_leader != Some(sick), "{status:?}");
        assert!(node.problems.iter().any(|it| it.contains("node 2")), "{status:?}");
        assert!(node.problems.iter().chain(&node.error).any(|it| it.contains(reason)), "{status:?}");
        assert_eq!(ready_nodes(&sim), Vec::from_iter(sim.nodes().filter(|it| *it != sick)));
        if fault == WrongMtu {
            network::heal();
            sim.healthy().await;
        }
        assert!(sim.read("t", sick - 1, Committed).await[0].starts_with("before"));
    });
}

#[test]
fn a_node_that_loses_large_packets_hands_over() {
    for fault in [WrongMtu, ReceivesOnlySmall] {
        is_routed_around(1, fault, "check the MTU");
    }
}

#[test]
fn a_fault_between_its_peers_does_not_excuse_a_node_whose_links_all_fail() {
    simulate(Setup::cluster(3), async |sim| {
        prepare(&sim).await;
        sim.break_links(3, WrongMtu);
        network::lose_large_packets((sim.address(1), sim.address(2)));
        sim.check_writes_resume_or_say_why("t").await.unwrap();
        let is_demoted = async || sim.status(1).await.is_ok_and(|it| it.nodes[2].is_demoted);
        until("node 3 is demoted", is_demoted).await;
    });
}

#[test]
fn a_controller_with_a_narrow_link_hands_over() {
    is_routed_around(1, Narrow(10_000), "check the");
}

/// Only one partition gets records, so only the links from its leader, `replicas[0]`, have a backlog.
fn demotes_only(narrow: i32, replicas: &'static [i32]) {
    simulate(Setup::cluster(3), async move |sim| {
        let (partition, witness, record) = (replicas[0] - 1, narrow % 3 + 1, "x".repeat(150_000));
        sim.create_topic("t", 3, &[("min.insync.replicas", "1")]).await;
        sim.reassign(1, "t", partition, replicas).await.unwrap();
        sim.healthy().await;
        assert_eq!(sim.leader("t", partition).await, replicas[0]);
        let (mut producer, mut demoted) = (Producer::plain(&sim.new_with_timeout(30_000)), BTreeSet::new());
        sim.break_links(narrow, Narrow(125_000));
        let began = Instant::now();
        loop {
            let start = Instant::now();
            producer.send("t", partition, &[&record]).await.unwrap();
            assert!(began.elapsed() < Duration::from_secs(10), "{narrow} of {replicas:?} slows writes down");
            if start.elapsed() < Duration::from_millis(500) {
                break;
            }
        }
        for _ in 0..4 {
            let nodes = sim.status(witness).await.unwrap().nodes;
            demoted.extend(sim.nodes().zip(nodes).filter(|(_, it)| it.is_demoted).map(|(id, _)| id));
            pass(1000).await;
        }
        assert_eq!(demoted, [narrow].into(), "{replicas:?}");
    });
}

#[test]
fn a_narrow_follower_is_demoted_and_not_its_leader() {
    demotes_only(2, &[3, 1, 2]);
    demotes_only(1, &[2, 1]);
}

#[test]
fn a_narrow_leader_is_demoted_and_not_its_only_follower() {
    demotes_only(2, &[2, 3]);
    demotes_only(1, &[1, 3]);
}

#[test]
fn a_node_that_raft_cannot_reach_is_not_ready_and_hands_over() {
    is_routed_around(3, RaftPortBlocked, "the Raft listener");
}

/// Only Raft could tell the node that it is no longer the controller, so it has to be fenced.
#[test]
fn a_controller_that_raft_cannot_reach_sends_new_producers_to_another_node() {
    simulate(Setup::cluster(3), async |sim| {
        prepare(&sim).await;
        let (client, start) = (sim.new_with_timeout(30_000), Instant::now());
        sim.break_links(1, RaftPortBlocked);
        let is_replaced = async || sim.status(2).await.is_ok_and(|it| it.controller > Some(1));
        until("there is another controller", is_replaced).await;
        let request = InitProducerIdRequest::default().with_transactional_id(None);
        until("it closes the connection", async || client.call(1, &request, 5).await.is_err()).await;
        assert!(start.elapsed() < RESUME_WITHIN, "{:?}", start.elapsed());
        assert_writes_resume(&sim, RESUME_WITHIN - start.elapsed()).await;
    });
}

#[test]
fn a_forgotten_connection_is_replaced_without_a_demotion() {
    simulate(Setup::cluster(3), async |sim| {
        prepare(&sim).await;
        network::forget_connection((sim.address(1), sim.address(2)), 0);
        assert_writes_resume(&sim, Duration::from_secs(3)).await;
        let status = sim.status(1).await.unwrap();
        assert!(status.nodes.iter().all(|it| !it.is_demoted && it.leaders == 1), "{status:?}");
    });
}

#[test]
fn a_fault_of_all_links_moves_nothing_and_leaves_one_node_ready() {
    for fault in [WrongMtu, RaftPortBlocked] {
        simulate(Setup::cluster(3), async move |sim| {
            prepare(&sim).await;
            sim.nodes().for_each(|node| sim.break_links(node, fault));
            sim.check_writes_resume_or_say_why("t").await.unwrap();
            assert_eq!(ready_nodes(&sim), [1]);
            assert!(sim.status(1).await.unwrap().nodes.iter().all(|it| !it.is_demoted && it.leaders == 1));
        });
    }
}

#[test]
fn the_last_two_nodes_report_a_fault_between_them() {
    simulate(Setup::cluster(3), async |sim| {
        prepare(&sim).await;
        sim.kill(3);
        sim.break_links(1, WrongMtu);
        sim.check_writes_resume_or_say_why("t").await.unwrap();
        let reason = sim.readiness(2).unwrap_err();
        assert!(reason.contains("node 1") && reason.contains("MTU"), "{reason}");
    });
}

/// With 2% of the packets lost in each direction, 4% of the handshakes take a second longer.
#[test]
fn a_long_link_with_little_loss_is_no_fault_but_one_with_much_is() {
    simulate(Setup::cluster(3), async |sim| {
        prepare(&sim).await;
        network::set_distance(60, 40);
        for _ in 0..120 {
            pass(500).await;
            assert_eq!(ready_nodes(&sim), [1, 2, 3]);
        }
        network::set_distance(60, 400);
        let is_named = |node| sim.readiness(node).is_err_and(|it| it.contains("packet loss"));
        until("a node reports it", async || sim.nodes().any(is_named)).await;
    });
}

#[test]
fn a_write_takes_one_round_trip_between_nodes_and_a_transaction_at_most_six() {
    simulate(Setup::cluster(3), async |sim| {
        prepare(&sim).await;
        let mut producer = Producer::transactional(&sim, "id").await;
        network::set_distance(60, 0);
        let slowest = sim.slowest_write("t", 1000).await;
        assert!(slowest < Duration::from_millis(70), "{slowest:?}");
        for partition in [0, 0, 1, 1, 2, 2] {
            let start = Instant::now();
            producer.send("t", partition, &["record"]).await.unwrap();
            producer.commit().await.unwrap();
            assert!(start.elapsed() < Duration::from_millis(6 * 60 + 20), "{:?}", start.elapsed());
        }
    });
}

#[test]
fn slow_lookups_delay_only_a_start() {
    simulate(Setup::cluster(3).with(|it| (it.seeds, it.has_names) = (3, true)), async |sim| {
        sim.create_topic("t", 3, &[]).await;
        network::delay_lookups(RESUME_WITHIN.as_millis() as u64);
        let leader = sim.status(1).await.unwrap().raft_leader.unwrap();
        sim.kill(leader);
        // A failover that waited for even one lookup would take longer.
        assert_writes_resume(&sim, RESUME_WITHIN).await;
        network::delay_lookups(SLOW_LOOKUP_MS);
        sim.relocate(leader);
        sim.start(leader).await;
        sim.healthy().await;
        sim.restart_all().await;
    });
}

#[test]
fn a_quiet_topic_does_not_wait_for_a_node_that_catches_up() {
    const PARTITIONS: i32 = 30;
    const RECORD_BYTES: usize = 400_000;
    simulate(Setup::cluster(3), async |sim| {
        prepare(&sim).await;
        sim.create_topic("busy", PARTITIONS, &[]).await;
        sim.stop(3).await;
        for partition in 0..PARTITIONS {
            sim.produce("busy", partition, &["x".repeat(RECORD_BYTES)]).await;
        }
        // A leader drops the live frames for a stopped node at its next attempt to connect.
        pass(200).await;
        // The copy takes 12 s, and its window several times as long as a leader waits for an acknowledgement.
        sim.break_links(3, Narrow(1_000_000));
        let before = network::bytes_sent();
        sim.start(3).await;
        let is_in_sync = async || {
            let partitions = sim.metadata(1, "t").await.unwrap().partitions;
            partitions.iter().all(|it| it.isr_nodes.len() == 3)
        };
        until("the quiet topic is in sync", is_in_sync).await;
        let slowest = sim.slowest_write("t", 5000).await;
        assert!(slowest < Duration::from_millis(200), "{slowest:?}");
        assert!(sim.readiness(3).unwrap_err().contains("catching up"));
        pass(7000).await;
        sim.healthy().await;
        let sent = (network::bytes_sent() - before) as f64 / (PARTITIONS as usize * RECORD_BYTES) as f64;
        assert!(sent < 1.2, "the records were sent {sent} times");
    });
}
