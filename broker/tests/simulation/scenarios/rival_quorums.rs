//! `cluster recover-quorum` on more than one survivor.

use kafka_protocol::messages::ElectLeadersRequest;
use thalweg_broker::cluster::recover_quorum;

use crate::client::Isolation::Committed;
use crate::client::{Producer, check, retry};
use crate::world::{Setup, Sim, State, network, pass, simulate, until};

fn four_nodes() -> Setup {
    Setup::cluster(4).with(|it| it.seeds = 3)
}

async fn rebuild(sim: &Sim, node: i32) {
    sim.offline(node, async |it| recover_quorum(&it.broker)).await.unwrap();
}

/// Nodes 1 and 2 each have the only replica of one partition of `t`, and share the third.
async fn lose_quorum_and_rebuild(sim: &Sim, survivors: &[i32]) {
    sim.create_topic("t", 3, &[("min.insync.replicas", "1")]).await;
    for (partition, replicas) in [(0, &[1][..]), (1, &[2]), (2, &[1, 2])] {
        sim.reassign(1, "t", partition, replicas).await.unwrap();
        sim.produce("t", partition, &["before"]).await;
    }
    sim.healthy().await;
    sim.nodes().for_each(|node| sim.cut_power(node));
    for node in survivors {
        rebuild(sim, *node).await;
    }
}

async fn follow_rebuild(sim: &Sim, node: i32) {
    assert!(sim.try_start(node).await.unwrap_err().contains("start this node again"));
    sim.start(node).await;
    until("the node is ready", async || sim.readiness(node).is_ok()).await;
}

async fn assert_only_these_serve(sim: &Sim, nodes: &[i32]) {
    pass(4000).await;
    assert_eq!(Vec::from_iter(sim.nodes().filter(|it| sim.state(*it) == State::Serving)), nodes);
}

/// Both acknowledge a record at the same offset before they reach each other.
async fn serve_apart_until_node_2_stops(sim: &Sim) {
    lose_quorum_and_rebuild(sim, &[1, 2]).await;
    sim.isolate(&[1]);
    for node in [2, 1] {
        sim.start(node).await;
        let batch = Producer::plain(sim).batch("t", 2, &[format!("from {node}")]);
        assert_eq!(retry(async || sim.send_to(node, &batch).await).await, Ok(1));
    }
    let epoch = async |node: i32| sim.metadata(node, "t").await.unwrap().partitions[2].leader_epoch;
    assert!(epoch(1).await > epoch(2).await, "the clients of node 2 would ignore the winner's metadata");
    network::heal();
    assert!(sim.exited(2).await.unwrap_err().contains("move this directory aside"));
    assert_only_these_serve(sim, &[1]).await;
}

#[test]
fn a_rival_that_has_not_served_stops_and_rejoins_with_its_records() {
    for (has_store, first, delay_ms) in [(false, 2, 0), (false, 2, 5000), (true, 1, 0), (true, 1, 15_000)] {
        simulate(if has_store { four_nodes().with_store() } else { four_nodes() }, async move |sim| {
            // A repeated command gives node 2 no advantage.
            lose_quorum_and_rebuild(&sim, &[1, 2, 2]).await;
            sim.launch(first);
            pass(delay_ms).await;
            sim.launch(3 - first);
            let stopped = || sim.nodes().find(|it| matches!(sim.state(*it), State::Failed(_)));
            until("one has stopped", async || stopped().is_some()).await;
            let loser = stopped().unwrap();
            assert!(delay_ms == 0 || loser != first);
            assert!(sim.exited(loser).await.unwrap_err().contains("delete the file REFUSED"));
            until("the other serves", async || sim.state(3 - loser) == State::Serving).await;

            sim.kill(3 - loser);
            assert!(sim.try_start(loser).await.unwrap_err().contains("delete the file REFUSED"));
            sim.start(3 - loser).await;
            assert!(sim.disk(loser).files.remove("REFUSED"));
            follow_rebuild(&sim, loser).await;
            // The lost machines never respond.
            let client = sim.new_with_timeout(3000);
            for partition in 0..3 {
                client.produce("t", partition, &["after"]).await;
                assert_eq!(client.read("t", partition, Committed).await, ["before", "after"]);
            }
        });
    }
}

#[test]
fn a_refused_rival_takes_over_if_the_winner_is_lost() {
    simulate(four_nodes(), async |sim| {
        lose_quorum_and_rebuild(&sim, &[1, 2]).await;
        sim.start(1).await;
        sim.try_start(2).await.unwrap_err();
        sim.kill(1);
        rebuild(&sim, 2).await;
        sim.start(2).await;
        assert_eq!(sim.read("t", 1, Committed).await, ["before"]);
    });
}

#[test]
fn a_rival_that_has_served_stays_stopped_and_rejoins_empty() {
    simulate(four_nodes(), async |sim| {
        serve_apart_until_node_2_stops(&sim).await;
        assert!(sim.try_start(2).await.unwrap_err().contains("empty it"));
        sim.wipe(2);
        sim.start(2).await;
        until("the node is ready", async || sim.readiness(2).is_ok()).await;
        assert_eq!(sim.read("t", 2, Committed).await, ["before", "from 1"]);
    });
}

#[test]
fn after_a_second_rebuild_the_operator_decides_between_diverged_replicas() {
    simulate(four_nodes(), async |sim| {
        serve_apart_until_node_2_stops(&sim).await;
        sim.kill(1);
        rebuild(&sim, 2).await;
        sim.start(2).await;
        let batch = Producer::plain(&sim).batch("t", 2, &["longer"]);
        retry(async || sim.send_to(2, &batch).await).await.unwrap();
        follow_rebuild(&sim, 1).await;
        until("the partition is offline", async || {
            sim.metadata(2, "t").await.unwrap().partitions[2].leader_id.0 < 0
        })
        .await;

        let unclean = ElectLeadersRequest::default().with_election_type(1).with_topic_partitions(None);
        check(sim.call(2, &unclean, 2).await.unwrap().error_code).unwrap();
        sim.reassign(2, "t", 2, &[1]).await.unwrap();
        until("node 1 leads", async || sim.leader("t", 2).await == 1).await;
        assert_eq!(sim.read("t", 2, Committed).await, ["before", "from 2", "longer"]);
    });
}

#[test]
fn a_quorum_that_others_have_joined_outranks_a_lone_node_and_one_of_two_such_stops() {
    for (side, winners) in [(&[1][..], [2, 3]), (&[1, 4], [1, 4])] {
        simulate(four_nodes(), async move |sim| {
            lose_quorum_and_rebuild(&sim, &[1, 2]).await;
            sim.isolate(side);
            sim.start(1).await;
            sim.start(2).await;
            for node in 3..=2 + side.len() as i32 {
                follow_rebuild(&sim, node).await;
            }
            network::heal();
            assert_only_these_serve(&sim, &winners).await;
        });
    }
}

#[test]
fn one_of_three_rivals_serves() {
    simulate(four_nodes(), async |sim| {
        lose_quorum_and_rebuild(&sim, &[1, 2, 3]).await;
        for node in [3, 2, 1] {
            sim.isolate(&[node]);
            sim.start(node).await;
        }
        network::heal();
        assert_only_these_serve(&sim, &[1]).await;
    });
}

#[test]
fn a_restored_copy_does_not_stop_a_rival_of_a_lower_rank() {
    simulate(four_nodes(), async |sim| {
        lose_quorum_and_rebuild(&sim, &[2]).await;
        let drill = sim.clone_machine(1);
        rebuild(&drill, 1).await;
        network::cut(drill.address(1), sim.address(2));
        drill.start(1).await;
        sim.start(2).await;
        network::heal();
        assert_only_these_serve(&sim, &[2]).await;
        follow_rebuild(&sim, 1).await;
        assert!(drill.exited(1).await.unwrap_err().contains("the cluster still runs"));
        assert_only_these_serve(&sim, &[1, 2]).await;
    });
}
