//! Replication between nodes with different numbers of shards.

use std::time::{Duration, Instant};

use thalweg_broker::cluster::ClusterOperation;

use crate::client::Isolation::Committed;
use crate::world::{Setup, Sim, pass, simulate, until};

const PARTITIONS: i32 = 6;

fn setup() -> Setup {
    Setup::cluster(3).with(|it| it.shards = vec![3, 1, 2])
}

/// Adds a record to each partition, and checks all earlier ones.
async fn write_round(sim: &Sim, round: i32) {
    let expected = Vec::from_iter((0..=round).map(|it| it.to_string()));
    for partition in 0..PARTITIONS {
        sim.produce("t", partition, &[round.to_string()]).await;
        assert_eq!(sim.read("t", partition, Committed).await, expected);
    }
}

async fn reassign_all(sim: &Sim, to: &[i32]) {
    for partition in 0..PARTITIONS {
        sim.reassign(1, "t", partition, to).await.unwrap();
    }
    sim.healthy().await;
}

#[test]
fn every_shard_replicates_through_kills_stops_and_an_empty_disk() {
    simulate(setup(), async |sim| {
        sim.create_topic("t", PARTITIONS, &[]).await;
        write_round(&sim, 0).await;
        for node in sim.nodes() {
            match node {
                1 => sim.kill(node),
                2 => sim.stop(node).await,
                _ => {
                    sim.kill(node);
                    sim.wipe(node);
                }
            }
            write_round(&sim, node).await;
            sim.start(node).await;
            sim.healthy().await;
        }
        reassign_all(&sim, &[3]).await;
        write_round(&sim, 4).await;
    });
}

#[test]
fn an_old_disk_is_detected_whichever_shard_has_written_since() {
    simulate(setup(), async |sim| {
        sim.create_topic("t", PARTITIONS, &[]).await;
        for partition in 0..3 {
            sim.reassign(1, "t", partition, &[1]).await.unwrap();
            pass(5000).await;
            let snapshot = sim.disk(1).snapshot();
            sim.produce("t", partition, &["only on node 1"]).await;
            pass(5000).await;
            sim.kill(1);
            sim.restore(1, &snapshot);
            sim.start(1).await;
            until("the partition is offline", async || {
                sim.status(1).await.unwrap().offline == partition as u64 + 1
            })
            .await;
        }
    });
}

#[test]
fn the_shards_of_a_node_share_its_throttle() {
    simulate(setup(), async |sim| {
        sim.create_topic("t", PARTITIONS, &[]).await;
        reassign_all(&sim, &[1]).await;
        for partition in 0..3 {
            sim.produce("t", partition, &["x".repeat(10_000)]).await;
        }
        sim.operate(1, &ClusterOperation::Throttle(Some(2000))).await.unwrap();
        let start = Instant::now();
        // They are on three shards. Each waits 5 s for the bytes of the one before.
        for partition in 0..3 {
            sim.reassign(1, "t", partition, &[1, 2]).await.unwrap();
            sim.healthy().await;
        }
        assert!(start.elapsed() >= Duration::from_secs(10), "{:?}", start.elapsed());
    });
}
