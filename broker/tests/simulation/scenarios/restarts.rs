//! Each deployment keeps its records, transactions and offsets through kills and clean stops.

use futures_util::future::join_all;
use kafka_protocol::ResponseError::NotCoordinator;
use kafka_protocol::messages::{DescribeTransactionsRequest, FindCoordinatorRequest, OffsetFetchRequest};

use crate::client::Isolation::Committed;
use crate::client::{Producer, check, text};
use crate::world::{Setup, Sim, pass, simulate};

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

#[test]
fn a_starting_node_that_names_itself_as_coordinator_does_not_deny_it() {
    simulate(Setup::cluster(3), async |sim| {
        sim.create_topic("t", 1, &[]).await;
        sim.commit_offset("id", "t", 0, 1).await.unwrap();
        sim.nodes().for_each(|node| sim.kill(node));
        for node in sim.nodes() {
            // Taking the lead of a partition writes to the disk.
            sim.disk(node).delay_writes(20);
            sim.launch(node);
        }
        let watch = async |node| {
            let is_named = async |id: &str| {
                let found = sim.call(node, &FindCoordinatorRequest::default().with_key(text(id)), 3).await;
                found.is_ok_and(|it| it.error_code == 0 && it.node_id.0 == node)
            };
            let mut named = 0;
            for id in (0..2000).map(|number| format!("id-{}", number % 7)) {
                pass(5).await;
                if !is_named(&id).await {
                    continue;
                }
                let request = OffsetFetchRequest::default().with_group_id(text(&id)).with_topics(None);
                let group = sim.call(node, &request, 7).await.and_then(|it| check(it.error_code));
                let request = DescribeTransactionsRequest::default().with_transactional_ids(vec![text(&id)]);
                let described = sim.call(node, &request, 0).await;
                let errors = [group, described.and_then(|it| check(it.transaction_states[0].error_code))];
                assert!(!errors.contains(&Err(NotCoordinator)) || !is_named(&id).await, "{errors:?}");
                named += 1;
            }
            named
        };
        assert!(join_all(sim.nodes().map(watch)).await.iter().sum::<u32>() > 0);
    });
}
