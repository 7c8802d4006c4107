//! A cluster loses all nodes of one rack at once.

use thalweg_broker::cluster::ClusterOperation;
use thalweg_cluster::node::NodeState;

use crate::client::Isolation::Committed;
use crate::client::{Producer, retry};
use crate::world::{Setup, Sim, pass, run, until};

const PARTITIONS: i32 = 6;

fn launch(sim: &Sim, node: i32, rack: char) {
    sim.setup.borrow_mut().cluster.rack = Some(rack.to_string());
    sim.launch(node);
}

/// Waits until the first `nodes` nodes are up and in sync, and the controller has nothing to move.
async fn settled(sim: &Sim, nodes: i32) {
    for _ in 0..2 {
        pass(1000).await;
        until("the nodes are in sync", async || {
            sim.status(nodes).await.is_ok_and(|status| {
                status.nodes.iter().filter(|it| it.state == NodeState::Up).count() == nodes as usize
                    && status.under_replicated + status.offline + status.moving == 0
            })
        })
        .await;
    }
}

/// Commits a record and an offset for each partition, each with its own group and transactional id.
async fn commit_round(sim: &Sim, round: i64) {
    for partition in 0..PARTITIONS {
        let group = format!("group {partition}");
        assert_eq!(sim.committed_offset(&group, "t", partition).await, Ok(round - 1));
        let mut producer = Producer::transactional(sim, &format!("id {partition}")).await;
        producer.send("t", partition, &[round.to_string()]).await.unwrap();
        producer.send_offset(&group, "t", partition, round).await.unwrap();
        producer.commit().await.unwrap();
        sim.stable("t", partition).await;
        let expected = Vec::from_iter((0..=round).map(|it| it.to_string()));
        assert_eq!(sim.read("t", partition, Committed).await, expected);
    }
}

/// Each letter of `racks` is a node's rack. The topic is older than all but the first three nodes.
async fn survives_the_loss_of_racks(racks: &str, lost: &str) {
    let (sim, nodes) = (Sim::new(Setup::cluster(racks.len() as i32)), || (1..).zip(racks.chars()));
    sim.init().await;
    for (node, rack) in nodes() {
        launch(&sim, node, rack);
        let add = ClusterOperation::AddNode(node, sim.setup_of(node).member());
        retry(async || sim.operate(1, &add).await).await.unwrap();
        if node == 3 {
            settled(&sim, node).await;
            sim.create_topic("t", PARTITIONS, &[]).await;
            commit_round(&sim, 0).await;
        }
    }
    settled(&sim, *sim.nodes().end()).await;
    sim.operate(1, &ClusterOperation::Rebalance { replication_factor: None, topic: None }).await.unwrap();
    for (round, lost) in (1..).zip(lost.chars()) {
        settled(&sim, *sim.nodes().end()).await;
        nodes().filter(|it| it.1 == lost).for_each(|(node, _)| sim.kill(node));
        commit_round(&sim, round).await;
        sim.create_topic(&format!("without-{lost}"), 1, &[]).await;
        nodes().filter(|it| it.1 == lost).for_each(|(node, rack)| launch(&sim, node, rack));
    }
}

#[test]
fn a_cluster_that_grew_rack_by_rack_survives_the_loss_of_each() {
    run(0, async || survives_the_loss_of_racks("aabbcc", "abc").await);
}
