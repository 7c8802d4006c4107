//! What an orchestrator relies on: readiness, exits, and nodes that do not hold clients while they wait.

use std::time::Instant;

use kafka_protocol::ResponseError::NetworkException;
use thalweg_remote::store::{Failure, Operation};

use crate::client::Isolation::Committed;
use crate::client::Producer;
use crate::world::{Defect, Setup, Sim, State, pass, simulate, store, until};

async fn is_never_ready(sim: &Sim, node: i32, reason: &str) {
    for _ in 0..1000 {
        assert!(sim.readiness(node).is_err());
        pass(10).await;
    }
    assert!(sim.readiness(node).unwrap_err().contains(reason), "{:?}", sim.readiness(node));
}

#[test]
fn a_rollout_stops_at_a_node_that_cannot_reach_the_store_or_write_to_it() {
    simulate(Setup::cluster(3).with_store(), async |sim| {
        sim.create_topic("t", 3, &[("storage.mode", "diskless")]).await;
        sim.stop(3).await;
        sim.impair(3, Defect::NoStore);
        sim.start(3).await;
        is_never_ready(&sim, 3, "cannot reach the object store").await;

        sim.stop(3).await;
        sim.repair();
        store::set_read_only(&[sim.address(3)]);
        sim.start(3).await;
        is_never_ready(&sim, 3, "cannot write to the object store").await;
        assert_eq!([sim.readiness(1), sim.readiness(2)], [Ok(()), Ok(())]);
        for partition in 0..3 {
            assert_eq!(sim.produce("t", partition, &["served"]).await, 0);
        }
        store::set_read_only(&[]);
        sim.healthy().await;
    });
}

#[test]
fn a_running_node_that_can_only_read_the_store_hands_over() {
    simulate(Setup::cluster(3).with_store(), async |sim| {
        sim.create_topic("t", 3, &[("storage.mode", "diskless")]).await;
        sim.slowest_write("t", 3000).await;
        store::set_read_only(&[sim.address(3)]);
        assert!(sim.slowest_write("t", 10_000).await.as_secs() < 10);
        let node = sim.status(1).await.unwrap().nodes.remove(2);
        assert!(
            node.is_demoted && node.leaders == 0 && node.problems[0].contains("cannot write"),
            "{node:?}"
        );
        store::set_read_only(&[]);
        sim.healthy().await;
    });
}

#[test]
fn a_busy_node_is_not_blamed_for_writes_that_fail_everywhere() {
    for failure in [None, Some(Failure::Throttled), Some(Failure::Refused)] {
        simulate(Setup::cluster(3).with_store(), async move |sim| {
            sim.create_topic("t", 1, &[("storage.mode", "diskless")]).await;
            sim.produce("t", 0, &["before"]).await;
            pass(3000).await;
            match failure {
                Some(failure) => store::refuse(Operation::Create, failure, |_| true),
                None => store::set_delay_ms(Operation::Create, 25_000),
            }
            let watching = async {
                for _ in 0..30 {
                    pass(1000).await;
                    let nodes = sim.status(1).await.unwrap().nodes;
                    assert!(nodes.iter().all(|it| !it.is_demoted), "{failure:?}: {nodes:?}");
                }
            };
            let mut producer = Producer::plain(&sim);
            let (sent, ()) = tokio::join!(producer.send("t", 0, &["during"]), watching);
            assert!(sent.is_err(), "{failure:?}");
        });
    }
}

#[test]
fn a_store_that_denies_the_writes_of_all_nodes_does_not_stop_a_rollout() {
    simulate(Setup::cluster(3).with_store(), async |sim| {
        store::set_read_only(&[1, 2, 3].map(|node| sim.address(node)));
        sim.restart(3).await;
        sim.healthy().await;
        pass(5000).await;
        for node in sim.status(1).await.unwrap().nodes {
            assert!(!node.is_demoted && node.problems[0].contains("cannot write"), "{node:?}");
        }
    });
}

#[test]
fn a_broker_whose_shard_has_stopped_exits_and_recovers_at_its_next_start() {
    for setup in [Setup::single(), Setup::cluster(3)] {
        simulate(setup.with(|it| it.broker.engine.commit.io_timeout_ms = 1000), async |sim| {
            sim.create_topic("t", 1, &[]).await;
            let mut producer = Producer::idempotent(&sim).await;
            producer.send("t", 0, &["before"]).await.unwrap();
            let leader = sim.leader("t", 0).await;
            sim.disk(leader).hang(1500);
            let supervising = async {
                let reason = sim.exited(leader).await.unwrap_err();
                assert!(reason.contains("timed out"), "{reason}");
                sim.start(leader).await;
            };
            assert_eq!(tokio::join!(producer.send("t", 0, &["during"]), supervising).0, Ok(1));
            sim.healthy().await;
            sim.restart(leader).await;
            assert_eq!(sim.read("t", 0, Committed).await, ["before", "during"]);
        });
    }
}

#[test]
fn a_node_closes_connections_until_it_has_joined() {
    simulate(Setup::cluster(2), async |sim| {
        sim.create_topic("t", 1, &[]).await;
        sim.nodes().for_each(|node| sim.kill(node));
        // One has no majority, and the other is in no cluster.
        for node in [2, 3] {
            sim.launch(node);
            until("it listens", async || sim.new_client().connect(node).await.is_ok()).await;
            let start = Instant::now();
            assert_eq!(sim.new_client().metadata(node, "t").await, Err(NetworkException));
            assert_eq!((start.elapsed().as_secs(), sim.state(node)), (0, State::Starting));
        }
        sim.start(1).await;
        sim.healthy().await;
        sim.metadata(2, "t").await.unwrap();
    });
}
