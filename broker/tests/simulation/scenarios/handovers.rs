//! A planned change of leader loses no record that was acknowledged with `acks=1`, in any storage mode.

use std::cell::Cell;
use std::time::{Duration, Instant};

use futures_util::future::join_all;
use kafka_protocol::ResponseError::PreferredLeaderNotAvailable;
use kafka_protocol::messages::ElectLeadersRequest;
use thalweg_broker::cluster::ClusterOperation;
use thalweg_remote::store::Operation;

use crate::client::Isolation::Uncommitted;
use crate::client::{Client, Producer, Result, check, retry};
use crate::world::{Setup, Sim, network, pass, simulate, store, until};

const TOPICS: [(&str, (&str, &str)); 4] = [
    ("local", ("storage.mode", "local")),
    ("tiered", ("remote.storage.enable", "true")),
    ("hybrid", ("storage.mode", "hybrid")),
    ("diskless", ("storage.mode", "diskless")),
];
const PARTITIONS: i32 = 3;

fn cluster(nodes: i32, prefer_leaders: bool) -> Setup {
    Setup::cluster(nodes).with_store().with(|it| it.cluster.prefer_leaders = prefer_leaders)
}

fn partitions() -> impl Iterator<Item = (&'static str, i32)> {
    TOPICS.into_iter().flat_map(|(topic, _)| (0..PARTITIONS).map(move |index| (topic, index)))
}

/// The followers and the store are far enough away that a leader always has uncommitted records.
async fn create_topics(sim: &Sim) {
    for (topic, setting) in TOPICS {
        sim.create_topic(topic, PARTITIONS, &[setting]).await;
    }
    network::set_distance(100, 0);
    store::set_delay_ms(Operation::Create, 200);
}

async fn write(client: &Client, topic: &str, index: i32, record: &str) {
    let mut batch = Producer::plain(client).batch(topic, index, &[record]);
    batch.request.acks = 1;
    client.send(&batch).await.unwrap();
}

/// Writes to all partitions while `change` runs, and checks that they have every acknowledged record.
async fn check_nothing_is_lost(sim: &Sim, change: impl Future<Output = ()>) {
    let has_changed = Cell::new(false);
    let run = fastrand::u32(..);
    let keep_writing = async |(topic, index)| {
        let client = sim.new_client();
        let mut acknowledged = Vec::new();
        while !has_changed.get() {
            let record = format!("{run}-{}", acknowledged.len());
            write(&client, topic, index, &record).await;
            acknowledged.push(record);
            pass(45).await;
        }
        acknowledged
    };
    let changing = async {
        pass(300).await;
        change.await;
        has_changed.set(true);
    };
    let (acknowledged, ()) = tokio::join!(join_all(partitions().map(keep_writing)), changing);
    let check_partition = async |((topic, index), mut lost): ((&str, i32), Vec<String>)| {
        // This write commits the earlier ones.
        let client = sim.new_client();
        Producer::plain(&client).send(topic, index, &["end"]).await.unwrap();
        let stored = client.read(topic, index, Uncommitted).await;
        lost.retain(|record| !stored.contains(record));
        assert!(lost.is_empty(), "{topic}-{index} has lost {lost:?}");
    };
    join_all(partitions().zip(acknowledged).map(check_partition)).await;
}

/// The leader of a partition, followed by its other replicas.
async fn replicas(sim: &Sim, topic: &str, index: i32) -> Vec<i32> {
    let partition = sim.metadata(1, topic).await.unwrap().partitions.remove(index as usize);
    let mut replicas = Vec::from_iter(partition.replica_nodes.iter().map(|node| node.0));
    replicas.sort_by_key(|node| *node != partition.leader_id.0);
    replicas
}

/// Reassigns each partition to what `change` makes of its [`replicas`], and returns the first of each.
async fn reassign_all(sim: &Sim, change: fn(&mut Vec<i32>)) -> Vec<i32> {
    let reassign = async |(topic, index)| {
        let mut target = replicas(sim, topic, index).await;
        change(&mut target);
        sim.reassign(1, topic, index, &target).await.unwrap();
        target[0]
    };
    join_all(partitions().map(reassign)).await
}

async fn leaders(sim: &Sim) -> Vec<i32> {
    join_all(partitions().map(async |(topic, index)| replicas(sim, topic, index).await[0])).await
}

async fn moves_have_ended(sim: &Sim) {
    until("the moves have ended", async || sim.status(1).await.is_ok_and(|it| it.moving == 0)).await;
}

/// The result of the first election that was needed.
async fn elect(sim: &Sim) -> Result<()> {
    let response = sim.call(1, &ElectLeadersRequest::default().with_topic_partitions(None), 2).await?;
    let mut results = response.replica_election_results.iter().flat_map(|topic| &topic.partition_result);
    check(results.next().expect("an election is needed").error_code)
}

#[test]
fn a_rolling_restart_loses_nothing() {
    simulate(cluster(3, false), async |sim| {
        create_topics(&sim).await;
        for node in sim.nodes() {
            check_nothing_is_lost(&sim, sim.stop(node)).await;
            sim.start(node).await;
            sim.healthy().await;
        }
    });
}

#[test]
fn an_operators_election_loses_nothing() {
    simulate(cluster(3, false), async |sim| {
        create_topics(&sim).await;
        let preferred = reassign_all(&sim, |replicas| replicas.rotate_left(1)).await;
        check_nothing_is_lost(&sim, async { elect(&sim).await.unwrap() }).await;
        assert_eq!(leaders(&sim).await, preferred);
    });
}

#[test]
fn an_automatic_election_loses_nothing() {
    simulate(cluster(3, true), async |sim| {
        create_topics(&sim).await;
        // Only a node that has run for so long is elected.
        pass(10_000).await;
        let electing = async {
            let preferred = reassign_all(&sim, |replicas| replicas.rotate_left(1)).await;
            until("the preferred replicas lead", async || leaders(&sim).await == preferred).await;
        };
        check_nothing_is_lost(&sim, electing).await;
    });
}

#[test]
fn a_reassignment_loses_nothing_whether_it_drops_a_follower_or_the_leader() {
    simulate(cluster(3, false), async |sim| {
        create_topics(&sim).await;
        let changes: [fn(&mut Vec<i32>); 2] = [|it| it.truncate(2), |it| _ = it.remove(0)];
        for change in changes {
            let moving = async {
                let first = reassign_all(&sim, change).await;
                moves_have_ended(&sim).await;
                assert_eq!(leaders(&sim).await, first);
            };
            check_nothing_is_lost(&sim, moving).await;
        }
    });
}

#[test]
fn draining_a_node_loses_nothing() {
    simulate(cluster(4, false), async |sim| {
        create_topics(&sim).await;
        assert!(leaders(&sim).await.contains(&2));
        let draining = async {
            retry(async || sim.operate(1, &ClusterOperation::Drain(2)).await).await.unwrap();
            moves_have_ended(&sim).await;
        };
        check_nothing_is_lost(&sim, draining).await;
        assert!(!leaders(&sim).await.contains(&2));
    });
}

#[test]
fn a_leader_stays_and_takes_writes_while_the_store_lacks_its_records() {
    simulate(cluster(3, false), async |sim| {
        sim.create_topic("t", 1, &[("storage.mode", "hybrid")]).await;
        // The controller must need a connection to reach the leader.
        let controller = sim.status(1).await.unwrap().controller.unwrap();
        let leader = controller % 3 + 1;
        let target = [controller, leader % 3 + 1, leader];
        sim.reassign(1, "t", 0, &[leader, target[0], target[1]]).await.unwrap();
        if replicas(&sim, "t", 0).await[0] != leader {
            elect(&sim).await.unwrap();
        }
        sim.end_offset("t", 0).await;
        sim.reassign(1, "t", 0, &target).await.unwrap();
        sim.cut_store();
        write(&sim, "t", 0, "first").await;
        assert_eq!(elect(&sim).await, Err(PreferredLeaderNotAvailable));
        sim.reassign(1, "t", 0, &target[..2]).await.unwrap();
        // A request to the leader that is lost does not count as its consent.
        pass(1000).await;
        network::reset(sim.address(leader));
        for _ in 0..12 {
            pass(1000).await;
            let start = Instant::now();
            write(&sim, "t", 0, "later").await;
            assert!(start.elapsed() < Duration::from_millis(500));
        }
        assert_eq!(sim.leader("t", 0).await, leader);
        network::heal();
        moves_have_ended(&sim).await;
        assert_eq!(sim.leader("t", 0).await, target[0]);
        assert_eq!(sim.read("t", 0, Uncommitted).await.len(), 13);
    });
}

/// Dropping a standby starts a new epoch, in which the leader cannot open the partition without the store.
#[test]
fn a_leader_stays_while_it_cannot_open_a_partition_with_uncommitted_records() {
    simulate(cluster(3, false), async |sim| {
        sim.create_topic("t", 1, &[("storage.mode", "hybrid")]).await;
        let before = replicas(&sim, "t", 0).await;
        sim.cut_store();
        write(&sim, "t", 0, "uncommitted").await;
        sim.reassign(1, "t", 0, &[before[1], before[0]]).await.unwrap();
        assert_eq!(elect(&sim).await, Err(PreferredLeaderNotAvailable));
        network::heal();
        retry(async || elect(&sim).await).await.unwrap();
        assert_eq!(sim.leader("t", 0).await, before[1]);
        assert_eq!(sim.read("t", 0, Uncommitted).await, ["uncommitted"]);
    });
}

/// `docker stop` kills after 10 s.
#[test]
fn a_shutdown_waits_for_a_dead_store_for_a_bounded_time() {
    simulate(cluster(3, false), async |sim| {
        sim.create_topic("t", 1, &[("storage.mode", "hybrid")]).await;
        sim.cut_store();
        write(&sim, "t", 0, "uncommitted").await;
        let leader = sim.leader("t", 0).await;
        let start = Instant::now();
        sim.stop(leader).await;
        assert!(start.elapsed() < Duration::from_secs(10), "after {:?}", start.elapsed());
    });
}

#[test]
fn a_lone_broker_leaves_its_acknowledged_records_in_the_store() {
    for (setup, mode) in [(Setup::single().with_store(), "hybrid"), (Setup::stateless(), "diskless")] {
        simulate(setup, async move |sim| {
            sim.create_topic("t", 1, &[("storage.mode", mode)]).await;
            store::set_delay_ms(Operation::Create, 200);
            write(&sim, "t", 0, "last").await;
            sim.stop(1).await;
            assert_eq!(sim.recover().await.read("t", 0, Uncommitted).await, ["last"]);
        });
    }
}

/// The Raft leader may fence the node before that has applied its own handover. It then gets no metadata.
#[test]
fn a_controller_that_is_fenced_during_its_handover_does_not_wait_for_a_timeout() {
    simulate(Setup::cluster(3), async |sim| {
        sim.create_topic("t", PARTITIONS, &[]).await;
        for _ in 0..3 {
            let controller = sim.status(1).await.unwrap().controller.unwrap();
            // Raft commits without this disk, but the metadata log does not.
            sim.disk(controller % 3 + 1).hang(1000);
            let start = Instant::now();
            sim.stop(controller).await;
            assert!(start.elapsed() < Duration::from_secs(4), "after {:?}", start.elapsed());
            sim.start(controller).await;
            sim.healthy().await;
        }
    });
}
