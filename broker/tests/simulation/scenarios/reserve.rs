//! Transactions end on full disks, so that retention can free them. Clients cannot use up the reserve.

use std::time::Duration;

use tokio::time::timeout;

use crate::client::Isolation::Committed;
use crate::client::{Producer, Result, To, retry};
use crate::world::{Setup, Sim, State, pass, simulate, until};

/// The transactional id and its group. They have the same coordinator.
const NAME: &str = "teller";
/// Two groups that hash to one partition, which is not that of [`NAME`].
const NEIGHBORS: [&str; 2] = ["ledger", "clerk-4"];
const BY_SIZE: (&str, &str) = ("retention.bytes", "1000000");
const FREE_BYTES: u64 = 20 << 20;

/// Whether a request succeeds, with its retries, in the time that a healthy deployment needs at most.
async fn succeeds<T>(request: impl Future<Output = Result<T>>) -> bool {
    matches!(timeout(Duration::from_secs(5), request).await, Ok(Ok(_)))
}

async fn takes_writes(sim: &Sim) -> bool {
    succeeds(Producer::plain(sim).send("big", 0, &["probe"])).await
}

/// Creates the topic, and opens a transaction with a record at its start and with a group's offset.
async fn begin(sim: &Sim, settings: &[(&str, &str)], timeout_ms: i32) -> Producer {
    sim.create_topic("big", 1, settings).await;
    let mut producer = Producer::init(sim, Some(NAME), timeout_ms).await.unwrap();
    producer.send("big", 0, &["first"]).await.unwrap();
    producer.send_offset(NAME, "big", 0, 1).await.unwrap();
    producer
}

async fn fill_disks(sim: &Sim, nodes: impl IntoIterator<Item = i32>) {
    nodes.into_iter().for_each(|node| sim.disk(node).leave_free(FREE_BYTES));
    sim.fill("big").await;
}

/// Another program takes the disks' last bytes, and offset commits take what the WAL has left for them.
async fn leave_only_the_reserve(sim: &Sim, nodes: impl IntoIterator<Item = i32>) {
    sim.create_topic("other", 1, &[]).await;
    for node in nodes {
        sim.disk(node).repair();
        sim.disk(node).leave_free(0);
    }
    while succeeds(sim.commit_offset(NAME, "other", 0, 0)).await {
        pass(10).await;
    }
}

fn others(sim: &Sim, node: i32) -> Vec<i32> {
    sim.nodes().filter(|it| *it != node).collect()
}

async fn await_commit(sim: &Sim) {
    until("the transaction is visible", async || {
        let fetch = async |node| sim.fetch(node, ("big", 0), 0, Committed, 0).await;
        sim.route(To::Leader("big", 0), fetch).await.is_ok_and(|it| it.last_stable > 0)
    })
    .await;
}

async fn await_retention(sim: &Sim) {
    until("retention has passed the transaction", async || sim.start_offset("big", 0).await > 0).await;
    until("writes resume", async || takes_writes(sim).await).await;
    sim.healthy().await;
}

async fn restart_all(sim: &Sim) {
    sim.nodes().for_each(|node| sim.kill(node));
    sim.nodes().for_each(|node| sim.launch(node));
    until("all nodes serve", async || sim.nodes().all(|node| sim.state(node) == State::Serving)).await;
}

#[test]
fn full_disks_free_themselves_after_an_abandoned_transaction() {
    for (setup, restarts) in [(Setup::single(), false), (Setup::single(), true), (Setup::cluster(3), true)] {
        simulate(setup, async move |sim| {
            begin(&sim, &[BY_SIZE], 20_000).await;
            fill_disks(&sim, sim.nodes()).await;
            assert_eq!(sim.start_offset("big", 0).await, 0, "the transaction holds retention back");
            if restarts {
                restart_all(&sim).await;
            }
            await_retention(&sim).await;
        });
    }
}

#[test]
fn a_lower_retention_frees_a_full_disk_once_a_new_producer_has_aborted() {
    simulate(Setup::single(), async |sim| {
        begin(&sim, &[], 600_000).await;
        fill_disks(&sim, [1]).await;
        sim.set_config(1, "big", BY_SIZE.0, BY_SIZE.1).await.unwrap();
        assert!(!takes_writes(&sim).await);
        Producer::transactional(&sim, NAME).await;
        await_retention(&sim).await;
    });
}

#[test]
fn a_transaction_commits_with_only_the_reserve_left() {
    let (local, tiered) = (("storage.mode", "local"), ("remote.storage.enable", "true"));
    let with_store = [tiered, ("storage.mode", "hybrid")].map(|it| (Setup::single().with_store(), it));
    for (setup, storage) in
        [(Setup::single(), local), (Setup::cluster(3), local)].into_iter().chain(with_store)
    {
        simulate(setup, async move |sim| {
            let mut producer = begin(&sim, &[storage], 600_000).await;
            fill_disks(&sim, sim.nodes()).await;
            leave_only_the_reserve(&sim, sim.nodes()).await;
            producer.commit().await.unwrap();
            await_commit(&sim).await;
            restart_all(&sim).await;
            await_commit(&sim).await;
            assert_eq!(sim.committed_offset(NAME, "big", 0).await, Ok(1));
        });
    }
}

#[test]
fn full_followers_catch_up_to_a_marker() {
    simulate(Setup::cluster(3), async |sim| {
        let mut producer = begin(&sim, &[], 600_000).await;
        fill_disks(&sim, others(&sim, sim.leader("big", 0).await)).await;
        // The leader now counts too few replicas.
        pass(12_000).await;
        producer.commit().await.unwrap();
        await_commit(&sim).await;
        assert!(!takes_writes(&sim).await, "the followers still refuse other records");
    });
}

#[test]
fn full_followers_catch_up_to_a_decision_and_to_a_new_coordinator() {
    for restarts in [false, true] {
        simulate(Setup::cluster(3), async move |sim| {
            let mut producer = begin(&sim, &[], 600_000).await;
            let coordinator = sim.find(To::Transaction(NAME)).await;
            leave_only_the_reserve(&sim, others(&sim, coordinator)).await;
            pass(12_000).await;
            if restarts {
                sim.restart(coordinator).await;
            }
            producer.commit().await.unwrap();
            await_commit(&sim).await;
        });
    }
}

#[test]
fn full_followers_catch_up_to_the_marker_of_a_group_in_another_partition() {
    // The followers have refused an offset commit of the transaction's group, or of its neighbor.
    for refused in NEIGHBORS {
        simulate(Setup::cluster(3), async move |sim| {
            let group = NEIGHBORS[0];
            let mut producer = begin(&sim, &[], 600_000).await;
            producer.send_offset(group, "big", 0, 1).await.unwrap();
            let coordinator = sim.find(To::Group(group)).await;
            leave_only_the_reserve(&sim, others(&sim, coordinator)).await;
            while succeeds(sim.commit_offset(refused, "other", 0, 0)).await {
                pass(10).await;
            }
            pass(12_000).await;
            producer.commit().await.unwrap();
            until("the offset is committed", async || sim.committed_offset(group, "big", 0).await == Ok(1))
                .await;
        });
    }
}

#[test]
fn retention_frees_followers_that_are_too_far_behind_to_reach_a_marker() {
    simulate(Setup::cluster(3), async |sim| {
        let mut producer = begin(&sim, &[BY_SIZE], 600_000).await;
        fill_disks(&sim, others(&sim, sim.leader("big", 0).await)).await;
        // More than the replication window, and than the followers may take.
        let mut batch = Producer::plain(&sim).batch("big", 0, &["x".repeat(500_000)]);
        batch.request.acks = 1;
        for _ in 0..18 {
            sim.send(&batch).await.unwrap();
        }
        producer.abort().await.unwrap();
        await_retention(&sim).await;
    });
}

#[test]
fn empty_transactions_do_not_use_up_the_reserve() {
    simulate(Setup::single(), async |sim| {
        let mut producer = begin(&sim, &[], 600_000).await;
        fill_disks(&sim, [1]).await;
        leave_only_the_reserve(&sim, [1]).await;
        producer.bumps_epoch = true;
        producer.abort().await.unwrap();
        // This producer may abort without a transaction, and the other kind must begin one first.
        assert!(!succeeds(producer.abort()).await);
        producer.bumps_epoch = false;
        assert!(!succeeds(producer.add_partition("big", 0)).await);

        let end = sim.end_offset("big", 0).await;
        retry(async || sim.delete_records("big", 0, end).await).await.unwrap();
        await_retention(&sim).await;
    });
}
