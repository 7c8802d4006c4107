//! At the bound on producers a retry is stored once, and new producers wait for minutes at most.

use kafka_protocol::ResponseError::NotEnoughReplicas;

use super::replicas::create_on;
use crate::client::Isolation::Committed;
use crate::client::{Batch, Producer, retry};
use crate::world::{Setup, Sim, pass, simulate, until};

const BOUND: u32 = 10;

fn bounded(setup: Setup) -> Setup {
    setup.with(|it| it.broker.limits.producers_max = BOUND)
}

/// The only batch of a new producer. Its timestamp is a day old, and says nothing about its arrival.
async fn first_batch(sim: &Sim) -> Batch {
    let mut producer = Producer::idempotent(sim).await;
    producer.shift_ms = -86_400_000;
    producer.batch("t", 0, &["once"])
}

async fn fill(sim: &Sim) -> Vec<Batch> {
    let mut batches = Vec::new();
    for _ in 0..BOUND {
        batches.push(first_batch(sim).await);
    }
    send_all(sim, &batches).await;
    batches
}

async fn send_all(sim: &Sim, batches: &[Batch]) {
    for (offset, batch) in (0..).zip(batches) {
        assert_eq!(sim.send(batch).await, Ok(offset));
    }
}

/// Lets time pass, and then the background task run.
async fn wait_minutes(sim: &Sim, minutes: u64) {
    sim.skip_seconds(minutes * 60).await;
    pass(10_000).await;
}

#[test]
fn new_producers_wait_until_others_no_longer_retry() {
    let tiered = &[("remote.storage.enable", "true"), ("local.retention.ms", "1000")][..];
    for (setup, settings) in [
        (Setup::single(), &[][..]),
        (Setup::single().with_store(), tiered),
        (Setup::single().with_store(), &[("storage.mode", "hybrid")][..]),
        (Setup::stateless(), &[][..]),
        (Setup::cluster(3), &[][..]),
    ] {
        simulate(bounded(setup), async move |sim| {
            sim.create_topic("t", 1, settings).await;
            let (batches, new) = (fill(&sim).await, first_batch(&sim).await);
            let check = async || {
                send_all(&sim, &batches).await;
                pass(2000).await;
                assert_eq!(sim.send_to(sim.leader("t", 0).await, &new).await, Err(NotEnoughReplicas));
            };
            check().await;
            // In a cluster, a follower takes over.
            let leader = sim.leader("t", 0).await;
            sim.kill(leader);
            sim.launch(leader);
            check().await;
            sim.restart_all().await;
            wait_minutes(&sim, 4).await;
            check().await;
            // Only the leader has seen the last retries.
            wait_minutes(&sim, 7).await;
            assert_eq!(sim.send(&new).await, Ok(BOUND.into()));
            assert_eq!(sim.read("t", 0, Committed).await.len(), BOUND as usize + 1);
        });
    }
}

#[test]
fn a_refused_producer_keeps_its_order() {
    simulate(bounded(Setup::single()).with(|it| it.broker.limits.producer_idle_min_ms = 5000), async |sim| {
        sim.create_topic("t", 1, &[]).await;
        fill(&sim).await;
        let mut producer = Producer::idempotent(&sim).await;
        let batches = ["first", "second"].map(|record| producer.batch("t", 0, &[record]));
        assert_eq!(sim.send_to(1, &batches[0]).await, Err(NotEnoughReplicas));
        pass(15_000).await;
        assert_eq!(sim.send_to(1, &batches[1]).await, Err(NotEnoughReplicas));
        assert_eq!(sim.pipeline(1, &batches).await, [Ok(10), Ok(11)]);
    });
}

#[test]
fn short_lived_producers_meet_no_refusal_across_restarts_and_crashes() {
    simulate(bounded(Setup::single()), async |sim| {
        sim.create_topic("t", 1, &[]).await;
        let mut open = Producer::init(&sim, Some("open"), 900_000).await.unwrap();
        let kept = open.batch("t", 0, &["kept"]);
        open.add_partition("t", 0).await.unwrap();
        assert_eq!(sim.send(&kept).await, Ok(0));
        for number in 1..=40 {
            assert_eq!(sim.send_to(1, &first_batch(&sim).await).await.err(), None, "producer {number}");
            if number == 12 {
                assert_eq!(sim.send(&kept).await, Ok(0), "an open transaction keeps its producer");
                open.commit().await.unwrap();
            } else if number % 15 == 0 {
                sim.kill(1);
                sim.start(1).await;
            } else if number % 20 == 0 {
                sim.restart(1).await;
            }
            sim.skip_seconds(60).await;
            pass(2000).await;
        }
    });
}

#[test]
fn the_old_producers_of_a_replica_that_catches_up_keep_nobody_out() {
    simulate(bounded(Setup::cluster(3)), async |sim| {
        create_on(&sim, &[1], &[]).await;
        fill(&sim).await;
        wait_minutes(&sim, 7).await;
        retry(async || sim.reassign(2, "t", 0, &[2]).await).await.unwrap();
        until("the move", async || {
            sim.metadata(2, "t").await.is_ok_and(|it| it.partitions[0].replica_nodes == [2])
        })
        .await;
        pass(2000).await;
        assert_eq!(sim.send_to(2, &first_batch(&sim).await).await, Ok(BOUND.into()));
    });
}

#[test]
fn a_retry_is_recognized_after_the_broker_was_down_for_days() {
    simulate(Setup::single(), async |sim| {
        sim.create_topic("t", 1, &[]).await;
        let batches = [first_batch(&sim).await];
        send_all(&sim, &batches).await;
        sim.stop(1).await;
        sim.skip_hours(48).await;
        sim.start(1).await;
        wait_minutes(&sim, 2).await;
        send_all(&sim, &batches).await;
    });
}
