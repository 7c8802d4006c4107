//! Replicas move off dead or full nodes while other replicas are sick too.

use std::time::Duration;

use thalweg_broker::cluster::ClusterOperation;
use tokio::time::timeout;

use crate::client::Isolation::Committed;
use crate::client::{Producer, retry};
use crate::world::{Setup, Sim, pass, simulate, until};

const PARTITIONS: i32 = 10;

async fn write(sim: &Sim, record: &str) {
    for index in 0..PARTITIONS {
        sim.produce("t", index, &[record]).await;
    }
}

async fn move_replicas(sim: &Sim, operation: ClusterOperation) {
    retry(async || sim.operate(1, &operation).await).await.unwrap();
    pass(1000).await;
    until("the moves have ended", async || sim.status(1).await.is_ok_and(|it| it.moving == 0)).await;
}

async fn check(sim: &Sim) {
    write(sim, "after").await;
    for index in 0..PARTITIONS {
        let mut records = sim.read("t", index, Committed).await;
        records.retain(|it| !it.starts_with('x'));
        assert_eq!(records, ["before", "after"]);
    }
}

#[test]
fn two_dead_nodes_are_removed_one_after_the_other() {
    simulate(Setup::cluster(5), async |sim| {
        sim.create_topic("t", PARTITIONS, &[]).await;
        write(&sim, "before").await;
        [4, 5].into_iter().for_each(|node| sim.kill(node));
        pass(6000).await;
        for node in [5, 4] {
            move_replicas(&sim, ClusterOperation::Drain(node)).await;
            retry(async || sim.operate(1, &ClusterOperation::RemoveNode(node)).await).await.unwrap();
            until("the node has left", async || sim.status(1).await.is_ok_and(|it| it.leaving.is_empty()))
                .await;
        }
        sim.kill(1);
        check(&sim).await;
    });
}

#[test]
fn added_nodes_relieve_three_full_disks() {
    simulate(Setup::cluster(3).with(|it| it.seeds = 3), async |sim| {
        sim.create_topic("t", PARTITIONS, &[]).await;
        write(&sim, "before").await;
        sim.nodes().for_each(|node| sim.disk(node).leave_free(32 << 20));
        let (mut producer, record) = (Producer::plain(&sim), ["x".repeat(200_000)]);
        for index in (0..PARTITIONS).cycle() {
            let Ok(_) = timeout(Duration::from_secs(8), producer.send("t", index, &record)).await else {
                break;
            };
            pass(30).await;
        }
        for node in [4, 5] {
            sim.start(node).await;
        }
        pass(12_000).await;
        move_replicas(&sim, ClusterOperation::Rebalance { replication_factor: None, topic: None }).await;
        check(&sim).await;
    });
}
