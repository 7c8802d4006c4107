//! Each deployment keeps its records, transactions and offsets through kills and clean stops.

use crate::client::Isolation::Committed;
use crate::client::Producer;
use crate::world::{Setup, Sim, simulate};

async fn survives_restarts(sim: Sim, mode: &str) {
    sim.create_topic("t", 1, &[("storage.mode", mode)]).await;
    sim.produce("t", 0, &["plain"]).await;
    let mut producer = Producer::transactional(&sim, "id").await;
    producer.send("t", 0, &["aborted"]).await.unwrap();
    producer.abort().await.unwrap();
    producer.send("t", 0, &["committed"]).await.unwrap();
    producer.send_offset("group", "t", 0, 1).await.unwrap();

    sim.restart(sim.leader("t", 0).await).await;
    assert_eq!(sim.read("t", 0, Committed).await, ["plain"]);
    producer.commit().await.unwrap();
    for node in sim.nodes() {
        sim.healthy().await;
        sim.stop(node).await;
        sim.start(node).await;
    }
    sim.stable("t", 0).await;
    assert_eq!(sim.read("t", 0, Committed).await, ["plain", "committed"]);
    assert_eq!(sim.committed_offset("group", "t", 0).await, Ok(1));
}

#[test]
fn a_single_broker_survives_restarts() {
    simulate(Setup::single().with_store(), async |sim| survives_restarts(sim, "hybrid").await);
}

#[test]
fn a_stateless_broker_survives_restarts() {
    simulate(Setup::stateless(), async |sim| survives_restarts(sim, "diskless").await);
}

#[test]
fn a_cluster_survives_restarts() {
    simulate(Setup::cluster(3), async |sim| survives_restarts(sim, "local").await);
}
